// Package seats allocates license seats to the sessions on this node.
//
//	                          ┌ it has a seat in this node's view: admitted, reported later
//	session opens ──► Admit ──┼ the view shows no free seat: refused without a write
//	                          ├ one command through Raft: the state decides
//	                          └ no quorum: admitted on an assigned seat or a seat that the node has leased
//	session ends  ──► SessionEnded ──► reported in batches
//	every 5 s     ──► Run ──────► fixes sessions without seats, seats without sessions, expired passes
//	leader        ──► Reclaim ──► frees the seats of lost nodes
//
// Only the replicated state (package fsm) grants and counts seats. An open session is never closed because it lacks a seat. If the
// license was applied later, or the seat was given away while this node was cut off, the session continues and gets a seat when one
// is free.
package seats
