package admin

import (
	"context"
	"errors"
	"flag"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
)

var manyWaiters = flag.Int("waiters", 2_000, "how many clients wait in BenchmarkGoalManyWaiters")

// Targets for the memory of each waiting client, so that ten thousand stay below 400 MB, and for the latency of the writes that
// wake them.
const (
	waiterGoal = 40_000 // bytes of memory per waiting client
	writeGoal  = 100 * time.Millisecond
)

// clientCrowd is a server on a real socket, and its clients: bare file descriptors, which take no
// memory of this process.
type clientCrowd struct {
	testing.TB
	tr       *sharedState
	registry *prometheus.Registry
	addr     unix.SockaddrUnix
	fds      []int
}

func newClientCrowd(t testing.TB) *clientCrowd {
	t.Helper()
	k := &clientCrowd{TB: t, tr: newSharedState()}
	k.tr.Seed(t)
	path := filepath.Join(t.TempDir(), "s")
	ln, err := net.Listen("unix", path)
	testkit.OK(t, err)
	k.registry = prometheus.NewRegistry()
	cfg := testConfig(t, &fakeBackend{sharedState: k.tr, self: n1})
	cfg.Registerer = k.registry
	s := New(cfg)
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- s.ServeLocal(ctx, ln) }()
	t.Cleanup(func() {
		for _, fd := range k.fds {
			_ = unix.Close(fd)
		}
		stop()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	k.addr.Name = path
	return k
}

// send makes n requests, each on its own connection.
func (k *clientCrowd) send(n int, target string) (fds []int) {
	k.Helper()
	request := []byte("GET " + target + " HTTP/1.1\r\nHost: localhost\r\nUser-Agent: usher\r\nAccept: application/json\r\n\r\n")
	for range n {
		fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
		testkit.OK(k, err)
		k.fds = append(k.fds, fd)
		fds = append(fds, fd)
		err = unix.Connect(fd, &k.addr)
		for errors.Is(err, unix.EINTR) || errors.Is(err, unix.EAGAIN) {
			err = unix.Connect(fd, &k.addr)
		}
		testkit.OK(k, err)
		_, err = unix.Write(fd, request)
		testkit.OK(k, err)
	}
	return fds
}

// read returns what arrives on fd, waiting for up to a minute.
func (k *clientCrowd) read(fd int) string {
	k.Helper()
	b := make([]byte, 64<<10)
	p := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
	for end := time.Now().Add(time.Minute); time.Now().Before(end); {
		if n, err := unix.Poll(p, 1000); err != nil && !errors.Is(err, unix.EINTR) {
			k.Fatal(err)
		} else if n > 0 {
			n, err := unix.Read(fd, b)
			testkit.OK(k, err)
			return string(b[:n])
		}
	}
	k.Fatal("nothing arrived within a minute, want a response")
	return ""
}

// parked blocks until n requests are waiting.
func (k *clientCrowd) parked(n int) {
	k.Helper()
	for end := time.Now().Add(time.Minute); ; runtime.Gosched() {
		got := parked(k.TB, k.registry)
		if got == n {
			return
		}
		if time.Now().After(end) {
			k.Fatalf("%d requests are parked, want %d", got, n)
		}
	}
}

// memory returns the size of the heap and the stacks, excluding garbage and free pages.
func memory() int64 {
	runtime.GC()
	runtime.GC()
	debug.FreeOSMemory()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.Sys - m.HeapReleased)
}

func resident(t testing.TB) int64 {
	b, err := os.ReadFile("/proc/self/statm")
	testkit.OK(t, err)
	pages, err := strconv.ParseInt(strings.Fields(string(b))[1], 10, 64)
	testkit.OK(t, err)
	return pages * int64(os.Getpagesize())
}

// needDescriptors skips the test if the process cannot open both ends of n connections.
func needDescriptors(t testing.TB, n int) {
	t.Helper()
	var limit unix.Rlimit
	testkit.OK(t, unix.Getrlimit(unix.RLIMIT_NOFILE, &limit))
	if need := uint64(2*n + 200); limit.Cur < need {
		limit.Cur, limit.Max = need, max(limit.Max, need)
		if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
			t.Skipf("%d file descriptors are needed, more than are allowed: %v", need, err)
		}
	}
}

// TestManyWaitersNeedTwoGoroutinesEach has many clients wait on blocking queries and event streams. It checks that each
// takes at most two goroutines, and that a change only wakes the clients that it affects.
func TestManyWaitersNeedTwoGoroutinesEach(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	n := testtier.Size(100, 2_000)
	needDescriptors(t, n)
	for _, kind := range []string{"queries", "streams"} {
		t.Run(kind, func(t *testing.T) {
			k, streams := newClientCrowd(t), kind == "streams"
			k.warmUp()
			goroutines := runtime.NumGoroutine()
			fds := k.park(n, streams)
			if more := runtime.NumGoroutine() - goroutines; more > 2*n+10 {
				t.Errorf("%d goroutines serve %d waiters, want at most two each", more, n)
			}
			k.wakeAll(fds, streams)
		})
	}
}

