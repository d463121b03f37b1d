// Package tunnel carries WebSockets once they are open (RFC 6455), between a client and an
// engine that speak frames to each other.
//
//	          scan headers, pass on, put control frames in between
//	client ----------------------------- up ----------------------------> engine
//	client <---------------------------- down --------------------------- engine
//
// Of each direction, a lane, only the frames' headers are read; payloads are passed on
// untouched. So it is known where a frame ends, and there the tunnel can put control frames
// of its own: pings to the client, whose pongs it swallows, and at a shutdown a close frame
// to both ends. What becomes of a tunnel is decided by its lifecycle, which does no I/O.
//
// A Group runs tunnels. On Linux, those between two plain TCP connections are polled (parked, as
// docs/adr/0022 has it): their descriptors belong to one of a few event loops (epoll(7)), and an
// idle one costs some hundred bytes besides what the kernel has. All others, such as those under
// TLS, have a goroutine for each lane and one that decides. Both kinds share everything but their
// reading and writing.
package tunnel
