// Package trunk multiplexes many connections between two agents over one. Concurrent writes share one TLS record and one system
// call, which make up most of the cost of forwarding a small request between doors.
//
//	Stream.Write ──► out ──► write: one goroutine ══ TLS ══ read: one goroutine ──► in ──► Stream.Read
//	waits for credit                                        never waits for a stream       returns credit
//
// A Stream is a net.Conn whose content is opaque to the trunk. Only the dialing side opens streams, which takes no round trip.
//
// # Frames
//
// A frame starts with a one-byte kind, a three-byte number n and a four-byte stream ID, in big-endian order.
//
//	open    creates the stream; IDs must increase
//	data    n bytes follow, at most maxData; n = 0 half-closes the stream, which versions before feature level 10 ignore
//	credit  n bytes were read, so n more may be sent; a stream starts with a credit of window
//	close   the sender will neither write nor read; earlier data stays readable
//	retire  sent by the accepting side: do not open or reuse any more streams
//	ping    any frame counts as a reply; the dialing side starts with a ping
//	pong    the reply to a ping if no other frame is queued
//
// Any other frame ends the trunk. Frames for a closed stream are dropped, because they may have been sent before the close arrived.
//
// # Limits
//
// Each of the maxStreams streams buffers at most one window, so an unread stream does not block the others. The streams do share
// TCP's queue, and they all fail if the connection does. A trunk therefore accepts no new work while it carries large bodies, and
// is retired if a ping gets no reply. A retired trunk ends with its last stream. The dialing side closes it, because that side
// knows when it has read everything it needs.
package trunk
