package clustertest

import (
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

// newClusterWithUsers returns three nodes that share two servers, and four users on the first server and one on the second.
func newClusterWithUsers(t *testing.T) (c *sharedCluster, users []browser, other browser) {
	c = newSharedCluster(t, 3, 2)
	set(t, c.Node(1), "sign_in.access", "open")
	set(t, c.Node(1), "user.source", "header")
	set(t, c.Node(1), "door.trusted_networks", "10.9.9.0/24")
	set(t, c.Node(1), "engine.health_probe", "/health")
	c.share()

	for i := 0; len(users) < 4 || other.door == nil; i++ {
		b := c.user(c.Node(1+len(users)%3)).With("X-Forwarded-User", fmt.Sprint("user", i))
		if b.Get("/").echo.Node != "wiki" {
			other = b
		} else if len(users) < 4 {
			users = append(users, b)
		}
	}
	return c, users, other
}

// expectNamed checks that every node marks exactly the given server, or none, and warns of it.
func (c *sharedCluster) expectNamed(when, want string) {
	c.T.Helper()
	time.Sleep(5 * time.Second) // for gossip
	for _, n := range c.Up() {
		var marked string
		var names []string
		for _, e := range c.enginesAt(n) {
			if e.Failing {
				marked += e.Name
			}
		}
		for _, w := range warningsOf(n) {
			if w.Code == api.WarnEngineFailing {
				names = append(names, w.Object.Name)
			}
		}
		warned := strings.Join(slices.Sorted(slices.Values(names)), "")
		if count := statusAt(c.T, n).Counts.EnginesFailing; marked != want || warned != want || (count > 0) != (want != "") {
			c.T.Errorf("%s: %s marks %q, warns of %q and counts %d, want %q", when, n.Name, marked, warned, count, want)
		}
	}
}

// giveUp makes all users wait for a page for a minute, which is the timeout of their browsers.
func giveUp(users []browser, path string) {
	var all sync.WaitGroup
	for _, b := range users {
		all.Go(func() { b.Navigate(path) })
	}
	all.Wait()
}

func TestServerThatFailsItsUsersIsNamed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, users, other := newClusterWithUsers(t)
		work := func(users ...browser) {
			for range 10 {
				other.Get("/")
				for _, b := range users {
					b.Get("/")
				}
			}
		}

		c.servers[0].failWith.Store(http.StatusInternalServerError)
		work(users[0].At(c.Node(1)), users[0].At(c.Node(2)), users[0].At(c.Node(3)))
		c.expectNamed("while one user fails at all doors", "")
		work(users...)
		c.expectNamed("while all users fail", "wiki")
		failure := regexp.MustCompile(`\(10.7.0.1:9000\) .* has failed 70 of .* with status 500`)
		if text := warningsOf(c.Node(1))["engine_failing/wiki"].Text; !failure.MatchString(text) {
			t.Errorf("the warning says %q, want it to match %s", text, failure)
		}

		c.servers[0].failWith.Store(0)
		time.Sleep(6 * time.Minute)
		c.expectNamed("after the repair", "")

		for range 4 {
			work(users[0])
			giveUp(users, "/slow?ms=120000")
		}
		c.expectNamed("after a slow report", "")
		for range 5 {
			giveUp(users, "/slow?ms=120000")
		}
		c.expectNamed("when it serves nothing but its probe", "wiki")
	})
}

