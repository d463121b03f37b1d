// Package placement decides which engine gets a new session, which node runs a task, and
// which servers vote. It is pure: it depends only on its arguments, including time and the
// source of randomness.
//
// The engine for a new session is found by "sample three, ask the best two":
//
//	eligible engines ── sample 3 by weight ── rank by corrected load ── ask the best 2 ── take the better answer
//
// Load reports are at least a second old when a door reads them. Ranking by reports alone
// would send all doors to the same engine until the next report (a thundering herd); so a
// door adds its own decisions since the report, samples at random, and asks two engines for
// their current load. The loads that it compares must be equally old: answers exclude what
// other doors opened in the last tenth of a second, or the engine that answers last would
// look busier than it is. When neither answers in time, the door draws two at random and takes
// the one with the lower known load: the power of two choices (Mitzenmacher 2001, "The Power of
// Two Choices in Randomized Load Balancing").
//
// The agent beside an engine measures its load for all doors: a Meter follows the requests, and a Gauge adds the other signals.
// leastLoadedScore turns the result into a rank.
//
// Which nodes are active is decided here, too, where a license or an operator keeps some on standby (standby.go).
package placement
