package clustertest

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/fsm"
)

func problemCode(err error) string {
	if p, ok := errors.AsType[*api.Problem](err); ok {
		return string(p.Code)
	}
	return ""
}

func set(t *testing.T, n *Node, key, value string) {
	t.Helper()
	if _, err := n.API().SetSetting(t.Context(), key, value); err != nil {
		t.Fatalf("set %s on %s: %v", key, n.Name, err)
	}
}

func textSetting(n *Node, key string) string { return fsm.TextKey(key).In(n.Agent.View()) }

func TestIsolatedLeaderIsReplacedAndRefusesWrites(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()

		// Every node accepts writes.
		c := New(t, 3)
		t.Logf("three voters after %v", time.Since(began))
		c.WaitSame()
		old := c.WaitCentral()
		for i, n := range c.Up() {
			set(t, n, "session.idle_timeout", []string{"10m", "11m", "12m"}[i])
		}
		c.WaitSame()

		// The leader is isolated. The others elect a new one, and only that accepts writes.
		c.Net.Isolate(old.Host)
		cut := time.Now()
		central := c.WaitCentral(old)
		t.Logf("a new central node after %v", time.Since(cut))
		set(t, central, "session.idle_timeout", "20m")
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		if _, err := old.API().SetSetting(ctx, "session.idle_timeout", "30m"); problemCode(err) != "no_quorum" {
			t.Fatalf("a write on the isolated node: %v, want no quorum", err)
		}

		// After the network heals, all nodes have the majority's value.
		time.Sleep(time.Minute)
		c.Net.HealAll()
		healed := time.Now()
		c.WaitSame()
		t.Logf("equal states %v after healing", time.Since(healed))
		for _, n := range c.Up() {
			if got := textSetting(n, "session.idle_timeout"); got != "20m" {
				t.Fatalf("after healing, session.idle_timeout on %s is %s, want 20m", n.Name, got)
			}
		}
	})
}

// The leader's machine loses power, which the other nodes notice only after a moment.
func TestWriteToSilentLeaderIsRetriedAtItsSuccessor(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, central, other := newVotingCluster(t, 3)
		c.Net.Isolate(central.Host)
		began := time.Now()
		set(t, other, "session.scope", "document")
		// Elections take a random time. The limit only shows that the write did not wait for its call to time out.
		if took, most := time.Since(began), 16*other.Config.Cluster.ElectionTimeout; took > most {
			t.Errorf("a write that was forwarded to the silent leader took %v, want at most %v", took, most)
		}
	})
}

// get sends one request to a door, and returns the status, the responding node and the cookies that were set.
func get(t *testing.T, client *http.Client, url string, cookies ...*http.Cookie) (status int, node string, set []*http.Cookie) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
	testkit.OK(t, err)
	for _, c := range cookies {
		req.AddCookie(c)
	}
	resp, err := client.Do(req)
	testkit.OK(t, err)
	defer resp.Body.Close()
	_, err = io.Copy(io.Discard, resp.Body)
	testkit.OK(t, err)
	return resp.StatusCode, resp.Header.Get("X-Usher-Node"), resp.Cookies()
}

// session opens a session at a door and returns its cookies.
func session(t *testing.T, c *Cluster, at *Node) (node string, cookies []*http.Cookie) {
	t.Helper()
	status, node, cookies := get(t, c.Browser(), at.Door()+"/doc/sales")
	if status != http.StatusOK || node == "" {
		t.Fatalf("a new session at %s: status %d from %q, want 200 and a node's name", at.Name, status, node)
	}
	return node, cookies
}

func TestSessionsKeepTheirNodeAtEveryDoor(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		set(t, c.Node(1), "door.show_node", "true")
		c.Settle()
		counts := map[string]int{}
		for i := range 30 {
			node, cookies := session(t, c, c.Node(1+i%3))
			counts[node]++
			for _, door := range c.Up() {
				if status, got, _ := get(t, c.Browser(), door.Door()+"/doc/sales", cookies...); status != 200 || got != node {
					t.Fatalf("session of %s at the door of %s: status %d from %s, want 200 from its node", node, door.Name, status, got)
				}
			}
		}
		for node, n := range counts {
			if n < 8 || n > 12 {
				t.Errorf("%s has %d of 30 sessions, want 8 to 12", node, n)
			}
		}
	})
}

