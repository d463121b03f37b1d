// Package consensus keeps the replicated state of the cluster: hashicorp/raft over
// the cluster port, with the FSM of package fsm.
//
//	Apply --- leader here? --> stamp --> Raft log --> FSM --> result
//	   \___ leader elsewhere: forwarded with the same command ID ___/
//
// Raft's server IDs and addresses are both node IDs; whoever dials resolves them,
// so that addresses may change. A command keeps its ID over every retry, so an
// outcome that was unknown (a leader lost in between) is found out by asking again.
//
// It works around known faults of hashicorp/raft, each with a test or an assertion: heartbeats
// go through Raft's main loop (raft#695), our transport keeps PreVote, the log store stays
// monotonic behind its watchdog, and a failed or hanging disk ends the process. DESIGN.md has
// the protocols and what they promise.
package consensus
