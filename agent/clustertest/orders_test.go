package clustertest

import (
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/fsm"
)

var (
	orderSteps = flag.Int("orders.steps", 0, "length of the orders of removals and kills; 0: what is quick")
	orderOnly  = flag.String("orders.only", "", "run this order alone, as a failure names it")
)

// An order is a sequence of steps that operators and accidents apply to a cluster's nodes. Node a is central at the beginning.
//
//	2: kill b, remove b, leave a
type order struct {
	nodes int
	steps []step
}

type step struct {
	do   action
	node int // the node's index, from 0
}

type action string

const (
	actRemove  action = "remove" // remove the node, by a request to another live node
	actLeave   action = "leave"  // remove the node, by a request to the node itself
	actDrain   action = "drain"
	actStandby action = "standby"
	actKill    action = "kill"   // kill only the process, so that its machine refuses connections
	actReturn  action = "return" // start the killed node again
)

func (s step) String() string { return string(s.do) + " " + string(rune('a'+s.node)) }

func (o order) String() string {
	var steps []string
	for _, s := range o.steps {
		steps = append(steps, s.String())
	}
	return fmt.Sprintf("%d: %s", o.nodes, strings.Join(steps, ", "))
}

// nodeModel is a node's state after some steps.
type nodeModel struct{ gone, killed, drains, waits, touched bool }

// next returns the state after a step, and whether the step is possible.
func (s step) next(nodes []nodeModel) ([]nodeModel, bool) {
	out := slices.Clone(nodes)
	n := &out[s.node]
	// Untouched nodes are interchangeable, so a step may choose only the first of them. That avoids equivalent orders.
	if n.gone || s.node > 1 && !out[s.node-1].touched {
		return nil, false
	}
	n.touched = true
	living, members := 0, 0
	for i, m := range nodes {
		if !m.gone && i != s.node {
			members++
			if !m.killed {
				living++
			}
		}
	}
	switch s.do {
	case actRemove, actLeave:
		if living == 0 && s.do == actRemove || n.killed && s.do == actLeave {
			return nil, false
		}
		alive := living
		if !n.killed {
			alive++
		}
		n.gone = alive > (members+1)/2 && living > members/2 // Otherwise the cluster refuses the removal.
	case actDrain:
		if n.killed || n.drains || n.waits {
			return nil, false
		}
		n.drains = true
	case actStandby:
		if n.killed || n.waits {
			return nil, false
		}
		n.waits = true
	case actKill:
		if n.killed {
			return nil, false
		}
		n.killed = true
	case actReturn:
		if !n.killed {
			return nil, false
		}
		n.killed = false
	}
	return out, true
}

// ordersOf returns all valid sequences with the given number of steps.
func ordersOf(nodes, steps int, actions ...action) []order {
	var out []order
	var extend func(done []step, now []nodeModel)
	extend = func(done []step, now []nodeModel) {
		if len(done) == steps {
			// Skip an order that ends with a return, because all nodes return at the end anyway.
			if steps == 0 || done[steps-1].do != actReturn {
				out = append(out, order{nodes, slices.Clone(done)})
			}
			return
		}
		for i := range now {
			for _, do := range actions {
				s := step{do, i}
				if after, ok := s.next(now); ok {
					extend(append(done, s), after)
				}
			}
		}
	}
	extend(nil, make([]nodeModel, nodes))
	return out
}

// TestEveryOrderOfMembershipChangesLeavesClusterWritable checks that every sequence of membership changes and kills leaves a small
// cluster writable: immediately after an accepted removal, and after kills once the nodes return or usher recover has run. Shorter
// sequences run first, so a failure is minimal.
func TestEveryOrderOfMembershipChangesLeavesClusterWritable(t *testing.T) {
	testtier.Slow(t, "it starts hundreds of clusters")
	t.Parallel()
	all := []action{actRemove, actLeave, actDrain, actStandby, actKill, actReturn}
	votes := []action{actRemove, actLeave, actKill, actReturn} // the other actions do not affect votes
	for steps := 1; steps <= max(*orderSteps, 2); steps++ {
		var orders []order
		for nodes := 1; nodes <= 3; nodes++ {
			if steps == 1 && nodes < 3 || steps <= *orderSteps {
				orders = append(orders, ordersOf(nodes, steps, all...)...)
			} else {
				orders = append(orders, ordersOf(nodes, steps, votes...)...)
			}
		}
		t.Run(fmt.Sprint(steps, " steps"), func(t *testing.T) {
			for _, o := range orders {
				for _, run := range o.runs() {
					if *orderOnly != "" && *orderOnly != run.String() {
						continue
					}
					t.Run(run.String(), func(t *testing.T) {
						t.Parallel() // the runs spend most of their time waiting for the disk
						synctest.Test(t, run.check)
					})
				}
			}
		})
		if t.Failed() {
			t.Fatalf("orders of %d steps fail; longer ones were not tried", steps)
		}
	}
}

// orderRun is one way to run an order.
type orderRun struct {
	order
	pause time.Duration // between the steps
	lost  bool          // the nodes that are down at the end never return
}

func (r orderRun) String() string {
	out := r.order.String()
	if r.pause > 0 {
		out += ", with pauses"
	}
	if r.lost {
		out += ", lost permanently"
	}
	return out
}

