package wiretest

import (
	"bufio"
	"crypto/sha1" //nolint:gosec // RFC 6455 4.2.2 wants it
	"encoding/base64"
	"errors"
	"io"
	"net"
	"strings"
	"sync"
)

// Seen is a request as it reached the engine.
type Seen struct {
	Method, Target string
	Fields         []Field // as received
	Trailer        []Field
	Body           []byte
	Whole          bool   // the request was complete
	Wrong          string // why a door must not send this request; empty if it is valid
}

// Engine records the requests that it receives. It responds to each complete one with an empty 200, or to a WebSocket handshake
// with a 101, after which it waits for the peer to close. It is safe for concurrent use.
type Engine struct {
	mu   sync.Mutex
	seen []Seen
	busy int // connections in the middle of a request
}

// Busy reports whether a request has begun that is not recorded yet.
func (e *Engine) Busy() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.busy > 0
}

func (e *Engine) begin() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.busy++
}

// Take returns the requests recorded since the last call. An incomplete request is recorded only when its connection ends.
func (e *Engine) Take() []Seen {
	e.mu.Lock()
	defer e.mu.Unlock()
	seen := e.seen
	e.seen = nil
	return seen
}

func (e *Engine) record(s Seen) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.seen = append(e.seen, s)
	e.busy--
}

// Serve reads requests until the connection ends or a request is invalid.
func (e *Engine) Serve(c net.Conn) {
	r := bufio.NewReader(c)
	for {
		if _, err := r.Peek(1); err != nil {
			return
		}
		e.begin()
		m := message{r: r, proceed: func() error {
			_, err := io.WriteString(c, "HTTP/1.1 100 Continue\r\n\r\n")
			return err
		}}
		err := m.read()
		m.seen.Whole = err == nil
		if wrong, ok := errors.AsType[wrongError](err); ok {
			m.seen.Wrong = string(wrong)
		}
		e.record(m.seen)
		if err != nil {
			return
		}
		if _, err := io.WriteString(c, m.seen.answer()); err != nil || m.seen.upgrades() {
			_, _ = io.Copy(io.Discard, r) // Send nothing more, and discard the input until the door closes the connection.
			return
		}
	}
}

// answer returns the engine's response to s.
func (s *Seen) answer() string {
	if !s.upgrades() {
		return "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"
	}
	key, _ := s.Get("Sec-WebSocket-Key")
	sum := sha1.Sum([]byte(key + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11")) //nolint:gosec // see above
	return "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n" +
		"Sec-WebSocket-Accept: " + base64.StdEncoding.EncodeToString(sum[:]) + "\r\n\r\n"
}

func (s *Seen) upgrades() bool {
	_, ok := s.Get("Upgrade")
	return ok
}

// Get returns the value of the first header with the given name, ignoring case.
func (s *Seen) Get(name string) (string, bool) {
	for _, f := range s.Fields {
		if strings.EqualFold(f.Name, name) {
			return f.Value, true
		}
	}
	return "", false
}

// count returns the number of headers with the given name.
func (s *Seen) count(name string) int {
	n := 0
	for _, f := range s.Fields {
		if strings.EqualFold(f.Name, name) {
			n++
		}
	}
	return n
}
