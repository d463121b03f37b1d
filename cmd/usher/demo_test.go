package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
	"github.com/ushercluster/usher/cmd/usher/internal/demo"
	"github.com/ushercluster/usher/cmd/usher/internal/machine"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/cmd/usher/internal/platform"
	"github.com/ushercluster/usher/fsm/peer"
)

// stubDemo is a demo with stub agents.
type stubDemo struct {
	*fixture
	temp  string
	out   *bufio.Reader
	errs  *bufio.Reader
	ended chan int
}

// startDemo starts a demo and waits until it is ready.
func startDemo(t *testing.T, nodes int, args ...string) (*stubDemo, demo.Ready) {
	t.Helper()
	d := newStubDemo(t, nodes)
	outR, outW := io.Pipe()
	errR, errW := io.Pipe()
	d.Stdout, d.Stderr = outW, errW
	d.out, d.errs = bufio.NewReader(outR), bufio.NewReader(errR)
	go func() {
		d.ended <- d.Run(append([]string{"demo", "--output", "json", "--nodes", fmt.Sprint(nodes)}, args...))
		_ = errors.Join(outW.Close(), errW.Close())
	}()
	quiet := make(chan struct{})
	go func() {
		defer close(quiet)
		d.untilReady()
	}()
	ready := readReady(t, d.out)
	<-quiet
	return d, ready
}

func newStubDemo(t *testing.T, nodes int) *stubDemo {
	t.Helper()
	d := &stubDemo{fixture: newFixture(t), temp: commandtest.ShortTempDir(t), ended: make(chan int, 1)}
	self, err := os.Executable()
	testkit.OK(t, err)
	t.Setenv("TMPDIR", d.temp)
	t.Setenv("TMP", d.temp)
	t.Setenv("STUB_NODES", fmt.Sprint(nodes))
	t.Setenv(stubEnv, "agent")
	d.Executable, d.host.Node = self, stubMachine{}
	return d
}

// hangDeadline is a generous timeout for operations that take two seconds on an idle machine.
const hangDeadline = 2 * time.Minute

// untilReady reads and discards the demo's progress messages, up to the one about writing documents. The demo would otherwise block,
// because it writes them to an unbuffered pipe.
func (d *stubDemo) untilReady() {
	for {
		line, err := d.errs.ReadString('\n')
		if err != nil || strings.Contains(line, "writing documents") {
			return
		}
	}
}

func readReady(t *testing.T, r *bufio.Reader) demo.Ready {
	t.Helper()
	line, err := r.ReadString('\n')
	var ready demo.Ready
	if err := errors.Join(err, json.Unmarshal([]byte(line), &ready)); err != nil {
		t.Fatalf("the demo printed %q (%v), want the JSON line that says it is ready", line, err)
	}
	return ready
}

// openRequest sends a request that the agent never answers. The returned function waits until the
// agent's process has ended.
func openRequest(t *testing.T, api string) func() {
	t.Helper()
	conn, err := net.Dial("tcp", strings.TrimPrefix(api, "http://"))
	testkit.OK(t, err)
	_, err = io.WriteString(conn, "GET /hang HTTP/1.1\r\nHost: x\r\n\r\n")
	testkit.OK(t, err)
	return func() {
		t.Helper()
		_ = conn.SetReadDeadline(time.Now().Add(hangDeadline))
		_, err := io.Copy(io.Discard, conn)
		if timeout, ok := errors.AsType[net.Error](err); ok && timeout.Timeout() {
			t.Errorf("the agent at %s still runs, want it to have ended", api)
		}
		_ = conn.Close()
	}
}

func (d *stubDemo) nothingLeft(t *testing.T) {
	t.Helper()
	left, err := os.ReadDir(d.temp)
	testkit.OK(t, err)
	for _, e := range left {
		t.Errorf("the demo left %s, want no files", e.Name())
	}
}

