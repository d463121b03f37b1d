// Package cookie seals what a session cookie says, and opens it at whichever door the browser
// comes to next.
//
//	version | key ID | nonce | AES-256-GCM( what the version says ) | tag
//	   1        8       12                                             16
//
//	version 2:  session | issued | moves | engine ID
//	               16        8       4      18..80
//
// The text is base64url. The cookie's name is authenticated with it, so that the cookie of one
// document does not pass for that of another. A cookie routes; it never says who somebody is.
//
// # Changing the format
//
// Doors of two releases serve one cluster while it is upgraded, and a browser keeps its cookie
// for as long as its session lasts. So every version in formats is opened at all times, and a
// version is sealed only from the feature level on that says that each server knows it. To change
// what a cookie says, add a version to formats with that level, and leave the old one there.
package cookie
