// Package assertion passes a user's identity to engines, in the header that each product expects.
//
//	name at the door ──naming──► name at the engine ──product──► header
//	ada@corp.example             CORP\ada                        X-WEBAUTH-USER: CORP\ada
//
// A plain header can be forged, so an engine that is reachable without going through a door needs a product that accepts a signed
// token (RFC 7519, RS256). A user's token is reused for five minutes. The engine verifies it in one of two ways:
//
//   - It fetches the public keys from a door. These keys rotate automatically, like the keys for cookies.
//   - It is configured with one certificate at a time. Certificates are numbered, and an operator selects the one whose key
//     signs. The next certificate always exists, so that it can be installed in the engine in advance.
package assertion
