package fsm

import (
	"fmt"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
)

// sharedEngines records how shared engines are stored, drained and licensed.
func (r *recorder) sharedEngines(raised bool) {
	put := func(urls ...string) *PutApplication {
		return &PutApplication{Application: Application{Name: "far", Hosts: []string{"far.example"}, EngineURLs: urls, SharedURLs: urls}}
	}
	if got := LevelOf(put("a")); got != LevelSharedEngines {
		r.t.Errorf("an application with shared engines needs level %d, want %d", got, LevelSharedEngines)
	}
	if !raised {
		return
	}
	nodes := r.f.View().Nodes()
	for _, n := range nodes { // This frees the license's nodes.
		r.ok(&SetNodeState{ID: n.ID, State: peer.StateStandby})
	}
	first, second := peer.MakeEngineID(nodes[0].ID, "far"), peer.MakeEngineID(nodes[1].ID, "far")
	tied := put("a")
	tied.Application.SharedURLs, tied.Application.EngineNodes = nil, []string{nodes[1].Name}
	r.ok(put("a"))
	for i, step := range []struct {
		change Command
		want   string // the weights under the first two nodes
	}{{&SetEngine{ID: first, Weight: 7}, "7 7"}, {tied, "100 7"}, {put("a"), "7 7"}, {put("b"), "100 100"}} {
		r.ok(step.change)
		v := r.f.View()
		if got := fmt.Sprint(v.EngineWish(first).Weight, v.EngineWishes().Of(second).Weight); got != step.want {
			r.t.Errorf("step %d: the weights are %s, want %s", i, got, step.want)
		}
	}
	var urls []string
	for i := range r.f.View().NodeLimit(0) + 1 {
		urls = append(urls, fmt.Sprint("url", i))
	}
	r.no(put(urls...))
	transaction := func(commands ...Command) Command {
		_, commit, err := NewTransaction(r.f.View().ConfigurationVersion(), commands)
		testkit.OK(r.t, err)
		return commit
	}
	r.no(transaction(put(urls...)))
	r.ok(transaction(put(urls...), put(urls[1:]...))) // Only the result of a transaction must fit.
	r.ok(&RemoveApplication{Name: "far"})
}