func TestAllServersAreNamedIfTheyFailTheUsersBehindOneAddress(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 2, 2)
		c.spec.Settings = map[string]string{"engine.health_probe": "/health"}
		c.share()
		var users []browser
		for i := range 6 {
			users = append(users, c.userOn(c.servers[i%2].node.Name, c.Node(1)))
		}
		for _, e := range c.servers {
			e.failWith.Store(http.StatusInternalServerError)
		}

		for i := range 200 {
			c.user(c.Node(1 + i%2)).Get(fmt.Sprint("/scan/", i))
		}
		c.expectNamed("after a scanner", "")

		for _, b := range slices.Repeat(users, 20) {
			b.Get("/api")
		}
		c.expectNamed("while all users fail", "wikiwiki-2")

		all, err := c.Node(1).API().ApplicationStatus(t.Context())
		testkit.OK(t, err)
		if wiki := all.Items[slices.IndexFunc(all.Items, func(a api.ApplicationStatus) bool { return a.Name == "wiki" })]; wiki.Healthy != 0 || wiki.Failing != 2 {
			t.Errorf("the application's status is %+v, want no healthy engine and two failing ones", wiki)
		}
		if next := warningsOf(c.Node(1))["engine_failing/wiki"].Next; strings.Contains(next, "drain") {
			t.Errorf("the advice is %q, want no drain, because no other engine works", next)
		}
		doctor, err := c.Node(1).API().Doctor(t.Context())
		testkit.OK(t, err)
		if checks := fmt.Sprint(doctor.Checks); strings.Contains(checks, "healthy at") || !strings.Contains(checks, "with status 500") {
			t.Errorf("the doctor says %s, want the engines' failures", checks)
		}
	})
}

func TestOnlyServerThatIsOverloadedIsCalledBusyAndNotDrained(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 1, 1)
		c.spec.Settings = map[string]string{"engine.health_probe": "/health"}
		c.share()
		c.servers[0].probeTime.Store(int64(time.Minute))
		time.Sleep(time.Minute)

		w := warningsOf(c.Node(1))["engine_unhealthy/wiki"]
		if !strings.Contains(w.Text, "(10.7.0.1:9000) is busy") || !strings.Contains(w.Next, "add engines") || strings.Contains(w.Next, "drain") {
			t.Errorf("the warning is %q with the advice %q, want a busy engine, and more engines instead of a drain", w.Text, w.Next)
		}
		if got := c.enginesAt(c.Node(1))[0].Condition(); got != api.ConditionBusy {
			t.Errorf("the engine is listed as %s, want busy", got)
		}
		doctor, err := c.Node(1).API().Doctor(t.Context())
		testkit.OK(t, err)
		if checks := fmt.Sprint(doctor.Checks); !strings.Contains(checks, "busy at") {
			t.Errorf("the doctor says %s, want a busy engine", checks)
		}
		c.servers[0].probeTime.Store(0)
	})
}

func TestUsersWhoGetNoSeatAreReportedDespiteFreeDocumentSeats(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWithNamedUsers(t)
		c.license("NUMBER_OF_CLUSTER_NODES;3\nNAMED_CALS;1\nDOCUMENT_CALS;5")
		expect := func(when string, want bool) {
			t.Helper()
			time.Sleep(5 * time.Second)
			for _, n := range c.Up() {
				if all := fmt.Sprint(statusAt(t, n).Warnings); strings.Contains(all, "only document seats are free") != want {
					t.Errorf("%s: %s warns of %s, want a refusal of new users: %v", when, n.Name, all, want)
				}
			}
		}

		c.namedUser("ada").At(c.Node(1)).Get("/")
		expect("before a refusal", false)
		if r := c.namedUser("ben").At(c.Node(2)).Get("/"); r.status != http.StatusPaymentRequired {
			t.Fatalf("the second user gets %v, want 402", r)
		}
		expect("after a refusal", true)
		time.Sleep(15 * time.Minute)
		expect("much later", false)
	})
}

func TestClusterWithoutEnginesAndApplicationsHasNoWarning(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, func(n *Node) { n.Config.Engines = nil })
		time.Sleep(time.Minute)

		s, err := c.Node(1).API().Status(t.Context())
		testkit.OK(t, err)
		for _, w := range s.Alarms {
			if w.Severity == api.SeverityCritical {
				t.Errorf("the cluster warns of %s", w.Text)
			}
		}
	})
}
