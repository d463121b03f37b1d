// Package crash detects that the leader's process has exited and starts an election immediately.
//
// When a process dies, its host refuses connections, so the other voters need not wait for a timeout:
//
//	connection to the leader ends --> its port refuses twice in a row --+
//	the leader reports a newer boot number -----------------------------+--> statement to all nodes
//	                                                                               |
//	statements from a majority of the voters, including this one <-----------------+
//	   |
//	   `--> rank by log position: the first starts an election now, the others in turn
//
// A single voter never triggers an election, because it may be the one that is partitioned. A leader that hangs, or whose host is
// down, refuses no connections and is left to Raft's timeouts. Safety depends only on Raft: this package just starts elections
// early.
//
// A Detector receives events and acts through its Node. Its decisions are the pure functions in decide.go.
package crash
