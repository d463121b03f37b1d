// Package h2 adds HTTP/2 (RFC 9113) to an HTTP/1.1 server. The server sees each stream as a request on an in-memory connection, so
// both versions are validated by the same rules and handled by the same code.
//
//	                 ┌────────────── client (one goroutine reads) ───────────────┐
//	TLS ──► frames ──┤ HEADERS ─► head ─► GET / HTTP/1.1 ... ─► Conn, a net.Conn ├──► serve.Server
//	    ◄── frames ◄─┤ HEADERS, DATA ◄─ response ◄─ HTTP/1.1 200 OK ...          │
//	                 └───────────────────────────────────────────────────────────┘
//
// A Conn is reused for one stream after another, and there are as many Conns as concurrent streams. In the steady state, a request
// therefore needs no new goroutine or Conn, and the server can cache data per Conn.
//
// # Translation
//
// A body without a length is chunked, with its trailers. Interim responses pass unchanged. An extended CONNECT for a WebSocket (RFC
// 8441) becomes an Upgrade request. Connection-based authentication cannot work over HTTP/2, so on such a response the client is
// told to use HTTP/1.1. A malformed request is reset and never converted to text. Names, values, method and path are validated
// first, because a line break in any of them could split one request into two.
//
// # Limits
//
// Request data stays in memory until it is read, and only then are the flow control windows (RFC 9113 5.2) replenished. A stream
// buffers at most streamWindow bytes, and all streams that have not been admitted at most connWindow together. Frames that cost the
// server more than the client are rate-limited. A silent client is pinged, and one that reads nothing for writeTimeout is
// disconnected. Neither happens to a client that may still be receiving data: see backlog.
//
// # Locks
//
// client.mu guards all state that the streams share with the connection. Writing to the connection requires client.writeToken,
// which is acquired without holding mu. The read loop never waits for the token.
package h2
