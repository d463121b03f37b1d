package http1

import (
	"bytes"
	"net/netip"
)

// Request is a parsed request line and header section. To reuse a value, call Reset and then Parse until the head is complete. The
// zero value is ready to use. The slices point into the buffer of the last Parse and are valid until that changes. It is not safe
// for concurrent use.
type Request struct {
	Method []byte // a token in its original case; never CONNECT or TRACE
	Path   []byte // raw, begins with "/"; percent-encodings are well-formed, but not decoded. "*" for OPTIONS of the whole server
	Query  []byte // raw, without "?"; nil when there is no "?"
	Host   []byte // name or address with an optional port; nil in HTTP/1.0 without Host
	Scheme []byte // of a target in absolute-form, http or https in any case; nil in origin-form
	Minor  uint8  // minor HTTP version: 0 or 1

	ContentLength  int64 // -1 when there is no Content-Length; write it with AppendLength: the field may have leading zeros
	Chunked        bool  // the body is chunked; then ContentLength is -1
	KeepAlive      bool  // the client allows another request on the connection
	ExpectContinue bool  // the client waits for a 100 before it sends the body
	WebSocket      bool  // an upgrade to websocket is requested; method, version and key are not checked

	Fields
	section
	start requestLine
}

// Reset prepares r for another head. It keeps the memory for fields.
func (r *Request) Reset() {
	*r = Request{Fields: Fields{spans: r.spans[:0]}}
}

// Parse reads a head from the beginning of b. It returns
//
//   - the length of the head, when it is complete. It does not read the bytes after it.
//   - 0 and no error, when more is needed: call it again with the same bytes (they may be
//     elsewhere in memory) followed by more. It resumes where it stopped.
//   - an *Error. It does not depend on how the bytes were split, and comes with the byte that
//     causes it; an error in the form of the target comes with the end of its line, and one in
//     the meaning of the fields with the end of the head.
//
// The fields of r are set, and Fields can be used, only when the head is complete. After that
// or after an error the next call must be Reset.
func (r *Request) Parse(b []byte, l Limits) (int, error) { return r.parse(b, l.withDefaults()) }

func (r *Request) parse(b []byte, l Limits) (int, error) {
	whole := len(b) >= l.Head
	b = b[:min(len(b), l.Head)]
	if r.phase < atLine {
		if more, err := r.requestLine(b, l.Target); err != nil {
			return 0, err
		} else if more {
			return 0, r.tooLong(whole, l)
		}
	}
	done, err := r.scan(&r.Fields, b, l.Fields)
	if err != nil {
		return 0, err
	}
	if !done {
		return 0, r.tooLong(whole, l)
	}
	r.bind(b)
	if err := r.interpretFields(); err != nil {
		return 0, err
	}
	return r.pos, nil
}

// tooLong is called for a head that is still incomplete. It returns a 431 error if whole is true, which means that the size limit has
// been reached, and otherwise nil.
func (s *section) tooLong(whole bool, l Limits) error {
	if !whole {
		return nil
	}
	return newError(431, l.Head, "the header section is too large")
}

// bind points the slices of r into b, which contains the parsed head.
func (r *Request) bind(b []byte) {
	r.buf = b
	q := &r.start
	r.Method = q.method.in(b)
	r.Path, r.Query, r.Scheme = q.path.in(b), nil, nil
	if q.hasQuery {
		r.Query = q.query.in(b)
	}
	if q.absolute {
		r.Scheme = q.scheme.in(b)
	}
	if q.host.end > 0 {
		r.Host = q.host.in(b)
	}
}

// interpretFields validates the headers as a whole and derives the framing and connection options from them.
func (r *Request) interpretFields() error {
	var c controlFields
	c.collect(&r.Fields)
	if err := r.checkHost(&c); err != nil {
		return err
	}
	if c.lengths > 1 {
		return malformed(r.offset(r.Find("content-length", c.length+1)), "Content-Length is repeated")
	}
	var err error
	if r.Chunked, err = c.chunked(&r.Fields, r.Minor); err != nil {
		return err
	}
	if r.ContentLength, err = c.contentLength(&r.Fields); err != nil {
		return err
	}
	r.KeepAlive = c.persistent(r.Minor)
	r.WebSocket = r.Minor > 0 && c.upgrade && c.websocket // HTTP/1.0 has no upgrades (RFC 9110 7.8)
	return r.checkExpect(&c)
}

// checkExpect follows RFC 9110 10.1.1: it accepts only 100-continue, and ignores that in
// HTTP/1.0 and without a body.
func (r *Request) checkExpect(c *controlFields) error {
	if c.expects == 0 {
		return nil
	}
	for i := c.expect; i >= 0; i = r.Find("expect", i+1) {
		if !EqualFold(r.Value(i), "100-continue") {
			return newError(417, r.offset(i), "Expect is not 100-continue")
		}
	}
	r.ExpectContinue = r.Minor > 0 && (r.Chunked || r.ContentLength > 0)
	return nil
}

