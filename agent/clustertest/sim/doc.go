// Package sim injects seeded faults into clusters in fake time, and checks usher's guarantees. It contains only tests:
//
//	TestRaft     3 or 5 replicas of the state, with an in-memory network and disks
//	TestSlow     the same, while all of them stall for minutes; writes and reads must keep succeeding
//	TestCluster  whole clusters of production agents
//	TestCopies   whole clusters whose machines are reverted to older images, or cloned
//	TestStandby  whole clusters whose engines die beside standby nodes
//	TestSeats    3 replicas, and a thousand visitors who compete for license seats
//
//	seed --> plan of faults -------> injector --> memnet, disks, nodes
//	     `-> clients ---> operations with their outcomes ----.
//	                      logs, commits, states, leaders ----+--> reference, checks
//
// These checks run throughout, and again after all faults are healed:
//
//   - An acknowledged command is applied once, at the acknowledged revision. A rejected or unsent one is not applied.
//   - A linearizable read includes everything acknowledged before it began, and every state that is read matches the
//     committed log.
//   - Each term has one leader, entries with the same index and term are identical, and committed entries are never replaced.
//   - States with equal revisions have equal hashes, and their clock goes back only when it is set.
//   - After a power cut, a disk still holds everything that its node acknowledged.
//   - After the last fault, writes succeed and all states converge.
//   - Every acknowledged library file ends up complete in each node's folder.
//
// Seats are checked in each node's state, while months pass and licenses change:
//
//   - No more seats are taken than the license allows. A smaller license revokes none, but grants none until there is room.
//   - A session that was granted a seat holds it on its current node until it leaves. A rejected or departed session has none.
//   - Once all sessions have left and all timeouts have passed, only permanently assigned seats remain.
//
// A seed determines the faults, their times, durations and nodes, and each client's actions. It does not determine goroutine
// scheduling or Raft's random timeouts. So two runs of one seed may differ in which node leads and in how races end, and
// reproducing a narrow race may need -sim.repeat.
//
// The default test tier runs a few short seeds, the slow tier a few hundred, and scripts/sim.sh any number.
//
// TestSeats skips days by setting all clocks forward, because simulating a day of heartbeats would be slow.
//
// Fake time cannot pause a process while the clock advances (SIGSTOP), and TestRaft uses no real files. The fault laboratory covers
// both.
package sim
