package wiretest

import (
	"bufio"
	"strconv"
	"strings"
)

// wrongError describes input that a door must never send.
type wrongError string

func (e wrongError) Error() string { return string(e) }

const (
	maxLine = 64 << 10
	maxBody = 4 << 20
)

// message parses one request or response byte by byte, under the strictest reading of RFC 9112. Every engine must interpret the
// door's output in the same way, so anything ambiguous is an error.
type message struct {
	r       *bufio.Reader
	proceed func() error // sends the 100 that the client waits for
	seen    Seen
}

func (m *message) read() error {
	line, err := m.line()
	if err != nil {
		return err
	}
	parts := strings.Split(line, " ")
	if len(parts) != 3 || parts[2] != "HTTP/1.1" || !isName(parts[0]) || !isOrigin(parts[1]) {
		return wrongError("request line " + strconv.Quote(line))
	}
	m.seen.Method, m.seen.Target = parts[0], parts[1]
	if m.seen.Fields, err = m.fields(); err != nil {
		return err
	}
	if err := m.seen.check(); err != nil {
		return err
	}
	if v, ok := m.seen.Get("Expect"); ok && strings.EqualFold(v, "100-continue") && m.seen.hasBody() {
		if err := m.proceed(); err != nil {
			return err
		}
	}
	if _, chunked := m.seen.Get("Transfer-Encoding"); chunked {
		return m.chunks()
	}
	length, _ := m.seen.Get("Content-Length")
	n, _ := strconv.ParseInt(length, 10, 64) // This cannot fail, because the headers were validated above.
	return m.body(n)
}

// line reads up to CRLF. It rejects bare CR, bare LF, and all other control characters except tab.
func (m *message) line() (string, error) {
	var b []byte
	for {
		c, err := m.r.ReadByte()
		switch {
		case err != nil:
			return "", err
		case c == '\n' && len(b) > 0 && b[len(b)-1] == '\r':
			return string(b[:len(b)-1]), nil
		case len(b) > 0 && b[len(b)-1] == '\r':
			return "", wrongError("bare CR in a line")
		case c < ' ' && c != '\t' && c != '\r', c == 0x7f:
			return "", wrongError("control character in a line")
		case len(b) > maxLine:
			return "", wrongError("line without an end")
		}
		b = append(b, c)
	}
}

func (m *message) fields() ([]Field, error) {
	var all []Field
	for {
		line, err := m.line()
		if err != nil || line == "" {
			return all, err
		}
		name, value, ok := strings.Cut(line, ":")
		if !ok || !isName(name) {
			return all, wrongError("field line " + strconv.Quote(line))
		}
		all = append(all, Field{name, strings.Trim(value, " \t")})
	}
}

func (m *message) body(n int64) error {
	for ; n > 0; n-- {
		c, err := m.r.ReadByte()
		if err != nil {
			return err
		}
		if m.seen.Body = append(m.seen.Body, c); len(m.seen.Body) > maxBody {
			return wrongError("body is too large for this engine")
		}
	}
	return nil
}

// chunks reads a chunked body. It rejects chunk extensions, which must not be forwarded (RFC 9112 7.1.1).
func (m *message) chunks() error {
	for {
		line, err := m.line()
		if err != nil {
			return err
		}
		n, err := strconv.ParseUint(line, 16, 32)
		if err != nil || line[0] == '+' {
			return wrongError("chunk size " + strconv.Quote(line))
		}
		if n == 0 {
			m.seen.Trailer, err = m.fields()
			return err
		}
		if err := m.body(int64(n)); err != nil {
			return err
		}
		if end, err := m.line(); err != nil {
			return err
		} else if end != "" {
			return wrongError("chunk without its end")
		}
	}
}

// check validates the Host and framing headers.
func (s *Seen) check() error {
	length, sized := s.Get("Content-Length")
	coding, coded := s.Get("Transfer-Encoding")
	switch {
	case s.count("Host") != 1:
		return wrongError("not exactly one Host")
	case s.count("Content-Length") > 1, s.count("Transfer-Encoding") > 1, sized && coded:
		return wrongError("more than one framing")
	case coded && coding != "chunked":
		return wrongError("Transfer-Encoding " + strconv.Quote(coding))
	case sized && !isNumber(length):
		return wrongError("Content-Length " + strconv.Quote(length))
	}
	return nil
}

func (s *Seen) hasBody() bool {
	length, sized := s.Get("Content-Length")
	_, coded := s.Get("Transfer-Encoding")
	return coded || sized && length != "0"
}

// isNumber reports whether s is an unsigned decimal number that fits in an int64.
func isNumber(s string) bool {
	_, err := strconv.ParseUint(s, 10, 63)
	return err == nil
}

// isName reports whether s is a token (RFC 9110 5.6.2).
func isName(s string) bool {
	const marks = "!#$%&'*+-.^_`|~"
	for _, c := range []byte(s) {
		letter := 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9'
		if !letter && !strings.ContainsRune(marks, rune(c)) {
			return false
		}
	}
	return s != ""
}

// isOrigin reports whether s is an origin-form target in visible ASCII.
func isOrigin(s string) bool {
	for _, c := range []byte(s) {
		if c <= ' ' || c > '~' || c == '#' {
			return false
		}
	}
	return strings.HasPrefix(s, "/")
}
