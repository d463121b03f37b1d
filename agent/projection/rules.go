package projection

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/agent/placement/rules"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// ruleSets holds the compiled rules for each kind of placement.
type ruleSets struct {
	open *rules.Set // engines that take new sessions
	run  *rules.Set // nodes that run tasks
}

var _ balancer.Rules = (*Projection)(nil)

// Narrow implements balancer.Rules.
func (p *Projection) Narrow(r balancer.FilterRequest, cs []placement.Candidate) ([]placement.Candidate, string) {
	ruling := p.rules.Load().open.For(r.Document)
	if !ruling.Any() {
		return cs, ""
	}
	central, first := p.leader(), ""
	allowed := make([]placement.Candidate, 0, len(cs))
	for i := range cs {
		by, err := ruling.Allows(targetOf(r, &cs[i], central))
		switch {
		case by == "":
			allowed = append(allowed, cs[i])
			continue
		case first == "":
			first = by
		}
		if err != nil {
			p.Notices.Set("rule "+by, brokenRule(by, "engine", err), p.Now())
		}
	}
	return allowed, first
}

// Names implements balancer.Rules.
func (p *Projection) Names(document string) []string {
	return p.rules.Load().open.For(document).Names()
}

// GuardAccess implements balancer.Rules.
func (p *Projection) GuardAccess(application string) bool {
	v := p.View()
	return grant.HasRules(v, v.Application(application))
}

// Refused implements balancer.Rules. It adds a temporary notice to the node's status.
func (p *Projection) Refused(by string, r balancer.FilterRequest) {
	document := "a request without a document"
	if r.Document != "" {
		document = fmt.Sprintf("document %.64q", r.Document)
	}
	p.Notices.Set("rule "+by+" refused", fmt.Sprintf(
		"rule %s allows no engine for %s, so new sessions are rejected; run usher route explain for details", by, document), p.Now())
}

// brokenRule returns the warning for a rule that cannot be evaluated. what is "engine" or "node".
func brokenRule(name, what string, err error) string {
	return fmt.Sprintf("rule %s cannot be evaluated and allows no %s: %v", name, what, err)
}

// targetOf returns the variables that a rule's condition can use for a request and an engine.
func targetOf(r balancer.FilterRequest, c *placement.Candidate, central peer.ID) rules.Target {
	return rules.Target{
		Node: rules.Node{
			ID: string(c.Engine.Node()), Name: c.NodeName, IsCentral: c.Engine.Node() == central, State: string(c.State), Tags: c.Tags,
			Weight: c.Weight, Priority: c.Priority, CPU: float64(c.Load.CPUPermille) / 1000,
			MemoryFree: int(c.Load.MemFreeBytes), MemoryTotal: int(c.Load.MemTotalBytes),
		},
		Engine: rules.Engine{
			ID: string(c.Engine), Name: c.Engine.Name(), Sessions: c.Load.Sessions + c.Unreported, MaxSessions: c.MaxSessions,
			HoldsDocument: c.HoldsDocument, Local: c.Local,
		},
		Document: rules.Document{Key: r.Document},
		User:     rules.User{Name: r.User},
		Client:   rules.Client{Address: r.Client},
		Request:  rules.Request{Path: r.Path},
	}
}

// refreshRules compiles the rules of the state when they have changed.
func (p *Projection) refreshRules(v fsm.View) {
	rows, names := v.Rules(), document.NamesIn(v)
	if p.inputs.rules != nil && slices.Equal(rows, p.inputs.rules) && names == p.inputs.names {
		return
	}
	p.inputs.rules, p.inputs.names = append([]*fsm.Rule{}, rows...), names
	sets := compileRules(rows, names)
	p.rules.Store(sets)
	for _, set := range []*rules.Set{sets.open, sets.run} {
		for name, err := range set.Broken() {
			p.Log.Error().Err(err).Str("rule", name).Msg("a rule cannot be compiled; it allows nothing")
		}
	}
}

func compileRules(rows []*fsm.Rule, names document.Names) *ruleSets {
	by := map[fsm.RuleAction][]rules.Rule{}
	for _, r := range rows {
		resource := r.Resource
		if r.Action == fsm.RuleOpen { // other rules match task names, which are not normalized
			resource = names.Key(resource)
		}
		by[r.Action] = append(by[r.Action], rules.Rule{Name: r.Name, Resource: resource, Condition: r.Condition, Priority: r.Priority})
	}
	return &ruleSets{open: newRules(by[fsm.RuleOpen], names), run: newRules(by[fsm.RuleRun], names)}
}

func newRules(all []rules.Rule, names document.Names) *rules.Set {
	if !names.IgnoreCase {
		return rules.New(all)
	}
	return rules.NewByKeys(all, names.Key)
}

