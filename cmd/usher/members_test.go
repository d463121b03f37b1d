package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/clustertest"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
)

// trio is a cluster of three voters in fake time.
type trio struct {
	*clustertest.Cluster
	central, second, third *clustertest.Node
}

func inTrio(t *testing.T, run func(trio)) {
	t.Helper()
	testtier.Cluster(t, "starts a cluster")
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := clustertest.New(t, 3)
		c.WaitVoters(3)
		c.Settle()
		central := c.WaitCentral()
		others := slices.DeleteFunc(c.Up(), func(n *clustertest.Node) bool { return n == central })
		run(trio{c, central, others[0], others[1]})
	})
}

// fixtureAt returns a program that talks to a node.
func (c trio) fixtureAt(n *clustertest.Node) *fixture {
	f := newFixture(c.T)
	f.Vars["USHER_ADDRESS"] = "unix:" + n.Config.API.Socket
	f.Dial, f.Now, f.Poll = n.Host.DialContext, time.Now, time.Second
	return f
}

// expect runs a command line at a node, and checks its output as expectShown does.
func (c trio) expect(n *clustertest.Node, line string, parts ...string) string {
	c.T.Helper()
	code, stdout, stderr := c.fixtureAt(n).Do(strings.Fields(line)...)
	expectShown(c.T, fmt.Sprintf("usher %s\n%s%sexit %d", strings.ReplaceAll(line, n.Name, ""), stdout, stderr, code), parts)
	return stdout
}

func TestMembersFiltersAndSortsTheNodes(t *testing.T) {
	inTrio(t, func(c trio) {
		c.expect(c.central, "node set "+c.second.Name+" --tags big,gpu", succeeded)
		c.expect(c.central, "node drain "+c.second.Name+" --detach --reason patches", succeeded)
		c.third.Stop()
		time.Sleep(5 * time.Second)

		for flags, want := range map[string][]*clustertest.Node{
			"--status stopped": {c.third},
			"--status failed --status stopped --status alive": {c.central, c.second, c.third},
			"--status alive --role voter":                     {c.central, c.second},
			"--role central":                                  {c.central},
			"--role non-voter":                                {},
			"--state draining":                                {c.second},
			"--tag big --tag gpu":                             {c.second},
			"--tag big --tag small":                           {},
			"--search patches":                                {c.second},
			"--status alive --sort=-role":                     {c.second, c.central},
		} {
			var got, names []string
			for _, row := range strings.Split(strings.TrimSpace(c.expect(c.central, "members "+flags, succeeded)), "\n")[1:] {
				got = append(got, strings.Fields(row)[0])
			}
			for _, n := range want {
				names = append(names, n.Name)
			}
			if !strings.Contains(flags, "--sort") {
				slices.Sort(names)
			}
			if !slices.Equal(got, names) {
				c.T.Errorf("usher members %s lists %v, want %v", flags, got, names)
			}
		}

		for row := range strings.Lines(c.expect(c.central, "members", "stopped", "no: left", "no: patches")) {
			if len(row) > 100 {
				c.T.Errorf("a row has %d columns, want at most 100: %s", len(row), row)
			}
		}
		c.expect(c.central, "members --wide", "big,gpu", "patches")
		c.expect(c.central, "members --output json", `"role": "central"`, `"status": "left"`)
		c.expect(c.central, "members --status gone", "use alive, suspect", "exit 1")
	})
}

// eventLog collects the lines of usher members --watch --output json.
type eventLog struct {
	mu     sync.Mutex
	events []string // the event and its node
}

