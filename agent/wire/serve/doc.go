// Package serve is the door's HTTP server. It accepts HTTP/1.0 and HTTP/1.1 connections, parses their requests strictly with
// package http1, and passes them to a callback.
//
//	            +------------------------- Conn (one goroutine) -----------------------------+
//	net.Conn -->| idle --> head --> Answer --> responds directly, without allocating         |
//	            |  ^        |         |                                                      |
//	            |  |        |         +--Handle--> *http.Request --> Handler --> response    |
//	            |  |        +--malformed--> error page, close                       |        |
//	            |  +------------------------ keep-alive ----------------------------+        |
//	            +----------------------------------------------------------------------------+
//	Server.sweep, twice a second: enforces timeouts and watches waiting clients for disconnects
//
// Each request is parsed once and passed to Server.Answer. That function can write the response directly to the connection, which
// allocates nothing. It can also call Conn.Handle, which builds an *http.Request and an http.ResponseWriter as net/http does and
// runs an ordinary Handler.
//
// # Timeouts
//
// No deadline is set per request, because that costs more than parsing the request. Instead, each connection stores its stage and
// deadline in one atomic word, and a single goroutine checks all connections twice a second (Tick). Timeouts are therefore accurate
// to within a second. If a request is still waiting for its response at the second check, a goroutine starts reading from the
// client to detect a disconnect.
//
// # Closing
//
// If a request's end is ambiguous or its body was not read completely, the connection is not reused. The response announces this,
// the server half-closes, and further input is discarded for a while so that the client can read the response (RFC 9112 9.6).
package serve
