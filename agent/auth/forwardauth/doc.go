// Package forwardauth asks an external service such as Authelia, Authentik or oauth2-proxy to authorize each request.
//
//	browser ── request ──► door ── GET with cookies and X-Forwarded-* ──► service
//	                            ◄── 2xx: allowed; headers name the user and groups
//	        ◄────────────────────── 3xx, 4xx: passed to the browser, with cookies
//	        ◄── 503 ──          ◄── any other status, or a timeout
//
// Only headers on an allow list are passed in either direction. Services trust many other headers as coming from the proxy, such as
// X-Original-URI and X-Auth-Request-Redirect, so a deny list could never be complete.
package forwardauth
