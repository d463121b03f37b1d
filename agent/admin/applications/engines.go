package applications

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"reflect"
	"slices"

	"github.com/ushercluster/usher/agent/admin/fanout"
	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// EngineReviewer asks the nodes about engine URLs before they are stored.
type EngineReviewer struct {
	Overview   *overview.Service
	TryEngines func(context.Context, rpc.EngineTrial) rpc.EngineTrialResult // for this node
}

// nodeTrial is one node's part of a review.
type nodeTrial struct {
	node    *fsm.Node
	checks  []api.EngineCheck       // empty if the node declines such engines
	trust   map[int]rpc.EngineTrust // by index in checks
	refusal string
	rivals  map[string][]string // by URL; see rpc.TriedURL
}

// Judge implements rest.Check. It has the selected nodes try the engine URLs of the applications in which these or their nodes differ
// between the two states. It returns an error if a node must not or cannot run one of the engines.
func (r EngineReviewer) Judge(c *rest.Call, trial safeguard.Trial, out *safeguard.Verdict) error {
	before, after := trial.Before, trial.After
	changed := slices.DeleteFunc(after.Applications(), func(a *fsm.Application) bool {
		old := before.Application(a.Name)
		return len(a.EngineURLs) == 0 || a.DefinesSameEngines(old) && sameWay(before, after, old, a)
	})
	storesApplication := func(cmd fsm.Command) bool { return fsm.KindOf(cmd) == fsm.KindPutApplication }
	if len(changed) == 0 && !slices.ContainsFunc(trial.Commands, storesApplication) {
		return nil
	}

	if err := before.CheckSharedLimit(after.Applications()); err != nil {
		return err
	}
	if err := checkSharedNames(c, r.Overview.State(before), after); err != nil {
		return err
	}
	out.Add(trial.RemovedEngines(r.Overview.State(before).Nodes())...)

	var gaining []string
	rivals := map[string][]string{}
	for _, t := range r.tryAll(c, trial, changed) {
		if t.refusal != "" {
			return rest.Invalid(t.refusal, "nothing was changed; correct the URL, or select other nodes")
		}
		if n := engineCount(before, after, t.node); len(t.checks) > 0 && n > fsm.MaxEngines {
			return rest.Invalid(fmt.Sprintf("node %s would have %d engines, but a node can have at most %d", t.node.Name, n, fsm.MaxEngines),
				"nothing was changed; select other nodes with --node or --tag")
		}
		out.EngineChecks = append(out.EngineChecks, t.checks...)
		maps.Copy(rivals, t.rivals)
		getsOwnEngine := slices.ContainsFunc(t.checks, func(check api.EngineCheck) bool { return !after.IsShared(check.Engine.Name()) })
		if getsOwnEngine && t.node.State == peer.StateActive && !t.node.Serves() {
			gaining = append(gaining, t.node.Name)
		}
	}
	out.Add(trial.SeveralAddresses(rivals)...)

	for _, a := range changed {
		out.Add(doubt(c, api.CodeEngineUnreachable, unreachable(before, after, a, out.EngineChecks),
			"start the engine or correct the request, or repeat it")...)
	}
	out.Add(doubt(c, api.CodeExceedsLicense, exceedsLicense(before.NodeLimit(fsm.StampOf(c.Now())), after.ServingNodes(), gaining),
		"select fewer nodes, or repeat the request")...)
	return nil
}

// doubt returns the caution for a reason against a change, unless why is "". Where a caller has no way to accept it, it is a warning. That
// includes a cluster file, which often comes before the machines that it describes.
func doubt(c *rest.Call, kind api.Code, why, next string) []api.Caution {
	switch {
	case why == "":
		return nil
	case !c.Offers(rest.ParamAccept):
		return safeguard.Warning(why)
	}
	return []api.Caution{{Kind: kind, Text: why, Ask: api.AskAlways, Next: "nothing was changed; " + next + " with ?accept=" + string(kind)}}
}

// sameWay reports whether an application reaches its engines from the same nodes as before, and trusts the same certificates.
func sameWay(before, after fsm.View, old, a *fsm.Application) bool {
	return sameNodes(before, after, old, a) && reflect.DeepEqual(trustOf(before, old, ""), trustOf(after, a, ""))
}

func trustOf(v fsm.View, a *fsm.Application, engine string) rpc.EngineTrust {
	of := v.For(a)
	return rpc.EngineTrust{Engine: engine, Authorities: fsm.EngineCertificateAuthorities.In(of), Names: fsm.EngineCertificateNames.In(of)}
}

func sameNodes(before, after fsm.View, old, a *fsm.Application) bool {
	return !slices.ContainsFunc(after.Nodes(), func(n *fsm.Node) bool { return a.Selects(n) != old.Selects(before.Node(n.ID)) })
}

