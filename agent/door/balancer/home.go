package balancer

import (
	"cmp"
	"errors"
	"slices"

	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// restrictToHome removes the engines from w that its document's home excludes. It returns that home, or nil.
func (lb *Balancer) restrictToHome(w *Request) *placement.Home {
	if lb.cfg.Home == nil {
		return nil
	}
	home, has := lb.cfg.Home(w.Filter.Document), w.App.Has
	if home != nil {
		w.App.Has = func(e peer.EngineID) bool { return has(e) && home.Allows(e.Node()) }
	}
	return home
}

// engineAtHome chooses among the engines of a home node, even draining ones, because no other node can take the session.
func (lb *Balancer) engineAtHome(w Request, home *placement.Home) (peer.EngineID, *page.Problem) {
	dir := lb.cfg.Directory()
	if dir == nil {
		return "", page.NotReady
	}
	var f candidateSet
	all := lb.Engines(dir, w.App, w.Filter.Document)
	placement.Rendezvous([]byte(home.Document), all)
	for _, c := range all {
		gone := peers.Gone(c.Status)
		// A client key's session may be open on the failed node, so rule the node out only after its sessions' hold has expired.
		if gone && w.Open == session.OpenKey {
			gone = lb.cfg.Peers.Expired(dir, c.Engine.Node(), dir.Hold(c.Engine, w.App.Place.Hold))
		}
		switch open, _ := placement.Eligible(c, placement.Request{}); {
		case !w.App.Has(c.Engine) || gone || slices.Contains(w.Exclude, c.Engine):
		case open:
			f.in[openEngines] = append(f.in[openEngines], c)
		default:
			f.in[busyEngines] = append(f.in[busyEngines], c)
		}
	}
	if f.empty() {
		return "", page.HomeUnavailable
	}
	f.narrow(lb.cfg.Rules, w.Filter)
	if f.empty() {
		return "", page.NoEngineAllowed(f.rule)
	}
	// Prefer an open engine that has loaded the document, then any open engine, and then the others.
	holder := slices.IndexFunc(f.in[openEngines], func(c placement.Candidate) bool { return c.HoldsDocument })
	return slices.Concat(f.in[:]...)[max(holder, 0)].Engine, nil
}

// chooseNextHome chooses the engine to which a session moves if its document has a home (the one node that may write the document's
// files). It ignores the load, so that all sessions of the document get the same engine.
func (lb *Balancer) chooseNextHome(w Request, home *placement.Home) (peer.EngineID, error) {
	if home.Node == lb.cfg.Self {
		home.Node = ""
	}
	f, pr := lb.candidatesFor(w)
	if pr != nil || len(f.in[openEngines]) == 0 {
		return "", errors.New("no other engine can be the home of the session's document: " + cmp.Or(f.closed.String(), "none is allowed"))
	}
	placement.Rendezvous([]byte(home.Document), f.in[openEngines])
	return f.in[openEngines][0].Engine, nil
}
