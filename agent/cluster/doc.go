// Package cluster has no code. Its subpackages turn a set of nodes into one cluster:
//
//	consensus      replicates the state with Raft
//	membership     uses gossip to find out which nodes are alive and how loaded they are
//	rpc            calls other agents
//	member         manages one node's membership: joining, its certificate, rollback checks and removal
//	autopilot      runs on the leader and maintains voters, standby nodes and keys
//	licensecheck   detects other clusters that use the same license
//	archive        keeps the history that no longer fits in the replicated state
//	snapshot       saves and loads backups of the state
//	backup         defines the encrypted file format of those backups
//	setup          creates, joins, restores or recovers a cluster while no agent is running
//
// Gossip provides only hints. Every decision is a command in the Raft log.
package cluster
