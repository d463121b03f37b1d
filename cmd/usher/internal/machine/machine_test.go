package machine

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/cmd/usher/internal/cluster"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

// serveIn runs serve in a synctest bubble.
func serveIn(t *testing.T, run *commandtest.Agent, drive func(f *commandtest.Fixture, over chan struct{})) (err error) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		f := commandtest.NewFixture(t)
		run.Started, run.ReadyChan, run.Release = make(chan struct{}), make(chan struct{}), make(chan struct{})
		f.Signal = make(chan os.Signal, 4)
		f.Signals = f.Signal
		over, done := make(chan struct{}), make(chan error, 1)
		go func() {
			done <- serve(t.Context(), f.Program, run, serveOptions{stop: over, stopTimeout: 30 * time.Second, log: zerolog.Nop()})
		}()
		<-run.Started
		drive(f, over)
		err = <-done
		close(run.Release) // let a hanging agent return; in production, the process's exit would end it
		synctest.Wait()
	})
	return err
}

func closed() chan struct{} {
	c := make(chan struct{})
	close(c)
	return c
}

func TestServeStopsOnSignalAndLimitsTheWait(t *testing.T) {
	crash := errors.New("raft log failed")
	tests := []struct {
		name  string
		run   *commandtest.Agent
		drive func(f *commandtest.Fixture, over chan struct{})
		want  string
	}{
		{"signal", &commandtest.Agent{}, func(f *commandtest.Fixture, _ chan struct{}) { f.Signal <- syscall.SIGTERM }, ""},
		{"error while stopping", &commandtest.Agent{Err: crash}, func(f *commandtest.Fixture, _ chan struct{}) { f.Signal <- syscall.SIGTERM }, "raft log failed"},
		{"the demo ends", &commandtest.Agent{}, func(_ *commandtest.Fixture, over chan struct{}) { close(over) }, ""},
		{"planned restart", &commandtest.Agent{Restarts: true}, func(*commandtest.Fixture, chan struct{}) {}, "planned restart"},
		{"second signal", &commandtest.Agent{Hang: true}, func(f *commandtest.Fixture, _ chan struct{}) {
			f.Signal <- syscall.SIGTERM
			time.Sleep(time.Second)
			f.Signal <- syscall.SIGINT
		}, "second signal"},
		{"second signal after the demo's end", &commandtest.Agent{Hang: true}, func(f *commandtest.Fixture, over chan struct{}) {
			close(over)
			synctest.Wait()
			f.Signal <- syscall.SIGINT
		}, "second signal"},
		{"the same signal twice", &commandtest.Agent{Hang: true}, func(f *commandtest.Fixture, _ chan struct{}) {
			f.Signal <- syscall.SIGTERM
			f.Signal <- syscall.SIGTERM
		}, "did not stop within 30s"},
		{"too slow", &commandtest.Agent{Hang: true}, func(f *commandtest.Fixture, _ chan struct{}) { f.Signal <- syscall.SIGTERM }, "did not stop within 30s"},
		{"it stops by itself, and hangs", &commandtest.Agent{Hang: true, StoppingChan: closed()}, func(*commandtest.Fixture, chan struct{}) {}, "did not stop within 30s"},
		{"too slow at the demo's end", &commandtest.Agent{Hang: true}, func(_ *commandtest.Fixture, over chan struct{}) { close(over) }, "did not stop within 30s"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			err := serveIn(t, tt.run, tt.drive)
			if tt.want == "" && err != nil || tt.want != "" && (err == nil || !strings.Contains(err.Error(), tt.want)) {
				t.Errorf("serve() = %v, want %q", err, tt.want)
			}
		})
	}
}

func TestStopMayTakeLongerWhileTheAgentSavesWork(t *testing.T) {
	a := &commandtest.Agent{Hang: true}
	a.Saving.Store(true)
	err := serveIn(t, a, func(f *commandtest.Fixture, _ chan struct{}) {
		f.Signal <- syscall.SIGTERM
		time.Sleep(5 * time.Minute)
		a.Release <- struct{}{}
	})
	testkit.OK(t, err)
}

func TestRunInterruptiblyAbandonsAHangingFunction(t *testing.T) {
	why, own := errors.New("over"), errors.New("its own error")
	tests := []struct {
		name string
		f    func(ctx context.Context, forever chan struct{}) error
		end  bool
		took time.Duration
		want error
	}{
		{"it works", func(context.Context, chan struct{}) error { return nil }, false, 0, nil},
		{"it fails", func(context.Context, chan struct{}) error { return own }, false, 0, own},
		{"it listens", func(ctx context.Context, _ chan struct{}) error { <-ctx.Done(); return ctx.Err() }, true, 0, why},
		{"it is done all the same", func(context.Context, chan struct{}) error { time.Sleep(time.Second); return nil }, true, time.Second, nil},
		{"it hangs", func(_ context.Context, forever chan struct{}) error { <-forever; return nil }, true, stopGrace, why},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithCancelCause(t.Context())
				defer cancel(nil)
				if tt.end {
					time.AfterFunc(0, func() { cancel(why) })
				}
				forever, began := make(chan struct{}), time.Now()
				_, err := runInterruptibly(ctx, func() (int, error) { return 1, tt.f(ctx, forever) })
				if took := time.Since(began); !errors.Is(err, tt.want) || took != tt.took {
					t.Errorf("runInterruptibly() = %v after %s, want %v after %s", err, took, tt.want, tt.took)
				}
				close(forever) // let the hanging function return; in production, the process's exit would end it
			})
		})
	}
}

