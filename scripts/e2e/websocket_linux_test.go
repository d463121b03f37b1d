package e2e

import (
	"bufio"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/scripts/kit/cluster"
)

const (
	proxyPatience = 100 * time.Second // door.head_timeout, and HAProxy's timeouts
	longPause     = 65 * time.Second  // longer than the door's minimums for a blocked write and for unanswered pings
	proxyPause    = 3 * time.Second
)

// transfer is a scenario in which one end of a WebSocket sends numbered messages and closes, and the other counts them.
type transfer struct {
	messages, size int
	gap            time.Duration // the sender's delay between two messages
	pause          time.Duration // the delay before the receiver reads anything
	work           time.Duration // the time that the receiver spends on each message
	noFrame        bool          // the sender sends no close frame
	halfClose      bool          // the sender half-closes its connection
	burst          int           // further WebSockets that are opened at the same time, and closed before the transfer
}

// TestClosingAWebSocketLosesNoMessages runs each scenario in both directions over each route. usher must deliver everything.
// HAProxy is the control, and its losses are only logged: version 2.6 loses messages if the engine half-closes.
func TestClosingAWebSocketLosesNoMessages(t *testing.T) {
	testtier.E2E(t, "needs haproxy, and runs agents as processes")
	s := startWebSocketSite(t)
	const work = 150 * time.Millisecond
	s.runAll(t, map[string]transfer{
		"slow receiver, close":           {messages: 60, size: 100_000, work: work},
		"slow receiver, half-close":      {messages: 60, size: 100_000, work: work, halfClose: true},
		"slow receiver, half-close only": {messages: 60, size: 100_000, work: work, halfClose: true, noFrame: true},
		"paused receiver, 20 KB/s":       {messages: 65, size: 20_000, gap: time.Second, pause: longPause},
		"paused receiver, 20 MB":         {messages: 20, size: 1_000_000, pause: longPause},
		"last message of a burst":        {messages: 1, size: 240_000, pause: 3 * time.Second, halfClose: true, burst: 30},
	}, func() {})
	const gap = 100 * time.Millisecond
	s.runAll(t, map[string]transfer{
		"paused proxies": {messages: len(s.proxies) * int((proxyPause+time.Second)/gap), size: 10_000, gap: gap},
	}, func() {
		for _, p := range s.proxies {
			err := errors.Join(p.Signal(syscall.SIGSTOP), cadence.Sleep(t.Context(), proxyPause),
				p.Signal(syscall.SIGCONT), cadence.Sleep(t.Context(), time.Second))
			if err != nil {
				t.Error(err)
			}
		}
	})
}

// webSocketSite is an engine with several routes to it. The test operates both ends of each WebSocket.
type webSocketSite struct {
	routes   map[string]func(path string) (*socketEnd, error)
	proxies  []*cluster.Process
	accepted sync.Map // the engine's *socketEnd by path
}

func startWebSocketSite(t *testing.T) *webSocketSite {
	haproxy, err := exec.LookPath("haproxy")
	if err != nil {
		t.Skip("NOT TESTED: there is no haproxy on PATH")
	}
	s, dir, ctx := new(webSocketSite), t.TempDir(), t.Context()
	engine := httptest.NewServer(http.HandlerFunc(s.accept))
	t.Cleanup(engine.Close)
	ports, err := cluster.FreePorts(ctx, 3)
	testkit.OK(t, err)
	control, outside, inside := ports[0], ports[1], ports[2]
	start := func(name, address, file, content string, args ...string) {
		testkit.OK(t, os.WriteFile(filepath.Join(dir, file), []byte(content), 0o600))
		p := &cluster.Process{Name: name, Log: filepath.Join(dir, name+".log"), Args: append(args, filepath.Join(dir, file))}
		testkit.OK(t, p.StartAt(ctx, address))
		t.Cleanup(func() { _ = p.Kill(context.Background()) })
		s.proxies = append(s.proxies, p)
	}
	start("haproxy", control, "haproxy.cfg", fmt.Sprintf(
		"listen control\n mode http\n bind %s\n server engine %s\n timeout connect %[3]d\n timeout client %[3]d\n timeout server %[3]d\n",
		control, engine.Listener.Addr(), proxyPatience.Milliseconds()), haproxy, "-db", "-f")
	usher, secret := buildUsher(t), rand.Text()+rand.Text()
	start("edge", outside, "secret", secret, usher, "edge", "--listen", outside, "--inside", inside, "--secret-file")

	cert, err := cluster.NewCertificate(dir)
	testkit.OK(t, err)
	c, err := cluster.New(ctx, cluster.Config{Binary: usher, Dir: dir, Nodes: 3, Engines: []string{engine.URL}})
	testkit.OK(t, err)
	t.Cleanup(func() { testkit.OK(t, c.Close()) })
	owner, entry, secure := c.Agents[0], c.Agents[1], c.Agents[2]
	secure.Args = append(secure.Args, "--door-cert", cert.Cert, "--door-key", cert.Key)
	testkit.OK(t, c.Gather(ctx))
	s.proxies = append(s.proxies, owner.Process, entry.Process, secure.Process)
	for _, args := range [][]string{
		{"setting", "set", "door.head_timeout", proxyPatience.String()},
		{"setting", "set", "edge.secret", "--file", filepath.Join(dir, "secret")},
		{"setting", "set", "edge.addresses", inside}, {"setting", "set", "--yes", "edge.serves", "true"},
		{"node", "set", secure.Name, "--add-tag", "edge"},
	} {
		if a, err := owner.Usher(ctx, args...); err != nil || a.Status != 0 {
			t.Fatalf("%s: %v: %s", a.Line, err, a.Err)
		}
	}
	testkit.OK(t, c.Whole(ctx, time.Minute))

	trust, err := cluster.Trusting(cert.Cert)
	testkit.OK(t, err)
	s.routes = map[string]func(string) (*socketEnd, error){
		"HAProxy": upgradeAt(control, nil), "one door": upgradeAt(owner.Door, nil), "two doors": upgradeAt(entry.Door, nil),
		"TLS": upgradeAt(secure.Door, trust), "edge": upgradeAt(outside, trust), "HTTP2": connectAt(secure.Door, trust),
	}
	testkit.OK(t, cluster.Until(ctx, time.Minute, "the door has connected to the edge", func(context.Context) error {
		return s.openAndClose("edge")
	}))
	return s
}

