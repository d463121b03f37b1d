// Package placement decides which engine gets a new session, which node runs a task, and which nodes are voters. Its decisions are
// pure functions: even the time and the source of randomness are arguments.
//
// To place a session, a door samples three engines and queries the best two:
//
//	eligible engines ── sample 3 by weight ── rank by corrected load ── query the best 2 ── pick the better response
//
// Load reports are at least a second old when a door reads them. Ranking by reports alone would send all doors to the same engine
// until the next report (a thundering herd). A door therefore adds its own placements since the report, samples at random, and
// queries two engines for their current load. The two loads must be equally old, so responses exclude the sessions that other doors
// opened in the last tenth of a second. Otherwise the engine that responds last would look busier than it is. If neither responds
// in time, the door samples two engines and picks the one with the lower known load (Mitzenmacher 2001, "The Power of Two Choices
// in Randomized Load Balancing").
//
// An engine's local agent measures its load for all doors: a Meter tracks the requests, and a Gauge adds the other signals.
// leastLoadedScore turns the result into a rank.
//
// The package also decides which nodes are active if a license or an operator keeps some on standby; see standby.go.
package placement