func TestOwnerCrashMovesOnlyItsSessions(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		set(t, c.Node(1), "door.show_node", "true")
		c.Settle()
		type user struct {
			node    string
			cookies []*http.Cookie
		}
		var users []user
		for i := range 12 {
			node, cookies := session(t, c, c.Node(1+i%3))
			users = append(users, user{node, cookies})
		}

		// One node crashes. All users are served within 2 s, and only its own have moved.
		victim := c.Node(2)
		victim.Crash()
		for i, u := range users {
			began := time.Now()
			status, node, _ := get(t, c.Browser(), c.Node(1).Door()+"/doc/sales", u.cookies...)
			took := time.Since(began)
			switch {
			case status != 200 || took > 2*time.Second:
				t.Errorf("user %d of %s: status %d after %v, want 200 within 2s", i, u.node, status, took)
			case u.node != victim.Name && node != u.node:
				t.Errorf("user %d moved from the running node %s to %s, want no move", i, u.node, node)
			case u.node == victim.Name && node == victim.Name:
				t.Errorf("user %d was served by the crashed node, want another one", i)
			}
		}
		victim.Start()
		victim.WaitReady()
		c.WaitSame()
	})
}

func TestDoorKeepsServingWithoutQuorum(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		set(t, c.Node(1), "door.show_node", "true")
		c.Settle()
		last := c.Node(3)
		var cookies []*http.Cookie
		for node := ""; node != last.Name; {
			node, cookies = session(t, c, last)
		}

		// Two of three nodes crash. The last one keeps serving its session and its status page.
		c.Node(1).Crash()
		c.Node(2).Crash()
		time.Sleep(5 * time.Second)
		for range testtier.Size(2, 10) {
			if status, node, _ := get(t, c.Browser(), last.Door()+"/doc/sales", cookies...); status != 200 || node != last.Name {
				t.Fatalf("an existing session without a quorum: status %d from %s, want 200 from %s", status, node, last.Name)
			}
			time.Sleep(time.Minute)
		}
		if status, _, _ := get(t, c.Browser(), last.Door()+"/usher/status"); status != 200 {
			t.Fatalf("status page without quorum: %d, want 200", status)
		}

		// Writes fail quickly, and the status reports the outage.
		began := time.Now()
		_, err := last.API().SetSetting(t.Context(), "session.scope", "document")
		if problemCode(err) != "no_quorum" || time.Since(began) > 5*time.Second {
			t.Fatalf("a write without quorum: %v after %v, want no_quorum within 5s", err, time.Since(began))
		}
		st, err := last.API().Status(t.Context())
		if err != nil || !st.Stale || st.Quorum || st.Servers.Reachable != 1 || st.Servers.Voters != 3 {
			t.Fatalf("status without quorum: %+v, %v; want a stale status with 1 of 3 voters reachable", st, err)
		}

		// Writes succeed once the others are back.
		c.Node(1).Start()
		c.Node(2).Start()
		c.Node(1).WaitReady()
		c.Node(2).WaitReady()
		c.WaitSame()
		set(t, last, "session.scope", "document")
	})
}

