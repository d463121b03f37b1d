package balancer

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/door/affinity"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	// searchPause is the pause before a search asks an owner again.
	searchPause = 100 * time.Millisecond
	// searchGrace multiplies the timeout of a placement query for the responses that a search can do without.
	searchGrace = 10
)

// Search asks the owners of an application's engines for a trace.
type Search struct {
	Name    affinity.Name
	App     Application
	Exclude []peer.EngineID
	Only    func(peer.ID) bool // if set, it selects the owners to ask
	Replace bool               // see session.Owner.Find
	EndedOn peer.EngineID      // for PlaceKey: the engine whose node has just said that the key's session has ended, if any
	// Hold says how long an owner may take to return. It is nil in a search for a user, which skips the owners that do not respond
	// promptly. That may give a user sessions on several engines, so the one that was used last wins.
	Hold  func(peer.EngineID) peers.Hold
	Limit time.Duration // with Hold: the search fails after this long

	began time.Time
}

// Former is the engine that a returning user had before, and that may still have their work. The zero value stands for a new user.
type Former struct {
	Engine peer.EngineID
	Trace  session.TraceState // session.TraceReplaced if the new session replaces one that is still open, and otherwise empty

	// UnlessOverloaded sends the user elsewhere if the engine is saturated or failing. It is set if the engine was found by a user name,
	// because all the people who share an account would otherwise pile up there.
	UnlessOverloaded bool
	// IsUnconfirmed means that the request names the engine, but no node has a record that the user was there. The session then counts
	// as new, so the engine refuses it if it is full or draining.
	IsUnconfirmed bool
}

// FormerOf returns the engine that a search has found, if its node says that it would accept the user again. f may be nil.
func FormerOf(f *session.Found) Former {
	if f == nil || !f.Accepts {
		return Former{}
	}
	return Former{Engine: f.Engine}
}

// returnsToFormer reports whether the session opens on w.Former, instead of being placed by load. It does not check the engine's health
// and state: the engine's own node has just reported them, and gossip may still be behind.
func (lb *Balancer) returnsToFormer(w Request) bool {
	dir, e := lb.cfg.Directory(), w.Former.Engine
	if e == "" || dir == nil || !w.App.Has(e) || slices.Contains(w.Exclude, e) {
		return false
	}

	cs := slices.DeleteFunc(append(lb.Engines(dir, w.App, w.Filter.Document), dir.Unreported...), func(c placement.Candidate) bool {
		overloaded := c.Load.Usage.Saturated || c.Load.Usage.Failures == peer.FailuresConfirmed
		return !dir.Routes.Same(c.Engine, e) || w.Former.UnlessOverloaded && overloaded
	})
	if len(cs) > 0 && lb.cfg.Rules != nil && w.Former.Trace != session.TraceReplaced { // Rules do not move an open session.
		cs, _ = lb.cfg.Rules.Narrow(w.Filter, cs)
	}
	return len(cs) > 0
}

// Find returns the trace whose session opened last, or nil if there is none. Unless that session is open, it first waits out the hold
// of every owner that does not respond, because that owner may have a later one.
func (lb *Balancer) Find(ctx context.Context, s Search) (*session.Found, *page.Problem) {
	s.began = lb.cfg.Now()
	avoided := lb.avoidedRoutes(lb.cfg.Directory(), s) // gather skips these, and gossip may report their return meanwhile
	all, pr := lb.gather(ctx, s)
	if pr != nil {
		return nil, pr
	}

	dir := lb.cfg.Directory()
	if !slices.ContainsFunc(all, func(f *session.Found) bool { return f.Accepts }) {
		avoided = append(avoided, lb.avoidedRoutes(dir, s)...)
		all = append(all, lb.askAvoided(ctx, avoided, s)...)
	}
	return s.choose(dir, all), nil
}

