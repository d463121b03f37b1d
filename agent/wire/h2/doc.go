// Package h2 lets a server of HTTP/1.1 speak HTTP/2 (RFC 9113). To that server each stream is a request on a connection in
// memory, so one set of rules judges both versions, and everything behind it is written once:
//
//	                 ┌───────────── client (one goroutine reads) ──────────────┐
//	TLS ──► frames ──┤ HEADERS ─► head ─► GET / HTTP/1.1 ... ─► Conn, a net.Conn ├──► serve.Server
//	    ◄── frames ◄─┤ HEADERS, DATA ◄─ answer ◄─ HTTP/1.1 200 OK ...            │
//	                 └─────────────────────────────────────────────────────────┘
//
// A Conn takes one request after the other, from whatever stream is next; as many are made as streams are open at a time. So
// nothing is begun or made for a request in the steady state, and who serves the Conn may remember things with it.
//
// # What is translated
//
// A body without a length is chunked, with its trailers. Interim answers go on as they are. A WebSocket, which in HTTP/2 begins
// with an extended CONNECT (RFC 8441), becomes an Upgrade. An answer that authenticates its connection has no place here: the
// client is told to come by HTTP/1.1. What the standard calls malformed ends its stream and never becomes text; names, values,
// method and path are checked for that first, because a line break in one of them would make two requests of one.
//
// # Limits
//
// What a client sends waits in memory until it is read, and its windows (RFC 9113 5.2) open only then: a stream holds
// streamWindow at most, and those that are not admitted connWindow together. Frames that cost the client less than this side have a budget. Who is silent
// is asked whether it is there, and who takes nothing for writeTimeout is cut off. Who may still be reading is neither: see backlog.
//
// # Locks
//
// client.mu guards all that streams and connection share. The right to write to the connection is a token (client.turn), taken
// without mu; nobody waits for it who reads.
package h2
