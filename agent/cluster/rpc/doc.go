// Package rpc calls other agents: the asking side of the internal routes that agent/admin serves
// on the cluster port, with ALPN usher/api/1.
//
//	a write at a follower --> Client.Apply --> batches --> POST /v1/internal/apply at the leader
//	what one node knows   --> Client.Local, Sessions, Clock ... at that node
//
// A call is made once. The error says whether the other agent certainly did nothing
// (consensus.NotSentError), refused (api.Problem), or may have carried it out. Receivers ignore fields
// that they do not know, so that versions can differ during an upgrade.
package rpc