// gather returns the traces that the owners report.
func (lb *Balancer) gather(ctx context.Context, s Search) (all []*session.Found, _ *page.Problem) {
	answered := map[peer.ID]bool{}
	for {
		dir := lb.cfg.Directory()
		if dir == nil {
			return nil, page.NotReady
		}
		missing := lb.owners(dir, s, answered)
		switch {
		case len(missing) == 0:
			return all, nil
		case s.Hold != nil && lb.cfg.Now().Sub(s.began) > s.Limit:
			return nil, page.OwnerUnreachable
		}
		all = lb.askOwners(ctx, dir, s, missing, answered, all)
		missing = slices.DeleteFunc(missing, func(node peer.ID) bool { return answered[node] })
		if len(missing) == 0 || !s.needsMore(dir, all) {
			return all, nil
		}
		for _, node := range missing {
			if !dir.Departed(node) {
				lb.cfg.Peers.Check(node) // only a failed check ends a hold
			}
		}
		select {
		case <-time.After(searchPause):
		case <-ctx.Done():
			return nil, page.OwnerUnreachable
		case <-lb.ctx.Done():
			return nil, page.OwnerUnreachable
		}
	}
}

// owners returns the nodes whose responses a search still needs.
func (lb *Balancer) owners(dir *peers.Directory, s Search, answered map[peer.ID]bool) []peer.ID {
	var out []peer.ID
	for _, cs := range [][]placement.Candidate{dir.Engines, dir.Unreported} {
		for i := range cs {
			e, node := cs[i].Engine, cs[i].Engine.Node()
			switch {
			case !s.App.Has(e), slices.Contains(s.Exclude, e):
			case cs[i].Shared:
				out = append(out, lb.keepers(dir, s, dir.Routes[e.Name()], answered)...)
			case answered[node], s.Only != nil && !s.Only(node):
			case s.Hold == nil && lb.cfg.Peers.IsLost(dir, node), s.Hold != nil && lb.cfg.Peers.Lapsed(dir, node, s.Hold(e)):
			default:
				out = append(out, node)
			}
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// askOwners queries nodes once, and adds those that respond to answered. It appends their traces to all.
func (lb *Balancer) askOwners(
	ctx context.Context, dir *peers.Directory, s Search, nodes []peer.ID, answered map[peer.ID]bool, all []*session.Found,
) []*session.Found {
	type reply struct {
		node  peer.ID
		found *session.Found
		err   error
	}
	ctx, cancel := context.WithTimeout(ctx, session.CallTimeout)
	defer cancel()
	got, asked := make(chan reply, len(nodes)), 0
	for _, node := range nodes {
		switch reach, _ := lb.cfg.Peers.Reach(node); {
		case node == lb.cfg.Self:
			got <- reply{node, lb.cfg.Owner.Find(s.Name, s.Replace), nil}
		case reach == peers.Unreachable || dir.Departed(node): // checks or gossip will notice its return
			continue
		case !lb.cfg.Go(func() {
			r, err := lb.queryOrRelay(ctx, node, Query{Trace: s.Name[:], Replace: s.Replace})
			got <- reply{node, cmp.Or(r, &queryResponse{}).Found, err}
		}):
			continue
		}
		asked++
	}
	grace := time.NewTimer(searchGrace * s.App.Place.AskTimeout)
	defer grace.Stop()
	for late := false; asked > 0 && (!late || s.needsMore(dir, all)); {
		select {
		case r := <-got:
			if asked--; r.err != nil || s.awaitsStart(r.found, lb.cfg.Now()) {
				continue
			}
			answered[r.node] = true
			if r.found != nil {
				all = append(all, r.found)
			}
		case <-grace.C:
			late = true
		case <-ctx.Done():
			return all
		}
	}
	return all
}

// needsMore reports whether the search must wait for further owners, given the traces so far.
func (s *Search) needsMore(dir *peers.Directory, all []*session.Found) bool {
	best := s.choose(dir, all)
	return s.Hold != nil && (best == nil || !best.Open)
}

// choose returns the result of the search among the traces that owners have reported, or nil.
func (s *Search) choose(dir *peers.Directory, all []*session.Found) (best *session.Found) {
	for _, f := range all {
		superseded := slices.ContainsFunc(all, func(other *session.Found) bool {
			return dir.Routes.Same(f.Engine, other.Engine) && knowsBetter(other, f)
		})
		if !superseded && s.mayFollow(dir, f) {
			best = latest(best, f, s.Hold == nil)
		}
	}
	return best
}

// mayFollow reports whether a trace can be the result of the search.
func (s *Search) mayFollow(dir *peers.Directory, f *session.Found) bool {
	if !s.App.Has(f.Engine) || slices.Contains(s.Exclude, f.Engine) {
		return false
	}
	if forUser := s.Hold == nil; !forUser {
		return true
	}
	// If each browser of a shared account followed the one before it, a drain would never end.
	owner := dir.Nodes[f.Engine.Node()]
	nodeEmpties := owner.State == peer.StateDraining && !owner.Restarting
	emptying := dir.Draining[f.Engine] || nodeEmpties && !dir.Routes.Has(f.Engine.Name())
	prolongsDrain := f.Open && emptying
	return !f.ManyDevices && !prolongsDrain
}

// awaitsStart reports whether the search must ask again for a trace whose owner is still starting. f may be nil.
func (s *Search) awaitsStart(f *session.Found, now time.Time) bool {
	return f != nil && f.Starting && !f.Open && (s.Hold == nil || now.Sub(s.began) < s.Hold(f.Engine).For)
}

// latest returns the trace whose session opened later, on which all doors agree, or with byUse the one used later. a may be nil.
func latest(a, b *session.Found, byUse bool) *session.Found {
	switch {
	case a == nil, byUse && !a.Accepts: // a user may also have work on the other engine
		return b
	case byUse && !b.Accepts:
		return a
	}
	order := cmp.Compare(a.Opened, b.Opened)
	if byUse {
		order = cmp.Compare(a.Used, b.Used)
	}
	if cmp.Or(order, cmp.Compare(a.Engine, b.Engine)) < 0 {
		return b
	}
	return a
}

// PlaceKey returns the open session of the client key w.Session, or places a new one. It sets s.Name itself.
//
// A new session goes to w.Former, or is placed by load.
func (lb *Balancer) PlaceKey(ctx context.Context, w Request, s Search) (Binding, *page.Problem) {
	key := w.Session
	lb.keys.put(key, keySession{})
	s.Name = affinity.OfSession(key)
	f, pr := lb.Find(ctx, s)
	if pr != nil {
		return Binding{}, pr
	}
	// The routes of a shared engine may disagree for a moment. If one has refused the session, following the other would end there again.
	disputed := f != nil && f.Engine.Name() == s.EndedOn.Name() && lb.cfg.Directory().Routes.Has(f.Engine.Name())
	if f != nil && f.Open && !disputed {
		found := keySession{key, f.Engine}
		if linked, err := session.ParseID(f.Session); err == nil {
			found.session = linked
		}
		lb.keys.put(key, found)
		return found.binding(key), nil
	}
	w.byLoad = true
	if f != nil {
		w.Former = FormerOf(f)
	}
	b, pr := lb.Place(ctx, w)
	b.Key = key
	return b, pr
}

// KnownKey returns the session that PlaceKey has found for a key within the last minute. Its owner refuses it if it has ended since.
func (lb *Balancer) KnownKey(key session.ID) (Binding, bool) {
	s := lb.keys.get(key)
	return s.binding(key), s.engine != ""
}

const (
	maxKnownKeys = 1 << 16
	// keyMemory limits how long doors disagree about a key after a partition has split it.
	keyMemory = time.Minute
)

type keySession struct {
	session session.ID
	engine  peer.EngineID
}

func (s keySession) binding(key session.ID) Binding {
	return Binding{Session: s.session, Engine: s.engine, Open: session.OpenKey, Trace: session.TraceOpen, Key: key}
}

// keyCache holds the open sessions of client keys, in two generations so that expiry needs no scan. The zero value is ready to use.
type keyCache struct {
	mu         sync.RWMutex
	young, old map[session.ID]keySession
	turned     time.Time
}

func (c *keyCache) get(key session.ID) keySession {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return cmp.Or(c.young[key], c.old[key])
}

// put remembers a key's session if there is room. The zero value forgets it.
func (c *keyCache) put(key session.ID, s keySession) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.old, key)
	delete(c.young, key)
	if s.engine == "" || len(c.young)+len(c.old) >= maxKnownKeys {
		return
	}
	if c.young == nil {
		c.young = map[session.ID]keySession{}
	}
	c.young[key] = s
}

func (c *keyCache) sweep(now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if now.Sub(c.turned) >= keyMemory/2 {
		c.young, c.old, c.turned = nil, c.young, now
	}
}
