package sim

import (
	"fmt"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/clustertest"
)

// TestStandby kills engines, but not their agents, in a cluster whose license allows fewer nodes than it has.
func TestStandby(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	t.Parallel()
	seeds(t, testtier.Size(1, 20), func(t *testing.T, seed uint64) {
		r := &standbyRun{journal: newJournal(t, seed, "standby"), t: t, limit: 1 + int(seed%2), engines: map[*clustertest.Node]*engine{}}
		defer r.report()
		r.open()
		rng := randomFor(seed, "engines")
		episodes := []func(*clustertest.Node){r.killOne, r.restartOne, r.killAll}
		for _, i := range rng.Perm(len(episodes)) {
			active := r.active()
			episodes[i](active[rng.IntN(len(active))])
			r.watch(time.Duration(between(1, 35)(rng)) * time.Second)
		}
		// A new central node assumes that the engine of a node that has just come up is still starting.
		r.watch(5*time.Minute - time.Since(r.began))
		r.killOneAndMoveCentral(r.active()[0])
	})
}

// standbyRun is a cluster under one seed of TestStandby.
type standbyRun struct {
	*journal
	*clustertest.Cluster
	t       *testing.T
	limit   int
	engines map[*clustertest.Node]*engine
}

// engine is an application server that can be killed.
type engine struct {
	server *http.Server
	served sync.WaitGroup
}

func (r *standbyRun) start(n *clustertest.Node) {
	ln, err := n.Host.Listen(r.t.Context(), "tcp", n.Host.IP()+":9000")
	testkit.OK(r.t, err)
	e := &engine{server: &http.Server{Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})}}
	e.served.Go(func() { _ = e.server.Serve(ln) }) // it ends with an error when it is killed
	r.engines[n] = e
}

func (r *standbyRun) kill(n *clustertest.Node) {
	testkit.OK(r.t, r.engines[n].server.Close())
	r.engines[n].served.Wait()
}

func (r *standbyRun) open() {
	r.Cluster = clustertest.New(r.t, 3, func(n *clustertest.Node) {
		n.Config.Engines = []string{"app=http://" + n.Host.IP() + ":9000"}
		r.start(n)
		r.t.Cleanup(func() { r.kill(n) })
	})
	spec := api.LicenseSpec{Text: fmt.Sprintf("NUMBER_OF_CLUSTER_NODES;%d", r.limit), Serial: "1234", Control: "5678"}
	_, err := r.Node(1).API().ApplyLicense(r.t.Context(), spec)
	testkit.OK(r.t, err)
	r.Eventually(time.Minute, "the license's limit", func() bool { return len(r.active()) == r.limit })
	r.Settle()
	r.begin()
}

func (r *standbyRun) active() []*clustertest.Node {
	v := r.WaitCentral().Agent.View()
	return slices.DeleteFunc(r.Up(), func(n *clustertest.Node) bool { return !v.Node(n.ID()).Serves() })
}

// watch lets time pass, and checks that the license's limit holds meanwhile. It reports whether the active nodes stayed the same.
func (r *standbyRun) watch(d time.Duration) (same bool) {
	before, same := r.active(), true
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		now := r.active()
		if same = same && slices.Equal(now, before); len(now) != r.limit {
			r.fail("%d nodes are active, want the license's %d", len(now), r.limit)
		}
	}
	return same
}

func (r *standbyRun) killOne(n *clustertest.Node) {
	r.log("killing the engine of %s", n.Name)
	r.kill(n)
	r.awaitTakeover(n)
}

func (r *standbyRun) killOneAndMoveCentral(n *clustertest.Node) {
	r.log("killing the engine of %s, and moving the central role", n.Name)
	r.kill(n)
	r.watch(10 * time.Second)
	_, err := n.API().MoveCentral(r.t.Context(), "")
	testkit.OK(r.t, err)
	r.awaitTakeover(n)
}

func (r *standbyRun) awaitTakeover(n *clustertest.Node) {
	if r.watch(40 * time.Second); slices.Contains(r.active(), n) {
		r.fail("%s is still active 40 s after its engine died, want a standby to replace it", n.Name)
	}
	resp, err := r.Browser().Get(n.Door())
	testkit.OK(r.t, err)
	if resp.Body.Close(); resp.StatusCode != http.StatusOK {
		r.fail("a new user gets status %d beside a healthy standby, want 200", resp.StatusCode)
	}
	r.start(n)
	r.Settle()
}

func (r *standbyRun) restartOne(n *clustertest.Node) {
	r.log("restarting the engine of %s", n.Name)
	r.kill(n)
	same := r.watch(15 * time.Second)
	if r.start(n); !r.watch(25*time.Second) || !same {
		r.fail("%s was replaced although its engine was down for only 15 s", n.Name)
	}
}

// killAll breaks the application everywhere, as a database outage does. The engine of last recovers after the others.
func (r *standbyRun) killAll(last *clustertest.Node) {
	r.log("killing all engines")
	for _, n := range r.Up() {
		r.kill(n)
	}
	same := r.watch(45 * time.Second)
	for _, n := range r.Up() {
		if n != last {
			r.start(n)
		}
	}
	same = r.watch(10*time.Second) && same
	if r.start(last); !r.watch(10*time.Second) || !same {
		r.fail("nodes were swapped although the application was broken on all of them")
	}
}
