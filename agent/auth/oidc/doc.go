// Package oidc authenticates users with an OpenID Connect provider (OpenID Connect Core 1.0), using the authorization code flow
// with PKCE (RFC 7636).
//
//	browser ── Address ──► provider ── code ──► browser ── Finish ──► the user, if allowed to sign in
//	                          ▲                              │
//	                          └───────── code, secret ───────┘
//
// It stores no state for a sign-in: the caller passes the same Login to Address and Finish. The text of each error explains the
// problem to operators, and its Kind determines what the user sees.
package oidc
