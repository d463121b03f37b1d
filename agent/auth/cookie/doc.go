// Package cookie seals session cookies so that any door of the cluster can open them.
//
//	version | key ID | nonce | AES-256-GCM( payload ) | tag
//	   1        8       12                               16
//
//	payload:  user | session | issued | moves | engine ID
//	           8       16        8        4       18..80
//
// The value is encoded as base64url. The cookie's name is authenticated too, so one document's cookie cannot be used for another
// document. A session cookie only routes requests. It says whose session it is, but never authenticates a user.
//
// # Changing the format
//
// During an upgrade, doors of two releases serve the same cluster, and a browser keeps its cookie for the whole session. To change
// the payload, accept both versions, and issue the new one only from a new feature level.
package cookie
