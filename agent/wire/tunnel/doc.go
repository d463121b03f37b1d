// Package tunnel relays an established WebSocket (RFC 6455) between a client and an engine.
//
//	           scan frame headers, forward, insert control frames
//	client ----------------------------- up ----------------------------> engine
//	client <---------------------------- down --------------------------- engine
//
// Each direction, called a lane, parses only frame headers and forwards payloads untouched. Between frames, the tunnel can insert
// its own control frames: pings to the client, whose pongs it does not forward, and a close frame to both ends at shutdown. A
// lifecycle, which does no I/O, decides when to ping and when to close.
//
// A Group runs tunnels. On Linux, a tunnel between two TCP connections, with or without TLS, is polled (docs/adr/0022): one of a few
// epoll(7) event loops owns its descriptors, and while idle it needs no goroutine, and no buffer but that of TLS. Other tunnels, such
// as those between agents or over HTTP/2, use one goroutine per lane and one for the lifecycle. The two kinds differ only in how they read
// and write.
package tunnel
