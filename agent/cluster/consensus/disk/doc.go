// Package disk is where Raft keeps its log, its snapshots, its term and vote, and how far all of
// that can be trusted after a crash.
//
//	raft/wal/        the log: hashicorp/raft-wal, behind a guard that ends the process on a bad disk
//	raft/snapshots/  the state, at a rate that leaves the disk to others
//	raft/stable.db   term and vote, this node's starts, and a mark of how far the log has come
//
// Open looks through all of it first, and refuses what this node cannot have left there: whoever
// votes without what it promised may vote twice, or help a leader that lacks what was acknowledged.
package disk
