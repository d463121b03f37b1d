package sim

import (
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/clustertest"
	"github.com/ushercluster/usher/agent/node/config"
)

// TestCopies reverts machines to older images and starts clones of them. An operator then follows the agents' advice, which must lead
// to a whole cluster that still has a change from after the images were taken.
func TestCopies(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	t.Parallel()
	seeds(t, testtier.Size(4, 64), func(t *testing.T, seed uint64) {
		r := &copiesRun{journal: newJournal(t, seed, "copies"), t: t, rng: randomFor(seed, "copies"), exits: map[*clustertest.Node]error{}}
		defer r.report()
		r.Cluster = clustertest.New(t, 3+2*int(seed%16/15))
		r.nodes = r.Up()
		r.rng.Shuffle(len(r.nodes), func(i, j int) { r.nodes[i], r.nodes[j] = r.nodes[j], r.nodes[i] })
		r.begin()
		if seed%4 == 0 {
			r.clone()
		} else {
			r.revert([]string{1: "running", 2: "stopped", 3: "cut off"}[seed%4])
		}
		r.verify()
	})
}

// copiesRun is a cluster under one seed of TestCopies.
type copiesRun struct {
	*journal
	*clustertest.Cluster
	t     *testing.T
	rng   *rand.Rand
	nodes []*clustertest.Node         // in random order
	exits map[*clustertest.Node]error // why each agent last exited on its own
}

const keptTask = "kept"

// change makes the change that must survive, and lets the nodes record that it is committed.
func (r *copiesRun) change() {
	r.Settle()
	_, err := r.WaitCentral().API().PutTask(r.t.Context(), keptTask, api.TaskSpec{Document: "sales", Every: api.Duration(24 * time.Hour)})
	testkit.OK(r.t, err)
	r.supervise(7 * time.Second)
}

// supervise lets time pass. Like systemd, it restarts an agent that exits, unless its error is permanent.
func (r *copiesRun) supervise(d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(500 * time.Millisecond) {
		for _, n := range r.Up() {
			exited, err := n.Exited()
			if !exited {
				continue
			}
			r.log("%s exits: %v", n.Name, err)
			if r.exits[n] = err; !errors.Is(err, config.ErrPermanent) {
				n.Start()
			}
		}
	}
}

func (r *copiesRun) between(from, to int) time.Duration {
	return time.Duration(between(from, to)(r.rng)) * time.Second
}

// revert resets some nodes to older images, while the others are running, stopped or cut off.
func (r *copiesRun) revert(others string) {
	count, restarts := len(r.nodes)/2+1, r.rng.IntN(3)
	if r.rng.IntN(5) == 0 {
		count = 1
	}
	reverted, intact := r.nodes[:count], r.nodes[count:]
	r.log("reverting %d nodes that have restarted %d times since, while the others are %s", count, restarts, others)
	var images []clustertest.Image
	for _, n := range reverted {
		images = append(images, n.Image())
	}
	for range restarts {
		for _, n := range reverted {
			n.Stop()
			n.Start()
			n.WaitReady()
		}
	}
	r.change()
	for i, n := range reverted {
		n.Crash()
		n.Revert(images[i])
	}
	for _, n := range intact {
		switch others {
		case "stopped":
			n.Crash()
		case "cut off":
			r.Net.Isolate(n.Host)
		}
	}
	for _, n := range reverted {
		n.Start()
	}
	r.supervise(r.between(2, 20))
	r.Net.HealAll()
	if others == "stopped" {
		for _, n := range intact {
			n.Start()
		}
	}
	r.supervise(40 * time.Second)
	if len(r.Up()) < len(r.nodes) || r.Central() == nil {
		r.recoverOn(intact)
	}
}

// recoverOn does what the agents that have exited advise: it recovers the cluster on a node that was not reverted.
func (r *copiesRun) recoverOn(intact []*clustertest.Node) {
	forked := slices.ContainsFunc(r.nodes, func(n *clustertest.Node) bool { return errors.Is(r.exits[n], agent.ErrForked) })
	if forked {
		r.wantForkWarning()
	}
	for _, n := range r.Up() {
		if forked || slices.Contains(intact, n) { // only the advice for a fork says to stop the other agents
			n.Crash()
		}
	}
	r.supervise(r.between(20, 30))
	survivor := intact[0]
	_, err := setup.Recover(r.t.Context(), survivor.Config, setup.RecoverOptions{
		Network: survivor.Host, Confirm: func(setup.Recovery) error { return nil },
	})
	if err != nil {
		r.t.Fatalf("usher recover on %s, which was not reverted: %v", survivor.Name, err)
	}
	r.log("recovered on %s", survivor.Name)
	survivor.Start()
	survivor.WaitReady()
	for _, n := range r.nodes {
		if n == survivor {
			continue
		}
		if n.Agent != nil {
			n.Crash()
		}
		n.Rejoin(survivor)
	}
}

// wantForkWarning checks that the nodes that kept a quorum after a fork do not take the stopped one for an ordinary failure.
func (r *copiesRun) wantForkWarning() {
	central := r.Central()
	if central == nil {
		return
	}
	all, err := central.API().Warnings(r.t.Context())
	testkit.OK(r.t, err)
	if !slices.ContainsFunc(all.Items, func(w api.Warning) bool { return strings.Contains(w.Text, "changes that the running nodes lack") }) {
		r.fail("the running nodes have the warnings %v, want one about the fork", all.Items)
	}
}

// clone starts a copy of a running node at another address.
func (r *copiesRun) clone() {
	original, image := r.nodes[0], r.nodes[0].Image()
	for range r.rng.IntN(2) { // the copy then looks like a rollback
		original.Stop()
		original.Start()
		original.WaitReady()
	}
	r.change()
	id, boot := original.ID(), original.Agent.View().Node(original.ID()).Boot
	clone := r.Add()
	clone.Revert(image)
	clone.Start()
	r.supervise(r.between(5, 20))
	if clone.Agent != nil || !errors.Is(r.exits[clone], agent.ErrClone) {
		r.t.Fatalf("the clone of %s has exited with %v, want ErrClone", original.Name, r.exits[clone])
	}
	if row := r.WaitCentral().Agent.View().Node(id); row.Boot != boot || row.Addr != original.Config.Cluster.Bind {
		r.fail("the cluster has start %d of %s at %s, want the original's start %d", row.Boot, original.Name, row.Addr, boot)
	}
}

// verify checks that the cluster is whole and has kept the change.
func (r *copiesRun) verify() {
	r.WaitVoters(len(r.nodes))
	r.Settle()
	r.WaitSame()
	for _, n := range r.nodes {
		if n.Agent == nil || n.Agent.View().Task(keptTask) == nil {
			r.fail("%s is down or has lost a committed change", n.Name)
		}
	}
}
