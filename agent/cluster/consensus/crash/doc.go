// Package crash notices that the leader's process has ended, and asks for an election at once.
//
// A process that has died leaves a host that refuses connections, and the others need not wait
// for a timeout to know:
//
//	leader's connection ends here --> its port refuses twice in a row --+
//	leader's process shows a newer boot number -------------------------+--> statement, to all servers
//	                                                                               |
//	statements of a majority of the voters, mine among them <----------------------+
//	   |
//	   `--> rank by the end of the log: the first stands at once, the others in turn
//
// One voter alone never brings an election about: it may be the one that is cut off. A leader that
// hangs, or whose host is gone, refuses nothing and is left to Raft's timeouts. Safety is Raft's
// alone: this only asks for an election early.
//
// A Detector hears what happens, and acts through its Node. What it decides, it decides in the pure
// functions of decide.go.
package crash
