// Package pass seals the sign-in state that browsers carry: the sign-in cookie (Pass), and the values that a sign-in in progress
// sends to the provider or to another host. Any door can open what another has sealed, so doors store nothing about users. Package
// admin uses the same format for administrators who sign in through a provider.
//
//	version | key ID | sealed at | nonce | AES-256-GCM( payload ) | tag
//	   1        8          4        12                               16
//
// The value is encoded as base64url. Each Kind has its own key, derived with HKDF (RFC 5869) from cluster keys that serve no other
// purpose. One kind can therefore never be accepted as another, and a session cookie never as any of them.
//
// # Changing a format
//
// Add a new version in the first byte of the payload, and keep accepting the old one for the maximum lifetime of a sign-in. During
// an upgrade, doors of two releases serve the same browsers, so issue the new version only from a new feature level.
package pass