func TestDoorsServeFromCachedStateBeforeThereIsALeader(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		set(t, c.Node(1), "door.show_node", "true")
		c.WaitSame()
		time.Sleep(15 * time.Second)
		node, cookies := session(t, c, c.Node(1))

		// All nodes stop, and only the session's owner starts again.
		for _, n := range c.Up() {
			n.Stop()
		}
		var owner *Node
		for i := 1; i <= 3; i++ {
			if c.Node(i).Name == node {
				owner = c.Node(i)
			}
		}
		owner.Start()
		time.Sleep(3 * time.Second)
		if owner.Agent.Status().Leader != "" || !owner.Agent.View().Cached() {
			t.Fatal("the only running node has a leader or live state, want only its cached state")
		}
		if status, got, _ := get(t, c.Browser(), owner.Door()+"/doc/sales", cookies...); status != 200 || got != node {
			t.Fatalf("before there is a leader: status %d from %q, want %s (the setting from the cache)", status, got, node)
		}

		// The others start, and the cluster converges.
		for i := 1; i <= 3; i++ {
			if n := c.Node(i); n != owner {
				n.Start()
			}
		}
		for _, n := range c.Up() {
			n.WaitReady()
		}
		c.WaitSame()
	})
}

func TestFiveVotersOnlyWhileThereAreFiveNodes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		four := c.Add()
		c.JoinNode(four)
		c.WaitVoters(3) // a cluster of four has three voters
		five := c.Add()
		c.JoinNode(five)
		c.WaitVoters(5)
		c.WaitSame()
		set(t, five, "session.scope", "document")

		// Removing the fifth node stops it, and leaves three voters.
		testkit.OK(t, c.Node(1).API().RemoveNode(t.Context(), five.Name, false))
		if err := five.Ended(); !errors.Is(err, agent.ErrRemoved) || !errors.Is(err, config.ErrPermanent) {
			t.Fatalf("the removed node exited with %v, want ErrRemoved and ErrPermanent", err)
		}
		c.WaitVoters(3)
		c.WaitSame()
		set(t, four, "session.scope", "browser")
	})
}

func TestUnreachableNodeLearnsOfItsRemovalOnReturn(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		off, cut := c.Add(), c.Add()
		c.JoinNode(off)
		c.JoinNode(cut)
		c.WaitSame()
		off.Stop()
		c.Net.Isolate(cut.Host)
		for _, n := range []*Node{off, cut} {
			testkit.OK(t, c.Node(1).API().RemoveNode(t.Context(), n.Name, true))
		}
		c.Net.HealHost(cut.Host)
		off.Start()
		for _, n := range []*Node{off, cut} {
			if err := n.Ended(); !errors.Is(err, agent.ErrRemoved) || !errors.Is(err, config.ErrPermanent) {
				t.Errorf("%s exited with %v, want ErrRemoved and ErrPermanent", n.Name, err)
			}
		}
	})
}

func TestAddressesMayChangeAndBeSwapped(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		time.Sleep(12 * time.Second) // wait until the state caches are written
		move := func(ips ...string) {
			for _, n := range c.Up() {
				n.Stop()
			}
			for i, ip := range ips {
				n := c.Node(i + 1)
				n.Host.SetIP(ip)
				n.Config.Cluster.Bind, n.Config.Door.Listen = ip+":14747", ip+":8080"
				n.Config.Cluster.Join = nil
			}
		}
		up := func() {
			for i := 1; i <= 3; i++ {
				c.Node(i).Start()
			}
			for _, n := range c.Up() {
				n.WaitReady()
			}
			c.WaitSame()
		}

		// The nodes swap their addresses.
		move("10.0.0.2", "10.0.0.3", "10.0.0.1")
		up()
		set(t, c.Node(1), "session.scope", "document")

		// All nodes get new addresses, and need one join address to find each other.
		time.Sleep(12 * time.Second)
		move("10.0.1.1", "10.0.1.2", "10.0.1.3")
		for i := 1; i <= 3; i++ {
			c.Node(i).Config.Cluster.Join = []string{"10.0.1.2:14747"}
		}
		up()
		set(t, c.Node(3), "session.scope", "browser")
	})
}

