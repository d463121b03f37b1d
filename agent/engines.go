package agent

import (
	"context"
	"net"
	"net/netip"

	"github.com/ushercluster/usher/agent/base/group"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/door/recovery"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/engine/local"
	"github.com/ushercluster/usher/agent/library/home"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// The door finds these optional methods by type assertions, so nothing else would notice their absence.
var (
	_ session.Isolating = (*local.Handle)(nil)
	_ recovery.Engine   = (*local.Handle)(nil)
)

func doorEngines(engines local.List) (out []session.Engine) {
	for _, e := range engines {
		out = append(out, e.Handle())
	}
	return out
}

func (a *Agent) homeEngines() (out []home.Engine) {
	for _, e := range a.engines.All() {
		out = append(out, e)
	}
	return out
}

// useEngines makes the result of local.Set.Prepare current. It starts the new engines in g, and closes the removed ones.
func (a *Agent) useEngines(r *running, g *group.Group, engines local.List) {
	r.projection.SetEngines(engines.Engines()) // first, so that a new engine starts with the cluster's settings
	added, removed := a.engines.Commit(engines)
	for _, e := range added {
		e.Start(g, r.load.watch)
	}
	r.door.SetEngines(doorEngines(engines))
	for _, e := range removed {
		// If only this node has stopped forwarding, the sessions continue through others.
		now := fsm.OwnerOf(a.node.View().Applications(), e.Name()).EngineURL(e.Name())
		if e.Config().Shared && !engine.SameURL(now, e.Config().URL.String()) {
			r.door.ExpireRemoved(e.Name())
		}
	}

	a.runner.UseEngines(engines.Engines())
	if err := removed.Close(); err != nil {
		a.node.Log.Warn().Err(err).Msg("a removed engine did not close cleanly")
	}
}

// servedLibraries returns when each library that an application serves was last configured. Its tags decide where its engine runs.
func servedLibraries(v fsm.View) (revisions []uint64) {
	for _, a := range v.Applications() {
		name, _ := a.Library()
		if name != "" && v.Library(name) != nil {
			revisions = append(revisions, v.Library(name).Modified)
		}
	}
	return revisions
}

// isSpareRoute reports whether an engine is shared and has another owner, which alone exports its gauges.
func (a *Agent) isSpareRoute(name string) bool {
	return a.Directory().SharedRoutes().IsSpare(a.node.Self, name)
}

// ownAddresses returns the addresses of the agent's TCP listeners, by their descriptions.
func (a *Agent) ownAddresses() map[string]netip.AddrPort {
	l, out := &a.listeners, map[string]netip.AddrPort{"the cluster port": local.AddrPortOf(a.port.Addr())}
	for what, ln := range map[string]net.Listener{
		"the door": l.door, "the door's redirect": l.redirect, "the Qlik Sense hook": l.qlikHook, "the DNS server": l.dns,
		"the admin API": l.api,
	} {
		if ln != nil {
			out[what] = local.AddrPortOf(ln.Addr())
		}
	}
	if secure, plain := a.node.View().HTTPSPorts(); secure != 0 && a.cfg.Door.TLS == "" && len(a.cfg.Door.TLSCerts) == 0 {
		for what, port := range map[string]int{"the door's port for HTTPS": secure, "the door's port for HTTP": plain} {
			out[what] = netip.AddrPortFrom(out["the door"].Addr(), uint16(port)) //nolint:gosec // the settings allow only ports
		}
	}
	return out
}

// tryEngines responds to a node that is about to store engine URLs in an application.
func (a *Agent) tryEngines(ctx context.Context, q rpc.EngineTrial) rpc.EngineTrialResult {
	if !a.Config().TakesClusterEngines() {
		return rpc.EngineTrialResult{Declines: true}
	}
	out := rpc.EngineTrialResult{URLs: make([]rpc.TriedURL, len(q.URLs))}
	trust := map[int]*local.Trust{}
	for i, t := range q.Trust {
		trust[i] = new(local.Trust(t))
	}
	for i, trial := range a.engines.Try(ctx, a.Config(), q.URLs, trust) {
		out.URLs[i] = rpc.TriedURL(trial)
	}
	return out
}

// listedDocuments fetches the document list of any engine in the cluster.
func (a *Agent) listedDocuments(ctx context.Context, id peer.EngineID) (*engine.DocumentList, error) {
	if e := a.engines.List().Named(id.Name()); e != nil && id.Node() == a.node.Self {
		return &engine.DocumentList{Documents: e.Status().Listing.Documents}, nil
	}
	return a.calls.ListedDocuments(ctx, id)
}
