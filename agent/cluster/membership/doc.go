// Package membership turns gossip into a sorted []peer.Peer: which nodes exist,
// their addresses and the load that they report.
//
//	 listeners, Dial              memberlist                     the agent
//	+---------------+   packets  +-----------+  node states  +--------------+
//	|   transport   | <========> |           | ============> |    merge     | => Peers
//	| pool, inbound |   streams  |   SWIM    |               | highest boot |
//	+---------------+            +-----------+               |     wins     |
//	       ^                           ^ user messages       +--------------+
//	       | join (every 15 s)         v                            ^
//	    Contacts                    reports =========================+  Load
//
// The protocol is SWIM with Lifeguard's refinements, as hashicorp/memberlist
// implements it. Packets travel as length-prefixed frames on pooled connections and
// behave like datagrams: queues are bounded, a full queue drops, and no sender waits.
// A large cluster sends them as UDP datagrams wherever those prove to arrive; see
// way.go. What the caller supplies for both ways authenticates and encrypts.
//
// A node's memberlist name is "NODE-ID.BOOT", because memberlist keeps a name at
// its old address until it declares that name dead. Peers merges by node: the
// highest boot wins, and a lower one is not admitted again.
//
// Everything here is a hint. Gossip never changes Raft's voters, never counts
// seats and never authorizes.
package membership
