// Package rpc is the client for the internal routes that agent/admin serves to other agents on the cluster port, with the ALPN
// protocol usher/api/1.
//
//	a write on a follower --> Client.Apply --> batches --> POST /v1/internal/apply on the leader
//	data local to a node  --> Client.Local, Sessions, Clock ... to that node
//
// Calls are not retried. The error shows whether the other agent certainly did nothing (consensus.NotSentError), rejected the call
// (api.Problem), or may have carried it out. Receivers ignore unknown fields, so versions can differ during an upgrade.
package rpc
