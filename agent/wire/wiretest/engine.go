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
	Fields         []Field // as they came
	Trailer        []Field
	Body           []byte
	Whole          bool   // its end has come
	Wrong          string // why it is no request that a door may write; empty for good ones
}

// Engine records what reaches it, and answers every whole request: 200 without content, or
// 101 to a WebSocket handshake, whose connection it then closes when the other side has. It
// is safe for concurrent use.
type Engine struct {
	mu   sync.Mutex
	seen []Seen
	busy int // connections amid a request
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

// Take gives what was recorded since the last Take: whole requests when they are, others
// when their connection has ended.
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

// Serve reads requests until the connection ends, or what comes is none.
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
		var wrong wrongError
		err := m.read()
		m.seen.Whole = err == nil
		if errors.As(err, &wrong) {
			m.seen.Wrong = string(wrong)
		}
		e.record(m.seen)
		if err != nil {
			return
		}
		if _, err := io.WriteString(c, m.seen.answer()); err != nil || m.seen.upgrades() {
			_, _ = io.Copy(io.Discard, r) // until the tunnel ends
			return
		}
	}
}

// answer is the engine's.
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

// Get gives the value of the first field of a name in any case.
func (s *Seen) Get(name string) (string, bool) {
	for _, f := range s.Fields {
		if strings.EqualFold(f.Name, name) {
			return f.Value, true
		}
	}
	return "", false
}

// count is how many fields have a name.
func (s *Seen) count(name string) int {
	n := 0
	for _, f := range s.Fields {
		if strings.EqualFold(f.Name, name) {
			n++
		}
	}
	return n
}
