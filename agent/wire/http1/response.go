package http1

// Response is a parsed status line and header section. It can be reused in the same way as a Request.
type Response struct {
	Status int    // 100 to 999
	Reason []byte // raw; may be empty
	Minor  uint8  // minor HTTP version: 0 or 1

	ContentLength int64 // -1 when there is no Content-Length, or the body is chunked
	Chunked       bool  // according to the headers; Framing says whether there is a body at all
	KeepAlive     bool  // the head allows another request; see also Framing
	WebSocket     bool  // a 101 that switches to websocket

	Fields
	section
	reason textRange
}

// Reset prepares r for another head. It keeps the memory for fields.
func (r *Response) Reset() {
	*r = Response{Fields: Fields{spans: r.spans[:0]}}
}

// Parse reads a head as Request.Parse does. Every Error has the status 502.
func (r *Response) Parse(b []byte, l Limits) (int, error) { return r.parse(b, l.withDefaults()) }

func (r *Response) parse(b []byte, l Limits) (int, error) {
	n, err := r.read(b, l)
	if e, ok := err.(*Error); ok { //nolint:errorlint // it is made below and never wrapped
		e.Status = 502
	}
	return n, err
}

func (r *Response) read(b []byte, l Limits) (int, error) {
	r.loose = true
	whole := len(b) >= l.Head
	b = b[:min(len(b), l.Head)]
	if r.phase < atLine {
		if more, err := r.statusLine(b); err != nil {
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

func (r *Response) bind(b []byte) {
	r.buf = b
	r.Reason = r.reason.in(b)
}

// interpretFields validates the headers as a whole and derives the framing and connection options from them.
func (r *Response) interpretFields() error {
	var c controlFields
	c.collect(&r.Fields)
	err := c.checkTrailer(&r.Fields)
	if err != nil {
		return err
	}

	// An application and its server may both announce the one encoding that the server applies.
	isDoubled := c.codings > 1 && r.allAre("transfer-encoding", "chunked")
	if isDoubled {
		c.codings = 1
	}
	if r.Chunked, err = c.onlyChunked(&r.Fields); err != nil {
		return err
	}
	switch {
	case r.Chunked: // Chunked encoding overrides any Content-Length (RFC 9112 6.3).
		r.ContentLength = -1
	case c.lengthsDiffer:
		return malformed(r.offset(c.length), "Content-Lengths differ")
	default:
		if r.ContentLength, err = c.contentLength(&r.Fields); err != nil {
			return err
		}
	}
	body := r.Chunked || r.ContentLength > 0
	if r.Status < 200 && body {
		return malformed(0, "interim response with a body")
	}
	// A server that announces a body with a 204 may send one, which must not be mistaken for the next response. Other recipients
	// may read an invalidly chunked response as two (RFC 9112 6.1). In both cases the connection is not reused.
	isValidlyChunked := r.Minor > 0 && c.lengths == 0 && !isDoubled
	r.KeepAlive = c.persistent(r.Minor) && (r.Status != 204 || !body) && (!r.Chunked || isValidlyChunked)
	r.WebSocket = r.Status == 101 && r.Minor > 0 && c.upgrade && c.websocket
	return nil
}

// Framing returns how the body of the response to a request with that method is framed (RFC
// 9112 6.3). If its Kind is UntilClose, the connection cannot be reused, whatever KeepAlive
// is. The method must not be CONNECT.
func (r *Response) Framing(method []byte) Framing {
	switch {
	case r.Status < 200, r.Status == 204, r.Status == 304, string(method) == "HEAD":
		return Framing{}
	case r.Chunked:
		return Framing{Kind: Chunked, Loose: true}
	case r.ContentLength > 0:
		return Framing{Kind: Sized, Length: r.ContentLength}
	case r.ContentLength == 0:
		return Framing{}
	}
	return Framing{Kind: UntilClose}
}

// statusLine continues to parse the status line (RFC 9112 4). It reports whether it needs more.
func (r *Response) statusLine(b []byte) (more bool, err error) {
	if r.phase == atStart {
		if more, err = r.status(b); more || err != nil {
			return more, err
		}
	}
	if r.phase == inReason {
		i := skipValue(b, r.pos)
		for i < len(b) && b[i] != '\r' && b[i] != '\n' && b[i] != 0 { // skip control characters, which a reason phrase may contain
			i = skipValue(b, i+1)
		}
		r.pos = i
		switch {
		case i == len(b):
			return true, nil
		case b[i] == 0:
			return false, badText(b[i], i, "reason phrase")
		}
		r.reason.end = uint16(i)
		if r.pos, r.phase = i+1, inVersion; b[i] == '\n' {
			r.phase = atLine
		}
	}
	if r.phase == atLine { // The line ended with a bare LF.
		return false, nil
	}
	if r.pos == len(b) {
		return true, nil
	}
	if b[r.pos] != '\n' {
		return false, malformed(r.pos-1, "bare CR in the status line")
	}
	r.pos, r.phase = r.pos+1, atLine
	return false, nil
}

// status parses version and status, and the byte after them. r.pos is 0 until then.
func (r *Response) status(b []byte) (more bool, err error) {
	if r.Minor, more, err = r.checkVersion(b, "status line"); more || err != nil {
		return more, err
	}
	const after = len(" ddd")
	s := b[versionLen:min(len(b), versionLen+after+1)]
	for i, c := range s {
		switch {
		// Expect a space, three digits from 100, and then a space or the end of the line.
		case i == 0 && c == ' ', i == 1 && '1' <= c && c <= '9', i > 1 && i < after && isDigit(c),
			i == after && (c == ' ' || c == '\r' || c == '\n'):
		default:
			return false, malformed(versionLen+i, "missing or invalid status code")
		}
	}
	if len(s) <= after {
		return true, nil
	}
	r.Status = int(s[1]-'0')*100 + int(s[2]-'0')*10 + int(s[3]-'0')
	end := versionLen + after
	r.pos, r.phase = end+1, inReason
	switch b[end] { // the line ends here if there is no reason phrase
	case '\r':
		r.phase = inVersion // Expect the LF next.
	case '\n':
		r.phase = atLine
	}
	r.reason = newRange(r.pos, r.pos)
	return false, nil
}
