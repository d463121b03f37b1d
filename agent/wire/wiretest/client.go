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

// CanaryTarget is what the request behind a case asks for. It comes to the engine only
// when the connection stays.
const CanaryTarget = "/canary"

const canary = "GET " + CanaryTarget + " HTTP/1.1\r\nHost: app\r\n\r\n"

// Answers are what a client got for a case.
type Answers struct {
	Statuses []int // without interim ones; -1 for what is no answer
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

// answers is how many final answers the case has when all is well.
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

// Try sends a case and reads answers until the door closes, or until the connection's
// deadline, which the caller has set. Once all is there that should be, it ends its own
// direction, unless the door is to close. The connection is the caller's to close.
func (c *Case) Try(conn net.Conn, cookie string) Answers {
	var wait sync.WaitGroup
	wait.Go(func() {
		_, _ = conn.Write(c.bytes(cookie)) // the door may have closed, which is an answer too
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
	_ = conn.Close() // a Write that hangs ends
	wait.Wait()
	return a
}

// shut ends our direction.
func shut(conn net.Conn) {
	if w, ok := conn.(interface{ CloseWrite() error }); ok {
		_ = w.CloseWrite() // the door may have closed
	}
}

// errNoAnswer is returned for bytes that are no answer.
var errNoAnswer = errors.New("not an answer")

// Ask sends one good request with a cookie and returns when it was answered.
func Ask(conn net.Conn, target, cookie string) (status int, err error) {
	if _, err := io.WriteString(conn, "GET "+target+" HTTP/1.1\r\nHost: app\r\nCookie: "+cookie+"\r\n\r\n"); err != nil {
		return 0, err
	}
	return readAnswer(bufio.NewReader(conn)) // nothing can come behind it
}

// readAnswer reads a final answer to its end and gives its status.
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
		n, _ := strconv.ParseInt(length, 10, 64) // none is none
		return status, asAnswer(m.body(n))
	}
}

// asAnswer keeps apart a connection that ended and bytes that are wrong.
func asAnswer(err error) error {
	var wrong wrongError
	if errors.As(err, &wrong) {
		return errNoAnswer
	}
	return err
}