func TestTaskHistorySurvivesLeaderIsolation(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		for _, n := range c.Up() { // restart each node with reloads that take four seconds
			n.Stop()
			n.Delay = func(string) time.Duration { return 4 * time.Second }
		}
		for i := 1; i <= 3; i++ {
			c.Node(i).Start()
		}
		for _, n := range c.Up() {
			n.WaitReady()
		}

		// A task runs every five seconds.
		central := c.WaitCentral()
		spec := api.TaskSpec{
			Document: "sales", Every: api.Duration(5 * time.Second), Attempts: 3,
			Timeout: api.Duration(time.Minute), CatchUp: api.Duration(5 * time.Minute),
		}
		_, err := central.API().PutTask(t.Context(), "t", spec)
		testkit.OK(t, err)
		running := func() bool {
			for _, o := range central.Agent.View().OpenOccurrences() {
				if o.State == fsm.OccurrenceStarted {
					return true
				}
			}
			return false
		}

		// The leader is isolated during a run.
		c.Eventually(time.Minute, "a running task", running)
		c.Net.Isolate(central.Host)
		next := c.WaitCentral(central)
		// If the run is on the node that is cut off, due times are skipped until that node counts as lost, which takes
		// 105 s. The cut lasts long enough for most occurrences to succeed anyway.
		time.Sleep(5 * time.Minute)
		c.Net.HealAll()

		// Every due time has exactly one finished record.
		_, err = next.API().PauseTask(t.Context(), "t", "the test ends")
		testkit.OK(t, err)
		c.Eventually(2*time.Minute, "an end of every occurrence", next.EndHeldRuns)
		if succeeded, all := checkHistory(t, next, "t", 5*time.Second); succeeded < all/2 {
			t.Errorf("only %d of %d occurrences succeeded, want at least half", succeeded, all)
		}
		c.WaitSame()
	})
}

// checkHistory checks that every due time from the first to the last has exactly one record, and that each record is terminal.
// It returns how many occurrences succeeded, and how many there are.
func checkHistory(t *testing.T, n *Node, task string, every time.Duration) (succeeded, total int) {
	t.Helper()
	all := n.Agent.View().Occurrences(task)
	if len(all) < 10 {
		t.Fatalf("the task has %d occurrences, want at least 10", len(all))
	}
	for i, o := range all {
		if !o.State.Terminal() {
			t.Errorf("the occurrence due %s is %s, want a terminal state", o.Due.Time(), o.State)
		}
		if i > 0 && o.Due.Time().Sub(all[i-1].Due.Time()) != every {
			t.Errorf("the occurrence due %s follows the one due %s, want a gap of %v", o.Due.Time(), all[i-1].Due.Time(), every)
		}
		if o.State == fsm.OccurrenceSucceeded {
			succeeded++
		}
	}
	return succeeded, len(all)
}

func TestCentralRoleMovesOnRequestAtAnyNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		for i := range 6 {
			old := c.WaitCentral()
			to := c.Node(1 + i%3)
			asked := c.Node(1 + (i+1)%3)
			if _, err := asked.API().MoveCentral(t.Context(), to.Name); err != nil {
				t.Fatalf("move from %s to %s, asked at %s: %v", old.Name, to.Name, asked.Name, err)
			}
			if got := c.WaitCentral(); got != to {
				t.Fatalf("%s is central, want %s", got.Name, to.Name)
			}
		}
		// Without a target, the role always moves to another node, whichever node receives the request.
		for _, leads := range c.Up() {
			for _, asked := range c.Up() {
				_, err := asked.API().MoveCentral(t.Context(), leads.Name)
				testkit.OK(t, err)
				if got, err := asked.API().MoveCentral(t.Context(), ""); err != nil || got.Node == nil || got.Node.Name == leads.Name {
					t.Fatalf("MoveCentral away from %s, requested at %s: %+v, %v; want another node", leads.Name, asked.Name, got, err)
				}
			}
		}
	})
}

func TestNodeWithRolledBackDataDirectoryCatchesUp(t *testing.T) {
	t.Parallel()
	t.Run("in place", func(t *testing.T) { rollBackNode(t, 3, false) })
	t.Run("after an abandoned move", func(t *testing.T) { rollBackNode(t, 3, true) })
	t.Run("after an abandoned move of the first node", func(t *testing.T) { rollBackNode(t, 1, true) })
}

