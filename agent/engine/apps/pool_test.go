package apps

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/base/testkit"
	meter "github.com/ushercluster/usher/agent/engine/process"
)

var noon = time.Unix(1e9, 0)

// pool returns an app with one process for each word: its number of users, followed by "s" if it is starting, "1" in parentheses if
// it has ignored a probe for a second, and so on. The word "often" marks the app as often blocked.
func pool(t *testing.T, settings, processes string) *app {
	c, err := ParseConfig(nil)
	testkit.OK(t, err)
	set, err := c.parseSettings([]byte(settings))
	testkit.OK(t, err)
	a := &app{versions: []*version{{settings: set}}, sessions: map[string]*session{}, used: noon, size: 100}
	for word := range strings.FieldsSeq(processes) {
		if word == "often" {
			a.spreadUntil = noon.Add(time.Second)
			continue
		}
		p := &process{app: a, version: a.newest(), number: len(a.processes) + 1, ready: !strings.HasSuffix(word, "s"), used: noon}
		var users, silent int
		if n, _ := fmt.Sscanf(word, "%d(%d)", &users, &silent); n == 2 {
			p.probed = noon.Add(-time.Duration(silent) * time.Second)
		}
		for range users {
			a.session(fmt.Sprint(len(a.sessions)), noon).process = p
		}
		a.processes = append(a.processes, p)
	}
	return a
}

func TestNewSessionIsPlaced(t *testing.T) {
	const plenty, none, start = 101, 100, 0
	for _, tt := range []struct {
		settings, processes string
		room                int64
		waited              time.Duration
		want                int // the number of a process
	}{
		{"", "", none, 0, start},
		{"", "19 0", plenty, 0, 1},
		{"", "20", none, 0, start},
		{"", "3s 20 5", plenty, 0, 3},
		{"", "20 3s", plenty, time.Hour, 2},
		{"", "1(1)", plenty, 0, start},
		{"", "1(1) 7", none, 0, 2},
		{"", "1(1) 20", none, 0, 1},
		{"", "1(2)", none, 0, start},
		{"max_processes: 1", "1(9)", plenty, 0, 1},
		{"max_processes: 3", "1(2) 22 21", plenty, 0, 3},
		{"users_per_process: 1", "1 0(1)", plenty, time.Hour, start},
		{"users_per_process: 1", "1 0(1)", none, time.Hour, 2},
		{"", "often 4 3", plenty, 0, 2},
		{"", "often 4 4", plenty, 0, start},
		{"", "often 5 4", none, 0, 2},
		{"", "often 20 20", none, 0, start},
		{"", "often 5 4 0s", plenty, startWait - 1, 3},
		{"", "often 5 4 0s", plenty, startWait, 2},
		{"max_processes: 2", "often 5 4", plenty, 0, 2},
		{"users_per_process: 20", "often 19", plenty, 0, 1},
	} {
		p, v := pool(t, tt.settings, tt.processes).place(noon, tt.room, tt.waited)
		got := -1
		if p != nil {
			got = p.number
		} else if v != nil {
			got = start
		}
		if got != tt.want {
			t.Errorf("place with %+v = %d", tt, got)
		}
	}
}

func TestSpareIsWantedOnlyWhenFewPlacesAreLeftAndLimitsAllowIt(t *testing.T) {
	for _, tt := range []struct {
		settings, processes string
		change              func(*app)
		want                bool
	}{
		{"", "15", nil, false},
		{"", "16", nil, true},
		{"", "20 10", nil, false},
		{"", "20 0s", nil, false},
		{"", "1(9)", nil, false},
		{"", "often 2", nil, false},
		{"", "often 3", nil, true},
		{"", "often 1(1)", nil, true},
		{"users_per_process: 1", "0", nil, false},
		{"users_per_process: 1", "1", nil, true},
		{"max_processes: 1", "20", nil, false},
		{"", "20", func(a *app) { a.size = 1000 }, false},
		{"", "20", func(a *app) { a.unloaded = true }, false},
		{"", "20", func(a *app) { a.crashed = noon }, false},
		{"", "20", func(a *app) { a.newest().failure = "the database is locked" }, false},
		{"", "20", func(a *app) { a.newest().static = true }, false},
		{"idle_timeout: 1m", "20", func(a *app) { a.used = noon.Add(-time.Minute) }, false},
	} {
		a := pool(t, tt.settings, tt.processes)
		if tt.change != nil {
			tt.change(a)
		}
		if got := a.wanted(noon, 1000) != nil; got != tt.want {
			t.Errorf("a spare is wanted with %+v: %t", tt, got)
		}
	}
}