// serviceManager records the notifications that it receives.
type serviceManager struct {
	conn     *net.UnixConn
	messages chan string
	wg       sync.WaitGroup
}

func newManager(t *testing.T) *serviceManager {
	t.Helper()
	path := filepath.Join(t.TempDir(), "notify")
	conn, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		t.Skip("no datagram sockets here:", err)
	}
	m := &serviceManager{conn: conn, messages: make(chan string, 64)}
	m.wg.Go(func() {
		b := make([]byte, 4096)
		for {
			n, err := conn.Read(b)
			if err != nil {
				return
			}
			select {
			case m.messages <- string(b[:n]):
			// Drop the message, because the watchdog keeps sending after the test has stopped reading.
			default:
			}
		}
	})
	t.Cleanup(func() {
		_ = conn.Close()
		m.wg.Wait()
	})
	return m
}

func (m *serviceManager) next(t *testing.T) string {
	t.Helper()
	select {
	case s := <-m.messages:
		return s
	case <-time.After(time.Minute):
		t.Fatal("the service manager received nothing, want a notification")
		return ""
	}
}

func TestSystemdIsToldOfReadinessAndStop(t *testing.T) {
	m, f, run := newManager(t), commandtest.NewFixture(t), commandtest.NewAgent()
	f.Vars["NOTIFY_SOCKET"] = m.conn.LocalAddr().String()
	done := make(chan error, 1)
	go func() {
		done <- serve(t.Context(), f.Program, run, serveOptions{stopTimeout: time.Minute, log: zerolog.Nop()})
	}()
	<-run.Started
	close(run.ReadyChan)
	if got := m.next(t); !strings.HasPrefix(got, "READY=1\nSTATUS=door 10.0.0.1:8080") {
		t.Errorf("the service manager received %q, want READY=1 with the door's address", got)
	}
	f.Signal <- syscall.SIGTERM
	if got := m.next(t); got != "STOPPING=1" {
		t.Errorf("the service manager received %q, want STOPPING=1", got)
	}
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// The watchdog needs a response from the agent's own API; a live process is not enough.
func TestWatchdogIsFedOnlyWhileTheAPIResponds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const interval = 10 * time.Second
		ctx, cancel := context.WithTimeout(t.Context(), 75*time.Second)
		defer cancel()
		began := time.Now()

		// From the 15th to the 45th second, probes hang until they time out.
		responds := func() bool {
			hangs := time.Since(began) > 15*time.Second && time.Since(began) < 45*time.Second
			if hangs {
				time.Sleep(interval)
			}
			return !hangs
		}
		var fed []string
		feedWatchdog(ctx, interval, responds, func(message string) { fed = append(fed, fmt.Sprint(time.Since(began), " ", message)) })

		want := []string{"0s WATCHDOG=1", "10s WATCHDOG=1", "50s WATCHDOG=1", "1m0s WATCHDOG=1", "1m10s WATCHDOG=1"}
		if !slices.Equal(fed, want) {
			t.Errorf("the service manager received %q, want %q", fed, want)
		}
	})
}

func TestAgentWithoutAQuorumFeedsTheWatchdog(t *testing.T) {
	m := newManager(t)
	api := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { // alive, but without a quorum
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusServiceUnavailable)
		fmt.Fprint(w, `{"status":"no_quorum"}`)
	})
	socket := filepath.Join(t.TempDir(), "s")
	commandtest.SocketAt(t, socket, api)
	vars := map[string]string{"NOTIFY_SOCKET": m.conn.LocalAddr().String(), "WATCHDOG_USEC": "600000000"}
	n, err := newNotifier(func(k string) (string, bool) { v, ok := vars[k]; return v, ok })
	testkit.OK(t, err)
	defer n.Close()
	stop := n.startWatchdog(context.Background(), agent.Addrs{Socket: socket})
	if got := m.next(t); got != "WATCHDOG=1" {
		t.Errorf("the service manager received %q, want WATCHDOG=1", got)
	}
	stop()
	if agentResponds(context.Background(), socket+".absent", time.Second) {
		t.Error("agentResponds(missing socket) = true, want false")
	}
	if !agentResponds(context.Background(), "", time.Second) {
		t.Error("agentResponds without a configured socket = false, want true")
	}
}

