package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"github.com/urfave/cli/v2"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm/peer"
)

// demoTest is a demo with stub agents.
type demoTest struct {
	*fixture
	temp  string
	out   *bufio.Reader
	errs  *bufio.Reader
	ended chan int
}

// startDemo starts a demo and waits until it is ready.
func startDemo(t *testing.T, nodes int, args ...string) (*demoTest, demoReady) {
	t.Helper()
	d := newDemoTest(t, nodes)
	outR, outW := io.Pipe()
	errR, errW := io.Pipe()
	d.stdout, d.stderr = outW, errW
	d.out, d.errs = bufio.NewReader(outR), bufio.NewReader(errR)
	go func() {
		d.ended <- d.run(append([]string{"demo", "--output", "json", "--nodes", fmt.Sprint(nodes)}, args...))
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

func newDemoTest(t *testing.T, nodes int) *demoTest {
	t.Helper()
	d := &demoTest{fixture: newFixture(t), temp: shortTempDir(t), ended: make(chan int, 1)}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("TMPDIR", d.temp)
	t.Setenv("TMP", d.temp)
	t.Setenv("STUB_NODES", fmt.Sprint(nodes))
	t.Setenv(stubEnv, "agent")
	d.executable, d.host.machine = self, stubMachine{}
	return d
}

// shortTempDir is like t.TempDir without the test's name, because the path of a socket has room for about 100 bytes.
func shortTempDir(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "k")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

// hangDeadline is a generous timeout for operations that take two seconds on an idle machine.
const hangDeadline = 2 * time.Minute

// untilReady discards the progress output, which would otherwise block the unbuffered pipe.
func (d *demoTest) untilReady() {
	for {
		line, err := d.errs.ReadString('\n')
		if err != nil || strings.Contains(line, "writing documents") {
			return
		}
	}
}

func readReady(t *testing.T, r *bufio.Reader) demoReady {
	t.Helper()
	line, err := r.ReadString('\n')
	var ready demoReady
	if err := errors.Join(err, json.Unmarshal([]byte(line), &ready)); err != nil {
		t.Fatalf("%q: %v", line, err)
	}
	return ready
}

// openRequest sends a request that the agent never answers. The returned function waits until the
// agent's process has ended.
func openRequest(t *testing.T, api string) func() {
	t.Helper()
	conn, err := net.Dial("tcp", strings.TrimPrefix(api, "http://"))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := io.WriteString(conn, "GET /hang HTTP/1.1\r\nHost: x\r\n\r\n"); err != nil {
		t.Fatal(err)
	}
	return func() {
		t.Helper()
		_ = conn.SetReadDeadline(time.Now().Add(hangDeadline))
		_, err := io.Copy(io.Discard, conn)
		var timeout net.Error
		if errors.As(err, &timeout) && timeout.Timeout() {
			t.Errorf("the agent at %s still runs", api)
		}
		_ = conn.Close()
	}
}

func (d *demoTest) nothingLeft(t *testing.T) {
	t.Helper()
	left, err := os.ReadDir(d.temp)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range left {
		t.Errorf("%s is left", e.Name())
	}
}

func (d *demoTest) stop(t *testing.T, s os.Signal) {
	t.Helper()
	d.signal <- s
	go func() { _, _ = io.Copy(io.Discard, d.errs) }()
	if code := <-d.ended; code != exitDone {
		t.Errorf("exit %d", code)
	}
	d.nothingLeft(t)
}

func TestDemoReadyAndStopped(t *testing.T) {
	d, ready := startDemo(t, 3)
	if ready.Cluster != "demo" || ready.Token != "usht_stub" || len(ready.Nodes) != 3 {
		t.Fatalf("ready: %+v", ready)
	}
	var gone []func()
	for i, n := range ready.Nodes {
		if n.ID != stubID(i) || n.Name != fmt.Sprintf("node-%d", i+1) || n.PID == 0 || n.Engine != "http://127.0.0.1:1" {
			t.Errorf("node %d: %+v", i, n)
		}
		if !strings.HasPrefix(n.DataDir, d.temp) || n.Door == n.API || !strings.HasPrefix(n.Door, "http://127.0.0.1:") {
			t.Errorf("node %d: %+v", i, n)
		}
		gone = append(gone, openRequest(t, n.API))
	}
	if docs := uploadedToStubs(t, d.temp); !slices.Equal(docs, []string{"flights.csv", "inventory.csv", "people.csv", "sales.csv"}) {
		t.Errorf("documents: %v", docs)
	}
	d.stop(t, os.Interrupt)
	for _, g := range gone {
		g()
	}
}

func TestDemoEnv(t *testing.T) {
	d, ready := startDemo(t, 1)
	other := newFixture(t)
	other.executable = d.executable
	t.Setenv("PATH", "")
	code, out, err := other.do("demo", "env")
	want := "export USHER_ADDRESS=" + ready.Nodes[0].API + "\nexport USHER_TOKEN=usht_stub\n" +
		"export PATH=" + shellQuote(filepath.Dir(ready.Program)) + ":\"$PATH\"\n"
	if code != 0 || out != want {
		t.Errorf("exit %d: %q, want %q\n%s", code, out, want, err)
	}
	if code, _, err := other.do("demo", "env", "--port-base", "1"); code != exitFailed || !strings.Contains(err, "port base 1") {
		t.Errorf("another base: exit %d: %s", code, err)
	}
	dirs, _ := filepath.Glob(filepath.Join(d.temp, demoPrefix+"*"))
	if len(dirs) != 1 {
		t.Fatal(dirs)
	}
	if info, err := os.Stat(dirs[0]); err != nil || runtime.GOOS != "windows" && info.Mode().Perm() != 0o700 {
		t.Errorf("%v, %v", info.Mode(), err)
	}
	d.stop(t, os.Interrupt)
	if code, _, err := other.do("demo", "env"); code != exitFailed || !strings.Contains(err, "next: start one with usher demo") {
		t.Errorf("after its end: exit %d: %s", code, err)
	}
}

// A killed node stays dead until the user runs the printed command, and the new process also ends
// with the demo.
func TestDemoNodeKilledAndStartedAgain(t *testing.T) {
	d, ready := startDemo(t, 2)
	victim := ready.Nodes[1]
	gone := openRequest(t, victim.API)
	if err := kill(victim.PID); err != nil {
		t.Fatal(err)
	}
	gone()
	message := ""
	for range 2 {
		line, err := d.errs.ReadString('\n')
		if err != nil {
			t.Fatal(err)
		}
		message += line
	}
	if !strings.Contains(message, fmt.Sprintf("node-2 (process %d) ended", victim.PID)) || !strings.Contains(message, victim.Start) {
		t.Errorf("told %q", message)
	}
	args := []string{"agent", "--config", filepath.Join(victim.DataDir, "usher.yaml"), "--demo", filepath.Dir(victim.DataDir)}
	want := shellQuote(ready.Program)
	for _, a := range args {
		want += " " + shellQuote(a)
	}
	if victim.Start != want {
		t.Errorf("the restart command is %q, want %q", victim.Start, want)
	}
	again := exec.Command(ready.Program, args...)
	out, err := again.StderrPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := again.Start(); err != nil {
		t.Fatal(err)
	}
	if line, err := bufio.NewReader(out).ReadString('\n'); err != nil || line != "the stub runs\n" {
		t.Errorf("started again: %q, %v", line, err)
	}
	d.stop(t, os.Interrupt)
	if _, err := io.Copy(io.Discard, out); err != nil {
		t.Error(err)
	}
	if err := again.Wait(); err != nil {
		t.Errorf("started again: %v", err)
	}
	if code, _, err := newFixture(t).do(args...); code != exitPermanent || !strings.Contains(err, "is no longer running") {
		t.Errorf("started after the end: exit %d: %s", code, err)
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
			_, err := openWhenUnlocked(t.Context(), c.dir != "", func() (runningAgent, error) {
				if time.Now().Before(until) {
					return nil, c.err
				}
				return newFakeRun(), nil
			})
			if c.succeed && err != nil || !c.succeed && !errors.Is(err, c.err) {
				t.Errorf("%s: %v", name, err)
			}
		})
	}
}