func TestIdleSpareStaysOnlyWhileItIsNeededAndTheNodeHasRoom(t *testing.T) {
	for _, tt := range []struct {
		processes string
		room      int64
		want      int
	}{{"16 0", 1, 0}, {"16 0", 0, 1}, {"15 0", 1, 1}, {"16 0 0", 1, 1}} {
		a := pool(t, "", tt.processes)
		for _, p := range a.processes[1:] {
			p.used = noon.Add(-time.Hour)
		}
		if got := len(a.unused(noon, tt.room)); got != tt.want {
			t.Errorf("unused processes with %+v = %d", tt, got)
		}
	}
}

func TestSpareBytesLeaveAQuarterOfTheMemoryAndNeedIdleCPUs(t *testing.T) {
	for _, tt := range []struct {
		free, total uint64
		load        float64
		processes   string
		want        int64
	}{{600, 1000, 0.5, "1", 350}, {600, 1000, 0.5, "1 0s 0s", 150}, {200, 1000, 0, "", -50}, {600, 1000, 0.9, "", 0}, {0, 0, 0, "", 0}} {
		if got := spareBytes(tt.free, tt.total, tt.load, map[string]*app{"a": pool(t, "", tt.processes)}); got != tt.want {
			t.Errorf("spareBytes with %+v = %d", tt, got)
		}
	}
}

func TestAppIsOftenBlockedAfterThreeSeparateBlocksOfSharedProcesses(t *testing.T) {
	for _, tt := range []struct {
		ends   []int // in seconds
		length time.Duration
		users  int
		asked  int // in hours
		want   int
	}{
		{[]int{0, 10, 300}, time.Second, 2, 23, spreadUsers},
		{[]int{0, 10, 300}, time.Second, 2, 25, defaultUsers},
		{[]int{0, 10, 301}, time.Second, 2, 1, defaultUsers},
		{[]int{0, 400, 410, 420}, time.Second, 2, 1, spreadUsers},
		{[]int{0, 10}, time.Second, 2, 1, defaultUsers},
		{[]int{0, 1, 2}, 5 * time.Second, 2, 1, defaultUsers},
		{[]int{0, 10, 20}, time.Second - 1, 2, 1, defaultUsers},
		{[]int{0, 10, 20}, time.Second, 1, 1, defaultUsers},
	} {
		a := pool(t, "", "")
		for _, end := range tt.ends {
			a.noteBlock(tt.length, tt.users, noon.Add(time.Duration(end)*time.Second))
		}
		if got, _ := a.userLimits(a.newest(), noon.Add(time.Duration(tt.asked)*time.Hour)); got != tt.want {
			t.Errorf("users for each process with %+v = %d", tt, got)
		}
	}
}

// block makes the process at the other end of a WebSocket ignore all requests for a time.
func (w *testServer) block(c *websocket.Conn, d time.Duration) {
	testkit.OK(w, c.Write(w.Context(), websocket.MessageText, []byte(d.String())))
	_, _, err := c.Read(w.Context())
	testkit.OK(w, err)
}

// timed returns a response and how long it took.
func timed(request func() string) string {
	began := time.Now()
	return fmt.Sprint(request(), " after ", time.Since(began).Truncate(time.Second))
}

func TestUserAfterAFullProcessGetsTheSpareUnlessMemoryIsShort(t *testing.T) {
	for used, want := range map[uint64]string{10 << 30: "process 2. after 0s", 11 << 30: "process 2. after 3s"} {
		withTestServer(t, func(w *testServer) {
			w.usedMemory.Store(used)
			w.usage.Store(1, meter.Usage{Bytes: 1 << 30})
			w.deploy("a/main", "v1")
			for i := range defaultUsers {
				w.socket(fmt.Sprint(i), "a")
				w.wait(time.Second)
			}
			w.contains(timed(func() string { return w.get("ada", "/a/") }), want)
		})
	}
}

