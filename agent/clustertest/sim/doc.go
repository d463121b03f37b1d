// Package sim breaks clusters in fake time, by seeded plans, and checks what usher
// promises. All of it is tests:
//
//	TestRaft      3 or 5 stores of the replicated state on a network and disks in memory
//	TestCluster   whole clusters of agents as they are built for production
//	TestSeats     3 stores, and a thousand visitors who want seats of a license
//
//	seed --> plan of faults -------> injector --> memnet, disks, nodes
//	     `-> clients ---> operations with their outcomes ----.
//	                      logs, commits, states, leaders ----+--> truth, checks
//
// The checks, all through the run and again after everything has been healed:
//
//   - what was acknowledged is there, once, with the revision that was acknowledged;
//     what was refused, or never sent, is not
//   - a linearizable read shows everything that was acknowledged before it began, and
//     each state that is shown is the one that the committed log makes
//   - one leader in a term; entries of one index and term are the same everywhere; what
//     was committed is never replaced
//   - states of equal revision have equal hashes; their clock goes back only when it is set
//   - a disk that lost power still holds what its node had acknowledged
//   - after the last fault writes are acknowledged and all states become equal
//   - files of a library that were acknowledged are in each node's folder in the end, whole
//
// And of seats, by the rows of each node's state, while months pass and licenses change:
//
//   - no more are taken than the license has; a smaller one takes none away, and gives none
//     until there is room
//   - a session that was told that it has a seat has it, on the node that it is on, until it
//     leaves; one that was refused, or has left, has none
//   - when all have left and everything's time is over, nothing is left but what users have
//     for good
//
// A seed makes the same plan and the same clients every time: which fault, when, for how
// long, on which nodes, and what each client does next. What it does not fix is how
// goroutines are scheduled and Raft's own dice for its timeouts, so whoever leads when a
// fault strikes "the leader", and whether a race is lost, may differ between two runs of
// one seed. A failure that depends on a narrow race may need some repetitions to come
// again: -sim.repeat.
//
// The default test tier runs a few short seeds, the slow tier some hundred, and scripts/sim.sh as many as it is asked for.
//
// For TestSeats days do not pass: all clocks are set forward, as a day of heartbeats would take long.
//
// Not to be had in a bubble: processes that stand still while the clock goes on (SIGSTOP),
// and real files for (a). The fault laboratory has both.
package sim
