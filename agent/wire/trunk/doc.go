// Package trunk carries many connections between two agents over one. What they have to say at the same time goes in one TLS
// record and one call of the system, and those are most of what a small request costs on its way from door to door.
//
//	Stream.Write ──► out ──► write: one goroutine ══ TLS ══ read: one goroutine ──► in ──► Stream.Read
//	   waits for its window                                     waits for nobody        opens the window
//
// A Stream is a net.Conn, and neither end knows what it says. The dialling side opens streams, without a round trip.
//
// # Frames
//
// A frame begins with its kind, a number of three bytes and the stream's ID of four, big-endian.
//
//	open     the stream exists from now on; IDs rise
//	data     so many bytes follow, maxData at most
//	credit   so many bytes were read, and as many more may be sent; a stream begins with window
//	close    the sender neither writes nor reads any more; what came before stays readable
//	retire   no more streams are to be opened or used again; from the accepting side
//	ping     any frame is an answer; the dialling side begins with one
//	pong
//
// Anything else ends the trunk. Frames for a stream that is closed are dropped: they have crossed its close.
//
// # Limits
//
// Each of maxStreams streams holds a window at most, and one that nobody reads holds up no other. What streams
// do share is TCP's queue and TCP's fate. So a trunk takes no new work while it carries large bodies, and is retired when it
// answers no ping. A retired one ends with its last stream; the dialling side closes it, for that one has read all that it wants.
package trunk
