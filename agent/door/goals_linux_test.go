package door

import (
	"bufio"
	"context"
	"crypto/sha1"
	"encoding/base64"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"runtime"
	"runtime/pprof"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/placement"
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
		tb.Fatalf("WebSocket handshake = %v, %q; want 101", err, b[:n])
	}
	return fd
}

// TestIdleWebSocketsNeedNoGoroutines checks that the door parks idle cleartext WebSockets in its event loops.
func TestIdleWebSocketsNeedNoGoroutines(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	n := testtier.Size(100, 1000)
	p, open := idleWebSockets(t, n)
	goroutines := occupiedGoroutines(t)
	open(n)
	// The goroutine that upgrades a connection ends only after the client has its response.
	for end := time.Now().Add(hangLimit); ; time.Sleep(time.Millisecond) {
		more := occupiedGoroutines(t) - goroutines
		count := p.doors[1].sockets.count()
		if more <= n/10 && count == warmWebSockets+n {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("%d of %d WebSockets are open, with %d more goroutines, want all open and at most one goroutine for ten",
				count, warmWebSockets+n, more)
		}
	}
}

// occupiedGoroutines counts the goroutines of this process, except those that a server keeps for its next connections. The size of
// that pool is limited, but depends on how many handshakes have happened to overlap.
func occupiedGoroutines(tb testing.TB) int {
	var stacks strings.Builder
	testkit.OK(tb, pprof.Lookup("goroutine").WriteTo(&stacks, 2))

	n := 0
	for stack := range strings.SplitSeq(stacks.String(), "\n\n") {
		_, calls, _ := strings.Cut(stack, "\n")
		innermost, _, _ := strings.Cut(calls, "\n")
		if !strings.Contains(innermost, "/serve.(*workers).run(") {
			n++
		}
	}
	return n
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
func idleWebSockets(tb testing.TB, most int) (p *doorPair, open func(n int)) {
	var files unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &files); err != nil || files.Cur < uint64(5*(warmWebSockets+most)) {
		tb.Skipf("the limit of %d file descriptors is too low (%v)", files.Cur, err)
	}
	p = newPairWithEngine(tb, newSockEngine(tb), func(*Config) {})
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

// newPairAmong returns a pair in a cluster of the given size. Every node has an engine, but only the pair's accepts sessions.
func newPairAmong(tb testing.TB, nodes int) *doorPair {
	return newPairWith(tb, func(c *Config) {
		dir := *c.Directory()
		dir.Engines, dir.Nodes = slices.Clone(dir.Engines), map[peer.ID]peers.NodeInfo{}
		maps.Copy(dir.Nodes, c.Directory().Nodes)
		for i := len(dir.Nodes); i < nodes; i++ {
			id := peer.ID(fmt.Sprintf("c%015d", i))
			dir.Nodes[id] = peers.NodeInfo{Name: string(id), Status: peer.StatusAlive, State: peer.StateDraining, Reported: time.Now()}
			dir.Engines = append(dir.Engines, placement.Candidate{
				Engine: peer.MakeEngineID(id, "app"), Status: peer.StatusAlive, State: peer.StateDraining, Health: peer.Healthy,
			})
		}
		c.Directory = func() *peers.Directory { return &dir }
	})
}

// BenchmarkGoalRequestCostAmongManyNodes checks that the cost of a request through two doors grows by at most a fifth
// from 3 to 100 nodes. It compares the CPU time of this process, less what the engine and the client take. It alternates
// between the clusters in short rounds and takes the median, because the machine's speed varies.
func BenchmarkGoalRequestCostAmongManyNodes(b *testing.B) {
	engine := newBareEngine(b)
	c, err := net.Dial("tcp", engine.Host())
	testkit.OK(b, err)
	defer c.Close()
	alone := &repeatClient{tb: b, c: c, buf: make([]byte, 8<<10), request: []byte("GET /doc/sales/x HTTP/1.1\r\nHost: app\r\n\r\n")}
	visitors := [3]*repeatClient{alone, newPairAmong(b, 3).visitor(b, 0), newPairAmong(b, 100).visitor(b, 0)}
	const rounds, requests = 51, 200
	ratios := make([]float64, rounds)
	for round := range ratios {
		var spent [3]time.Duration
		for i, v := range visitors {
			before := processorTime(b)
			for range requests {
				v.visit()
			}
			spent[i] = processorTime(b) - before
		}
		ratios[round] = float64(spent[2]-spent[0]) / float64(spent[1]-spent[0])
	}
	slices.Sort(ratios)
	median := ratios[rounds/2]
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(median, "cost-ratio")
	if median > 1.2 {
		b.Errorf("a request costs %.2f times as much among 100 nodes as among 3; the goal is at most 1.2", median)
	}
}

// processorTime returns the user and system CPU time of this process.
func processorTime(b *testing.B) time.Duration {
	var u unix.Rusage
	testkit.OK(b, unix.Getrusage(unix.RUSAGE_SELF, &u))
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// BenchmarkGoalLargePortal checks that the portal page with 5,000 documents takes at most 100 ms of CPU time. It takes the
// fastest of ten pages, to reduce the effect of other work on the machine.
func BenchmarkGoalLargePortal(b *testing.B) {
	page, least := largePortal(b), time.Hour
	for range 10 {
		before := processorTime(b)
		page()
		least = min(least, processorTime(b)-before)
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(least.Seconds()*1000, "cpu-ms/page")
	if least > 100*time.Millisecond {
		b.Errorf("a page with 5,000 documents takes %s; the goal is at most 100ms", least)
	}
}