// tryAll returns the trials of the nodes that some applications select, sorted by the nodes' names.
func (r EngineReviewer) tryAll(c *rest.Call, trial safeguard.Trial, applications []*fsm.Application) []*nodeTrial {
	before, after := trial.Before, trial.After
	trials := map[api.Ref]*nodeTrial{}
	for _, n := range after.Nodes() {
		t, ref := &nodeTrial{node: n, trust: map[int]rpc.EngineTrust{}, rivals: map[string][]string{}}, api.Ref{ID: n.ID, Name: n.Name}
		for _, a := range applications {
			for i := 0; i < len(a.EngineURLs) && a.RunsOn(n, trial.Library); i++ {
				// Earlier releases have accepted the other URLs whatever their certificates were.
				trust := trustOf(after, a, a.EngineNames[i])
				if a.Shares(trust.Engine) || len(trust.Authorities)+len(trust.Names) > 0 {
					t.trust[len(t.checks)] = trust
				}
				t.checks = append(t.checks, api.EngineCheck{
					Engine: peer.MakeEngineID(n.ID, a.EngineNames[i]), Node: ref, URL: a.EngineURLs[i], Problem: n.Name + " does not respond",
				})
				trials[ref] = t
			}
		}
	}
	s, nodes := r.Overview.State(before), slices.SortedFunc(maps.Keys(trials), rest.ByName)
	fanout.Each(c.BoundedContext(), nodes, func(ctx context.Context, n api.Ref) {
		if s.Alive(n.ID) {
			r.try(ctx, c, trials[n])
		}
	})
	out := make([]*nodeTrial, len(nodes))
	for i, n := range nodes {
		out[i] = trials[n]
	}
	return out
}

// try fills in a trial. If the node does not respond, its checks keep the problem that says so.
func (r EngineReviewer) try(ctx context.Context, c *rest.Call, t *nodeTrial) {
	q := rpc.EngineTrial{Trust: t.trust}
	for _, check := range t.checks {
		q.URLs = append(q.URLs, check.URL)
	}
	var result rpc.EngineTrialResult
	if t.node.ID == c.Self() {
		result = r.TryEngines(ctx, q)
	} else if c.Peers().Call(ctx, t.node.ID, http.MethodPost, tryEnginesPath, q, &result) != nil {
		return
	}
	if result.Declines {
		t.checks = nil
	}
	for i := range min(len(t.checks), len(result.URLs)) {
		if rivals := result.URLs[i].Rivals; len(rivals) > 0 {
			t.rivals[t.checks[i].URL] = rivals
		}
		if t.checks[i].Problem = result.URLs[i].Problem; result.URLs[i].Refused {
			t.refusal = result.URLs[i].Problem
		}
	}
}

const tryEnginesPath = "/v1/internal/try-engines"

func (d Deps) internalTryEngines(c *rest.Call, q rpc.EngineTrial) (rpc.EngineTrialResult, error) {
	if len(q.URLs) > fsm.MaxApplications*fsm.MaxEngines {
		return rpc.EngineTrialResult{}, rest.Invalid("there are too many URLs", "")
	}
	return d.TryEngines(c.BoundedContext(), q), nil
}

// engineCount returns how many engines a node would have in the second state.
func engineCount(before, after fsm.View, n *fsm.Node) int {
	names := slices.DeleteFunc(slices.Clone(n.Engines), func(name string) bool {
		return fsm.OwnerOf(before.Applications(), name).EngineURL(name) != ""
	})
	for _, a := range after.Applications() {
		if a.Selects(n) {
			names = append(names, a.EngineNames...)
		}
	}
	slices.Sort(names)
	return len(slices.Compact(names))
}

// unreachable explains why a new URL or selection of an application would serve no user, or returns "". An engine that is down on
// only some nodes is no reason, because the others serve.
func unreachable(before, after fsm.View, a *fsm.Application, checks []api.EngineCheck) string {
	old := before.Application(a.Name)
	for _, name := range a.EngineNodes {
		isNew := old == nil || !slices.Contains(old.EngineNodes, name)
		if isNew && !slices.ContainsFunc(after.Nodes(), func(n *fsm.Node) bool { return n.Name == name }) {
			return fmt.Sprintf("application %s selects the node %s, but no node has that name", a.Name, name)
		}
	}
	for i, url := range a.EngineURLs {
		var problems []string
		for _, check := range checks {
			if check.Engine.Name() == a.EngineNames[i] {
				problems = append(problems, check.Problem)
			}
		}
		switch {
		case len(problems) == 0:
			return fmt.Sprintf("no node would run the engines of application %s: none has its tags or its library's, or those selected have "+
				"--engine none or --engine-ignore-cluster", a.Name)
		case slices.Contains(problems, ""), old != nil && slices.Contains(old.EngineURLs, url) && sameWay(before, after, old, a):
		default:
			return fmt.Sprintf("no node can reach %s: %s", url, excerpt.List(problems, 5, "; "))
		}
	}
	return ""
}

// exceedsLicense explains what happens if some active nodes get their first engines, or returns "" if the license allows that. limit
// is 0 without a license.
func exceedsLicense(limit, serving int, gaining []string) string {
	over := min(serving+len(gaining)-limit, len(gaining))
	if limit == 0 || over <= 0 {
		return ""
	}
	return fmt.Sprintf("the license limits the active nodes with engines to %d, and %d are in use: of the nodes that get their first "+
		"engine (%s), %d would go on standby, and take no sessions or tasks", limit, serving, excerpt.List(gaining, 10, ", "), over)
}