// BenchmarkGoalManyWaiters measures the memory of each waiting client, and the latency of writes while
// all of them wake. It measures once, whatever b.N is.
func BenchmarkGoalManyWaiters(b *testing.B) {
	n := *manyWaiters
	needDescriptors(b, n)
	for _, kind := range []string{"queries", "streams"} {
		b.Run(kind, func(b *testing.B) {
			k, streams := newClientCrowd(b), kind == "streams"
			k.warmUp()
			before, rss := memory(), resident(b)
			fds := k.park(n, streams)
			each, eachRSS := (memory()-before)/int64(n), (resident(b)-rss)/int64(n)
			all, writes := k.wakeAll(fds, streams)
			slices.Sort(writes)
			p99 := writes[len(writes)*99/100]
			if len(writes) >= 10 { // With up to 100 writes the percentile is the longest one, so ignore one outlier.
				p99 = min(p99, writes[len(writes)-2])
			}
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(float64(each), "B/waiter")
			b.ReportMetric(float64(eachRSS), "resident-B/waiter")
			b.ReportMetric(all.Seconds()*1000, "wake-all-ms")
			b.ReportMetric(writes[len(writes)/2].Seconds()*1000, "write-median-ms")
			b.ReportMetric(p99.Seconds()*1000, "write-p99-ms")
			b.ReportMetric(writes[len(writes)-1].Seconds()*1000, "write-max-ms")
			if each > waiterGoal {
				b.Errorf("each of %d waiters takes %d bytes; the goal is %d", n, each, waiterGoal)
			}
			if p99 > writeGoal {
				b.Errorf("writes take %v while all waiters wake; the goal is %v", p99, writeGoal)
			}
		})
	}
}

// warmUp makes one request, so that what the server sets up on first use is not attributed to the waiters.
func (k *clientCrowd) warmUp() {
	k.Helper()
	k.read(k.send(1, "/v1/settings?stale")[0])
}

// park makes n clients wait for a change of log.level, on event streams or blocking queries.
func (k *clientCrowd) park(n int, streams bool) (fds []int) {
	k.Helper()
	target := "/v1/settings/log.level?stale&wait=60s&index=" + strconv.FormatUint(k.tr.FSM.View().Revision(), 10)
	if streams {
		target = "/v1/events"
	}
	fds = k.send(n, target)
	if streams {
		for _, fd := range fds {
			k.read(fd) // Skip the start of the stream.
		}
	}
	k.parked(n)
	return fds
}

// wakeAll changes what all clients wait for, and keeps writing until all have been answered.
// It returns how long that took, and the duration of each write, of which there is at least one.
func (k *clientCrowd) wakeAll(fds []int, streams bool) (all time.Duration, writes []time.Duration) {
	k.Helper()
	now := k.tr.FSM.View().Revision()
	witness := k.send(1, "/v1/cluster?stale&wait=60s&index="+strconv.FormatUint(now, 10))[0]
	k.parked(len(fds) + 1)
	others := k.tr.Must(k.TB, &fsm.RenameCluster{Name: "before"}).Revision
	if got := k.read(witness); index(got) != others {
		k.Errorf("the query for the cluster's name got %s, want revision %d", got, others)
	}
	began := time.Now()
	change := k.tr.Must(k.TB, &fsm.SetSetting{Key: "log.level", Value: "warn"}).Revision
	answered := make(chan struct{})
	waits := make(chan []time.Duration)
	go func() {
		var took []time.Duration
		for i := 0; ; i++ {
			began := time.Now()
			k.tr.Must(k.TB, &fsm.RenameCluster{Name: strconv.Itoa(i)})
			took = append(took, time.Since(began))
			select {
			case <-answered:
				waits <- took
				return
			case <-time.After(time.Millisecond):
			}
		}
	}()
	for i, fd := range fds {
		got := k.read(fd)
		revision := index(got)
		if !streams && (revision < change || !strings.Contains(got, `"warn"`)) {
			k.Errorf("waiter %d got %s, want the change at revision %d and not the unrelated one at %d", i, got, change, others)
			break
		}
		for streams && !strings.Contains(got, `"settings"`) && (strings.Contains(got, `"cluster"`) || strings.Contains(got, "still here")) {
			got = k.read(fd) // On a slow machine, another event may come first.
		}
		if streams && !strings.Contains(got, `"settings"`) {
			k.Errorf("stream %d got %s, want an event for settings", i, got)
			break
		}
	}
	all = time.Since(began)
	close(answered)
	return all, <-waits
}

// index returns the revision in a raw response.
func index(answer string) uint64 {
	_, rest, _ := strings.Cut(answer, api.HeaderIndex+": ")
	text, _, _ := strings.Cut(rest, "\r\n")
	n, _ := strconv.ParseUint(text, 10, 64) // 0 if the header is absent
	return n
}
