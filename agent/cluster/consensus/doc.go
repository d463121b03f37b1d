// Package consensus replicates the cluster's state. It runs hashicorp/raft over the cluster port, with the state machine of package
// fsm.
//
//	Apply --- leader here? --> timestamp --> Raft log --> FSM --> result
//	   \___ leader elsewhere: forwarded with the same command ID ___/
//
// Raft's server IDs and addresses are both node IDs. The dialer resolves them, so network addresses may change. A command keeps its
// ID across retries, so if the leader fails and the outcome is unknown, a retry reveals it.
//
// The package works around known bugs in hashicorp/raft, each with a test or an assertion: heartbeats go through Raft's main loop
// (raft#695), our transport preserves PreVote, the log store stays monotonic behind its watchdog, and a failed or hanging disk
// stops the process. DESIGN.md describes the protocols and their guarantees.
package consensus
