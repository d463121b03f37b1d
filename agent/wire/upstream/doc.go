// Package upstream is an agent's HTTP/1.1 client for engines and other agents. It writes a request, parses the response strictly,
// and pools reusable connections. After a 101 response it hands the connection to the caller.
//
//	            +---------------------- Pool (one per destination) -----------+
//	RoundTrip ->| idle, newest first  ->  healthy? --no--> dial               |
//	            |      ^                    | yes           |                 |
//	            |      |                    v               v                 |
//	            | response read,  <-  exchange: write headers, send body,     |
//	            | body sent           read 1xx*, headers, body, trailers      |
//	            +---------------------------|---------------------------------+
//	                                        | 101
//	                                        v
//	                                the raw connection
//
// Under load, small requests to another agent use the streams of one shared connection instead: see Config.DialTrunk.
//
// Requests are serialized from their parsed form and every header is validated, so a client cannot inject a line break. Invalid
// responses are rejected, not repaired (RFC 9112). A connection that carried anything ambiguous is closed and never reused for
// another user's request.
//
// Deadlines are coarse: a socket's deadline may be up to one second later than requested, so that a busy connection does not have
// to reset it for every read.
//
// Connections come from a dial function. The package starts goroutines only for request bodies, trunks, and idle connections that
// cannot be polled, and it waits for all of them.
package upstream
