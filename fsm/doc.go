// Package fsm is the replicated state machine of a cluster. It defines the state, the commands that change it, their encoding, and
// snapshots. See docs/dev/state.md for an overview.
//
//	proposal -> Encode -> Raft log -> FSM.Apply -> View
//	                                      |        immutable, cheap, safe to keep
//	                                      +-> Result, remembered by command ID
//
// The package is deterministic. The state never depends on a clock, randomness, map order, floating point or the environment. The
// leader puts a timestamp in each entry, and the proposer puts random IDs and secrets in the command. Two nodes that applied the
// same entries have the same View.Hash.
//
// A command validates everything before it writes. memdb has no savepoints, so a command that returns an error must not have
// written anything.
//
// Every command gets the next revision, even if it is rejected. Each row records the revisions that created and last modified it.
// ETags, watch indexes and fencing tokens are revisions rather than Raft indexes, because many commands share one Raft entry.
//
// Only the adapter type Raft depends on the Raft library.
package fsm
