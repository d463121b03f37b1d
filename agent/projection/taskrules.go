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

// TaskRules are the rules for running tasks that are in force; nil when there are none.
func (p *Projection) TaskRules() func(*fsm.Task, *fsm.Node, peer.Load, string) string {
	if p.rules.Load().run.Empty() {
		return nil
	}
	return p.taskAllowed
}

// taskAllowed names the rule that keeps a task from a place; "" when none does. The place is a node with its latest
// load report, and the name of the engine there that the task needs, "" for none. A rule that cannot be evaluated
// keeps every task that it is for from everywhere, and status says so. It is safe for concurrent use.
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

// taskTarget is what the condition of a rule sees of a task and a place for it.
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

// testTaskRule is TestRule for rules about running tasks. What the state knows of the task is used, but for a
// document that is given.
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

// testedRuling is what decides in a test, and whether it is for the task: the rules in force, or the one that is
// given, which is asked even when it is for other tasks.
func testedRuling(t api.RuleTest, inForce *rules.Set, names document.Names) (fits bool, r rules.Ruling) {
	if t.InForce() {
		r = inForce.For(t.Task)
		return r.Any(), r
	}
	one := newRules([]rules.Rule{{Name: "tested", Resource: "*", Condition: t.Condition}}, names)
	return rules.Matches(t.Resource, t.Task), one.For(t.Task)
}

// enginesFor are the engines of a node that a task may use; one that reloads nothing needs none, which is "".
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
