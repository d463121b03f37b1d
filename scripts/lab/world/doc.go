// Package world builds the laboratory's clusters: real agents with data directories and built-in engines, each in its own network
// namespace.
//
//	this machine's network               a namespace for each node
//	+---------------------+              +--------------------------+
//	| clients -- bridge --+---- veth ----+-- uplink  agent, engine  |
//	|            .254     |              |   .1      nftables rules |
//	+---------------------+              +--------------------------+
//	admin APIs: Unix sockets             data directory: on the host's disk, or on
//	                                     a loop file system that can lose power
//
// Partitions are rules inside the nodes' namespaces, so clients can still reach a node that the others cannot.
//
// Every resource has the tag usher-lab-PID in its name, so it can always be found and removed: by Close at the end of a run, or by
// Sweep after the laboratory was killed.
package world
