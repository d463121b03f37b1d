package admin

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func listEngines(c *call) (api.List[api.Engine], error) {
	q, err := c.parseFind()
	if err != nil {
		return api.List[api.Engine]{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.List[api.Engine]{}, err
	}
	var all []api.Engine
	for _, n := range c.clusterState(v).nodes() {
		all = append(all, n.Engines...)
	}
	slices.SortFunc(all, func(a, b api.Engine) int { return cmp.Compare(engineKey(a), engineKey(b)) })
	return find(q, all, engineFinder(), func(e api.Engine) api.Engine { return e })
}

// healthUnknown is the list state of an engine whose health has not been reported.
const healthUnknown = "unknown"

func engineFinder() finder[api.Engine] {
	return finder[api.Engine]{
		key: engineKey,
		text: func(e api.Engine) string {
			return strings.Join(append([]string{e.Name, e.Node.Name, string(e.ID)}, e.Documents...), "\n")
		},
		known:  []string{string(peer.Healthy), string(peer.Unhealthy), string(peer.Dead), healthUnknown},
		states: func(e api.Engine, in func(string)) { in(cmp.Or(string(e.Health), healthUnknown)) },
		columns: map[string]func(api.Engine) string{
			"name":     func(e api.Engine) string { return e.Name },
			"node":     func(e api.Engine) string { return e.Node.Name },
			"health":   func(e api.Engine) string { return string(e.Health) },
			"sessions": func(e api.Engine) string { return numberKey(int64(e.Sessions)) },
		},
	}
}

// engineKey sorts engines by the names of their nodes.
func engineKey(e api.Engine) string { return e.Node.Name + "\x00" + e.Name }

// peerTimeout limits the duration of a call to another node.
const peerTimeout = 2 * time.Second

// showEngine queries the engine's own agent for the details that gossip does not carry. If that agent does not respond, they are
// omitted.
func showEngine(c *call) (api.Engine, error) {
	v, err := c.read()
	if err != nil {
		return api.Engine{}, err
	}
	n, err := c.findNodeInScope(v, c.r.PathValue("node"))
	if err != nil {
		return api.Engine{}, err
	}
	s := c.clusterState(v)
	if n.ID != s.self && s.alive(n.ID) {
		ctx, cancel := context.WithTimeout(c.boundedContext(), peerTimeout)
		defer cancel()
		if local, err := c.s.cfg.Peers.Local(ctx, n.ID); err == nil {
			s.self, s.local = n.ID, local
		}
	}
	for _, e := range c.caller.scope.filterNode(v, s.node(n)).Engines {
		if e.Name == c.r.PathValue("engine") {
			e.Runs = c.runsOn(v, n.ID, e.Name)
			return e, nil
		}
	}
	return api.Engine{}, notFound("node %s has no engine %q", n.Name, truncate(c.r.PathValue("engine"), 64))
}

// engineRules holds the stored configuration of engines. It is read from the state once and used for all nodes.
type engineRules struct {
	applications []*fsm.Application
	wishes       fsm.EngineWishes
}

func engineRulesIn(v fsm.View) engineRules { return engineRules{v.Applications(), v.EngineWishes()} }

// enginesOf returns a node's engines, sorted by name: those stored in the state and those in its load report. For the local node it
// uses the agent's own data instead of the report.
func enginesOf(s *clusterState, n *fsm.Node, rules engineRules) []api.Engine {
	out := make([]api.Engine, 0, len(n.Engines))
	get := func(name string) *api.Engine {
		at, known := slices.BinarySearchFunc(out, name, func(e api.Engine, name string) int { return strings.Compare(e.Name, name) })
		if !known {
			out = slices.Insert(out, at, api.Engine{
				ID: peer.MakeEngineID(n.ID, name), Name: name, Node: api.Ref{ID: n.ID, Name: n.Name}, NodeState: n.State, Documents: []string{},
			})
		}
		return &out[at]
	}
	for _, name := range n.Engines {
		get(name)
	}
	p := s.peers.of(n.ID)
	if n.ID == s.self {
		for _, l := range s.local.Engines {
			e := get(l.Name)
			fromLocal(e, l)
			reported, _ := p.Load.Engine(l.Name)
			e.Usage = api.UsageOf(reported.Usage)
		}
	} else if p.Status != peer.StatusFailed && p.Status != peer.StatusLeft { // The report of a lost node is obsolete.
		for _, l := range p.Load.Engines {
			fromReport(get(l.Name), l, s.now.Time().Sub(p.Load.Received))
		}
	}
	for i := range out {
		e := &out[i]
		e.Documents = fsm.OwnerOf(rules.applications, e.Name).DocumentKeys(e.Documents)
		wish := rules.wishes.Of(e.ID)
		e.State, e.StateReason, e.Weight, e.Row = wish.State, wish.Reason, wish.Weight, rowOf(wish.Meta)
	}
	return out
}

func fromLocal(e *api.Engine, l rpc.LocalEngine) {
	e.Health, e.Sessions, e.InFlight, e.LoadPermille, e.Documents = l.Health, l.Sessions, l.InFlight, l.LoadPermille, list(l.Documents)
	e.URL, e.Since, e.Error = l.URL, l.Since, l.Error
}

func fromReport(e *api.Engine, l peer.EngineLoad, age time.Duration) {
	e.Health, e.Sessions, e.InFlight, e.Documents = l.Health, l.Sessions, l.InFlight, list(l.Documents)
	if l.Permille >= 0 {
		permille := l.Permille
		e.LoadPermille = &permille
	}
	e.ReportAge, e.Usage = ageOfReport(age), api.UsageOf(l.Usage)
}

// ageOfReport rounds the age of a load report. The result is at least a millisecond, because zero means that there is no report.
func ageOfReport(d time.Duration) api.Duration {
	return api.Duration(max(time.Millisecond, d.Round(time.Millisecond)))
}
