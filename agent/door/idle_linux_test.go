package door

import (
	"bufio"
	"context"
	"crypto/sha1"
	"encoding/base64"
	"io"
	"net"
	"net/http"
	"net/netip"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm/peer"
)

// sockEngine upgrades every request to a WebSocket and keeps only its file descriptor on the Go heap.
type sockEngine struct {
	l  net.Listener
	mu sync.Mutex
	// fds are the open WebSockets.
	fds []int
}

func newSockEngine(tb testing.TB) *sockEngine {
	e := &sockEngine{l: listen(tb)}
	go func() {
		for {
			c, err := e.l.Accept()
			if err != nil {
				return
			}
			e.upgrade(c)
		}
	}()
	tb.Cleanup(func() {
		e.mu.Lock()
		defer e.mu.Unlock()
		for _, fd := range e.fds {
			_ = unix.Close(fd)
		}
	})
	return e
}

func (e *sockEngine) upgrade(c net.Conn) {
	defer c.Close()
	r, err := http.ReadRequest(bufio.NewReader(c))
	if err != nil {
		return
	}
	sum := sha1.Sum([]byte(r.Header.Get("Sec-WebSocket-Key") + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"))
	_, _ = io.WriteString(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"+
		"Sec-WebSocket-Accept: "+base64.StdEncoding.EncodeToString(sum[:])+"\r\n\r\n")
	raw, err := c.(*net.TCPConn).SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Control(func(fd uintptr) {
		if own, err := unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0); err == nil {
			e.mu.Lock()
			e.fds = append(e.fds, own)
			e.mu.Unlock()
		}
	})
}

func (e *sockEngine) Name() string { return "app" }
func (e *sockEngine) Host() string { return e.l.Addr().String() }
func (e *sockEngine) Dial(ctx context.Context) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", e.Host())
}
func (e *sockEngine) Health() (peer.Health, time.Time) { return peer.Healthy, time.Time{} }
func (e *sockEngine) Busy() bool                       { return false }
func (e *sockEngine) MaxSessions() int                 { return 0 }
func (e *sockEngine) HostHeader() string               { return "" }

// rawWebSocket opens a WebSocket in a new session, without using package net.
func rawWebSocket(tb testing.TB, to string) (fd int) {
	a := netip.MustParseAddrPort(to)
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err == nil {
		err = unix.Connect(fd, &unix.SockaddrInet4{Port: int(a.Port()), Addr: a.Addr().As4()})
	}
	if err == nil {
		_, err = unix.Write(fd, []byte("GET /ws HTTP/1.1\r\nHost: app\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"+
			"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"))
	}
	var b [4 << 10]byte
	n := 0
	for err == nil && !strings.Contains(string(b[:n]), "\r\n\r\n") {
		var m int
		if m, err = unix.Read(fd, b[n:]); m == 0 && err == nil {
			err = io.ErrUnexpectedEOF
		}
		n += m
	}
	if err != nil || !strings.Contains(string(b[:n]), " 101 ") {
		tb.Fatalf("%v: %q", err, b[:n])
	}
	return fd
}

// TestIdleWebSocketsNeedNoGoroutines checks that the door parks idle cleartext WebSockets in its event loops.
func TestIdleWebSocketsNeedNoGoroutines(t *testing.T) {
	n := testtier.Size(100, 1000)
	p, open := idleWebSockets(t, n)
	goroutines := runtime.NumGoroutine()
	open(n)
	// The goroutine that upgrades a connection ends only after the client has its response.
	for end := time.Now().Add(hangLimit); ; time.Sleep(time.Millisecond) {
		more, count := runtime.NumGoroutine()-goroutines, p.doors[1].sockets.count()
		if more <= n/10 && count == warmWebSockets+n {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("%d of %d WebSockets are open, with %d more goroutines", count, warmWebSockets+n, more)
		}
	}
}

// BenchmarkGoalIdleWebSocket checks that an idle cleartext WebSocket and its session take at most 1,450 bytes of heap.
func BenchmarkGoalIdleWebSocket(b *testing.B) {
	const n, goal = 1000, 1450
	_, open := idleWebSockets(b, n)
	before := liveHeap()
	open(n)
	each := (liveHeap() - before) / n
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(float64(each), "B/WebSocket")
	if each > goal {
		b.Errorf("an idle WebSocket takes %d bytes; the goal is at most %d", each, goal)
	}
}

// warmWebSockets is how many WebSockets idleWebSockets opens to start the event loops and fill the pools.
const warmWebSockets = 100

// idleWebSockets returns a pair of doors and a function that opens WebSockets at the second door. It skips the test if
// the process lacks the file descriptors for that many.
func idleWebSockets(tb testing.TB, most int) (p *pair, open func(n int)) {
	var files unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &files); err != nil || files.Cur < uint64(5*(warmWebSockets+most)) {
		tb.Skipf("the limit of %d file descriptors is too low (%v)", files.Cur, err)
	}
	p = newPairBeside(tb, newSockEngine(tb), func(*Config) {})
	var fds []int
	tb.Cleanup(func() {
		for _, fd := range fds {
			_ = unix.Close(fd)
		}
	})
	open = func(n int) {
		for range n {
			fds = append(fds, rawWebSocket(tb, p.users[1].Addr().String()))
		}
	}
	open(warmWebSockets)
	return p, open
}

// liveHeap returns the number of bytes on the heap that cannot be freed.
func liveHeap() int64 {
	runtime.GC()
	runtime.GC() // The second collection empties the pools.
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}
