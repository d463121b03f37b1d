package overview

import (
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/agent/placement/routes"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// BuildNodes builds a new list of all members, sorted by name. Unlike State.Nodes, the result may be modified.
func BuildNodes(s State) []api.Node {
	rows := slices.Clone(s.members())
	keys := make(map[*fsm.Node]string, len(rows))
	for _, n := range rows {
		keys[n] = rest.NameKey(n.Name)
	}
	slices.SortFunc(rows, func(a, b *fsm.Node) int { return strings.Compare(keys[a], keys[b]) })

	out, rules := make([]api.Node, len(rows)), engineRulesIn(s.View)
	for i, r := range rows {
		out[i] = nodeOf(&s, r, rules)
	}
	return out
}

// Node returns the API representation of one node.
func (s State) Node(n *fsm.Node) api.Node { return nodeOf(&s, n, engineRulesIn(s.View)) }

func nodeOf(s *State, n *fsm.Node, rules engineRules) api.Node {
	out := api.Node{
		Row: rest.RowOf(n.Meta), ID: n.ID, Name: n.Name, Class: n.Class, ClusterAddr: n.Addr, Door: n.Door,
		PublicName: n.PublicName, Version: n.Version, Boot: n.Boot, Joined: n.Joined.Time(),
		State: n.State, StateUntil: n.StateUntil.Time(), StateReason: n.StateReason,
		Weight: n.Weight, Priority: n.Priority, Tags: rest.NonNil(n.Tags), Site: n.Site(), Programs: n.Programs,
		Status: s.nodeStatus(n), Central: n.ID == s.Raft.Leader, Voter: slices.Contains(s.Raft.Voters, n.ID), Self: n.ID == s.Self,
	}
	out.Role = api.RoleOf(out)
	if broken := s.cannotReach(n.ID); len(broken) > 0 {
		out.CannotReach = rest.RefsOf(s.View, broken)
	}

	if n.State == peer.StateDraining {
		if d := s.View.Drain(n.ID); d != nil {
			out.StateThen = d.Then
		}
		if r := s.View.Restart(n.ID); r != nil {
			out.Restart = &api.PlannedRestart{Boot: r.Boot, Then: r.Then, Automatic: r.Exit, KeepApps: r.KeepApps}
		}
	}
	if p := s.Peers[n.ID]; p != nil {
		out.Since = p.Since
		if p.Version != "" {
			out.Version = p.Version
		}
		// Show no load for a node that has failed or left, because its last report is obsolete.
		if p.Status != peer.StatusFailed && p.Status != peer.StatusLeft {
			out.Load = api.NodeLoad{CPUPermille: p.Load.CPUPermille, MemFreeBytes: p.Load.MemFreeBytes, MemTotalBytes: p.Load.MemTotalBytes}
		}
		if !p.Load.Received.IsZero() {
			out.Load.ReportAge = ageOfReport(s.Now.Time().Sub(p.Load.Received))
		}
	}
	for _, e := range rules.shared {
		if slices.ContainsFunc(s.Routes()[e.Name], func(r routes.Route) bool { return r.Node.ID == n.ID }) {
			out.Forwards = append(out.Forwards, e.Name)
		}
	}
	out.Engines = enginesOf(s, n, rules)
	for _, e := range out.Engines {
		out.Load.Sessions += e.Sessions
		out.Load.InFlight += e.InFlight
	}
	return out
}

// SessionNodes returns the nodes that may have sessions. It omits nodes that have failed or left, except without a quorum, when
// this node may be the one that is cut off.
func (s State) SessionNodes() []peer.ID {
	var out []peer.ID
	for _, n := range s.members() {
		p := s.Peers[n.ID]
		gone := p != nil && (p.Status == peer.StatusFailed || p.Status == peer.StatusLeft)
		if n.ID == s.Self || !gone || !s.Raft.Quorum {
			out = append(out, n.ID)
		}
	}
	return out
}

// FailedNodes returns the nodes that SessionNodes omits although they may only be frozen or cut off, and still have sessions.
func (s State) FailedNodes() (out []api.Ref) {
	for _, n := range s.members() {
		if s.Peers.Of(n.ID).Status == peer.StatusFailed && s.Raft.Quorum {
			out = append(out, rest.RefOf(s.View, n.ID))
		}
	}
	return out
}

// engineRules holds the stored configuration of engines. It is read from the state once and used for all nodes.
type engineRules struct {
	applications []*fsm.Application
	owners       []*fsm.Application // includes the owner of closed engines
	wishes       fsm.EngineWishes
	shared       []fsm.SharedEngine
}

func engineRulesIn(v fsm.View) engineRules {
	return engineRules{v.Applications(), v.Owners(), v.EngineWishes(), v.SharedEngines()}
}

// enginesOf returns a node's engines, sorted by name: those stored in the state and those in its load report. For the local node it
// uses the agent's own data instead of the report. A shared engine appears only at its owner.
func enginesOf(s *State, n *fsm.Node, rules engineRules) []api.Engine {
	out := make([]api.Engine, 0, len(n.Engines))
	get := func(name string) *api.Engine {
		at, known := slices.BinarySearchFunc(out, name, func(e api.Engine, name string) int { return strings.Compare(e.Name, name) })
		if !known {
			out = slices.Insert(out, at, newEngine(n, name, fsm.OwnerOf(rules.owners, name)))
		}
		return &out[at]
	}
	for _, name := range n.Engines {
		get(name)
	}
	p := s.Peers.Of(n.ID)
	if n.ID == s.Self {
		for _, l := range s.Local.Engines {
			e := get(l.Name)
			fromLocal(e, l)
			reported, _ := p.Load.Engine(l.Name)
			e.Usage = api.UsageOf(reported.Usage)
		}
	} else if p.Status != peer.StatusFailed && p.Status != peer.StatusLeft { // The report of a lost node is obsolete.
		for _, l := range p.Load.Engines {
			fromReport(get(l.Name), l, s.Now.Time().Sub(p.Load.Received))
		}
	}
	for _, shared := range rules.shared {
		if s.Routes().IsSpare(n.ID, shared.Name) {
			out = slices.DeleteFunc(out, func(e api.Engine) bool { return e.Name == shared.Name })
		} else {
			addRoutes(get(shared.Name), s.Routes())
		}
	}
	for i := range out {
		e := &out[i]
		e.Documents = fsm.OwnerOf(rules.applications, e.Name).DocumentKeys(e.Documents)
		if e.Health == peer.Dead {
			e.Usage = api.Usage{} // A dead engine has no load. Its remaining signals describe only the machine.
		}
		_, failsUsers := s.failing()[s.engineKey(e.ID)]
		reported, _ := p.Load.Engine(e.Name)
		e.Failing = e.Health == peer.Healthy && failsUsers
		e.Busy = e.Health == peer.Unhealthy && reported.Busy && !reported.Tripped

		wish := rules.wishes.Of(e.ID)
		e.State, e.StateReason, e.Weight, e.Row = wish.State, wish.Reason, wish.Weight, rest.RowOf(wish.Meta)
		if slices.ContainsFunc(rules.shared, func(shared fsm.SharedEngine) bool { return shared.Name == e.Name && shared.Unlicensed }) {
			e.State, e.StateReason = peer.StateDraining, fsm.ReasonLicense
		}
	}
	return out
}

// SameServer returns the other shared engines that have the URL of the named one.
func SameServer(v fsm.View, name string) (others []string) {
	all := v.SharedEngines()
	at := slices.IndexFunc(all, func(e fsm.SharedEngine) bool { return e.Name == name })
	if at < 0 {
		return nil
	}
	for _, e := range all {
		if e.Name != name && engine.SameURL(e.Application.EngineURL(e.Name), all[at].Application.EngineURL(name)) {
			others = append(others, e.Name)
		}
	}
	return others
}

// addRoutes completes the entry of a shared engine at its owner with what the other nodes report.
func addRoutes(e *api.Engine, all routes.Table) {
	own := peer.EngineLoad{Name: e.Name, Sessions: e.Sessions, InFlight: e.InFlight, Documents: e.Documents, Usage: all[e.Name][0].Load.Usage}
	total := all.AddOthers(e.Node.ID, own)
	e.Sessions, e.InFlight, e.Documents, e.Usage = total.Sessions, total.InFlight, rest.NonNil(total.Documents), api.UsageOf(total.Usage)
	e.AbsentSessions, e.Health = all.Absent(e.Name), e.Health.Shown(all.IsTripped(e.Name))
	e.Shared, e.NodeState = true, peer.StateActive // No node's state applies to it.
	for _, r := range all[e.Name] {
		if r.Works() && !r.Gone() {
			e.ReachedBy = append(e.ReachedBy, api.Ref{ID: r.Node.ID, Name: r.Node.Name})
		}
	}
	slices.SortFunc(e.ReachedBy, rest.ByName)
}

// newEngine returns what the state says about an engine. owner is nil for the default application.
func newEngine(n *fsm.Node, name string, owner *fsm.Application) api.Engine {
	e := api.Engine{
		ID: peer.MakeEngineID(n.ID, name), Name: name, Node: api.Ref{ID: n.ID, Name: n.Name}, NodeState: n.State, Documents: []string{},
		Application: fsm.DefaultApplication, Origin: originOf(owner.Selects(n) && owner.EngineURL(name) != ""),
	}
	if owner != nil {
		e.Application = owner.Name
	}
	return e
}

// AddDetails sets the fields of an engine that gossip does not carry.
func AddDetails(e *api.Engine, l rpc.LocalEngine) {
	e.URL, e.Since, e.Error, e.Origin = l.URL, l.Since, l.Error, originOf(l.FromCluster)
}

func originOf(fromCluster bool) string {
	if fromCluster {
		return api.OriginCluster
	}
	return api.OriginFile
}

func fromLocal(e *api.Engine, l rpc.LocalEngine) {
	e.Health, e.Sessions, e.InFlight, e.LoadPermille = l.Health, l.Sessions, l.InFlight, l.LoadPermille
	e.Documents = rest.NonNil(l.Documents)
	AddDetails(e, l)
}

func fromReport(e *api.Engine, l peer.EngineLoad, age time.Duration) {
	e.Health, e.Sessions, e.InFlight, e.Documents = l.Health.Shown(l.Tripped), l.Sessions, l.InFlight, rest.NonNil(l.Documents)
	if l.Permille >= 0 {
		permille := l.Permille
		e.LoadPermille = &permille
	}
	e.ReportAge, e.Usage, e.Origin = ageOfReport(age), api.UsageOf(l.Usage), originOf(l.FromCluster)
}

// ageOfReport rounds the age of a load report. The result is at least a millisecond, because zero means that there is no report.
func ageOfReport(d time.Duration) api.Duration {
	return api.Duration(max(time.Millisecond, d.Round(time.Millisecond)))
}

// documentsOf returns the documents that engines have loaded or tasks reload, sorted by key.
func documentsOf(s State) []*api.Document {
	loaded, names, nodes := map[string][]peer.EngineID{}, document.NamesIn(s.View), s.Nodes()
	for i := range nodes {
		if n := &nodes[i]; n.Status != peer.StatusFailed && n.Status != peer.StatusLeft {
			for _, e := range n.Engines {
				for _, name := range e.Documents {
					if key := names.Key(name); !slices.Contains(loaded[key], e.ID) {
						loaded[key] = append(loaded[key], e.ID)
					}
				}
			}
		}
	}
	out := slices.Clone(s.deps.Tasks.Documents(s.View))
	for i, d := range out {
		if engines := loaded[d.Key]; engines != nil {
			out[i] = &api.Document{Key: d.Key, Engines: engines, Tasks: d.Tasks}
			delete(loaded, d.Key)
		}
	}
	for key, engines := range loaded {
		out = append(out, &api.Document{Key: key, Engines: engines, Tasks: []string{}})
	}
	slices.SortFunc(out, ByDocumentKey)
	return out
}

// ByDocumentKey compares documents by key.
func ByDocumentKey(a, b *api.Document) int { return strings.Compare(a.Key, b.Key) }