func TestDemoThatCannotStart(t *testing.T) {
	d := newDemoTest(t, 3)
	t.Setenv(stubEnv, "broken")
	code, out, err := d.do("demo", "--output", "json")
	if code != exitFailed || out != "" || !strings.Contains(err, "node-1 exited during startup (exit status 3)") || !strings.Contains(err, "broken on purpose") {
		t.Errorf("exit %d: %s%s", code, out, err)
	}
	d.nothingLeft(t)
}

func TestDemoInterruptedWhileItStarts(t *testing.T) {
	d := newDemoTest(t, 3)
	t.Setenv("STUB_NODES", "0") // the cluster never becomes ready
	d.signal <- syscall.SIGTERM
	if code, _, err := d.do("demo"); code != exitFailed || !strings.Contains(err, "interrupted") {
		t.Errorf("exit %d: %s", code, err)
	}
	d.nothingLeft(t)
}

func TestDemoWithoutDocuments(t *testing.T) {
	d := newDemoTest(t, 1)
	code, _, err := d.do("demo", "--documents", t.TempDir())
	if code != exitUsage || !strings.Contains(err, "there is no CSV file") {
		t.Errorf("exit %d: %s", code, err)
	}
	d.nothingLeft(t)
}

// envFixture returns a program that can run usher demo env.
func envFixture(t *testing.T) *baseFixture {
	f := newBaseFixture(t)
	f.tree = func() []*cli.Command { return []*cli.Command{f.demoCommand(nil)} }
	return f
}

