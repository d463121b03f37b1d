// Package setup makes a node, or makes one anew, while no agent runs on its data directory.
//
//	Init     a new cluster, with this machine as its first node
//	Join     this machine becomes a node of a cluster
//	Restore  a new cluster that goes on with what a snapshot holds
//	Recover  a cluster of this server alone, when most of the others are lost for good
//
// Each writes what makes a node of the machine at the very end: a try that was cut short is repeated.
package setup
