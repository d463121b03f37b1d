// Package kerberos verifies the tickets with which browsers in a domain authenticate their users without a prompt (RFC 4559).
//
//	browser ── ticket request for HTTP/bi.example.com ──► domain controller, which encrypts it with the service's key
//	        ── Negotiate: SPNEGO (RFC 4178) with a ticket and an authenticator (RFC 4120) ──► Service.Open
//
// The service's key comes from a keytab file. Only single-step negotiation is supported: a browser without a ticket offers NTLM and
// is rejected.
package kerberos