func TestDemoPorts(t *testing.T) {
	base, claim, err := claimPorts(3, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer claim.Close()
	// The first block is reserved, although no agent listens on its ports yet.
	next, other, err := claimPorts(3, 0)
	if err != nil || next == base {
		t.Fatalf("two have the block at %d: %v", next, err)
	}
	_ = other.Close()
	if _, _, err := claimPorts(3, base); err == nil || !strings.Contains(err.Error(), fmt.Sprintf("port %d is in use", base+portClaim)) {
		t.Errorf("a block that is taken: %v", err)
	}
	// Any other demo on this machine may take the block that was just released. None uses the upper part of
	// the block that this test still holds.
	next = base + 5*portsPerNode
	ln, err := net.Listen("tcp", loopbackAddr(next+portsPerNode+portCluster))
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	if _, _, err := claimPorts(3, next); err == nil || !strings.Contains(err.Error(), fmt.Sprintf("port %d is in use", next+portsPerNode+portCluster)) {
		t.Errorf("a busy port: %v", err)
	}
	again, other, err := claimPorts(1, next)
	if err != nil || again != next {
		t.Fatalf("what was refused is still held: %v", err)
	}
	_ = other.Close()
}

func TestRemoveDeadDemos(t *testing.T) {
	temp := shortTempDir(t)
	make := func(name, file string) string {
		dir := filepath.Join(temp, name)
		if err := errors.Join(os.Mkdir(dir, 0o700), os.WriteFile(filepath.Join(dir, file), []byte("{}"), 0o600)); err != nil {
			t.Fatal(err)
		}
		return dir
	}
	dead, alive := make(demoPrefix+"1", stateName), make(demoPrefix+"2", stateName)
	stranger, other := make(demoPrefix+"3", "thesis.txt"), make("something", stateName)
	l, err := openOrphanGuard(alive)
	if err != nil {
		t.Fatal(err)
	}
	defer l.release(time.Second)
	removeDeadDemos(temp)
	for dir, want := range map[string]bool{dead: false, alive: true, stranger: true, other: true} {
		if _, err := os.Stat(dir); (err == nil) != want {
			t.Errorf("%s is there: %v, want %v", filepath.Base(dir), err == nil, want)
		}
	}
}

// The newest demo that is ready is used; one that is starting only if there is no other.
func TestNewestDemo(t *testing.T) {
	temp := shortTempDir(t)
	put := func(name string, base int, age time.Duration, ready, lives bool) {
		t.Helper()
		d := &demo{p: newBaseFixture(t).program, dir: filepath.Join(temp, demoPrefix+name), base: base, began: ago(age)}
		if err := os.Mkdir(d.dir, 0o700); err != nil {
			t.Fatal(err)
		}
		if lives {
			l, err := openOrphanGuard(d.dir)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { l.release(time.Second) })
		}
		var r *demoReady
		if ready {
			r = &demoReady{Token: name, Nodes: []readyNode{{Name: "node-1"}}}
		}
		if err := d.writeState(r); err != nil {
			t.Fatal(err)
		}
	}
	put("old", 1, time.Hour, true, true)
	put("new", 2, time.Minute, true, true)
	put("starts", 3, time.Second, false, true)
	put("dead", 4, time.Millisecond, true, false)
	for base, want := range map[int]string{0: "new", 1: "old", 2: "new"} {
		if s, found := newestDemo(demoDirs(temp), base); found == 0 || !s.ready() || s.Ready.Token != want {
			t.Errorf("at %d: %+v, want %s", base, s, want)
		}
	}
	if s, found := newestDemo(demoDirs(temp), 3); found == 0 || s.ready() {
		t.Errorf("one that starts: %+v, %v", s, found)
	}
	if s, found := newestDemo(demoDirs(temp), 4); found != 0 {
		t.Errorf("one that is dead: %+v", s)
	}
	t.Setenv("TMPDIR", temp)
	t.Setenv("TMP", temp)
	code, _, err := envFixture(t).do("demo", "env", "--port-base", "3")
	if want := fmt.Sprintf("usher: the demo with port base 3 (process %d) is still starting\nnext: ", os.Getpid()); code != exitFailed || !strings.HasPrefix(err, want) {
		t.Errorf("exit %d: %s", code, err)
	}
}