func rollBackNode(t *testing.T, number int, moves bool) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		n := c.Node(number)
		original := n.Host.IP()
		n.Config.Cluster.Join = nil
		time.Sleep(12 * time.Second)

		// Copy the data directory, and then make a change that the copy lacks.
		n.Stop()
		saved := t.TempDir()
		testkit.OK(t, os.CopyFS(saved, os.DirFS(n.Config.DataDir)))
		if moves {
			n.moveTo("10.0.5.1")
		}
		n.Start()
		n.WaitReady()
		set(t, n, "session.scope", "document")

		// Put the copy back. CopyFS widens the permissions, so they are restored too.
		n.Stop()
		n.moveTo(original)
		testkit.OK(t, os.RemoveAll(n.Config.DataDir))
		testkit.OK(t, os.CopyFS(n.Config.DataDir, os.DirFS(saved)))
		err := filepath.WalkDir(n.Config.DataDir, func(path string, d fs.DirEntry, err error) error {
			if err != nil {
				return err
			}
			if d.IsDir() {
				return os.Chmod(path, 0o700)
			}
			return os.Chmod(path, 0o600)
		})
		testkit.OK(t, err)

		// The node sets its outdated log aside, and gets the change from the others.
		n.Start()
		n.WaitReady()
		aside, err := filepath.Glob(filepath.Join(n.Config.DataDir, "raft.rolled-back-*"))
		if err != nil || len(aside) != 1 {
			t.Fatalf("Raft directories that were set aside: %v, %v; want one", aside, err)
		}
		c.WaitVoters(3)
		c.WaitSame()
		if got := textSetting(n, "session.scope"); got != "document" {
			t.Fatalf("after catching up, session.scope is %q, want document", got)
		}
	})
}

// Nodes crash and restart immediately, so that gossip is always out of date.
func TestQuickRestartsDemoteNoVoter(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		check := func(what string) {
			for _, n := range c.Up() {
				if st := n.Agent.Status(); st.IsLeader && len(st.Voters) != 3 {
					t.Fatalf("%s: %s leads %d voters, want 3", what, n.Name, len(st.Voters))
				}
			}
		}
		for round := range testtier.Size(4, 12) {
			n := c.Node(1 + round%3)
			if round%2 == 1 {
				n = c.WaitCentral()
			}
			n.Crash()
			n.Start()
			for range 15 {
				time.Sleep(200 * time.Millisecond)
				check(n.Name + " restarted")
			}
		}
		for range testtier.Size(50, 100) {
			time.Sleep(300 * time.Millisecond)
			check("afterwards")
		}
		for _, n := range c.Up() {
			n.WaitReady()
		}
		c.WaitSame()
	})
}

func TestDrainKeepsSessionsUntilItsDeadline(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		set(t, c.Node(1), "door.show_node", "true")
		c.Settle()
		n := c.Node(2)
		var cookies []*http.Cookie
		for node := ""; node != n.Name; {
			node, cookies = session(t, c, c.Node(1))
		}
		change := api.StateChange{Deadline: api.Duration(30 * time.Second), Reason: "test"}
		_, err := c.Node(1).API().Drain(t.Context(), n.Name, change)
		testkit.OK(t, err)
		c.Settle()
		for range 10 { // new sessions go elsewhere, the old one stays
			if node, _ := session(t, c, c.Node(1)); node == n.Name {
				t.Fatal("a new session opened on the draining node, want another one")
			}
		}
		if _, node, _ := get(t, c.Browser(), c.Node(3).Door()+"/doc/sales", cookies...); node != n.Name {
			t.Fatalf("before the deadline, the session moved to %s, want it on the draining node", node)
		}
		time.Sleep(32 * time.Second)
		status, node, _ := get(t, c.Browser(), c.Node(3).Door()+"/doc/sales", cookies...)
		if status != 200 || node == n.Name {
			t.Fatalf("after the deadline: status %d from %s, want 200 from another node", status, node)
		}
	})
}
