// Package pki establishes who a node is: the cluster's CA, node certificates and
// their files, tokens for machines and people, and the encryption of secrets that only
// Raft members may read.
//
// A machine becomes a node by the join exchange on ALPN usher/join/1. TLS authenticates only
// the member; the join token does the rest, because it contains both a secret and the SHA-256
// of the cluster's CA:
//
//	joiner                                        member
//	  | keys and ID are on disk before anything      |
//	  | is sent, so a repeat is the same request     |
//	  |-- TLS 1.3, usher/join/1 -------------------->|
//	  |<- chain: leaf, CA ---------------------------|
//	  | the CA has the token's SHA-256? the leaf     |
//	  | verifies against exactly that CA?            |
//	  |-- JoinRequest: secret, CSR, seal key ------->|
//	  |                                   admit: the token's hash, compare-and-
//	  |                                   set in Raft, sign after the commit
//	  |<- JoinAnswer: chain, roots, contacts --------|
//	  | our key, our ID, the token's CA? then save   |
//
// A lost response is harmless: the joiner repeats the request with the same key, and the uses
// of a token are counted by public key.
//
// On the same protocol a node reports whether a node was removed (AskRemoved), and two
// clusters find out whether they use the same license (CompareLicenses).
//
// Secrets in the replicated state are encrypted under a DataKey (AES-256-GCM), which is wrapped
// for each node's own SealKey (HPKE, RFC 9180), so that no key file has to be copied.
// Snapshots that leave the cluster are encrypted to the public half of the RecoveryKey, which
// is printed once.
//
// Printing a token, a key or a Node with any verb of fmt shows no secret; only Reveal does.
package pki
