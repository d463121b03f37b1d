// Package door is the reverse proxy of an agent. It serves users, and it serves other doors whose users have sessions on this
// agent's engines.
//
//	user ──► accept ─► read ─► session ─► place ─► admit ─► forward ─► account
//	           │        │         │         │        │         ├─► local engine
//	           │        │         │         │        │         └─► owner ─► its engine
//	           │        │         │         │        └ the owner requests a seat when a session opens
//	           │        │         │         └ the owners of the best two engines are queried (usher/session/1)
//	           │        │         └ sealed cookie with session, engine and time; it routes but never authenticates
//	           │        └ client, cookies, document and user are parsed once
//	           └ one goroutine per connection
//
// A simple request of an open session on a healthy engine takes the fast path, which forwards it directly from the read buffer. All
// other requests take the slow path.
//
// The entry door is the door that the user connects to. An engine's owner is the agent on the engine's node. Only the owner tracks
// the engine's sessions, so the counts are exact whichever door users come through. The entry door sends requests to a remote owner
// over pooled connections to the cluster port, with X-Usher-* headers that only agents may set. The owner serves them with the same
// code and never forwards them again. It refuses a request with X-Usher-Refused, which guarantees that no engine has seen the
// request, except for the value "engine_lost".
//
// One door serves several applications, each with its own hosts, engines and settings. The door's error responses carry a stable
// code in X-Usher-Error and reveal no internal details.
//
// The files named server, read, fastpath and proxy follow a request through the door. The packages session, peers, balancer,
// signin and page hold the parts that do not need the request reader. DESIGN.md describes the protocol between doors.
//
// A Door is safe for concurrent use. It starts no goroutines before Run, and Close waits for its background work.
package door
