//go:build linux

package door

import (
	"bytes"
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// response parses one HTTP/1.1 response incrementally. It is cheap rather than strict: it trusts the proxy's framing, and checks only
// the status and the length. The zero value is ready to use; call reset to reuse it.
type response struct {
	status  int
	close   bool // the connection closes after this response
	done    bool
	got     int    // bytes of the body so far
	head    []byte // buffers an incomplete header section
	inBody  bool
	chunked bool
	left    int // bytes remaining in the body, or in the chunk and its CRLF
	last    bool
	line    []byte // buffers an incomplete line of chunk framing
}

var (
	errNoAnswer = errors.New("not an HTTP/1.1 response with a known length")
	errSurplus  = errors.New("unexpected data after the response")
)

func (a *response) reset() {
	*a = response{head: a.head[:0], line: a.line[:0]}
}

// missing returns how many body bytes can be skipped without parsing.
func (a *response) missing() int {
	if !a.inBody || a.chunked {
		return 0
	}
	return a.left
}

// skip accounts for n body bytes that were discarded. n must not exceed missing.
func (a *response) skip(n int) {
	a.got += n
	a.left -= n
	a.done = a.left == 0
}

// feed parses the next bytes. Data after the end of the response is an error.
func (a *response) feed(p []byte) error {
	if !a.inBody {
		rest, err := a.readHead(p)
		if err != nil || !a.inBody {
			return err
		}
		p = rest
	}
	if a.chunked {
		return a.readChunks(p)
	}
	if len(p) > a.left {
		return errSurplus
	}
	a.skip(len(p))
	return nil
}

func (a *response) readHead(p []byte) (rest []byte, err error) {
	whole := p
	if len(a.head) > 0 {
		a.head = append(a.head, p...)
		whole = a.head
	}
	end := bytes.Index(whole, []byte("\r\n\r\n"))
	if end < 0 {
		if len(a.head) == 0 {
			a.head = append(a.head, p...)
		}
		if len(a.head) > 64<<10 {
			return nil, errNoAnswer
		}
		return nil, nil
	}
	rest = whole[end+4:]
	if err := a.parseHead(whole[:end]); err != nil {
		return nil, err
	}
	return rest, nil
}

func (a *response) parseHead(head []byte) error {
	if len(head) < 12 || !bytes.HasPrefix(head, []byte("HTTP/1.1 ")) {
		return errNoAnswer
	}
	a.status = int(head[9]-'0')*100 + int(head[10]-'0')*10 + int(head[11]-'0')
	a.left = -1
	for len(head) > 0 {
		var line []byte
		line, head, _ = bytes.Cut(head, []byte("\r\n"))
		switch {
		case fieldIs(line, "content-length:"):
			n, err := strconv.Atoi(string(bytes.TrimSpace(line[len("content-length:"):])))
			if err != nil || n < 0 {
				return errNoAnswer
			}
			a.left = n
		case fieldIs(line, "transfer-encoding:"):
			a.chunked = true
		case fieldIs(line, "connection:"):
			a.close = bytes.EqualFold(bytes.TrimSpace(line[len("connection:"):]), []byte("close"))
		}
	}
	if a.status == 101 || a.status == 304 {
		a.left, a.chunked = 0, false
	}
	if a.left < 0 && !a.chunked {
		return errNoAnswer
	}
	if a.chunked {
		a.left = 0
	}
	a.inBody = true
	a.done = a.left == 0 && !a.chunked
	return nil
}

func fieldIs(line []byte, name string) bool {
	return len(line) >= len(name) && line[0]|0x20 == name[0] && strings.EqualFold(string(line[:len(name)]), name)
}

// readChunks parses chunks (SIZE CRLF DATA CRLF) up to the empty chunk and the final CRLF.
func (a *response) readChunks(p []byte) error {
	for len(p) > 0 {
		if a.done {
			return errSurplus
		}
		if a.left > 0 {
			n := min(a.left, len(p))
			a.left -= n
			p = p[n:]
			continue
		}
		line, rest, whole := bytes.Cut(p, []byte("\n"))
		a.line = append(a.line, line...)
		if !whole {
			return nil
		}
		p = rest
		if err := a.chunkLine(bytes.TrimSuffix(a.line, []byte("\r"))); err != nil {
			return err
		}
		a.line = a.line[:0]
	}
	return nil
}

func (a *response) chunkLine(line []byte) error {
	if a.last {
		a.done = len(line) == 0 // any other line is a trailer
		return nil
	}
	size, err := strconv.ParseUint(string(line), 16, 31)
	if err != nil {
		return fmt.Errorf("read the size of a chunk: %w", err)
	}
	a.last = size == 0
	a.got += int(size)
	if !a.last {
		a.left = int(size) + len("\r\n")
	}
	return nil
}

// check returns an error unless the response is a 200 with a body of size bytes.
func (a *response) check(size int) error {
	if a.status != 200 || a.got != size {
		return fmt.Errorf("answered %d with %d bytes instead of 200 with %d", a.status, a.got, size)
	}
	return nil
}
