//go:build linux

package door

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"runtime"
	"strings"
	"time"
)

// task is the load generator's configuration, which the driver passes as JSON.
type task struct {
	Kind        kind
	Path        string
	Body, Size  int
	TLS         bool
	Roots       string // file of the proxy's certificate
	Address     string // of the proxy
	PIDs        []int
	Host        string // the Host header
	Cookie      string // sent by every user
	User        string // the name that the engine must receive; empty if none
	Users       users
	IsUsher     bool
	Connections int
	Flying      int // requests or messages in flight
	Sockets     int // number of WebSockets, for workloads that use them
	WarmUp      time.Duration
	Turn        time.Duration
	Time        time.Duration // how long idle WebSockets are held

	in  io.Reader // from the driver
	out io.Writer // to the driver
}

// runLoad is the load generator's process. It runs the task in text, and prints samples as JSON.
func runLoad(text string, in io.Reader, out io.Writer) error {
	runtime.LockOSThread()
	t := task{in: in, out: out}
	if err := json.Unmarshal([]byte(text), &t); err != nil {
		return fmt.Errorf("read the task: %w", err)
	}
	if err := t.verify(); err != nil {
		return fmt.Errorf("verify the first response: %w", err)
	}
	if t.Users == oneHasReturned {
		if err := t.comeBack(); err != nil {
			return fmt.Errorf("return with the cookie of an ended session: %w", err)
		}
	}

	switch {
	case t.Kind == day:
		return t.day()
	case t.Kind == idle:
		s, err := t.idle()
		if err != nil {
			return err
		}
		return json.NewEncoder(out).Encode(s)
	case t.TLS:
		return t.secure()
	case t.Kind == messages:
		return t.talk()
	}
	return t.ask()
}

// large reports whether the requests are so large that partial ones count toward progress.
func (t *task) large() bool { return t.Body+t.Size >= mib }

// requestHead returns a header section similar to a browser's.
func (t *task) requestHead(path, cookie string, more ...string) []byte {
	var b bytes.Buffer
	method := "GET"
	if t.Body > 0 && path == t.Path {
		method = "POST"
		more = append(more, "Content-Type: application/octet-stream", fmt.Sprintf("Content-Length: %d", t.Body))
	}
	fmt.Fprintf(&b, "%s %s HTTP/1.1\r\nHost: %s\r\nUser-Agent: Mozilla/5.0 (X11; Linux x86_64; rv:128.0)\r\n"+
		"Accept: text/html,application/xhtml+xml,*/*;q=0.8\r\nAccept-Language: en-US,en;q=0.5\r\nAccept-Encoding: gzip, deflate, br\r\n", method, path, t.Host)
	if cookie != "" {
		fmt.Fprintf(&b, "Cookie: %s\r\n", cookie)
	}
	for _, line := range more {
		b.WriteString(line + "\r\n")
	}
	b.WriteString("\r\n")
	return b.Bytes()
}

// exchange sends one request on a blocking connection and reads the response.
func exchange(s io.ReadWriter, request []byte) (*http.Response, []byte, error) {
	if _, err := s.Write(request); err != nil {
		return nil, nil, fmt.Errorf("send: %w", err)
	}
	r := bufio.NewReaderSize(s, 1<<10)
	resp, err := http.ReadResponse(r, nil)
	if err != nil {
		return nil, nil, fmt.Errorf("read the response: %w", err)
	}
	if resp.StatusCode == http.StatusSwitchingProtocols {
		return resp, nil, nil
	}
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return nil, nil, fmt.Errorf("read the body: %w", err)
	}
	if r.Buffered() > 0 {
		return nil, nil, errSurplus
	}
	return resp, body, nil
}

// introduce sends a user's first request, and returns the cookies for later requests.
func (t *task) introduce(s io.ReadWriter) (string, error) {
	resp, body, err := exchange(s, t.requestHead("/", t.Cookie))
	if err != nil {
		return "", err
	}
	if resp.StatusCode != http.StatusOK {
		return "", fmt.Errorf("the first request was answered %s: %.200s", resp.Status, body)
	}
	all := []string{}
	if t.Cookie != "" {
		all = append(all, t.Cookie)
	}
	for _, c := range resp.Cookies() {
		all = append(all, c.Name+"="+c.Value)
	}
	return strings.Join(all, "; "), nil
}

