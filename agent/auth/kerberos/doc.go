// Package kerberos reads the tickets by which browsers in a domain say who their user is, without a question (RFC 4559).
//
//	browser ── ticket for HTTP/bi.example.com? ──► domain controller, which seals it with the service's key
//	        ── Negotiate: SPNEGO (RFC 4178) around a ticket and an authenticator (RFC 4120) ──► Service.Open
//
// The key comes in a keytab file. Only what ends in one step counts: a browser that has no ticket offers NTLM, and is refused.
package kerberos
