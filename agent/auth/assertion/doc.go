// Package assertion tells engines who a user is, by the header that each product reads.
//
//	name at the door ──naming──► name at the engine ──product──► header
//	ada@corp.example             CORP\ada                        X-WEBAUTH-USER: CORP\ada
//
// A header proves nothing: engines that others than doors can reach need a product that takes a signed token (RFC 7519,
// RS256). One signature serves a user for five minutes. Its key is checked in one of two ways:
//
//   - The engine reads the public keys at a door. These keys are replaced by themselves, as those of cookies are.
//   - The engine holds a certificate that somebody gave it, and knows one at a time. These have numbers, and an operator
//     says which one signs. The next one is there already, so that the engine can have it in time.
package assertion
