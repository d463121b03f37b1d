package scheduler

import (
	"testing"

	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestLongGapGetsOneRecord(t *testing.T) {
	runPlans(t, []planCase{{"14 days", roundAt(14*86400).task("t", 0, func(t *fsm.Task) { t.Every *= 6 }), []string{
		"missed t@1209000: late: all 20150 runs that were due from 2026-03-01T00:01:00Z to 2026-03-14T23:50:00Z were missed",
	}}})
}

func TestCallOfLoopbackURLRunsBesideAnEngine(t *testing.T) {
	call := func(url, tag string) *roundBuilder {
		return roundAt(10).task("t", 0, func(t *fsm.Task) { t.Action, t.Call.URL, t.Tag = fsm.ActionHTTP, url, tag }).with(func(in *input) {
			in.Nodes[0].Tags, in.Peers[0].Load.Engines, in.Nodes[1].Engines = []string{"witness"}, nil, []string{"builtin"}
		})
	}
	runPlans(t, []planCase{
		{"on loopback", call("http://127.0.0.1:3000/refresh", ""), []string{"claim t@10 attempt 1 on b/"}},
		{"elsewhere", call("http://etl.example/refresh", ""), []string{"claim t@10 attempt 1 on a/"}},
		{"while the node with the engine is drained", call("http://localhost/", "").with(func(in *input) {
			in.Nodes[1].State = peer.StateDraining
		}), []string{"claim t@10 attempt 1 on a/"}},
		{"with the tag of the node without an engine", call("http://localhost/", "witness"), []string{"claim t@10 attempt 1 on a/"}},
	})
}

func TestSpreadRunWaitsForNodeInPlannedRestart(t *testing.T) {
	spread := func(t *fsm.Task) { t.Spread = fsm.SpreadAtOnce }
	restarts := func(then peer.State) func(*input) {
		return func(in *input) {
			drained(1)(in)
			in.Restart = func(id peer.ID) *fsm.Restart { return map[peer.ID]*fsm.Restart{"b": {Then: then}}[id] }
		}
	}
	due := func(change func(*input)) *roundBuilder { return roundAt(10).task("t", 0, spread).with(change) }
	both, onlyA := []string{"spread t@10: a/builtin b/builtin"}, []string{"spread t@10: a/builtin"}
	runPlans(t, []planCase{
		{"it drains", due(restarts(peer.StateActive)), both},
		{"it has exited", due(restarts(peer.StateActive)).with(func(in *input) { in.Peers[1].Status = peer.StatusLeft }), both},
		{"its engine starts", due(restarts(peer.StateActive)).with(func(in *input) { in.Peers[1].Load.Engines[0].Health = "" }), both},
		{"it returns to standby", due(restarts(peer.StateStandby)), onlyA},
		{"it is only drained", due(drained(1)), onlyA},
		{"its part waits", roundAt(11).task("t", 10, spread).with(restarts(peer.StateActive)).
			open("t", 10, fsm.OccurrencePending, func(o *fsm.Occurrence) {
				o.Of, o.Only, o.Attempt, o.Node = at(10), fsm.Place{Node: "b", Engine: "builtin"}, 0, ""
			}), []string{"wake at 20s"}},
	})
}