func (o order) runs() []orderRun {
	out := []orderRun{{order: o}}
	if len(o.steps) > 1 && (o.nodes < 3 || *orderSteps > 0) {
		out = append(out, orderRun{order: o, pause: orderPause})
	}
	now := make([]nodeModel, o.nodes)
	for _, s := range o.steps {
		now, _ = s.next(now)
	}
	living, killed := 0, 0
	for _, n := range now {
		switch {
		case n.gone:
		case n.killed:
			killed++
		default:
			living++
		}
	}
	if living > 0 && living <= killed {
		out = append(out, orderRun{order: o, lost: true})
	}
	return out
}

// orderPause is long enough for gossip to declare a node failed.
const orderPause = 15 * time.Second

// orderCluster is the cluster to which an order is applied.
type orderCluster struct {
	*Cluster
	all    []*Node
	gone   map[*Node]bool
	killed map[*Node]func()
}

func (r orderRun) check(t *testing.T) {
	c, central, _ := newVotingCluster(t, r.nodes)
	all := append([]*Node{central}, slices.DeleteFunc(slices.Clone(c.nodes), func(n *Node) bool { return n == central })...)
	x := &orderCluster{c, all, map[*Node]bool{}, map[*Node]func(){}}
	defer x.end()
	now := make([]nodeModel, r.nodes)
	for i, s := range r.steps {
		if i > 0 {
			time.Sleep(r.pause)
		}
		now, _ = s.next(now)
		if err := x.do(s); x.gone[all[s.node]] != now[s.node].gone {
			t.Fatalf("%s returned %v, want the node removed: %t", s, err, now[s.node].gone)
		}
	}
	if living := x.living(); len(living) > (len(living)+x.countKilled())/2 {
		x.checkWritable("with a majority that lives", living[0])
	}
	if r.lost {
		x.recover()
		return
	}
	for _, n := range all {
		if x.killed[n] != nil && !x.gone[n] {
			x.do(step{actReturn, slices.Index(all, n)})
		}
	}
	for _, n := range x.living() {
		n.WaitReady()
		x.checkWritable("with all nodes back", n)
	}
	c.WaitVoters(len(x.living()))
}

// end stops the killed nodes, and waits for the removed ones to exit.
func (x *orderCluster) end() {
	for n, end := range x.killed {
		end()
		delete(x.killed, n)
	}
	for n, gone := range x.gone {
		if !gone || n.Agent == nil {
			continue
		}
		if err := n.Ended(); !errors.Is(err, agent.ErrRemoved) {
			x.T.Errorf("the removed node %s exited with %v, want ErrRemoved", n.Name, err)
		}
	}
}

// recover follows the runbook for the loss of the killed nodes.
func (x *orderCluster) recover() {
	x.T.Helper()
	var best *Node
	var end setup.Recovery
	for _, n := range x.living() {
		n.Stop()
		dryRun := errors.New("dry run")
		r, err := setup.Recover(x.T.Context(), n.Config, setup.RecoverOptions{
			Network: n.Host, Confirm: func(setup.Recovery) error { return dryRun },
		})
		if !errors.Is(err, dryRun) {
			x.T.Fatalf("recover on %s: %v", n.Name, err)
		}
		if best == nil || r.LastTerm > end.LastTerm || r.LastTerm == end.LastTerm && r.LastIndex > end.LastIndex {
			best, end = n, r
		}
	}
	_, err := setup.Recover(x.T.Context(), best.Config, setup.RecoverOptions{
		Network: best.Host, Confirm: func(setup.Recovery) error { return nil },
	})
	testkit.OK(x.T, err)
	best.Start()
	best.WaitReady()
	x.checkWritable("after usher recover", best)
}

func (x *orderCluster) living() []*Node {
	return slices.DeleteFunc(slices.Clone(x.all), func(n *Node) bool { return x.gone[n] || x.killed[n] != nil })
}

// countKilled counts the members that were killed.
func (x *orderCluster) countKilled() (n int) {
	for m := range x.killed {
		if !x.gone[m] {
			n++
		}
	}
	return n
}

func (x *orderCluster) checkWritable(when string, n *Node) {
	x.T.Helper()
	if _, err := n.API().SetSetting(x.T.Context(), "session.scope", "document"); err != nil {
		x.T.Fatalf("%s, a write at %s: %v, want success", when, n.Name, err)
	}
}

// do performs one step. A removal may be refused, but the error must say how to proceed.
func (x *orderCluster) do(s step) (err error) {
	x.T.Helper()
	n, ctx := x.all[s.node], x.T.Context()
	switch s.do {
	case actKill:
		x.killed[n] = kill(x.Cluster, n)
		return nil
	case actReturn:
		x.killed[n]()
		delete(x.killed, n)
		n.Start()
		return nil
	case actDrain:
		_, err = n.API().Drain(ctx, n.Name, api.StateChange{})
	case actStandby:
		_, err = n.API().Standby(ctx, n.Name, api.StateChange{})
	case actLeave:
		err = n.API().RemoveNode(ctx, string(n.ID()), false)
		x.gone[n] = err == nil
	case actRemove:
		at := slices.IndexFunc(x.all, func(m *Node) bool { return m != n && !x.gone[m] && x.killed[m] == nil })
		err = x.all[at].API().RemoveNode(ctx, string(n.ID()), false)
		x.gone[n] = err == nil
	}
	if err != nil && !isCode(err, fsm.CodeState) && problemCode(err) != string(api.CodeNoQuorum) {
		x.T.Errorf("%s: %v, want success, or a refusal with the code state or no_quorum", s, err)
	}
	return err
}
