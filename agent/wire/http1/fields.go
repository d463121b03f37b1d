package http1

import "math"

// Fields holds the headers or trailers of a message in their original order. Names and values point into the parsed buffer, and
// values are trimmed. The zero value is empty. Reading is safe for concurrent use.
type Fields struct {
	buf   []byte
	spans []span
	named bool // the Connection header lists other headers, so HopByHop must search that list
}

// span is the position of a field: the name from name to colon, the value from value to end.
type span struct{ name, colon, value, end uint16 }

// Len is the number of field lines.
func (f *Fields) Len() int { return len(f.spans) }

// Name is the name of the i-th field: a token (RFC 9110 5.6.2) in its original case.
func (f *Fields) Name(i int) []byte {
	s := f.spans[i]
	return f.buf[s.name:s.colon:s.colon]
}

// Value is the value of the i-th field: visible characters, space, tab and bytes above 0x7f.
func (f *Fields) Value(i int) []byte {
	s := f.spans[i]
	return f.buf[s.value:s.end:s.end]
}

// Text returns a copy of the parsed bytes, for use with In.
func (f *Fields) Text() string {
	if len(f.spans) == 0 {
		return ""
	}
	return string(f.buf[:f.spans[len(f.spans)-1].end])
}

// In returns the name and value of header i as substrings of text, which must come from Text. This avoids one copy per header.
func (f *Fields) In(text string, i int) (name, value string) {
	s := f.spans[i]
	return text[s.name:s.colon], text[s.value:s.end]
}

// Find returns the index of the first header at or after from that has the given lowercase name, or -1.
func (f *Fields) Find(name string, from int) int {
	for i := from; i < len(f.spans); i++ {
		s := f.spans[i]
		if int(s.colon-s.name) == len(name) && EqualFold(f.buf[s.name:s.colon], name) {
			return i
		}
	}
	return -1
}

// Get returns the value of the first header with the given lowercase name, and whether there is one.
func (f *Fields) Get(name string) ([]byte, bool) {
	if i := f.Find(name, 0); i >= 0 {
		return f.Value(i), true
	}
	return nil, false
}

// HopByHop reports whether header i concerns only this connection and must not be forwarded (RFC 9110 7.6.1): Connection and the
// headers that it lists, Keep-Alive, Proxy-Connection, TE, Transfer-Encoding and Upgrade. A sender can list any header in
// Connection, even an essential one, so the caller must write Host, the framing headers and its own headers itself. Trailer and the
// proxy authentication headers are left to the caller.
func (f *Fields) HopByHop(i int) bool {
	name := f.Name(i)
	switch len(name) { // comparing lengths first rules out most names cheaply
	case 2:
		if EqualFold(name, "te") {
			return true
		}
	case 7:
		if EqualFold(name, "upgrade") {
			return true
		}
	case 10:
		if EqualFold(name, "connection") || EqualFold(name, "keep-alive") {
			return true
		}
	case 16:
		if EqualFold(name, "proxy-connection") {
			return true
		}
	case 17:
		if EqualFold(name, "transfer-encoding") {
			return true
		}
	}
	return f.named && f.isNamed(name)
}

// isNamed reports whether a Connection field lists the name.
func (f *Fields) isNamed(name []byte) bool {
	for i := f.Find("connection", 0); i >= 0; i = f.Find("connection", i+1) {
		for list := f.Value(i); len(list) > 0; {
			var e []byte
			if e, list = nextElement(list); equalTokens(e, name) {
				return true
			}
		}
	}
	return false
}

func equalTokens(a, b []byte) bool {
	if len(a) != len(b) {
		return false
	}
	for i := range a {
		if lower[a[i]] != lower[b[i]] || lower[a[i]] == 0 {
			return false
		}
	}
	return true
}

// controlFields summarizes the headers that control framing and the connection. For each name it holds the index of the first
// header, or -1, and the number of headers.
type controlFields struct {
	host, length, coding, expect, trailer      int
	hosts, lengths, codings, expects, trailers int

	lengthsDiffer bool
	close         bool // Connection lists "close"
	keepAlive     bool
	upgrade       bool
	websocket     bool // Upgrade lists "websocket"
}

// collect finds and counts the control headers in f. It does not validate them.
func (c *controlFields) collect(f *Fields) {
	c.host, c.length, c.coding, c.expect, c.trailer = -1, -1, -1, -1, -1
	for i := range f.spans {
		s := &f.spans[i]
		switch s.colon - s.name { // the length of the name
		case 4:
			f.count(i, "host", &c.host, &c.hosts)
		case 6:
			f.count(i, "expect", &c.expect, &c.expects)
		case 7:
			f.count(i, "trailer", &c.trailer, &c.trailers)
			if EqualFold(f.Name(i), "upgrade") {
				c.websocket = c.websocket || HasToken(f.Value(i), "websocket")
			}
		case 10:
			if EqualFold(f.Name(i), "connection") {
				c.connection(f, f.Value(i))
			}
		case 14:
			f.count(i, "content-length", &c.length, &c.lengths)
			if c.lengths > 1 && string(f.Value(i)) != string(f.Value(c.length)) {
				c.lengthsDiffer = c.lengthsDiffer || EqualFold(f.Name(i), "content-length")
			}
		case 17:
			f.count(i, "transfer-encoding", &c.coding, &c.codings)
		}
	}
}

