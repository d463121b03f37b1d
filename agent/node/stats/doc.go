// Package stats keeps the last day's statistics in memory, with one value per minute for the cluster and for this node.
//
//	door's counters --Meter--> peer.Minute, in each load report --gossip--> Sum --> Day of the cluster, on every node
//
// Each node measures its own minutes and includes them in its load reports. Every node can therefore compute the cluster's
// statistics without querying the others, and the results agree except for reports that gossip loses. A node that has just started
// copies the last day from other nodes.
package stats
