// Package user identifies the user of a request, either from a header that a trusted proxy sets or from a JSON Web Token (RFC
// 7519), which it verifies with go-jose.
//
// Rules, logs and seats use the resulting name. It has 1 to 256 bytes of UTF-8 without control characters. The empty name means an
// anonymous user and is not an error.
//
// Tokens must have three parts (RFC 7515 3.1) and be signed with HS256, RS256, ES256 or EdDSA with Ed25519 (RFC 7518, RFC 8037).
// The key's type must match the algorithm, so that a public key is never used as a shared secret. Tokens must have an expiry (exp)
// and the configured audience and issuer. Unsigned tokens and tokens with critical extensions (crit) are rejected.
//
// Keys come from a file, as a JWK set (RFC 7517) or PEM, or from the URL of a JWK set. A shared secret must not come from a URL,
// because anyone who can read it could sign tokens.
package user