func TestNewcomerLeavesBlockedProcessBeforeItGetsTheRequest(t *testing.T) {
	for _, tt := range []struct {
		settings      string
		block, arrive time.Duration
		want          string
	}{
		{"", 12 * time.Second, 0, "call 1 in process 2. after 4s"}, // 3 of these seconds are the start.
		{"", 12 * time.Second, 2 * time.Second, "call 1 in process 2. after 3s"},
		{"keep: 2", 12 * time.Second, 0, "call 1 in process 2. after 1s"},
		{"", 2 * time.Second, 0, "call 1 in process 1. after 2s"},
		{"max_processes: 1", 12 * time.Second, 0, "call 1 in process 1. after 12s"},
	} {
		withTestServer(t, func(w *testServer) {
			w.deploy("a/main", "v1", "a/usher-app.yaml", tt.settings)
			c := w.socket("ada", "a")
			w.wait(time.Minute)
			w.block(c, tt.block)
			w.wait(tt.arrive)
			w.contains(timed(func() string { return w.do("POST", "/a/count", "order", headerSession, "bob") }), tt.want)
			w.wait(tt.block)
			calls := map[bool]string{true: "200 1", false: "200 0"}[strings.Contains(tt.want, "process 1")]
			w.equal("calls of the blocked process", w.get("ada", "/a/calls"), calls)
		})
	}
}

func TestNewcomersPageSkipsTheWaitingPageIfAnotherProcessIsReady(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "v1", "a/usher-app.yaml", "keep: 2")
		c := w.socket("ada", "a")
		w.wait(time.Minute)
		w.block(c, 12*time.Second)
		w.contains(w.page("bob", "/a/"), "200 v1 in process 2.")
	})
}

// Like Streamlit, the fake app responds to a probe with a page.
func TestFirstUsersWorkDoesNotSuspendTheProbes(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "v1")
		c := w.socket("ada", "a")
		w.block(c, 5*time.Second)
		w.wait(time.Minute)
		w.block(c, 12*time.Second)
		w.contains(timed(func() string { return w.get("bob", "/a/") }), "process 2. after 4s")
	})
}

func TestSlowFirstProbeStartsNoFurtherProcess(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "slow page")
		w.page("ada", "/a/")
		w.wait(fakeStart + 4500*time.Millisecond) // The page for the start is done, and that for the probe is not.
		w.get("bob", "/a/calls")
		w.equal("starts", w.starts.Load(), 1)
	})
}

func TestFailedSpareIsNotReportedAsAFailedVersion(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "v1", "a/usher-app.yaml", "users_per_process: 2")
		c := w.socket("ada", "a")
		w.broken.Store(true)
		w.socket("bob", "a")
		w.wait(10 * time.Minute)
		w.echo(c)
		w.contains(w.api("GET", "documents", ""), "runs, but another process did not start", "max_processes: 1")
		w.equal("starts", w.starts.Load(), 2)
	})
}

func TestServedUserStaysWithBlockedProcess(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "v1", "a/usher-app.yaml", "keep: 2")
		c := w.socket("ada", "a")
		w.contains(w.get("bob", "/a/count"), "call 1 in process 1.")
		w.wait(time.Minute)
		w.block(c, 12*time.Second)
		w.wait(3 * time.Second)
		w.contains(w.get("bob", "/a/count"), "call 2 in process 1.")
	})
}

func TestOnlyAnAppThatIsOftenBlockedSpreadsItsUsers(t *testing.T) {
	for _, tt := range []struct {
		settings string
		block    time.Duration
		want     int
	}{{"", 3 * time.Second, 8}, {"", 900 * time.Millisecond, 2}, {"users_per_process: 20", 3 * time.Second, 2}} {
		withTestServer(t, func(w *testServer) {
			w.deploy("a/main", "v1", "a/usher-app.yaml", tt.settings)
			c := w.socket("ada", "a")
			w.socket("bob", "a")
			w.wait(time.Minute)
			for range oftenCount {
				w.block(c, tt.block)
				w.wait(30 * time.Second)
			}
			for i := range 28 {
				w.socket(fmt.Sprint(i), "a")
				w.wait(2 * time.Second)
			}
			w.equal(fmt.Sprintf("processes with %+v", tt), w.alive.Load(), tt.want)
		})
	}
}

func TestProcessIsProbedRarelyUnlessItReceivesDataOrComputes(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "v1")
		c := w.socket("ada", "a")
		probes := func(each func(second int)) int32 {
			var before int32
			for second := range 70 {
				if each(second); second == 10 {
					before = w.probes.Load()
				}
				w.wait(time.Second)
			}
			return w.probes.Load() - before
		}
		w.equal("probes in a minute of silence", probes(func(int) {}), 4)
		w.equal("with messages", probes(func(int) { w.echo(c) }), 60)
		w.equal("with requests", probes(func(int) { w.get("ada", "/a/") }), 60)
		w.equal("while it computes", probes(func(n int) { w.usage.Store(1, meter.Usage{Seconds: float64(n) / 5}) }), 60)
	})
}
