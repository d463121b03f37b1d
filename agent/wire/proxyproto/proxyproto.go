// Package proxyproto reads version 1 and 2 headers of the PROXY protocol, in which a TCP proxy passes on the client's address
// (haproxy.org, doc/proxy-protocol.txt of 2020-03-05). It uses only the standard library.
//
//	+--------+     header, then the client's bytes unchanged     +--------+
//	| proxy  | ------------------------------------------------> |  Read  |
//	+--------+                                                   +--------+
//	version 1: "PROXY TCP4 192.0.2.7 198.51.100.1 51234 443\r\n"
//	version 2: 12 bytes of signature, command, family, length, addresses, TLVs
//
// Read consumes exactly the header, because it never requests more bytes than must still belong to it. TLS or HTTP can then use the
// connection directly, without a buffering wrapper.
//
// Any deviation from the specification is rejected, never repaired. The caller must decide which peers may send a header, and must
// set a deadline.
package proxyproto

import (
	"errors"
	"fmt"
	"io"
	"net/netip"
	"strconv"
)

// Limits of a header, in bytes.
const (
	MaxLine  = 107     // maximum bytes of a version 1 header, including its CR LF (section 2.1)
	MaxBlock = 4 << 10 // maximum bytes of a version 2 header after its first 16; the value is arbitrary
)

// Header is the information that a proxy sends about a connection.
type Header struct {
	// Local means that the proxy opened the connection for itself, as a health check. The connection's own addresses apply.
	Local bool
	// Source and Destination are the addresses of the client's connection to the proxy. They are invalid if Local is set or the
	// proxy sent no IP addresses (UNKNOWN in version 1, AF_UNSPEC or AF_UNIX in version 2). IPv4-mapped addresses are converted to
	// IPv4.
	Source, Destination netip.AddrPort
	// TLS means that the proxy terminated the client's TLS connection. Only version 2 can report this.
	TLS bool
}

// ErrMissing means that the connection does not start with a PROXY header.
var ErrMissing = errors.New("no PROXY protocol header")

// Error describes a malformed header. The connection is unusable afterwards.
type Error struct {
	Version int    // of the header, 1 or 2
	Reason  string // a constant phrase without anything that the sender wrote
	Offset  int    // position of the error, in bytes from the start of the header
}

// Error returns the reason and the offset.
func (e *Error) Error() string {
	return "PROXY protocol version " + strconv.Itoa(e.Version) + ": " + e.Reason + " at byte " + strconv.Itoa(e.Offset)
}

// usual is a buffer size that fits a typical header of either version.
const usual = 256

// Read reads a header and nothing after it. It returns ErrMissing or an *Error as soon as the input is known to be invalid, io.EOF
// if the connection ends before the first byte, io.ErrUnexpectedEOF if it ends within the header, or the connection's error.
func Read(r io.Reader) (Header, error) {
	buf := make([]byte, 0, usual)
	for {
		h, missing, err := parse(buf)
		if err != nil || missing == 0 {
			return h, err
		}
		at := len(buf)
		if at+missing > cap(buf) {
			buf = append(make([]byte, 0, at+missing), buf...)
		}
		n, err := r.Read(buf[at : at+missing])
		buf = buf[:at+n]
		switch {
		case n > 0: // An error that came with the data can be dropped, because the next read repeats it.
		case err == nil:
			return Header{}, fmt.Errorf("read PROXY protocol header: %w", io.ErrNoProgress)
		case !errors.Is(err, io.EOF):
			return Header{}, fmt.Errorf("read PROXY protocol header: %w", err)
		case at > 0:
			return Header{}, io.ErrUnexpectedEOF
		default:
			return Header{}, io.EOF
		}
	}
}

// shortest is the length of the shortest header, "PROXY UNKNOWN\r\n"; version 2 has 16
// bytes and more.
const shortest = 15

// parse parses a possibly incomplete header. If missing is not 0, at least that many more bytes belong to the header.
func parse(b []byte) (h Header, missing int, err error) {
	switch {
	case begins(b, lineStart):
		if len(b) >= shortest {
			return parseLine(b)
		}
	case begins(b, signature):
		if len(b) >= shortest {
			return parseBinary(b)
		}
	default:
		return Header{}, 0, ErrMissing
	}
	return Header{}, shortest - len(b), nil
}

// begins reports whether b and prefix agree up to the length of the shorter one.
func begins(b []byte, prefix string) bool {
	n := min(len(b), len(prefix))
	return string(b[:n]) == prefix[:n]
}
