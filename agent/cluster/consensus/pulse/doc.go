// Package pulse exchanges heartbeats between the Raft members of a cluster. Each pair of voters shares one connection, on which
// small frames report each side's Raft term, log position, state revision and wall clock. A non-voter needs a connection only to
// the leader, and opens no others.
//
//	beat, once a second --------------------------->
//	ask(nonce) ------------------------------------>
//	<--------------------------------- answer(nonce)   immediately
//	read(nonce) ----------------------------------->
//	<-------------------- revision(nonce) or refused   once leadership is confirmed
//	crashed(leader, term) ------------------------->   "the leader refuses my connections"
//	stand(term, index) ---------------------------->   "start an election"
//
// Package consensus uses the frames as follows. A linearizable read queries a majority (ConfirmLeadership). Promotions and
// leadership transfers check a node's log position (Latest, Ask). The clock guard compares the clocks, replication waits for a node
// to be reachable (AwaitUp), and crash detection counts statements (Config.Crashed).
//
// The node with the lower ID dials. A node counts as reachable from its first frame. A connection that is silent for 3.5 seconds is
// closed and redialed, after a delay that grows from 100 ms to one second. SetSlow lengthens the intervals of a connection.
//
// Delivery is not guaranteed. If a node does not read, 256 frames (24 KiB) are queued in addition to TCP's buffers; further frames
// are dropped, and the sender is notified immediately. The connection stays open, because thousands of queries per second can fill
// the queue during a brief pause, which is no reason to close the pulse connection and, with it, Raft's connections. It is closed
// only if the node accepts no data for two seconds. Responses are never dropped, because the newest query is the one that a caller
// still waits for. Instead, a node that falls behind with its responses stops reading until they are sent.
//
// A caller that waits for a response is notified if the connection ends, but needs a deadline in case it hangs.
//
// The nonce round implements the read index of Ongaro's thesis, section 6.4. It uses the term in the response instead of a
// successful heartbeat, because hashicorp/raft's VerifyLeader accepts responses that were sent before the read began.
package pulse