// count counts header i in n if it has the given name, and stores the index of the first such header in first.
func (f *Fields) count(i int, name string, first, n *int) {
	if EqualFold(f.Name(i), name) {
		if *n++; *n == 1 {
			*first = i
		}
	}
}

// allAre reports whether all headers with a name have a value. Both must be in lower case.
func (f *Fields) allAre(name, value string) bool {
	for i := f.Find(name, 0); i >= 0; i = f.Find(name, i+1) {
		if !EqualFold(f.Value(i), value) {
			return false
		}
	}
	return true
}

// connection records the options in the value of a Connection header.
func (c *controlFields) connection(f *Fields, list []byte) {
	for len(list) > 0 {
		var e []byte
		e, list = nextElement(list)
		switch {
		case EqualFold(e, "keep-alive"):
			c.keepAlive = true
		case EqualFold(e, "close"):
			c.close = true
		case EqualFold(e, "upgrade"):
			c.upgrade = true
		case len(e) > 0:
			f.named = true
		}
	}
}

// persistent reports whether the connection may be reused (RFC 9112 9.3).
func (c *controlFields) persistent(minor uint8) bool {
	return !c.close && (minor > 0 || c.keepAlive)
}

// contentLength parses Content-Length, or returns -1 if there is none. The caller has checked for duplicates.
func (c *controlFields) contentLength(f *Fields) (int64, error) {
	if c.lengths == 0 {
		return -1, nil
	}
	v, at := f.Value(c.length), f.offset(c.length)
	if len(v) == 0 {
		return 0, malformed(at, "Content-Length is empty")
	}
	n, large := int64(0), false
	for i, d := range v {
		if !isDigit(d) {
			return 0, malformed(at+i, "Content-Length is not a number")
		}
		if large = large || n > (math.MaxInt64-int64(d-'0'))/10; !large { // after an overflow, keep checking for digits
			n = n*10 + int64(d-'0')
		}
	}
	if large {
		return 0, newError(413, at, "Content-Length is too large")
	}
	return n, nil
}

// chunked reports whether the body is chunked, and refuses anything that two recipients could
// interpret differently (RFC 9112 6.1, 6.3).
func (c *controlFields) chunked(f *Fields, minor uint8) (bool, error) {
	if err := c.checkTrailer(f); err != nil || c.codings == 0 {
		return false, err
	}
	switch at := f.offset(c.coding); {
	case c.lengths > 0:
		return false, malformed(at, "Transfer-Encoding with Content-Length")
	case minor == 0:
		return false, malformed(at, "Transfer-Encoding in HTTP/1.0")
	}
	return c.onlyChunked(f)
}

// onlyChunked reports whether the body is chunked, and rejects any other Transfer-Encoding.
func (c *controlFields) onlyChunked(f *Fields) (bool, error) {
	if c.codings == 0 {
		return false, nil
	}
	v, at := f.Value(c.coding), f.offset(c.coding)
	switch {
	case c.codings > 1:
		return false, malformed(at, "Transfer-Encoding is repeated")
	case EqualFold(v, "chunked"):
		return true, nil
	case endsWithChunked(v):
		return false, newError(501, at, "Transfer-Encoding is not supported")
	}
	return false, malformed(at, "Transfer-Encoding is not exactly chunked")
}

// endsWithChunked reports whether chunked is the last of several codings and occurs only there:
// the message has a defined end but a coding that we do not support (RFC 9112 6.1). Any other
// list leaves the end undefined (6.3).
func endsWithChunked(v []byte) bool {
	for n := 0; ; n++ {
		e, rest := nextElement(v)
		last := EqualFold(e, "chunked")
		if len(rest) == 0 || last {
			return last && n > 0 && len(rest) == 0
		}
		if !isToken(e) {
			return false
		}
		v = rest
	}
}

// checkTrailer refuses a Trailer that announces framing fields: only an attacker sends it.
func (c *controlFields) checkTrailer(f *Fields) error {
	if c.trailers == 0 {
		return nil
	}
	for i := f.Find("trailer", 0); i >= 0; i = f.Find("trailer", i+1) {
		for list := f.Value(i); len(list) > 0; {
			var e []byte
			e, list = nextElement(list)
			if EqualFold(e, "content-length") || EqualFold(e, "transfer-encoding") || EqualFold(e, "trailer") {
				return malformed(f.offset(i), "Trailer announces a framing header")
			}
		}
	}
	return nil
}

// offset is the index at which the value of the i-th field begins.
func (f *Fields) offset(i int) int { return int(f.spans[i].value) }
