package wiretest

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
)

// CanaryTarget is the target of the valid request that follows each case. It reaches the engine only if the connection stays open.
const CanaryTarget = "/canary"

const canary = "GET " + CanaryTarget + " HTTP/1.1\r\nHost: app\r\n\r\n"

// Answers holds the responses that a client received for a case.
type Answers struct {
	Statuses []int // final statuses; -1 for a malformed response
	Ended    bool  // the door has closed the connection, before the client's deadline
}

// bytes is everything that is written for a case.
func (c *Case) bytes(cookie string) []byte {
	b := bytes.Clone(c.Sent(cookie))
	if c.End != Waits {
		b = append(b, canary...)
	}
	return b
}

// answers returns the expected number of final responses.
func (c *Case) answers() int {
	n := 0
	for _, o := range c.Outcomes {
		if o.Kind != Begin {
			n++
		}
	}
	if c.End == Stays {
		n++
	}
	return n
}

// Try sends a case and reads responses until the door closes the connection or the deadline, which the caller must set, expires.
// After the last expected response it half-closes, unless the door is expected to close first. It closes conn before it returns.
func (c *Case) Try(conn net.Conn, cookie string) Answers {
	var wait sync.WaitGroup
	wait.Go(func() {
		_, _ = conn.Write(c.bytes(cookie)) // The door may legitimately have closed the connection.
		if c.End == Waits {
			shut(conn)
		}
	})
	var a Answers
	left := c.answers()
	for r := bufio.NewReader(conn); ; {
		status, err := readAnswer(r)
		if err != nil {
			a.Ended = !errors.Is(err, os.ErrDeadlineExceeded)
			if errors.Is(err, errNoAnswer) {
				a.Statuses = append(a.Statuses, -1)
			}
			break
		}
		a.Statuses = append(a.Statuses, status)
		if left--; left == 0 && c.End == Stays || status == 101 {
			shut(conn)
		}
	}
	_ = conn.Close() // Unblock a pending Write.
	wait.Wait()
	return a
}

// shut half-closes conn.
func shut(conn net.Conn) {
	if w, ok := conn.(interface{ CloseWrite() error }); ok {
		_ = w.CloseWrite() // An error only means that the door has already closed the connection.
	}
}

// errNoAnswer means that the received bytes are not an HTTP response.
var errNoAnswer = errors.New("not an HTTP response")

// Ask sends one valid request with a cookie and returns the response's status.
func Ask(conn net.Conn, target, cookie string) (status int, err error) {
	if _, err := io.WriteString(conn, "GET "+target+" HTTP/1.1\r\nHost: app\r\nCookie: "+cookie+"\r\n\r\n"); err != nil {
		return 0, err
	}
	return readAnswer(bufio.NewReader(conn)) // No data follows, so the buffer can be dropped.
}

// readAnswer reads a complete final response and returns its status.
func readAnswer(r *bufio.Reader) (int, error) {
	for {
		m := message{r: r}
		line, err := m.line()
		if err != nil {
			return 0, asAnswer(err)
		}
		rest, ok := strings.CutPrefix(line, "HTTP/1.1 ")
		status, serr := strconv.Atoi(rest[:min(3, len(rest))])
		if !ok || serr != nil {
			return 0, errNoAnswer
		}
		if m.seen.Fields, err = m.fields(); err != nil {
			return 0, asAnswer(err)
		}
		if status < 200 && status != 101 {
			continue
		}
		if _, chunked := m.seen.Get("Transfer-Encoding"); chunked {
			return status, asAnswer(m.chunks())
		}
		length, _ := m.seen.Get("Content-Length")
		n, _ := strconv.ParseInt(length, 10, 64) // A missing length counts as 0.
		return status, asAnswer(m.body(n))
	}
}

// asAnswer converts a syntax error to errNoAnswer, and leaves connection errors unchanged.
func asAnswer(err error) error {
	if _, ok := errors.AsType[wrongError](err); ok {
		return errNoAnswer
	}
	return err
}