// runAll runs all combinations at once, and calls meanwhile when their WebSockets are open. The subtests mostly wait, so they do not
// use t.Parallel, which would limit them to the number of cores.
func (s *webSocketSite) runAll(t *testing.T, scenarios map[string]transfer, meanwhile func()) {
	var opening, running sync.WaitGroup
	for name, x := range scenarios {
		for route := range s.routes {
			for _, direction := range []string{"to the engine", "to the client"} {
				opening.Add(1)
				opened := sync.OnceFunc(opening.Done)
				running.Go(func() {
					defer opened()
					t.Run(name+"/"+direction+"/"+route, func(t *testing.T) {
						from, to, err := s.openLast(route, x.burst)
						testkit.OK(t, err)
						if opened(); direction == "to the client" {
							from, to = to, from
						}
						report := t.Errorf
						if route == "HAProxy" {
							report = t.Logf
						}
						if got, err := x.run(from, to); got != x.messages || err != nil {
							report("%d of %d messages arrived, then %v; want all and an orderly end", got, x.messages, err)
						}
					})
				})
			}
		}
	}
	opening.Wait()
	meanwhile()
	running.Wait()
}

// openLast opens a WebSocket over route and returns its two ends. At the same time, it opens and closes as many other WebSockets as burst
// says.
func (s *webSocketSite) openLast(route string, burst int) (client, engine *socketEnd, err error) {
	others := make(chan error, burst)
	for range burst {
		go func() { others <- s.openAndClose(route) }()
	}
	client, engine, err = s.open(route)
	for range burst {
		err = errors.Join(err, <-others)
	}
	return client, engine, err
}

func (s *webSocketSite) openAndClose(route string) error {
	client, engine, err := s.open(route)
	if err == nil {
		client.close()
		engine.close()
	}
	return err
}

func (s *webSocketSite) open(route string) (client, engine *socketEnd, err error) {
	path := "/" + rand.Text()
	if client, err = s.routes[route](path); err != nil {
		return nil, nil, fmt.Errorf("open a WebSocket: %w", err)
	}
	end, _ := s.accepted.LoadAndDelete(path)
	return client, end.(*socketEnd), nil
}

// The sample handshake of RFC 6455 1.3 serves for HTTP/1.1. For HTTP/2, the door makes up a key and ignores the reply.
const (
	sampleKey    = "dGhlIHNhbXBsZSBub25jZQ=="
	sampleAccept = "s3pPLMBiTxaQ9kYGzzhZRbK+xOo="
)

func (s *webSocketSite) accept(w http.ResponseWriter, r *http.Request) {
	if r.Header["Upgrade"] == nil {
		return // a health check
	}
	nc, rw, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return
	}
	s.accepted.Store(r.URL.Path, endOf(nc, rw.Reader, false))
	fmt.Fprintf(nc, "HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Accept: %s\r\n\r\n", sampleAccept)
}

// upgradeAt returns a route over HTTP/1.1, with TLS unless trust is nil.
func upgradeAt(address string, trust *tls.Config) func(string) (*socketEnd, error) {
	return func(path string) (*socketEnd, error) {
		nc, err := net.Dial("tcp", address)
		if err != nil {
			return nil, err
		}
		if trust != nil {
			nc = tls.Client(nc, trust)
		}
		_ = nc.SetDeadline(time.Now().Add(3 * proxyPatience)) // guards against a hang
		fmt.Fprintf(nc, "GET %s HTTP/1.1\r\nHost: %s\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"+
			"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: %s\r\n\r\n", path, cluster.ServerName, sampleKey)
		r := bufio.NewReader(nc)
		resp, err := http.ReadResponse(r, nil)
		if err == nil && resp.StatusCode != http.StatusSwitchingProtocols {
			err = fmt.Errorf("status %s %s", resp.Status, resp.Header.Get("X-Usher-Error"))
		}
		if err != nil {
			return nil, errors.Join(err, nc.Close())
		}
		return endOf(nc, r, true), nil
	}
}

