// Package auth has no code. The packages below it establish who a user is and what they may open.
//
// Identity providers authenticate a user at sign-in, and return the types of package account:
//
//   - oidc: OpenID Connect
//   - saml: SAML 2.0
//   - ldap: LDAP and Active Directory, with single sign-on from package kerberos
//
// Package password hashes the passwords of local users. Two packages identify users who sign in elsewhere:
//
//   - user: reads a trusted proxy's header or a JSON Web Token, and normalizes user names
//   - forwardauth: asks an external service about each request
//
// The others handle a user's requests:
//
//   - pass: seals the sign-in cookie, which identifies a user
//   - cookie: seals the session cookie, which routes a session to its engine
//   - grant: decides which documents and paths a user may open
//   - assertion: passes the user's identity to engines
//   - audit: records sign-ins, opened documents and denied requests
package auth
