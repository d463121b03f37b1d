// Package http1 is the HTTP/1.x message layer: it parses and writes heads and bodies, for
// servers and for proxies in front of old programs. It is strict, never repairs a message,
// and allocates nothing for a request in the steady state. A head is a message's start line
// plus its header section, and a field is one header or trailer (RFC 9110 5).
//
//	            +-------------------- Reader -------------------+
//	net.Conn -->| buffer: [ head ][ framing | data | framing ]..|--> Request, Response
//	            |    Parse ----^        ^---- Body.Next         |--> pieces of the body
//	            +-----------------------------------------------+
//	net.Conn <-- the caller's buffer <-- AppendRequestLine, AppendField, AppendChunk ...
//
// The parts can be used alone. Request.Parse and Response.Parse read a head from a byte
// slice and resume when more bytes have arrived. Body counts and decodes what follows. The
// Append functions write. Reader connects them to a connection, and holds a buffer only
// while it contains bytes of a message.
//
// # Accepted requests
//
// A head is read by RFC 9112 and refused, never repaired, when it is ambiguous. This
// refuses: a bare CR or LF, folded lines, NUL and other control characters, names that are
// not tokens (so also white space before a colon), a Content-Length that is repeated, a
// list or anything but digits, Content-Length with Transfer-Encoding, any Transfer-Encoding
// but a single "chunked", Transfer-Encoding in HTTP/1.0, a Host that is missing in HTTP/1.1,
// repeated, empty or not a host with an optional port, versions other than 1.0 and 1.1,
// targets that are not in origin-form (except OPTIONS *), characters in a target that are not visible ASCII,
// "#", a broken percent-encoding in a path, CONNECT and TRACE, and a Trailer that announces
// framing fields. Absolute-form is accepted when its authority equals Host, ignoring case.
// In chunks it refuses sizes of more than 15 digits, white space around a size even before
// an extension, and more bytes of extensions than a small allowance plus the size of the
// data.
//
// Whatever net/http would read differently is refused too: a fuzz test compares method,
// target, host, fields and body. Where the standard leaves the choice to the receiver:
//
//   - one empty line before a request is skipped (RFC 9112 2.2);
//   - a query may contain a "%" that encodes nothing, because many clients send it, and
//     targets may contain visible ASCII that RFC 3986 excludes, such as "|" and "{";
//   - chunk extensions are skipped, and checked only for control characters;
//   - Upgrade to anything but websocket is not refused (RFC 9110 7.8); Fields.HopByHop
//     reports that the field must not be forwarded.
//
// # Accepted responses
//
// The sender is an engine that the operator has chosen, and browsers, curl, nginx and HAProxy
// are more lenient with responses than with requests. The following is therefore accepted:
//
//   - a bare LF as a line end, also within a chunked body;
//   - spaces and tabs after the size of a chunk;
//   - control characters in values and in the reason phrase, except CR, LF and NUL;
//   - any status of three digits from 100; the reason phrase, and the space before it, may be missing;
//   - Content-Length repeated with equal values;
//   - chunked in HTTP/1.0, or with a Content-Length, which is then ignored. Because others may
//     have read it differently, the connection is not reused (RFC 9112 6.1).
//
// Otherwise the rules are the same. Every error is a 502: a proxy that cannot tell where a
// response ends can neither reuse the connection nor trust the response.
//
// # Memory
//
// Every []byte that this package returns points into the buffer that was parsed. After
// Parse that is the caller's buffer: results are valid until it changes. From a Reader, a
// head is valid until the next head is read, and a piece of a body until the next piece is
// read; each method says so. Copy what must live longer.
package http1
