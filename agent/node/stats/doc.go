// Package stats keeps a day of figures in memory: a value a minute of the cluster, and of this node.
//
//	door's counters --Meter--> peer.Minute, in each load report --gossip--> Sum --> Day of the cluster, on every node
//
// Each node counts its own minutes and tells them with its load. So every node knows the whole cluster's without asking
// anybody, and all of them the same, to within what gossip loses. A node that has just started takes over the day that
// others have.
package stats
