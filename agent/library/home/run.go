package home

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	keepFor        = time.Minute     // how long an unused home stays, so that its users find it again after a restart
	keepForLeaving = 2 * time.Second // replaces keepFor on a node that cannot take sessions
	followWithin   = 5 * time.Second // how long after a handover begins the home moves the remaining sessions itself
	// lostAfter is how long a home's node must be down before another node may take over. It is long enough for an agent to restart,
	// because a takeover loses data.
	lostAfter = 30 * time.Second
)

// Sessions are the sessions on this node's engines.
type Sessions interface {
	// Documents returns the documents that have sessions or unfinished requests.
	Documents() []string
	// Displace ends a document's sessions. If move is true, it tries to move them first.
	Displace(ctx context.Context, document string, move bool)
	Loads() []peer.EngineLoad
}

// Engine is a local engine. One that runs documents on demand can close their files.
type Engine interface {
	Name() string
	// Running returns the documents that Unload would close.
	Running() []string
	// Unload closes a document, and reports whether that is still in progress.
	Unload(ctx context.Context, document string) (busy bool)
}

// every calls step once a second while any library has files with one writer, until ctx ends.
func (h *Homes) every(ctx context.Context, step func(fsm.View)) error {
	for ctx.Err() == nil {
		if v := h.node.View(); v.Cached() || !h.Enabled() {
			select {
			case <-v.Newer():
			case <-ctx.Done():
			}
			continue
		}
		step(h.node.View())
		select {
		case <-cadence.Next(time.Second):
		case <-ctx.Done():
		}
	}
	return nil
}

// Run claims the homes of documents that are in use here, releases the others, and ends sessions that belong elsewhere, until ctx ends.
func (h *Homes) Run(ctx context.Context, sessions Sessions, engines func() []Engine) error {
	return h.every(ctx, func(v fsm.View) {
		listed := time.Now()
		for _, name := range sessions.Documents() {
			h.keep(ctx, sessions, name)
		}
		for _, l := range v.OneWriters() {
			for _, name := range h.files.Written(l.Library) {
				_ = h.claim(ctx, document{l.Library, name}) // On failure, the library warns of the unpublished file.
			}
		}
		idle := keepFor
		if !h.isActive(v) || slices.ContainsFunc(sessions.Loads(), func(e peer.EngineLoad) bool {
			return e.Health != peer.Healthy || v.EngineWish(peer.MakeEngineID(h.node.Self, e.Name)).State != peer.StateActive
		}) {
			idle = keepForLeaving
		}
		draining, running := h.tendEngines(ctx, engines())
		for _, row := range v.HomesOn(h.node.Self) {
			d := document{row.Library, row.Document}
			h.review(ctx, d, listed.Add(-idle), draining, running[d.key()])
		}
		h.mu.Lock()
		defer h.mu.Unlock()
		maps.DeleteFunc(h.holds, func(k key, o *hold) bool {
			return !o.changing && o.requests == 0 && !h.node.View().Home(k.library, k.name).IsAt(h.node.Self)
		})
	})
}

// tendEngines unloads the documents whose home is another node, because an open file would not get its new versions. draining lists the
// engines that are not active, or all engines if this node is not active. running is true for the documents that an active engine has
// loaded.
func (h *Homes) tendEngines(ctx context.Context, engines []Engine) (draining []Engine, running map[key]bool) {
	running = map[key]bool{}
	for _, e := range engines {
		v := h.node.View()
		stays := h.isActive(v) && v.EngineWish(peer.MakeEngineID(h.node.Self, e.Name())).State == peer.StateActive
		if !stays {
			draining = append(draining, e)
		}
		for _, name := range e.Running() {
			v := h.node.View()
			if d, ok := locate(v, name); ok {
				running[d.key()] = running[d.key()] || stays
				if row := v.Home(d.library, d.name); row != nil && row.Node != h.node.Self && !row.Lost {
					e.Unload(ctx, name)
				}
			}
		}
	}
	return draining, running
}

