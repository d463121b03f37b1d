// Package ldap authenticates users against an LDAP directory (RFC 4511), including Active Directory.
//
//	connect with TLS ──► bind as the service account ──► search for the name (exactly one match)
//	                                                                  │
//	      check the allow list ◄── read groups ◄── bind as the user, with the password
//
// Names are always escaped in filters, and passwords never appear in errors. Referrals are not followed, because their target would
// receive the passwords. The text of each error explains the problem to operators, and its Kind determines what the user sees.
package ldap
