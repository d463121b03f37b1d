// Package saml signs users in by SAML 2.0 (Web Browser SSO Profile, saml-profiles-2.0-os 4.1), as a service provider.
//
//	browser ── Address ──► provider ── its form ──► browser ── Read ──► who it is, and whether they may come in
//
// The request goes in an address, the answer comes in a form. Only answers to a request of ours count, signed with a key that the
// provider's metadata names. It keeps nothing of a login but the IDs of answers that were taken.
//
// The library can do a lot more than that, and its signatures cover parts of a document. So a document that could be read in two ways
// does not reach it: see check.
package saml