func TestDemoNodeWaitsForItsKilledPredecessor(t *testing.T) {
	locked := fmt.Errorf("open: %w", &pki.LockedError{})
	for name, c := range map[string]struct {
		dir     string
		err     error
		lasts   time.Duration
		succeed bool
	}{
		"the killed agent is still ending": {"demo", locked, time.Second, true},
		"the agent was not killed":         {"demo", locked, time.Minute, false},
		"another error":                    {"demo", os.ErrPermission, time.Second, false},
		"no demo":                          {"", locked, time.Second, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			until := time.Now().Add(c.lasts)
			_, err := openWhenUnlocked(t.Context(), c.dir != "", func() (RunningAgent, error) {
				if time.Now().Before(until) {
					return nil, c.err
				}
				return commandtest.NewAgent(), nil
			})
			if c.succeed && err != nil || !c.succeed && !errors.Is(err, c.err) {
				t.Errorf("%s: openWhenUnlocked() = %v, want success: %v", name, err, c.succeed)
			}
		})
	}
}

func TestStoppedEngineClosesIdleConnections(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	listen := &firstLine{line: make(chan string, 1)}
	done := make(chan error, 1)
	hello := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "hello") })
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.OK(t, err)
	go func() { done <- serveEngine(ctx, hello, ln, zerolog.New(listen)) }()
	addr := listen.addr(t)
	conn, err := net.Dial("tcp", addr)
	testkit.OK(t, err)
	defer conn.Close()
	_, err = io.WriteString(conn, "GET / HTTP/1.1\r\nHost: engine\r\n\r\n")
	testkit.OK(t, err)
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	testkit.OK(t, err)
	_ = resp.Body.Close()
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
	// Check the existing connection instead of dialing again, because another process may have taken the port.
	if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		t.Errorf("Read on an idle connection = %v, want EOF", err)
	}
}

// firstLine is a writer that sends the first log line to a channel.
type firstLine struct{ line chan string }

func (l *firstLine) Write(b []byte) (int, error) {
	select {
	case l.line <- string(b):
	default:
	}
	return len(b), nil
}

func (l *firstLine) addr(t *testing.T) string {
	t.Helper()
	_, rest, ok := strings.Cut(<-l.line, `"addr":"`)
	addr, _, _ := strings.Cut(rest, `"`)
	if !ok {
		t.Fatal("no address was logged")
	}
	return addr
}

// An agent that never responds must leave the doctor time for its own checks.
func TestDoctorStopsWaitingForAnAgentThatNeverResponds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, err := api.NewClient(api.ClientConfig{Address: "unix:/sock", Dial: func(context.Context, string, string) (net.Conn, error) {
			ours, theirs := net.Pipe()
			go func() { _, _ = io.Copy(io.Discard, theirs) }()
			return ours, nil
		}})
		testkit.OK(t, err)
		defer client.Close()
		began := time.Now()
		answers, err := probeAgent(t.Context(), client)
		if took := time.Since(began); answers || err != nil || took > cluster.DoctorTimeout/2 {
			t.Errorf("probeAgent() = %t, %v after %v, want false within half of the doctor's timeout", answers, err, took)
		}
	})
}

// TestPurgeLeavesOtherFiles checks that a purge removes the agent's files, except those marked to stay, and nothing else.
func TestPurgeLeavesOtherFiles(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")
	d, err := pki.OpenDir(dir)
	testkit.OK(t, err)
	stay := map[string]bool{"report.csv": true}
	for _, e := range datadir.Entries() {
		name := strings.ReplaceAll(e.Name, "*", "20260102T030405")
		stay[name] = e.Stays
		testkit.OK(t, os.WriteFile(filepath.Join(dir, name), nil, 0o600))
	}
	testkit.OK(t, os.WriteFile(filepath.Join(dir, "report.csv"), nil, 0o600))
	lock, err := d.Lock()
	testkit.OK(t, err)
	if err := (systemNode{}).Purge(dir); !IsLocked(err) {
		t.Errorf("Purge while an agent runs = %v, want a LockedError", err)
	}
	testkit.OK(t, errors.Join(lock.Close(), systemNode{}.Purge(dir)))
	for name, stays := range stay {
		if _, err := os.Stat(filepath.Join(dir, name)); (err == nil) != stays {
			t.Errorf("Stat(%s) after Purge = %v, want it kept: %v", name, err, stays)
		}
	}
	if err := (systemNode{}).Purge(filepath.Join(dir, "absent")); err != nil {
		t.Error(err)
	}
}

func TestRestoreListsTheTasksThatItPaused(t *testing.T) {
	var o output.Printer
	printHeldTasks(&o, []scheduler.Repeat{
		{Task: "bill", Due: commandtest.Now()}, {Task: "mail", Open: []string{"mail@2030-01-02T02:30:00Z"}}, {Task: "sum", Round: true},
	})
	for _, want := range []string{
		"bill  " + commandtest.Now().Format("2006-01-02T15:04"), "mail@2030-01-02T02:30:00Z", "all-of", "usher task resume --all",
	} {
		if !strings.Contains(o.String(), want) {
			t.Errorf("printHeldTasks lacks %q:\n%s", want, o.String())
		}
	}
}
