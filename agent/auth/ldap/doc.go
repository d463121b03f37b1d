// Package ldap signs users in with a directory: by LDAP (RFC 4511), also Active Directory.
//
//	connect, with TLS ── bind as the service account ── search for the name: exactly one hit
//	                                                              │
//	     who it is, and whether they may come in ── groups ── bind as the user, with the password
//
// A name never becomes part of a filter as it is, and a password never part of an error. Referrals are not followed: whoever
// they lead to would get the passwords. Each error says in words what is wrong, for whoever runs the cluster; its Kind says what
// to tell the user.
package ldap
