// Package pass seals what a browser holds of its user's sign-in: who is signed in, or what a login needs on its way to the provider
// or to another host.
// Any door of the cluster opens what another one has sealed, so that none of them has to remember a user.
// Package admin seals in the same way what administrators hold who have signed in with the company's account.
//
//	version | key ID | sealed at | nonce | AES-256-GCM( what the kind says ) | tag
//	   1        8          4        12                                        16
//
// The text is base64url. Each kind has a key of its own, derived from those that the servers share for this alone (HKDF,
// RFC 5869): a login never passes for a pass, and no session cookie passes for either.
//
// # Changing a format
//
// Add a version to the first byte of what a kind says, and open the old one for as long as a pass may live. Doors of two
// releases serve the same browsers while a cluster is upgraded: seal the new one from a new feature level on.
package pass