// Framing returns how the body is framed (RFC 9112 6.3).
func (r *Request) Framing() Framing {
	switch {
	case r.Chunked:
		return Framing{Kind: Chunked}
	case r.ContentLength > 0:
		return Framing{Kind: Sized, Length: r.ContentLength}
	}
	return Framing{}
}

// requestLine holds the positions of the parts of a request line (RFC 9112 3).
type requestLine struct {
	method, path, query, scheme, host textRange
	authority                         textRange // of a target in absolute-form
	hasQuery                          bool      // there is a "?"
	absolute                          bool
}

// textRange is the position of a part of a head.
type textRange struct{ start, end uint16 }

func (p textRange) in(b []byte) []byte { return b[p.start:p.end:p.end] }

func newRange(start, end int) textRange { return textRange{uint16(start), uint16(end)} }

// requestLine continues to parse the request line. It reports whether it needs more.
func (r *Request) requestLine(b []byte, longest int) (more bool, err error) {
	for {
		switch r.phase {
		case atStart:
			more, err = r.skipEmptyLine(b)
		case inMethod:
			more, err = r.method(b)
		case inTarget:
			more, err = r.target(b, longest)
		case inVersion:
			if more, err = r.endLine(b); more || err != nil {
				return more, err
			}
			return false, r.splitTarget(b, int(r.start.path.start), int(r.start.path.end))
		default:
			return false, nil
		}
		if more || err != nil {
			return more, err
		}
	}
}

// skipEmptyLine skips one empty line.
func (r *Request) skipEmptyLine(b []byte) (more bool, err error) {
	switch {
	case len(b) == 0, len(b) == 1 && b[0] == '\r':
		return true, nil
	case b[0] == '\r' && b[1] != '\n':
		return false, malformed(0, "bare CR before the request line")
	case b[0] == '\r':
		r.pos = 2
	}
	r.start.method.start, r.phase = uint16(r.pos), inMethod
	return false, nil
}

func (r *Request) method(b []byte) (more bool, err error) {
	i, start := r.pos, int(r.start.method.start)
	end := min(len(b), start+maxMethod+1)
	for i < end && lower[b[i]] != 0 {
		i++
	}
	r.pos = i
	switch {
	case i-start > maxMethod:
		return false, newError(501, start, "method is not supported")
	case i == len(b):
		return true, nil
	case i == start:
		return false, malformed(i, "request line does not begin with a method")
	case b[i] != ' ':
		return false, malformed(i, "character that is not allowed in a method")
	}
	switch m := b[start:i]; string(m) {
	case "CONNECT", "TRACE":
		return false, newError(405, start, "method is not allowed")
	}
	r.start.method.end, r.start.path.start = uint16(i), uint16(i+1)
	r.pos, r.phase = i+1, inTarget
	return false, nil
}

func (r *Request) target(b []byte, longest int) (more bool, err error) {
	start := int(r.start.path.start)
	i := skipVisible(b[:min(len(b), start+longest+1)], r.pos)
	r.pos = i
	switch {
	case i-start > longest:
		return false, newError(414, start, "target is too long")
	case i == len(b):
		return true, nil
	case i == start:
		return false, malformed(i, "missing request target")
	case b[i] == '\r' || b[i] == '\n':
		return false, malformed(i, "request line without a version")
	case b[i] != ' ':
		return false, malformed(i, "character that is not allowed in a target")
	}
	r.start.path.end = uint16(i)
	r.pos, r.phase = i+1, inVersion
	return false, nil
}

// splitTarget splits a complete target. The version has been checked before.
func (r *Request) splitTarget(b []byte, start, end int) error {
	path := start
	// "OPTIONS *" addresses the whole server, so there is no path or query to split (RFC 9112 3.2.4).
	if b[start] == '*' && end == start+1 && string(r.start.method.in(b)) == "OPTIONS" {
		r.start.query = newRange(end, end)
		return nil
	}
	if b[start] != '/' {
		var err error
		if path, err = r.splitAbsolute(b, start, end); err != nil {
			return err
		}
	}
	t := b[path:end]
	if i := bytes.IndexByte(t, '#'); i >= 0 {
		return malformed(path+i, "fragment in a target")
	}
	r.start.query = newRange(end, end)
	if i := bytes.IndexByte(t, '?'); i >= 0 {
		r.start.query = newRange(path+i+1, end)
		r.start.hasQuery = true
		t = t[:i]
	}
	if i := badEscape(t); i >= 0 {
		return malformed(path+i, "broken percent-encoding in a path")
	}
	if r.start.path = newRange(path, path+len(t)); len(t) == 0 {
		// "http://a" and "http://a?q" mean the path "/" (RFC 9110 4.2.3): use the slash before
		// the authority.
		slash := int(r.start.authority.start) - 1
		r.start.path = newRange(slash, slash+1)
	}
	return nil
}

