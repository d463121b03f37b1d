// Package saml authenticates users as a SAML 2.0 service provider (Web Browser SSO Profile, saml-profiles-2.0-os 4.1).
//
//	browser ── Address ──► provider ── form ──► browser ── Read ──► the user, if allowed to sign in
//
// The request is sent in a redirect URL, and the response arrives as a posted form. A response is accepted only if it refers to one
// of usher's requests and is signed with a key from the provider's metadata. The only state kept for a sign-in is the ID of its
// assertion, to prevent replays.
//
// The SAML library supports far more than this, and XML signatures cover only parts of a document. Ambiguous documents are
// therefore rejected before they reach the library: see check.
package saml
