// Package disk stores Raft's log, snapshots, term and vote, and verifies them after a crash.
//
//	raft/wal/         the log: hashicorp/raft-wal, with a watchdog that stops the process if the disk fails
//	raft/snapshots/   the state, written at a limited rate so that other writes are not starved
//	raft/stable.db    term and vote, this node's last start, and a mark of how far the log has reached
//
// Open validates all files first, and rejects any state that this node could not have left behind. A voter that has lost data might
// vote twice, or help elect a leader that lacks acknowledged writes.
package disk
