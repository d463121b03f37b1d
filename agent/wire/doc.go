// Package wire has no code. The packages below it implement the network protocols of the door, and make no routing decisions.
//
//   - http1: parses and writes HTTP/1.x messages
//   - serve: the HTTP/1.x server that clients connect to
//   - h2: translates HTTP/2 streams into HTTP/1.1 requests for that server
//   - proxyproto: reads the PROXY protocol header of a load balancer
//   - upstream: the HTTP/1.1 client and connection pool for engines and other agents
//   - trunk: multiplexes many connections between two agents over one
//   - tunnel: relays WebSockets
//   - gzipped: the headers of responses that a proxy compresses
//   - resume: Shiny sessions that outlast their page's connection
//   - wiretest: a corpus of malformed requests, for tests
package wire