// splitAbsolute parses scheme and authority of a target in absolute-form (RFC 9112 3.2.2), and
// returns the index after them.
func (r *Request) splitAbsolute(b []byte, start, end int) (int, error) {
	t := b[start:end]
	n := bytes.IndexByte(t, ':')
	switch {
	case n < 0, !EqualFold(t[:n], "http") && !EqualFold(t[:n], "https"), !bytes.HasPrefix(t[n:], []byte("://")):
		return 0, malformed(start, "target does not begin with a slash")
	}
	authority := start + n + len("://")
	path := authority
	for path < end && b[path] != '/' && b[path] != '?' && b[path] != '#' {
		path++
	}
	r.start.absolute = true
	r.start.scheme, r.start.authority = newRange(start, start+n), newRange(authority, path)
	return path, nil
}

// badEscape returns the index of a "%" without two hexadecimal digits after it, or -1.
func badEscape(t []byte) int {
	for i := 0; ; i += 3 {
		n := bytes.IndexByte(t[i:], '%')
		if n < 0 {
			return -1
		}
		if i += n; i+2 >= len(t) || unhex(t[i+1]) > 15 || unhex(t[i+2]) > 15 {
			return i
		}
	}
}

// unhex returns more than 15 for a byte that is not a hexadecimal digit.
func unhex(c byte) byte {
	switch {
	case isDigit(c):
		return c - '0'
	case 'a' <= c && c <= 'f':
		return c - 'a' + 10
	case 'A' <= c && c <= 'F':
		return c - 'A' + 10
	}
	return 255
}

// checkHost follows RFC 9112 3.2: exactly one valid Host in HTTP/1.1. A target in
// absolute-form must agree with it, so that two recipients cannot follow different ones.
func (r *Request) checkHost(c *controlFields) error {
	switch {
	case c.hosts > 1:
		return malformed(r.offset(r.Find("host", c.host+1)), "Host is repeated")
	case c.hosts == 0 && r.Minor > 0:
		return malformed(0, "Host is missing")
	case c.hosts == 0 && r.start.absolute:
		return malformed(int(r.start.authority.start), "target in absolute-form without Host")
	case c.hosts == 0:
		return nil
	}
	h := r.Value(c.host)
	if !validHost(h) {
		return malformed(r.offset(c.host), "Host is not a host with an optional port")
	}
	if r.start.absolute && !bytes.EqualFold(h, r.start.authority.in(r.buf)) { // Unicode case folding is safe here, because h is ASCII.
		return malformed(int(r.start.authority.start), "the target's host differs from Host")
	}
	s := r.spans[c.host]
	r.start.host = textRange{s.value, s.end}
	r.Host = h
	return nil
}

// validHost checks a host by RFC 9110 7.2. It also rejects an empty name, percent-encodings and sub-delims, which no real host has
// and which could confuse other parsers.
func validHost(h []byte) bool {
	if len(h) == 0 {
		return false
	}
	if h[0] == '[' {
		i := bytes.IndexByte(h, ']')
		return i > 0 && validIPv6(h[1:i]) && validPort(h[i+1:])
	}
	i := 0
	for i < len(h) && isHostByte(h[i]) {
		i++
	}
	return i > 0 && validPort(h[i:])
}

// isHostByte reports whether c is an unreserved character (RFC 3986 2.3).
func isHostByte(c byte) bool {
	return lower[c] >= 'a' && lower[c] <= 'z' || isDigit(c) || c == '-' || c == '.' || c == '_' || c == '~'
}

func validIPv6(h []byte) bool {
	if bytes.IndexByte(h, '%') >= 0 { // Reject an IPv6 zone such as %eth0 here, because ParseAddr would accept it.
		return false
	}
	a, err := netip.ParseAddr(string(h)) // This allocates, which is acceptable because IPv6 hosts are rare.
	return err == nil && a.Is6()
}

// validPort accepts a colon with a port, or nothing.
func validPort(p []byte) bool {
	if len(p) == 0 {
		return true
	}
	if p[0] != ':' || len(p) > len(":65535") {
		return false
	}
	n := 0
	for _, d := range p[1:] {
		if !isDigit(d) {
			return false
		}
		n = n*10 + int(d-'0')
	}
	return n <= 65535
}

// endLine parses the version and the line end after it.
func (r *Request) endLine(b []byte) (more bool, err error) {
	if r.Minor, more, err = r.checkVersion(b, "request line"); more || err != nil {
		return more, err
	}
	i := r.pos + versionLen
	switch {
	case i == len(b):
		return true, nil
	case b[i] == '\n':
		return false, malformed(i, "bare LF in the request line")
	case b[i] != '\r':
		return false, malformed(i, "request line does not end after the version")
	case i+1 == len(b):
		return true, nil
	case b[i+1] != '\n':
		return false, malformed(i, "bare CR in the request line")
	}
	r.pos, r.phase = i+2, atLine
	return false, nil
}