// BrokenRules returns warnings about rules that this version cannot compile. It omits the warnings in its argument.
func (p *Projection) BrokenRules(reported []node.Notice) []node.Notice {
	var out []node.Notice
	sets := p.rules.Load()
	for what, set := range map[string]*rules.Set{"engine": sets.open, "node": sets.run} {
		for name, err := range set.Broken() {
			if about := "rule " + name; !slices.ContainsFunc(reported, func(n node.Notice) bool { return n.About == about }) {
				out = append(out, node.Notice{About: about, Text: brokenRule(name, what, err)})
			}
		}
	}
	slices.SortFunc(out, func(a, b node.Notice) int { return strings.Compare(a.About, b.About) })
	return out
}

// TestRule evaluates a rule against the cluster's current engines or nodes. It also reports whether the rule's pattern matches.
func (p *Projection) TestRule(t api.RuleTest) (fits bool, engines []api.RuleTestEngine) {
	if t.Action == api.RuleRuns {
		return p.testTaskRule(t)
	}
	names := document.NamesIn(p.View())
	t.Document = names.Key(t.Document)
	rulingFor := func(resource string) rules.Ruling {
		return newRules([]rules.Rule{{Name: "tested", Resource: names.Key(resource), Condition: t.Condition}}, names).For(t.Document)
	}
	fits = rulingFor(t.Resource).Any()
	dir := p.directory.Load()
	if dir == nil {
		return fits, nil
	}
	// The condition is evaluated even if the pattern does not match, so that the operator sees both results.
	ruling := rulingFor("*")
	q := balancer.FilterRequest{Document: t.Document, User: t.User, Client: t.Client, Path: t.Path}
	central := p.leader()
	for i := range dir.Engines {
		c := &dir.Engines[i]
		by, err := ruling.Allows(targetOf(q, c, central))
		e := api.RuleTestEngine{Engine: c.Engine, Node: api.Ref{ID: c.Engine.Node()}, Allowed: by == ""}
		if err != nil {
			e.Error = err.Error()
		}
		engines = append(engines, e)
	}
	return fits, engines
}

// enginesOf returns the nodes' engines, without their load.
func (p *Projection) enginesOf(nodes []*fsm.Node) (all []placement.Candidate) {
	members := p.gossip.Peers()
	for _, n := range nodes {
		for _, engine := range n.Engines {
			all = append(all, candidateOf(n, gossipOf(members, n.ID, p.Self), peer.EngineLoad{Name: engine}, "", ""))
		}
	}
	return all
}

// RulesLeftEmpty returns the names of the rules for opening documents that allow an engine of the nodes before, but none of those
// after. A rule's pattern stands in for its documents, and the user is anonymous.
func (p *Projection) RulesLeftEmpty(v fsm.View, before, after []*fsm.Node) (names []string) {
	had, left, spelling := p.enginesOf(before), p.enginesOf(after), document.NamesIn(v)
	for _, r := range v.Rules() {
		ruling := newRules([]rules.Rule{{Name: r.Name, Resource: "*", Condition: r.Condition}}, spelling).For("")
		allows := func(c placement.Candidate) bool {
			by, _ := ruling.Allows(targetOf(balancer.FilterRequest{Document: spelling.Key(r.Resource)}, &c, p.leader()))
			return by == ""
		}
		if r.Action == fsm.RuleOpen && !slices.ContainsFunc(left, allows) && slices.ContainsFunc(had, allows) {
			names = append(names, r.Name)
		}
	}
	return names
}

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
	c := candidateOf(n, peer.Peer{ID: n.ID, Load: load}, e, "", "")
	own := p.settings.Load().OfEngine(engine)
	c.MaxSessions = own.Place.MaxSessionsPerEngine
	key := own.Session.Names.Key(t.Document)
	if key != "" {
		_, c.HoldsDocument = slices.BinarySearch(e.Documents, key)
		key = own.Application.DocumentKey(key)
	}
	out := targetOf(balancer.FilterRequest{Document: key}, &c, p.leader())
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
	return glob.Matches(t.Resource, t.Task), one.For(t.Task)
}

// enginesFor returns the engines of a node that a task may use. For a task that needs no engine, it returns one empty name.
func enginesFor(t *fsm.Task, load peer.Load, applications []*fsm.Application) []string {
	if t.Document == "" {
		return []string{""}
	}
	var out []string
	for _, e := range load.Engines {
		// A task that names no engine belongs to the default application.
		if t.Engine == "" && fsm.OwnerOf(applications, e.Name) == nil || t.Engine == e.Name {
			out = append(out, e.Name)
		}
	}
	return out
}
