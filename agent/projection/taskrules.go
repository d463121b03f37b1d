package projection

import (
	"slices"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/agent/placement/rules"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// TaskRules returns a function that evaluates the rules for running tasks, or nil if there are no such rules.
func (p *Projection) TaskRules() func(*fsm.Task, *fsm.Node, peer.Load, string) string {
	if p.rules.Load().run.Empty() {
		return nil
	}
	return p.taskAllowed
}

// taskAllowed returns the name of the rule that forbids running a task on a node and engine, or "" if none does. load is the node's
// latest report, and engine is empty if the task needs none. A rule that cannot be evaluated blocks its tasks everywhere, and adds
// a notice to the node's status. It is safe for concurrent use.
func (p *Projection) taskAllowed(t *fsm.Task, n *fsm.Node, load peer.Load, engine string) string {
	ruling := p.rules.Load().run.For(t.Name)
	if !ruling.Any() {
		return ""
	}
	by, err := ruling.Allows(p.taskTarget(t, n, load, engine))
	if err != nil {
		p.Notices.Set("rule "+by, brokenRule(by, "node", err), p.Now())
	}
	return by
}

// taskTarget returns the variables that a rule's condition can use for a task, node and engine.
func (p *Projection) taskTarget(t *fsm.Task, n *fsm.Node, load peer.Load, engine string) rules.Target {
	e, _ := load.Engine(engine)
	e.Name = engine
	c := candidateOf(n, peer.Peer{ID: n.ID, Load: load}, e, "")
	own := p.settings.Load().OfEngine(engine)
	c.MaxSessions = own.Place.MaxSessionsPerEngine
	key := own.Session.Names.Key(t.Document)
	if key != "" {
		_, c.HoldsDocument = slices.BinarySearch(e.Documents, key)
		key = own.Application.DocumentKey(key)
	}
	out := targetOf(door.FilterRequest{Document: key}, &c, p.leader())
	if engine == "" {
		out.Engine = rules.Engine{}
	}
	out.Task = rules.Task{Name: t.Name, Labels: t.Labels}
	return out
}

// testTaskRule implements TestRule for task rules. It uses the stored task, if there is one, but t.Document overrides its document.
func (p *Projection) testTaskRule(t api.RuleTest) (fits bool, places []api.RuleTestEngine) {
	v := p.View()
	task := fsm.Task{Name: t.Task}
	if row := v.Task(t.Task); row != nil {
		task = *row
	}
	if t.Document != "" {
		task.Document = t.Document
	}
	loads := map[peer.ID]peer.Load{}
	for _, p := range p.gossip.Peers() {
		loads[p.ID] = p.Load
	}
	fits, ruling := testedRuling(t, p.rules.Load().run, document.NamesIn(v))
	for _, n := range v.Nodes() {
		for _, engine := range enginesFor(&task, loads[n.ID], v.Owners()) {
			by, err := ruling.Allows(p.taskTarget(&task, n, loads[n.ID], engine))
			p := api.RuleTestEngine{Node: api.Ref{ID: n.ID}, Allowed: by == ""}
			if engine != "" {
				p.Engine = peer.MakeEngineID(n.ID, engine)
			}
			if t.InForce() {
				p.Rule = by
			}
			if err != nil {
				p.Error = err.Error()
			}
			places = append(places, p)
		}
	}
	return fits, places
}

// testedRuling returns the rules to evaluate in a test, and whether they match the task. These are either the stored rules or the
// rule given in t, which is evaluated even if its pattern does not match.
func testedRuling(t api.RuleTest, inForce *rules.Set, names document.Names) (fits bool, r rules.Ruling) {
	if t.InForce() {
		r = inForce.For(t.Task)
		return r.Any(), r
	}
	one := newRules([]rules.Rule{{Name: "tested", Resource: "*", Condition: t.Condition}}, names)
	return rules.Matches(t.Resource, t.Task), one.For(t.Task)
}

// enginesFor returns the engines of a node that a task may use. For a task that needs no engine, it returns one empty name.
func enginesFor(t *fsm.Task, load peer.Load, applications []*fsm.Application) []string {
	if t.Document == "" {
		return []string{""}
	}
	var out []string
	for _, e := range load.Engines {
		if t.Engine == "" && fsm.OwnerOf(applications, e.Name) == nil || t.Engine == e.Name {
			out = append(out, e.Name)
		}
	}
	return out
}
