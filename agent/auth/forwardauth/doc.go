// Package forwardauth asks a service such as Authelia, Authentik or oauth2-proxy whether a request may come in.
//
//	browser ── request ──► door ── GET, with cookies and X-Forwarded-* ──► service
//	                            ◄── 2xx: come in; the fields name user and groups
//	        ◄──────────────────────  3xx, 4xx: for the user, with its cookies
//	        ◄── 503 ──          ◄── anything else, or nothing in time
//
// Only listed fields go either way. Services read many more, such as X-Original-URI and X-Auth-Request-Redirect, and take them
// for the proxy's word: no list of those that must not pass would ever be complete.
package forwardauth