func (d *stubDemo) stop(t *testing.T, s os.Signal) {
	t.Helper()
	d.Signal <- s
	go func() { _, _ = io.Copy(io.Discard, d.errs) }()
	if code := <-d.ended; code != command.ExitDone {
		t.Errorf("stopped demo: exit %d, want 0", code)
	}
	d.nothingLeft(t)
}

func TestDemoStartsItsNodesAndStopsThemOnInterrupt(t *testing.T) {
	d, ready := startDemo(t, 3)
	if ready.Cluster != "demo" || ready.Token != "usht_stub" || len(ready.Nodes) != 3 {
		t.Fatalf("the demo reported %+v, want the cluster demo with the stub's token and 3 nodes", ready)
	}
	var gone []func()
	for i, n := range ready.Nodes {
		if n.ID != stubID(i) || n.Name != fmt.Sprintf("node-%d", i+1) || n.PID == 0 || n.Engine != "http://127.0.0.1:1" {
			t.Errorf("node %d = %+v, want the stub's ID, name and engine, and a process ID", i, n)
		}
		if !strings.HasPrefix(n.DataDir, d.temp) || n.Door == n.API || !strings.HasPrefix(n.Door, "http://127.0.0.1:") {
			t.Errorf("node %d = %+v, want a temporary directory and its own door on loopback", i, n)
		}
		gone = append(gone, openRequest(t, n.API))
	}
	if docs := uploadedToStubs(t, d.temp); !slices.Equal(docs, []string{"flights.csv", "inventory.csv", "people.csv", "sales.csv"}) {
		t.Errorf("the demo uploaded %v, want its four sample documents", docs)
	}
	d.stop(t, os.Interrupt)
	for _, g := range gone {
		g()
	}
}

func TestDemoEnvPrintsVariablesOfTheRunningDemo(t *testing.T) {
	d, ready := startDemo(t, 1)
	other := newFixture(t)
	other.Executable = d.Executable
	t.Setenv("PATH", "")
	code, out, err := other.Do("demo", "env")
	want := "export USHER_ADDRESS=" + ready.Nodes[0].API + "\nexport USHER_TOKEN=usht_stub\n" +
		"export PATH=" + output.ShellQuote(filepath.Dir(ready.Program)) + ":\"$PATH\"\n"
	if code != 0 || out != want {
		t.Errorf("demo env: exit %d, %q; want %q\n%s", code, out, want, err)
	}
	if code, _, err := other.Do("demo", "env", "--port-base", "1"); code != command.ExitFailed || !strings.Contains(err, "port base 1") {
		t.Errorf("demo env --port-base 1: exit %d, %s; want a failure that names the base", code, err)
	}
	dirs, _ := filepath.Glob(filepath.Join(d.temp, demo.DirPrefix+"*"))
	if len(dirs) != 1 {
		t.Fatalf("found the demo directories %v, want one", dirs)
	}
	if info, err := os.Stat(dirs[0]); err != nil || runtime.GOOS != "windows" && info.Mode().Perm() != 0o700 {
		t.Errorf("the demo's directory has mode %v (%v), want 0700", info.Mode(), err)
	}
	d.stop(t, os.Interrupt)
	if code, _, err := other.Do("demo", "env"); code != command.ExitFailed || !strings.Contains(err, "next: start one with usher demo") {
		t.Errorf("demo env after the demo: exit %d, %s; want a failure that suggests usher demo", code, err)
	}
}