func (l *eventLog) Write(line []byte) (int, error) {
	var e struct{ Event, Node string }
	if err := json.Unmarshal(line, &e); err != nil || strings.Count(string(line), "\n") != 1 {
		return 0, fmt.Errorf("%q is not one line with an object", line)
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.events = append(l.events, strings.TrimSpace(e.Event+" "+e.Node))
	return len(line), nil
}

// take reports whether an event has been printed, and then forgets it.
func (l *eventLog) take(prefix string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	i := slices.IndexFunc(l.events, func(e string) bool { return strings.HasPrefix(e, prefix) })
	if i >= 0 {
		l.events = slices.Delete(l.events, i, i+1)
	}
	return i >= 0
}

func TestMembersWatchPrintsEachEventUntilItIsInterrupted(t *testing.T) {
	inTrio(t, func(c trio) {
		log, signals, exit := &eventLog{}, make(chan os.Signal, 1), make(chan int, 1)
		f := c.fixtureAt(c.second)
		f.Stdout, f.Signals = log, signals
		go func() { exit <- f.Run([]string{"members", "--watch", "--output", "json"}) }()
		defer func() {
			signals <- os.Interrupt
			if code := <-exit; code != 0 {
				c.T.Errorf("the interrupted command exits with %d, want 0", code)
			}
		}()
		await := func(limit time.Duration, events ...string) {
			c.T.Helper()
			for _, e := range events {
				c.Eventually(limit, "the command prints "+e, func() bool { return log.take(e) })
			}
		}
		time.Sleep(time.Second)

		c.expect(c.central, "node drain "+c.third.Name+" --detach", succeeded)
		await(time.Second, "draining "+c.third.Name)
		c.central.Crash()
		await(15*time.Second, "elected", "suspected "+c.central.Name, "failed "+c.central.Name)
		if log.take("quorum_lost") {
			c.T.Error("an election is reported as a lost quorum")
		}

		c.third.Stop()
		await(10*time.Second, "stopped "+c.third.Name, "quorum_lost")
		c.second.Crash()
		time.Sleep(5 * time.Second)
		c.second.Start()
		c.central.Start()
		await(30*time.Second, "returned "+c.central.Name, "quorum_regained", "elected")

		c.expect(c.central, "node remove "+c.third.Name+" --yes", succeeded)
		await(time.Second, "removed "+c.third.Name)
		fourth := c.Add()
		c.JoinNode(fourth)
		await(5*time.Second, "joined "+fourth.Name)
		await(15*time.Second, "promoted "+fourth.Name)

		pair := slices.DeleteFunc(c.Up(), func(n *clustertest.Node) bool { return n == c.WaitCentral() })
		c.Net.Cut(pair[0].Host, pair[1].Host)
		await(time.Minute, "link_broken "+pair[0].Name)
		pair[1].Stop()
		time.Sleep(10 * time.Second)
		pair[1].Start()
		time.Sleep(30 * time.Second)
		if log.take("link_") {
			c.T.Error("a restart is reported as a change of the link")
		}
		c.Net.HealAll()
		await(15*time.Second, "link_repaired "+pair[0].Name)
	})
}

func TestStatusCheckGivesHealthAsItsExitCode(t *testing.T) {
	inTrio(t, func(c trio) {
		c.expect(c.central, "status", "3 of 3 reachable", "the failure of 1 voter")
		c.expect(c.central, "status --check", "healthy", succeeded)
		c.expect(c.central, "status --voters", succeeded)

		c.expect(c.central, "application add wiki --host wiki.internal --engines none", succeeded)
		time.Sleep(5 * time.Second)
		c.expect(c.central, "status --check", "critical warning", "no: healthy", "exit 1")
		c.expect(c.central, "status --voters", succeeded)
		var status struct{ Alarms []struct{ ID string } }
		testkit.OK(c.T, json.Unmarshal([]byte(c.expect(c.central, "status --check --output json", "exit 1")), &status))
		for _, w := range status.Alarms {
			c.expect(c.central, "warning silence "+w.ID, succeeded)
		}
		c.expect(c.central, "status --check", succeeded)

		c.third.Stop()
		time.Sleep(5 * time.Second)
		c.expect(c.central, "status --check", succeeded)
		c.expect(c.central, "status --voters --wait 3s", "only 2 of 3 voters", "exit 1")
		c.second.Stop()
		c.expect(c.central, "status --check", "no quorum", "exit 3")
		c.expect(c.second, "status --check", "exit 4")

		started := make(chan struct{})
		time.AfterFunc(10*time.Second, func() {
			defer close(started)
			c.second.Start()
		})
		c.expect(c.second, "status --wait 1m", "healthy", succeeded)
		<-started
	})
}

func TestScriptCanWaitForAllNodesAndTheirVotes(t *testing.T) {
	inTrio(t, func(c trio) {
		c.expect(c.central, "status --nodes 3", succeeded)
		c.expect(c.central, "status --nodes 0", "at least 1", "exit 2")
		c.expect(c.central, "status --voters --nodes 4 --wait 3s", "only 3 of the expected 4 nodes", "exit 1")

		// The fourth node gets no vote, but with the fifth, both do.
		c.JoinNode(c.Add())
		c.expect(c.central, "status --voters --nodes 4 --wait 1s", succeeded)
		c.JoinNode(c.Add())
		c.expect(c.central, "status --voters", "more voters", "exit 1")
		c.expect(c.second, "status --voters --wait 1m", "5 of 5", succeeded)
	})
}

func TestDrainForARestartRefusesWhileTheOtherVotersCannotReachEachOther(t *testing.T) {
	inTrio(t, func(c trio) {
		c.Net.Cut(c.second.Host, c.third.Host)
		time.Sleep(time.Minute)

		cut := c.second.Name + " cannot reach " + c.third.Name
		c.expect(c.central, "node drain --self --until-restart", "would cost the quorum", cut, "exit 1")
		c.expect(c.central, "node remove "+c.central.Name+" --yes", "cannot all reach each other", "exit 1")
		c.expect(c.central, "status", "with 1 broken link", "no failure of a voter")
		c.expect(c.central, "status --voters", "cannot reach each other", "exit 1")
		c.expect(c.central, "central show", "CANNOT REACH", succeeded)
		c.expect(c.second, "node drain --self --until-restart --detach", succeeded)
	})
}

func TestReadingCommandsShowTheirNodesStateWithoutAQuorum(t *testing.T) {
	inTrio(t, func(c trio) {
		c.expect(c.central, "task add load --document sales --every 1h", succeeded)
		c.second.Crash()
		c.third.Crash()
		time.Sleep(15 * time.Second)

		const stale = "may be stale"
		c.expect(c.central, "task list", "load", stale, "exit 3")
		c.expect(c.central, "task show load --output json", `"name": "load"`, stale, "exit 3")
		c.expect(c.central, "task show other", stale, "exit 3")
		c.expect(c.central, "setting export", stale, "exit 3")
		c.expect(c.central, "members", "no: "+stale, succeeded)
		for _, line := range []string{"cluster export", "snapshot save -", "task remove load --yes", "task pause load"} {
			if out := c.expect(c.central, line, "no: "+stale, "exit 3"); out != "" {
				c.T.Errorf("usher %s prints %q, want nothing", line, out)
			}
		}
	})
}

func TestSessionCommandsNameANodeThatMayStillHaveSessions(t *testing.T) {
	inTrio(t, func(c trio) {
		c.Net.Isolate(c.third.Host)
		c.expect(c.central, "session list", "no response from "+c.third.Name, "exit 6")

		time.Sleep(20 * time.Second)
		c.expect(c.central, "session list", succeeded)
		c.expect(c.central, "session close 0123abcd", c.third.Name, "exit 4")
		c.expect(c.central, "session close 0123456789abcdef0123456789abcdef", c.third.Name, "exit 4")
	})
}

func TestNodeThatHasStartedWithoutAQuorumShowsNothingAsEmpty(t *testing.T) {
	inTrio(t, func(c trio) {
		dir := c.T.TempDir()
		file, backup := filepath.Join(dir, "hi"), filepath.Join(dir, "backup")
		commandtest.PutFile(c.T, file, "hello", 0o600)
		for _, line := range []string{
			"task add load --document sales --every 1h", "library add docs", "file put " + file + " docs/", "library backup docs " + backup,
		} {
			c.expect(c.central, line, succeeded)
		}

		time.Sleep(time.Minute)
		c.second.Crash()
		c.third.Crash()
		time.Sleep(15 * time.Second)
		c.expect(c.central, "library backup docs "+backup, "no quorum has confirmed", "exit 3")

		c.central.Stop()
		c.central.Start()
		time.Sleep(20 * time.Second)
		for _, line := range []string{"task list", "task export", "file list docs", "audit list", "library backup docs " + backup + " --yes"} {
			if out := c.expect(c.central, line, "since it started", "exit 3"); out != "" {
				c.T.Errorf("usher %s prints %q, want nothing", line, out)
			}
		}
		c.expect(c.central, "library list", "docs", succeeded)
		if _, err := os.Stat(filepath.Join(backup, "files", "hi")); err != nil {
			c.T.Errorf("the backup has lost its file: %v", err)
		}
	})
}