// keep handles a document that has sessions on this node. If the document has no home, keep claims it. If the home is here, keep marks it
// as in use, and displaces the sessions once a handover is overdue. If the home is another node, keep ends the sessions, unless that home
// is lost or is moving here.
func (h *Homes) keep(ctx context.Context, sessions Sessions, name string) {
	v := h.node.View()
	d, ok := locate(v, name)
	switch row := v.Home(d.library, d.name); {
	case !ok:
	// The document has sessions but no home, because they were opened before the library's patterns gave it files with one writer.
	case row == nil:
		_ = h.claim(ctx, d) // If the claim fails, it is retried in a second.
	case row.Node == h.node.Self:
		h.mu.Lock()
		o := h.holdOf(d)
		// Sessions count as use only if the files here are current. Otherwise they would keep the home from a node that has the files.
		if o.ready {
			o.used = time.Now()
		}
		if o.moving = cmp.Or(o.moving, time.Now()); row.Next == "" {
			o.moving = time.Time{}
		}
		late := row.Next != "" && time.Since(o.moving) >= followWithin
		h.mu.Unlock()
		if late {
			sessions.Displace(ctx, name, true)
		}
	case row.Next != h.node.Self && !row.Lost: // Another node is the home, so end the sessions here: their writes would be set aside.
		sessions.Displace(ctx, name, false)
	}
}

// review makes sure that this process has claimed a home that the state assigns to this node. It then releases the home if the document
// has not been used since the given time and its files are closed and published.
func (h *Homes) review(ctx context.Context, d document, since time.Time, draining []Engine, running bool) {
	v := h.node.View()
	row := v.Home(d.library, d.name)
	if row == nil || row.Node != h.node.Self {
		return
	}
	h.mu.Lock()
	o := h.holdOf(d)
	// This node is active again, so its drain was canceled. Force a new claim, which cancels the handover.
	if row.Next != "" && h.isActive(v) {
		o.claimed = 0
	}
	h.mu.Unlock()
	if h.claim(ctx, d) != nil {
		return
	}
	h.mu.Lock()
	// A running app keeps the home in use even without users, because it may save data at its exit, which only the home can publish.
	if running && o.ready {
		o.used = time.Now()
	}
	inUse := o.changing || o.requests > 0 || o.used.After(since)
	awaitsFiles := !o.ready && time.Since(o.used) < keepFor
	if inUse || awaitsFiles || o.claimed != row.Fence {
		h.mu.Unlock()
		return
	}
	o.changing = true
	h.mu.Unlock()
	// Unload the document before the release, because an app may keep its database open for as long as it runs, or save its data only when
	// it exits.
	busy := slices.ContainsFunc(draining, func(e Engine) bool { return e.Unload(ctx, d.name) })
	is, err := h.files.Inspect(d.library, d.name)
	// A ready home is released only once its files are current. Just after this node has published a file, the file is not current yet,
	// and Settled would miss further changes to it.
	done := !busy && err == nil && is.Settled && (is.Current || !o.ready)
	if done {
		if _, err := h.propose(ctx, &fsm.ReleaseHome{HomeRequest: h.request(d, row)}); err == nil {
			h.node.Log.Info().Str("document", d.name).Msg("this node is no longer the home of a document")
		}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	// Forget the claim even if the release timed out, because the release may still take effect unless a new claim comes first.
	if o.changing = false; done {
		o.claimed = 0
	}
}

// Lead runs on the leader until ctx ends. It marks as lost the homes of nodes that have been down, or have had no replica of the library,
// for lostAfter, so that other nodes can take over their documents. It measures that time itself, because a leader that was recently cut
// off sees all other nodes as having been down for a long time.
func (h *Homes) Lead(ctx context.Context, down func(peer.ID) bool) error {
	var since map[fsm.LoseHomes]time.Time
	return h.every(ctx, func(v fsm.View) {
		still := map[fsm.LoseHomes]time.Time{}
		for _, row := range v.Homes() {
			for _, n := range []peer.ID{row.Node, row.Next} {
				if n != "" && !row.Lost && (n != h.node.Self && down(n) || v.Carrier(row.Library, n) == nil) {
					c := fsm.LoseHomes{Node: n, Library: row.Library}
					still[c] = cmp.Or(since[c], time.Now())
				}
			}
		}
		since = still
		for c, first := range since {
			if time.Since(first) < lostAfter {
				continue
			}
			if _, err := h.propose(ctx, &c); err == nil {
				delete(since, c)
				h.node.Log.Warn().Str("node", string(c.Node)).Msg("a home node is lost; other nodes may take over its documents")
			}
		}
	})
}
