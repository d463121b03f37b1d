package fsm

import (
	"slices"

	"github.com/ushercluster/usher/fsm/peer"
)

// harmlessChanges checks which changes of the provider in use sign its users out.
func (r *recorder) harmlessChanges(raised bool) {
	put := func(allow ...string) Command {
		return &PutProvider{Provider: Provider{Name: "corp", Issuer: "https://corp.example", ClientID: "usher", NameClaim: "sub", Allow: allow}}
	}
	use := func(name string) Command { return &SetSetting{Key: signInProvider, Value: name} }
	r.ok(put("group:a"), use("corp"))
	for i, step := range []struct {
		change   Command
		harmless bool
	}{
		{use("corp"), raised}, {put("group:a"), true}, {put("group:a", "group:b"), raised}, {put("group:b", "group:c"), false},
		{put("everybody"), raised}, {put("group:a"), false}, {use("other"), false},
	} {
		signedIn := r.f.View().Revision()
		r.ok(step.change)
		if ended := r.f.View().SignInEnded("corp", "nobody in particular", signedIn); ended == step.harmless {
			r.t.Errorf("level 14 %t, step %d: the sign-in has ended: %t", raised, i, ended)
		}
	}
}

// replacedEngines checks that a new URL does not inherit the drain of the one whose name it gets.
func (r *recorder) replacedEngines(raised bool) {
	nodes := r.f.View().Nodes()
	n := nodes[slices.IndexFunc(nodes, func(n *Node) bool { return len(n.Engines) > 0 })]
	id := peer.MakeEngineID(n.ID, "swap")
	put := func(urls ...string) Command {
		return &PutApplication{Application: Application{Name: "swap", Hosts: []string{"swap.example"}, EngineURLs: urls}}
	}
	r.ok(&ReportNode{
		ID: n.ID, Addr: n.Addr, Door: n.Door, Version: n.Version, FeatureLevel: n.FeatureLevel, Boot: n.Boot + 1,
		Engines: sortedUnique(append([]string{"swap"}, n.Engines...)),
	})
	for i, step := range []struct {
		change Command
		keeps  bool
	}{{put("a", "b"), true}, {put("b"), !raised}, {put("c"), !raised}, {&RemoveApplication{Name: "swap"}, !raised}} {
		r.ok(put("x"), put("a"), &SetEngine{ID: id, State: peer.StateDraining}, step.change)
		if drains := r.f.View().EngineWish(id).State == peer.StateDraining; drains != step.keeps {
			r.t.Errorf("level 14 %t, step %d: the engine is draining: %t", raised, i, drains)
		}
	}
}