// newSession is introduce on a connection of its own.
func (t *task) newSession() (string, error) {
	c, err := t.connect()
	if err != nil {
		return "", err
	}
	defer c.Close()
	return t.introduce(c)
}

// endedCookie returns the cookies of a user whose session has ended. Other proxies keep no sessions that could end.
func (t *task) endedCookie(s io.ReadWriter) (string, error) {
	cookie, err := t.introduce(s)
	if err != nil || !t.IsUsher {
		return cookie, err
	}

	resp, body, err := exchange(s, t.requestHead("/usher/leave", cookie, "Sec-Fetch-Site: same-origin"))
	if err == nil && resp.StatusCode != http.StatusSeeOther {
		err = fmt.Errorf("leaving was answered %s: %.200s", resp.Status, body)
	}
	return cookie, err
}

// comeBack lets one user return after the end of a session. The door remembers that for a minute.
func (t *task) comeBack() error {
	c, err := t.connect()
	if err != nil {
		return err
	}
	defer c.Close()

	cookie, err := t.endedCookie(c)
	if err != nil {
		return err
	}
	resp, _, err := exchange(c, t.requestHead(t.Path, cookie))
	if err == nil && len(resp.Cookies()) == 0 {
		err = fmt.Errorf("the response %s opened no new session", resp.Status)
	}
	return err
}

// upgrade opens a WebSocket on the connection of a user.
func (t *task) upgrade(s io.ReadWriter, cookie string) error {
	resp, body, err := exchange(s, t.requestHead(t.Path, cookie,
		"Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13", "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ=="))
	if err != nil {
		return err
	}
	if resp.StatusCode != http.StatusSwitchingProtocols {
		return fmt.Errorf("a WebSocket was answered %s: %.200s", resp.Status, body)
	}
	return nil
}

// verify checks one response byte by byte; later responses are checked only for their length. If t.User is set, it also checks that
// the engine received that name.
func (t *task) verify() (err error) {
	if t.Size == 0 {
		return nil
	}
	s, err := t.connect()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	cookie, err := t.introduce(s)
	if err != nil {
		return err
	}
	resp, body, err := exchange(s, append(t.requestHead(t.Path, cookie), pattern(t.Body)...))
	if err != nil {
		return err
	}
	if resp.StatusCode != http.StatusOK || !bytes.Equal(body, pattern(t.Size)) {
		return fmt.Errorf("answered %s with %d bytes that are not those of the engine: %.200s", resp.Status, len(body), body)
	}
	if t.User == "" {
		return nil
	}
	resp, body, err = exchange(s, t.requestHead(userPath, cookie))
	if err != nil {
		return err
	}
	if resp.StatusCode != http.StatusOK || string(body) != t.User {
		return fmt.Errorf("answered %s by an engine that knows the user as %.200q, not as %q", resp.Status, body, t.User)
	}
	return nil
}

// connect opens a blocking HTTP/1.1 connection, over TLS if the task says so.
func (t *task) connect() (io.ReadWriteCloser, error) {
	if !t.TLS {
		return dial(t.Address)
	}
	config, err := t.tlsConfig("http/1.1")
	if err != nil {
		return nil, err
	}
	return connectTLS(t.Address, config)
}

func connectTLS(address string, config *tls.Config) (*tls.Conn, error) {
	nc, err := net.DialTimeout("tcp", address, giveUp)
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", address, err)
	}
	c := tls.Client(nc, config)
	_ = nc.SetDeadline(time.Now().Add(giveUp)) // for the handshake; callers that keep the connection clear it
	if err := c.Handshake(); err != nil {
		return nil, errors.Join(fmt.Errorf("TLS handshake: %w", err), nc.Close())
	}
	if got := c.ConnectionState().NegotiatedProtocol; got != config.NextProtos[0] && got != "" {
		return nil, errors.Join(fmt.Errorf("the proxy speaks %q instead of %q", got, config.NextProtos[0]), nc.Close())
	}
	return c, nil
}