func TestDemoPrints(t *testing.T) {
	for _, c := range []struct {
		golden, dir, program string
		signIn, windows      bool
	}{
		{golden: "demo.txt", dir: "/tmp/usher-demo-1", program: "/home/ada/.cache/usher-demo-1/usher"},
		{golden: "demo-sign-in.txt", dir: "/tmp/Ada's files/usher-demo-1", program: "/tmp/Ada's files/usher-demo-1/bin/usher", signIn: true},
		{golden: "demo-windows.txt", dir: "C:/Ada's files/usher-demo-1", program: "C:/Ada's files/usher-demo-1/bin/usher.exe", windows: true},
	} {
		d := &demo{p: newBaseFixture(t).program, dir: c.dir, program: c.program, base: demoBase, task: "sales", began: ago(4200 * time.Millisecond)}
		d.p.facts.Windows = c.windows
		d.addNodes(2)
		ready := &demoReady{Cluster: "demo", Token: "t", Console: "http://127.0.0.1:18081/console/link/abc"}
		for i, n := range d.nodes {
			ready.Nodes = append(ready.Nodes, readyNode{
				Name: n.name, PID: 100 + i, Door: loopbackURL(n.door), API: loopbackURL(n.api), Engine: "http://127.0.0.1:4000",
				Start: d.startCommand(n),
			})
		}
		if c.signIn {
			ready.SignIn = d.usersURL()
		}
		o := &printer{}
		d.print(o, demoState{Ready: ready})
		golden(t, c.golden, o.String())
	}
}

// The demo's identity provider signs in anyone, so it must listen only on loopback.
func TestDemoProviderIsForThisMachineAlone(t *testing.T) {
	for address, good := range map[string]bool{"127.0.0.1:80": true, "[::1]:80": true, "0.0.0.0:80": false, "[::]:80": false, "192.0.2.1:80": false} {
		_, err := newDemoProvider(net.TCPAddrFromAddrPort(netip.MustParseAddrPort(address)), "secret", "")
		if (err == nil) != good {
			t.Errorf("at %s: %v", address, err)
		}
	}
}

func TestVotersOf(t *testing.T) {
	want := []int{1, 2, 3, 3, 5, 5, 5, 5, 5}
	for n, w := range want {
		if got := votersOf(n + 1); got != w {
			t.Errorf("votersOf(%d) = %d, want %d", n+1, got, w)
		}
	}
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
		signal.Notify(signals, stopSignals()...)
		p := systemHost(signals)
		p.machine = patientMachine{}
		os.Exit(p.run(os.Args[1:]))
	case "broken":
		if len(os.Args) > 1 && os.Args[1] == "agent" {
			fmt.Fprintln(os.Stderr, "the stub is broken on purpose")
			os.Exit(3)
		}
	}
	os.Exit(stubProgram().run(os.Args[1:]))
}

// stubProgram returns the real program, with a stub agent that only serves the admin API.
func stubProgram() *host {
	signals := make(chan os.Signal, 4)
	signal.Notify(signals, stopSignals()...)
	p := systemHost(signals)
	p.machine = stubMachine{}
	return p
}

// patientMachine runs agents with a long election timeout, so that a second without CPU time does not trigger an election.
type patientMachine struct{ systemMachine }

func (m patientMachine) Open(cfg config.Config, o agent.Options) (runningAgent, error) {
	cfg.Cluster.ElectionTimeout = 5 * time.Second
	return m.systemMachine.Open(cfg, o)
}

type stubMachine struct{ systemMachine }

func (stubMachine) HasIdentity(string) (bool, error) { return true, nil }

func (stubMachine) Init(context.Context, config.Config, string, func() time.Time) (setup.InitResult, error) {
	return setup.InitResult{ClusterName: "demo", AdminToken: "usht_stub", JoinToken: "ushj_stub"}, nil
}

func (stubMachine) Open(cfg config.Config, _ agent.Options) (runningAgent, error) {
	ln, err := net.Listen("tcp", cfg.API.Listen)
	if err != nil {
		return nil, err
	}
	return &stubAgent{cfg: cfg, ln: ln, fakeRun: newFakeRun()}, nil
}

// stubAgent answers the demo's requests until the process ends.
type stubAgent struct {
	*fakeRun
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
		<-r.Context().Done() // until the process ends
		return
	}
	_ = json.NewEncoder(w).Encode(v)
}

// stubChanges is the file in a stub agent's data directory in which it records the library changes that it received.
const stubChanges = "changes.json"

// uploadedToStubs returns the paths of the files that the demo uploaded to the stub agents.
func uploadedToStubs(t *testing.T, temp string) (paths []string) {
	t.Helper()
	files, _ := filepath.Glob(filepath.Join(temp, demoPrefix+"*", "*", stubChanges)) // the pattern is valid
	for _, f := range files {
		var all api.FileChanges
		b, err := os.ReadFile(f)
		if err := errors.Join(err, json.Unmarshal(b, &all)); err != nil {
			t.Fatal(err)
		}
		for _, c := range all.Changes {
			paths = append(paths, c.Path)
		}
	}
	return paths
}

func stubID(i int) peer.ID { return peer.ID(strings.Repeat(string(rune('a'+i)), 16)) }
