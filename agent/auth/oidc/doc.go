// Package oidc signs users in by an OpenID Connect provider (OpenID Connect Core 1.0): authorization code with PKCE (RFC 7636).
//
//	browser ── Address ──► provider ── code ──► browser ── Finish ──► who it is, and whether they may come in
//	                          ▲                              │
//	                          └───────── code, secret ───────┘
//
// It keeps nothing for a login: the caller brings the same Login to both ends. Each error says in words what is wrong, for
// whoever runs the cluster; its Kind says what to tell the user.
package oidc
