// Package setup creates or recovers a node's data directory while no agent is running on it.
//
//	Init      creates a cluster with this machine as its first node
//	Join      adds this machine to an existing cluster
//	Restore   creates a cluster from a snapshot
//	Recover   makes this node a one-node cluster after most voters are permanently lost
//
// Each operation takes effect only with its last write, so an interrupted attempt can simply be repeated.
package setup
