// Package user identifies users by one field of their requests: a header that a trusted proxy
// sets, or a JSON Web Token (RFC 7519) that is verified here with go-jose.
//
// Rules, logs and seats use the name. It has 1 to 256 bytes of UTF-8 without control characters;
// "" is an anonymous user, who is also allowed.
//
// Tokens must have three parts (RFC 7515 3.1) and be signed with HS256, RS256, ES256 or EdDSA
// with Ed25519 (RFC 7518, RFC 8037), by a key of the algorithm's type, so that a public key is
// never used as a shared secret. They must expire (exp), and have the configured audience and
// issuer. Tokens with critical extensions (crit), or without a signature, are refused.
//
// Keys come from a file, as a JWK set (RFC 7517) or as PEM, or from the URL of a JWK set. A
// shared secret must not come from a URL: everybody who can read it could sign tokens.
package user