// connectAt returns a route over HTTP/2 (RFC 8441), with a connection for each WebSocket.
//
//nolint:staticcheck // http.Transport, which replaces http2.Transport, rejects the header :protocol
func connectAt(address string, trust *tls.Config) func(string) (*socketEnd, error) {
	return func(path string) (*socketEnd, error) {
		body, w := io.Pipe()
		req, _ := http.NewRequest(http.MethodConnect, "https://"+address+path, body)
		req.Host, req.Header = cluster.ServerName, http.Header{":protocol": {"websocket"}, "Sec-Websocket-Version": {"13"}}
		client := &http2.Transport{TLSClientConfig: trust}
		resp, err := client.RoundTrip(req)
		if err != nil {
			return nil, err
		}
		end := &socketEnd{r: resp.Body, w: w, masks: true, closeWrite: w.Close}
		end.close = func() { _, _ = w.Close(), resp.Body.Close(); client.CloseIdleConnections() }
		if resp.StatusCode != http.StatusOK {
			end.close()
			return nil, fmt.Errorf("status %s %s", resp.Status, resp.Header.Get("X-Usher-Error"))
		}
		return end, nil
	}
}

// socketEnd is one end of a WebSocket. Libraries cannot half-close one, so it reads and writes frames itself.
type socketEnd struct {
	r          io.Reader
	mu         sync.Mutex // serializes writes to w
	w          io.Writer
	masks      bool
	closeWrite func() error
	close      func()
}

func endOf(nc net.Conn, r io.Reader, masks bool) *socketEnd {
	return &socketEnd{r: r, w: nc, masks: masks, closeWrite: nc.(interface{ CloseWrite() error }).CloseWrite, close: func() { _ = nc.Close() }}
}

const opBinary, opClose, opPing, opPong = 2, 8, 9, 10

func (e *socketEnd) write(op byte, payload []byte) error {
	b := []byte{0x80 | op, byte(len(payload))}
	if n := len(payload); n > 0xffff {
		b = binary.BigEndian.AppendUint64(append(b[:1], 127), uint64(n))
	} else if n > 125 {
		b = binary.BigEndian.AppendUint16(append(b[:1], 126), uint16(n))
	}
	if e.masks {
		b[1] |= 0x80
		b = append(b, 0, 0, 0, 0) // a masking key of zeros leaves the payload unchanged
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	_, err := e.w.Write(append(b, payload...))
	return err
}

// read returns the next message or close frame, and responds to pings.
func (e *socketEnd) read() (op byte, payload []byte, err error) {
	next := func(n int) []byte {
		b := make([]byte, n)
		if err == nil {
			_, err = io.ReadFull(e.r, b)
		}
		return b
	}
	for {
		head := next(2)
		n := int(head[1] & 0x7f)
		switch n {
		case 126:
			n = int(binary.BigEndian.Uint16(next(2)))
		case 127:
			n = int(binary.BigEndian.Uint64(next(8)))
		}
		next(int(head[1]>>7) * 4)
		if op, payload = head[0]&0xf, next(n); op != opPing || err != nil {
			return op, payload, err
		}
		// Send the pong in the background and ignore its error: it may have to wait behind a message, and it fails after a half-close.
		go e.write(opPong, payload)
	}
}

// run carries out the transfer, and returns the number of messages that arrived intact and in order.
func (x transfer) run(from, to *socketEnd) (int, error) {
	var sender sync.WaitGroup
	defer sender.Wait()
	defer from.close()
	defer to.close()
	defer time.AfterFunc(2*proxyPatience, to.close).Stop() // guards against a hang
	sender.Go(func() { x.send(from) })
	sender.Go(func() {
		for {
			if _, _, err := from.read(); err != nil {
				return
			}
		}
	})
	time.Sleep(x.pause)
	for got := 0; ; got++ {
		op, payload, err := to.read()
		switch {
		case x.noFrame && errors.Is(err, io.EOF), err == nil && op == opClose && len(payload) == 0:
			return got, nil
		case err != nil:
			return got, err
		case string(payload) != x.message(got):
			return got, fmt.Errorf("a frame with opcode %d that begins with %.8q", op, payload)
		}
		time.Sleep(x.work)
		_ = to.write(opBinary, []byte("progress")) // If a proxy has closed too early, this write causes a reset.
	}
}

func (x transfer) message(i int) string { return strings.Repeat(fmt.Sprintf("%4d", i), x.size/4) }

// send writes the scenario's messages to e, followed by a close frame or a half-close if the scenario has them. It ignores errors,
// because the test judges only what arrives.
func (x transfer) send(e *socketEnd) {
	for i := 0; i < x.messages && e.write(opBinary, []byte(x.message(i))) == nil; i++ {
		time.Sleep(x.gap)
	}
	if !x.noFrame {
		_ = e.write(opClose, nil)
	}
	if x.halfClose {
		_ = e.closeWrite()
	}
}