// A killed node stays dead until the user runs the printed command, and the new process also ends
// with the demo.
func TestKilledDemoNodeRestartsWithThePrintedCommand(t *testing.T) {
	d, ready := startDemo(t, 2)
	victim := ready.Nodes[1]
	gone := openRequest(t, victim.API)
	testkit.OK(t, kill(victim.PID))
	gone()
	message := ""
	for range 2 {
		line, err := d.errs.ReadString('\n')
		testkit.OK(t, err)
		message += line
	}
	if !strings.Contains(message, fmt.Sprintf("node-2 (process %d) ended", victim.PID)) || !strings.Contains(message, victim.Start) {
		t.Errorf("the demo printed %q, want the killed process and its restart command", message)
	}
	args := []string{"agent", "--config", filepath.Join(victim.DataDir, "usher.yaml"), "--demo", filepath.Dir(victim.DataDir)}
	want := output.ShellQuote(ready.Program)
	for _, a := range args {
		want += " " + output.ShellQuote(a)
	}
	if victim.Start != want {
		t.Errorf("the restart command is %q, want %q", victim.Start, want)
	}
	again := exec.Command(ready.Program, args...)
	out, err := again.StderrPipe()
	testkit.OK(t, err)
	testkit.OK(t, again.Start())
	if line, err := bufio.NewReader(out).ReadString('\n'); err != nil || line != "the stub runs\n" {
		t.Errorf("the restarted agent printed %q (%v), want the stub's greeting", line, err)
	}
	d.stop(t, os.Interrupt)
	if _, err := io.Copy(io.Discard, out); err != nil {
		t.Error(err)
	}
	if err := again.Wait(); err != nil {
		t.Errorf("the restarted agent ended with %v, want exit 0", err)
	}
	if code, _, err := newFixture(t).Do(args...); code != command.ExitPermanent || !strings.Contains(err, "is no longer running") {
		t.Errorf("restart after the demo: exit %d, %s; want a permanent failure", code, err)
	}
}

func TestDemoReportsAnAgentThatFailsToStart(t *testing.T) {
	d := newStubDemo(t, 3)
	t.Setenv(stubEnv, "broken")
	code, out, err := d.Do("demo", "--output", "json")
	if code != command.ExitFailed || out != "" || !strings.Contains(err, "node-1 exited during startup (exit status 3)") ||
		!strings.Contains(err, "broken on purpose") {
		t.Errorf("demo: exit %d, %s%s; want a failure with the agent's exit status and log", code, out, err)
	}
	d.nothingLeft(t)
}

func TestDemoInterruptedDuringStartupLeavesNoFiles(t *testing.T) {
	d := newStubDemo(t, 3)
	t.Setenv("STUB_NODES", "0") // the cluster never becomes ready
	d.Signal <- syscall.SIGTERM
	if code, _, err := d.Do("demo"); code != command.ExitFailed || !strings.Contains(err, "interrupted") {
		t.Errorf("interrupted demo: exit %d, %s; want a failure that says so", code, err)
	}
	d.nothingLeft(t)
}

func TestDemoRejectsADirectoryWithoutCSVFiles(t *testing.T) {
	d := newStubDemo(t, 1)
	code, _, err := d.Do("demo", "--documents", t.TempDir())
	if code != command.ExitUsage || !strings.Contains(err, "there is no CSV file") {
		t.Errorf("demo with an empty directory: exit %d, %s; want a usage error", code, err)
	}
	d.nothingLeft(t)
}

func kill(pid int) error {
	p, err := os.FindProcess(pid)
	if err != nil {
		return err
	}
	return p.Kill()
}

// The demo runs this test binary as its agents: see TestMain.
const stubEnv = "STUB_OF_THE_AGENT"

func TestMain(m *testing.M) {
	switch os.Getenv(stubEnv) {
	case "":
		os.Exit(m.Run())
	case "real": // run the real program
		main()
	case "patient": // run the real program with a long election timeout, for a busy machine
		signals := make(chan os.Signal, 4)
		signal.Notify(signals, platform.StopSignals()...)
		p := systemHost(signals)
		p.Node = patientMachine{p.Node}
		os.Exit(p.Run(os.Args[1:]))
	case "broken":
		if len(os.Args) > 1 && os.Args[1] == "agent" {
			fmt.Fprintln(os.Stderr, "the stub is broken on purpose")
			os.Exit(3)
		}
	}
	os.Exit(stubProgram().Run(os.Args[1:]))
}

