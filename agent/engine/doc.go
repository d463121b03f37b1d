// Package engine manages one of the node's engines. It probes its health, reads
// its load report, connects users to it and reloads documents in it.
//
// # Health
//
// An Engine is probed continuously, and every connection that the door opens counts as
// evidence too. The health is one of three:
//
//	           PassThreshold good probes
//	  +------------------------------------------+
//	  |                                          v
//	Unhealthy <------------------------------ Healthy
//	  ^    |      FailThreshold bad probes       |
//	  |    |                                     |
//	  |    | refused twice                       | refused twice
//	  |    v in a row                            v in a row
//	  |  Dead <----------------------------------+
//	  |    |
//	  +----+ a connection was accepted
//
// A busy engine is not dead: one that responds too late, with a server error or with
// garbage gets no new sessions but keeps those it has. Refused connections, the
// operating system's response when nothing listens, mean that it is dead. It takes two
// refusals, 10 ms apart. An engine is also dead if its machine has not responded at all
// for 20 seconds. An acknowledgment on an open connection is a response too; see
// [Engine.CheckConnections]. An engine that was busy before may only have a full queue,
// so it is dead once a connection goes unacknowledged, or after five minutes without one.
//
// The pure methods of [healthState] make these decisions; the rest of the package does I/O.
//
// # Drivers
//
// A [Driver] reads the engine's load and reloads its documents. The driver "usher" uses the engine API, "metrics" reads a
// Prometheus page, and "process" measures CPU time. Package qlik has two more. [Engine.SetDriver] selects one.
//
// # The engine API
//
// An engine may offer several paths, by default under [DefaultPrefix]. GET load returns a
// [Report], POST reload reloads a document, and POST changed receives notifications about
// library files ([FilesChanged]). GET documents returns a [DocumentList], and GET log a
// [DocumentLog]. The agent discovers these paths by calling them.
// docs/reference/engine-api.md specifies them for vendors, and the types of this package are the Go
// form of that page; the built-in engine uses them from the other side. An engine may
// report the progress of a reload: see [ProgressType].
package engine
