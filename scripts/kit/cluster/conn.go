//go:build unix

package cluster

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"time"
)

// maxAnswer limits the size of a response body.
const maxAnswer = 1 << 20

// Reply is a response from the admin API. Body is valid until the next request.
type Reply struct {
	Status int
	Index  uint64 // X-Usher-Index: the revision of the state that the response shows
	Stale  bool   // X-Usher-Stale
	Body   []byte
}

// Conn is a keep-alive connection to an admin API. It uses much less CPU than net/http's client, which leaves more for the
// processes being measured. It is not safe for concurrent use.
type Conn struct {
	addr    string
	host    string
	token   string
	timeout time.Duration
	c       net.Conn // nil: not connected
	r       *bufio.Reader
	body    []byte
}

// NewConn returns a Conn for addr, which is host:port or a socket path. It connects on first use. timeout applies to each request,
// and token is sent unless it is empty.
func NewConn(addr, token string, timeout time.Duration) *Conn {
	c := &Conn{addr: addr, host: addr, token: token, timeout: timeout, r: bufio.NewReaderSize(nil, 8<<10)}
	if strings.HasPrefix(addr, "/") {
		c.host = "localhost"
	}
	return c
}

// Ask sends a request with the additional header lines in head, and reads the response. After an error, the request's outcome is
// unknown, and the next call reconnects.
func (c *Conn) Ask(method, path, body string, head ...string) (Reply, error) {
	b := fmt.Appendf(nil, "%s %s HTTP/1.1\r\nHost: %s\r\n", method, path, c.host)
	if c.token != "" {
		head = append(head, "Authorization: Bearer "+c.token)
	}
	if body != "" {
		head = append(head, "Content-Type: application/json", "Content-Length: "+strconv.Itoa(len(body)))
	}
	for _, line := range head {
		b = append(append(b, line...), "\r\n"...)
	}
	a, err := c.exchange(append(append(b, "\r\n"...), body...))
	if err != nil {
		c.Close()
	}
	return a, err
}

func (c *Conn) exchange(request []byte) (Reply, error) {
	if c.c == nil {
		network := "tcp"
		if strings.HasPrefix(c.addr, "/") {
			network = "unix"
		}
		conn, err := net.DialTimeout(network, c.addr, c.timeout)
		if err != nil {
			return Reply{}, fmt.Errorf("connect: %w", err)
		}
		c.c = conn
		c.r.Reset(conn)
	}
	if err := c.c.SetDeadline(time.Now().Add(c.timeout)); err != nil {
		return Reply{}, err
	}
	if _, err := c.c.Write(request); err != nil {
		return Reply{}, fmt.Errorf("send: %w", err)
	}
	a, err := readAnswer(c.r, c.body)
	c.body = a.Body
	return a, err
}

// Close closes the connection. A later request reopens it.
func (c *Conn) Close() {
	if c.c != nil {
		c.c.Close()
		c.c = nil
	}
}

// readAnswer parses the subset of HTTP/1.1 (RFC 9112) that the admin API sends: a status line, headers, and a body of known length.
// It reuses buf for the body if it is large enough.
func readAnswer(r *bufio.Reader, buf []byte) (Reply, error) {
	a := Reply{Body: buf[:0]}
	line, err := readLine(r)
	if err != nil {
		return a, err
	}
	rest, ok := bytes.CutPrefix(line, []byte("HTTP/1.1 "))
	if !ok || len(rest) < 3 {
		return a, fmt.Errorf("no status line: %q", line)
	}
	if a.Status, err = strconv.Atoi(string(rest[:3])); err != nil || a.Status < 200 {
		return a, fmt.Errorf("not a final status: %q", line)
	}
	length := -1
	for {
		if line, err = readLine(r); err != nil {
			return a, err
		}
		if len(line) == 0 {
			break
		}
		name, value, _ := bytes.Cut(line, []byte(":"))
		value = bytes.TrimSpace(value)
		switch string(name) { // Go's server always sends these names in canonical case
		case "Content-Length":
			if length, err = strconv.Atoi(string(value)); err != nil {
				return a, fmt.Errorf("read the length of the response: %w", err)
			}
		case "X-Usher-Index":
			if a.Index, err = strconv.ParseUint(string(value), 10, 64); err != nil {
				return a, fmt.Errorf("read the revision of the response: %w", err)
			}
		case "X-Usher-Stale":
			a.Stale = true
		}
	}
	if length < 0 || length > maxAnswer {
		return a, fmt.Errorf("the response's length is %d, want 0 to %d", length, maxAnswer)
	}
	if cap(a.Body) < length {
		a.Body = make([]byte, length)
	}
	a.Body = a.Body[:length]
	if _, err := io.ReadFull(r, a.Body); err != nil {
		return a, fmt.Errorf("read the response: %w", err)
	}
	return a, nil
}

var errLongLine = errors.New("a header line of the response is too long")

func readLine(r *bufio.Reader) ([]byte, error) {
	line, err := r.ReadSlice('\n')
	if errors.Is(err, bufio.ErrBufferFull) {
		return nil, errLongLine
	}
	if err != nil {
		return nil, fmt.Errorf("read the response: %w", err)
	}
	return bytes.TrimSuffix(line[:len(line)-1], []byte("\r")), nil
}

// Metric adds up the samples of one metric, whatever their labels, in Prometheus' text format. It is
// zero when there is none.
func Metric(text []byte, name string) float64 {
	var sum float64
	for line := range strings.Lines(string(text)) {
		rest, ok := strings.CutPrefix(line, name)
		if !ok || rest[0] != '{' && rest[0] != ' ' { // name may be a prefix of another metric's name
			continue
		}
		if n, err := strconv.ParseFloat(strings.TrimSpace(rest[strings.LastIndexByte(rest, ' ')+1:]), 64); err == nil {
			sum += n
		}
	}
	return sum
}