// stubProgram returns the real program, with a stub agent that only serves the admin API.
func stubProgram() *machine.Host {
	signals := make(chan os.Signal, 4)
	signal.Notify(signals, platform.StopSignals()...)
	p := systemHost(signals)
	p.Node = stubMachine{p.Node}
	return p
}

// patientMachine runs agents with a long election timeout, so that a second without CPU time does not trigger an election.
type patientMachine struct{ machine.Node }

func (m patientMachine) Open(cfg config.Config, o agent.Options) (machine.RunningAgent, error) {
	cfg.Cluster.ElectionTimeout = 5 * time.Second
	return m.Node.Open(cfg, o)
}

type stubMachine struct{ machine.Node }

func (stubMachine) HasIdentity(string) (bool, error) { return true, nil }

func (stubMachine) Init(context.Context, config.Config, string, func() time.Time) (setup.InitResult, error) {
	return setup.InitResult{ClusterName: "demo", AdminToken: "usht_stub", JoinToken: "ushj_stub"}, nil
}

func (stubMachine) Open(cfg config.Config, _ agent.Options) (machine.RunningAgent, error) {
	ln, err := net.Listen("tcp", cfg.API.Listen)
	if err != nil {
		return nil, err
	}
	return &stubAgent{cfg: cfg, ln: ln, Agent: commandtest.NewAgent()}, nil
}

// stubAgent answers the demo's requests until the process ends.
type stubAgent struct {
	*commandtest.Agent
	cfg config.Config
	ln  net.Listener
}

func (a *stubAgent) Run(ctx context.Context) error {
	go func() { _ = http.Serve(a.ln, http.HandlerFunc(a.answer)) }()
	fmt.Fprintln(os.Stderr, "the stub runs")
	<-ctx.Done()
	return nil
}

func (a *stubAgent) answer(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	var v any = struct{}{}
	switch path := r.URL.Path; {
	case path == "/v1/health":
		v = api.Health{Status: "ok"}
	case path == "/v1/status":
		var s api.Status
		_, _ = fmt.Sscan(os.Getenv("STUB_NODES"), &s.Counts.NodesAlive)
		s.Counts.EnginesHealthy, s.Servers.Voters = s.Counts.NodesAlive, s.Counts.NodesAlive
		v = s
	case path == "/v1/nodes":
		l := api.List[api.Node]{}
		for i := range 9 {
			l.Items = append(l.Items, api.Node{ID: stubID(i), Name: fmt.Sprintf("node-%d", i+1)})
		}
		v = l
	case path == "/v1/libraries/documents":
		v = api.Library{Carriers: slices.Repeat([]api.Carrier{{Folder: "/documents"}}, 3)}
	case path == "/v1/libraries/documents/changes":
		b, _ := io.ReadAll(r.Body)
		_ = os.WriteFile(filepath.Join(a.cfg.DataDir, stubChanges), b, 0o600)
		v = api.PublishLine{Published: &api.Published{}}
	case strings.HasPrefix(path, "/v1/engines/"):
		v = api.Engine{URL: "http://127.0.0.1:1"}
	case path == "/hang":
		<-r.Context().Done() // never respond: block until the stub's process ends
		return
	}
	_ = json.NewEncoder(w).Encode(v)
}

// stubChanges is the file in a stub agent's data directory in which it records the library changes that it received.
const stubChanges = "changes.json"

// uploadedToStubs returns the paths of the files that the demo uploaded to the stub agents.
func uploadedToStubs(t *testing.T, temp string) (paths []string) {
	t.Helper()
	files, _ := filepath.Glob(filepath.Join(temp, demo.DirPrefix+"*", "*", stubChanges)) // the pattern is valid
	for _, f := range files {
		var all api.FileChanges
		b, err := os.ReadFile(f)
		testkit.OK(t, errors.Join(err, json.Unmarshal(b, &all)))
		for _, c := range all.Changes {
			paths = append(paths, c.Path)
		}
	}
	return paths
}

func stubID(i int) peer.ID { return peer.ID(strings.Repeat(string(rune('a'+i)), 16)) }
