package demo

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

// envFixture returns a program that can run usher demo env.
func envFixture(t *testing.T) *commandtest.Fixture {
	f := commandtest.NewFixture(t)
	f.Tree = func() []*cli.Command { return []*cli.Command{Command(f.Program, nil)} }
	return f
}

func TestDemoClaimsOnlyFreeBlocksOfPorts(t *testing.T) {
	base, claim, err := claimPorts(3, 0)
	testkit.OK(t, err)
	defer claim.Close()
	// The first block is reserved, although no agent listens on its ports yet.
	next, other, err := claimPorts(3, 0)
	if err != nil || next == base {
		t.Fatalf("second claimPorts = %d, %v, want another block", next, err)
	}
	_ = other.Close()
	if _, _, err := claimPorts(3, base); err == nil || !strings.Contains(err.Error(), fmt.Sprintf("port %d is in use", base+portClaim)) {
		t.Errorf("claimPorts of a claimed block = %v, want a port in use", err)
	}
	// Another demo on this machine may take the block that was just released. So the test continues with the upper part of the block that
	// it still holds, which no demo uses.
	next = base + 5*portsPerNode
	ln, err := net.Listen("tcp", loopbackAddr(next+portsPerNode+portCluster))
	testkit.OK(t, err)
	defer ln.Close()
	if _, _, err := claimPorts(3, next); err == nil ||
		!strings.Contains(err.Error(), fmt.Sprintf("port %d is in use", next+portsPerNode+portCluster)) {
		t.Errorf("claimPorts with a busy port = %v, want that port in use", err)
	}
	again, other, err := claimPorts(1, next)
	if err != nil || again != next {
		t.Fatalf("claimPorts after a failed claim = %v, want the block to be free again", err)
	}
	_ = other.Close()
}

func TestRemoveDeadDemosKeepsLiveAndUnrelatedDirectories(t *testing.T) {
	temp := commandtest.ShortTempDir(t)
	make := func(name, file string) string {
		dir := filepath.Join(temp, name)
		testkit.OK(t, errors.Join(os.Mkdir(dir, 0o700), os.WriteFile(filepath.Join(dir, file), []byte("{}"), 0o600)))
		return dir
	}
	dead, alive := make(DirPrefix+"1", stateName), make(DirPrefix+"2", stateName)
	stranger, other := make(DirPrefix+"3", "thesis.txt"), make("something", stateName)
	l, err := OpenOrphanGuard(alive)
	testkit.OK(t, err)
	defer l.Release(time.Second)
	RemoveDeadDemos(temp)
	for dir, want := range map[string]bool{dead: false, alive: true, stranger: true, other: true} {
		if _, err := os.Stat(dir); (err == nil) != want {
			t.Errorf("after RemoveDeadDemos, %s exists: %v, want %v", filepath.Base(dir), err == nil, want)
		}
	}
}

// A demo that is still starting is chosen only if no demo is ready.
func TestDemoEnvPrefersTheNewestReadyDemo(t *testing.T) {
	temp := commandtest.ShortTempDir(t)
	put := func(name string, base int, age time.Duration, ready, lives bool) {
		t.Helper()
		d := &demo{p: commandtest.NewFixture(t).Program, dir: filepath.Join(temp, DirPrefix+name), base: base, began: commandtest.Ago(age)}
		testkit.OK(t, os.Mkdir(d.dir, 0o700))
		if lives {
			l, err := OpenOrphanGuard(d.dir)
			testkit.OK(t, err)
			t.Cleanup(func() { l.Release(time.Second) })
		}
		var r *Ready
		if ready {
			r = &Ready{Token: name, Nodes: []ReadyNode{{Name: "node-1"}}}
		}
		testkit.OK(t, d.writeState(r))
	}
	put("old", 1, time.Hour, true, true)
	put("new", 2, time.Minute, true, true)
	put("starts", 3, time.Second, false, true)
	put("dead", 4, time.Millisecond, true, false)
	for base, want := range map[int]string{0: "new", 1: "old", 2: "new"} {
		if s, found := newestDemo(demoDirs(temp), base); found == 0 || !s.ready() || s.Ready.Token != want {
			t.Errorf("newestDemo(%d) = %+v, want %s", base, s, want)
		}
	}
	if s, found := newestDemo(demoDirs(temp), 3); found == 0 || s.ready() {
		t.Errorf("newestDemo(3) = %+v, %v, want the demo that is starting", s, found)
	}
	if s, found := newestDemo(demoDirs(temp), 4); found != 0 {
		t.Errorf("newestDemo(4) = %+v, want none, because that demo is dead", s)
	}
	t.Setenv("TMPDIR", temp)
	t.Setenv("TMP", temp)
	code, _, err := envFixture(t).Do("demo", "env", "--port-base", "3")
	want := fmt.Sprintf("usher: the demo with port base 3 (process %d) is still starting\nnext: ", os.Getpid())
	if code != command.ExitFailed || !strings.HasPrefix(err, want) {
		t.Errorf("demo env: exit %d, %q; want a failure with %q", code, err, want)
	}
}

func TestDemoPrintsItsAddressesAndCommandsToTry(t *testing.T) {
	for _, c := range []struct {
		golden, dir, program string
		signIn, windows      bool
	}{
		{golden: "demo.txt", dir: "/tmp/usher-demo-1", program: "/home/ada/.cache/usher-demo-1/usher"},
		{golden: "demo-sign-in.txt", dir: "/tmp/Ada's files/usher-demo-1", program: "/tmp/Ada's files/usher-demo-1/bin/usher", signIn: true},
		{golden: "demo-windows.txt", dir: "C:/Ada's files/usher-demo-1", program: "C:/Ada's files/usher-demo-1/bin/usher.exe", windows: true},
	} {
		d := &demo{
			p: commandtest.NewFixture(t).Program, dir: c.dir, program: c.program, base: demoBase,
			task: "sales", began: commandtest.Ago(4200 * time.Millisecond),
		}
		d.p.Facts.Windows = c.windows
		d.addNodes(2)
		ready := &Ready{Cluster: "demo", Token: "t", Console: "http://127.0.0.1:18081/console/link/abc"}
		for i, n := range d.nodes {
			ready.Nodes = append(ready.Nodes, ReadyNode{
				Name: n.name, PID: 100 + i, Door: loopbackURL(n.door), API: loopbackURL(n.api), Engine: "http://127.0.0.1:4000",
				Start: d.startCommand(n),
			})
		}
		if c.signIn {
			ready.SignIn = d.usersURL()
		}
		o := &output.Printer{}
		d.print(o, demoState{Ready: ready})
		commandtest.Golden(t, c.golden, o.String())
	}
}

// The demo's identity provider signs in anyone, so it must listen only on loopback.
func TestDemoIdentityProviderListensOnlyOnLoopback(t *testing.T) {
	for address, good := range map[string]bool{
		"127.0.0.1:80": true, "[::1]:80": true, "0.0.0.0:80": false, "[::]:80": false, "192.0.2.1:80": false,
	} {
		_, err := newDemoProvider(net.TCPAddrFromAddrPort(netip.MustParseAddrPort(address)), "secret", "")
		if (err == nil) != good {
			t.Errorf("newDemoProvider(%s) = %v, want success: %v", address, err, good)
		}
	}
}

func TestDemoExpectsAtMostFiveVoters(t *testing.T) {
	want := []int{1, 2, 3, 3, 5, 5, 5, 5, 5}
	for n, w := range want {
		if got := votersOf(n + 1); got != w {
			t.Errorf("votersOf(%d) = %d, want %d", n+1, got, w)
		}
	}
}
