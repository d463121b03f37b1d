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
	// Apps returns the documents, and those among them that should run even without users, if this is usher's own engine for apps.
	Apps() (all, kept []string, ok bool)
	// DeadFor returns how long the engine has been refusing connections, or zero.
	DeadFor() time.Duration
	// Stop stops an app once it is at rest and its new requests are held. It reports whether they should rather be admitted for now.
	Stop(ctx context.Context, app string, held bool) (serves, done bool)
	// Start lets an app start the processes that it should have without users.
	Start(ctx context.Context, app string)
	// Repair gives the agent access to all files in an app's data folder.
	Repair(ctx context.Context, app string)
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
func (h *Homes) Run(ctx context.Context, sessions Sessions, engines func() []Engine, serving Serving) error {
	return h.every(ctx, func(v fsm.View) {
		listed, open := time.Now(), sessions.Documents()
		for _, name := range open {
			h.keep(ctx, sessions, name)
		}
		displace := func(d document) {
			for _, name := range open {
				if other, _ := locate(v, name); other.key() == d.key() {
					sessions.Displace(ctx, name, false)
				}
			}
		}
		for _, l := range v.OneWriters() {
			for _, name := range h.files.Written(l.Library) {
				_ = h.claim(ctx, document{l.Library, name}) // On failure, the library warns of the unpublished file.
			}
		}

		takesNoSessions := func(e peer.EngineLoad) bool {
			return e.Health != peer.Healthy || v.EngineWish(peer.MakeEngineID(h.node.Self, e.Name)).State != peer.StateActive
		}
		idle := keepFor
		if !h.isActive(v) || slices.ContainsFunc(sessions.Loads(), takesNoSessions) {
			idle = keepForLeaving
		}
		draining, running := h.tendEngines(ctx, engines(), serving, displace)
		for _, row := range v.HomesOn(h.node.Self) {
			d := document{row.Library, row.Document}
			if h.renew(ctx, d, running[d.key()]) {
				h.markJournal(ctx, d)
				h.review(ctx, d, listed.Add(-idle), draining, displace)
			}
		}
		h.mu.Lock()
		defer h.mu.Unlock()
		h.forgetRefusals()
		maps.DeleteFunc(h.holds, func(k key, o *hold) bool {
			isIdle := !o.changing && o.requests == 0
			return isIdle && !h.node.View().Home(k.library, k.name).IsAt(h.node.Self)
		})
	})
}

// tendEngines tends the apps, and unloads the documents whose home is another node, because an open file would not get its new versions.
// draining lists the engines that are not active, or all engines if this node is not active. running is true for the documents that an
// active engine has loaded.
func (h *Homes) tendEngines(
	ctx context.Context, engines []Engine, serving Serving, displace func(document),
) (draining []Engine, running map[key]bool) {
	running, apps, runsApps := map[key]bool{}, map[key]app{}, false
	for _, e := range engines {
		v := h.node.View()
		id := peer.MakeEngineID(h.node.Self, e.Name())
		nodeStays := h.isActive(v) || h.keepsRunning(v, e)
		stays := nodeStays && v.EngineWish(id).State == peer.StateActive
		if !stays {
			draining = append(draining, e)
		}
		if all, kept, ok := e.Apps(); ok {
			runsApps = true
			for _, name := range slices.Concat(h.pausedNames(), e.Running(), all) { // The engine no longer lists an app that was removed.
				if d, ok := locate(v, name); ok {
					engines := serving(name)
					if e.DeadFor() >= lostAfter { // No version starts here either.
						engines[id] = false
					}
					apps[d.key()] = app{d, e, name, slices.Contains(kept, name), stays, isBetterElsewhere(v, d.library, id, engines)}
				}
			}
		}
		for _, name := range e.Running() { // Other engines, and those of earlier releases, take no lock.
			v := h.node.View()
			if d, ok := locate(v, name); ok {
				running[d.key()] = running[d.key()] || stays
				if h.isElsewhere(v.Home(d.library, d.name)) {
					e.Unload(ctx, name)
				}
			}
		}
	}
	h.mu.Lock()
	h.apps, h.runsApps = apps, runsApps
	h.mu.Unlock()
	for _, a := range apps {
		h.tendApp(ctx, a, displace)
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

// renew makes sure that this process has claimed a home that the state assigns to this node, and reports whether it has.
func (h *Homes) renew(ctx context.Context, d document, running bool) bool {
	v := h.node.View()
	row := v.Home(d.library, d.name)
	if row == nil || row.Node != h.node.Self {
		return false
	}
	h.mu.Lock()
	o := h.holdOf(d)
	paused := row.IsPaused() && h.halts(d) && !h.leaving

	// The drain or the pause is over, or the app cannot move. Force a new claim, which cancels the handover.
	isHandingOver := row.Next != "" && !paused
	shouldStay := h.isActive(v) || row.IsPaused() || o.obstacle != ""
	if isHandingOver && shouldStay {
		o.claimed = 0
	}
	// A running app keeps the home in use even without users, because it may save data at its exit, which only the home can publish.
	if running && o.ready {
		o.used = time.Now()
	}
	h.mu.Unlock()
	return !paused && h.claim(ctx, d) == nil
}

// markJournal records in an app's home whether a takeover would lose the changes in a database's journal.
func (h *Homes) markJournal(ctx context.Context, d document) {
	h.mu.Lock()
	_, isApp := h.apps[d.key()]
	h.mu.Unlock()

	v, activity := h.node.View(), h.files.Observe(d.library, d.name)
	row := v.Home(d.library, d.name)
	isOutdated := row != nil && activity.Scanned && row.Unpublished != activity.Journal
	isAllowed := isApp || !activity.Journal // Only an app waits for its journal, but any mark may be cleared.
	if !isOutdated || !isAllowed {
		return
	}
	_, _ = h.propose(ctx, &fsm.MarkHome{HomeRequest: h.request(d, row), Unpublished: activity.Journal}) // It is retried in a second.
}

// review releases a home if its document has not been used since the given time and its files are closed and published. For an app
// that must stop, it first waits for the engine, and then ends the sessions.
func (h *Homes) review(ctx context.Context, d document, since time.Time, stop []Engine, displace func(document)) {
	v, activity := h.node.View(), h.files.Observe(d.library, d.name)
	row := v.Home(d.library, d.name)
	h.mu.Lock()
	o := h.holdOf(d)
	halts := h.halts(d) || h.givesWay(d)
	a, isApp := h.apps[d.key()]
	if h.leaving { // The app cannot go on serving, so publish all that can be.
		activity.Obstacle = ""
	}
	mustStop := isApp && (halts || !a.stays)
	o.check(mustStop, activity, cmp.Or(v.Node(h.node.Self), &fsm.Node{}).Modified)
	switch {
	case o.obstacle != "":
		stop, halts = nil, false
	case isApp && halts:
		stop = []Engine{a.engine}
	}
	finishes := o.obstacle == "" && h.isFinishing(d)
	h.mu.Unlock()
	if finishes {
		return
	}

	if halts {
		displace(d)
	}
	h.mu.Lock()
	isBusy := o.changing || o.requests > 0
	wasJustUsed := !halts && o.used.After(since)
	keepsProcess := activity.Locked && len(stop) == 0
	inUse := isBusy || wasJustUsed || keepsProcess
	awaitsFiles := !halts && !o.ready && time.Since(o.used) < keepFor
	isClaimed := row != nil && o.claimed == row.Fence
	if inUse || awaitsFiles || !isClaimed {
		h.mu.Unlock()
		return
	}
	o.changing = true
	ready := o.ready
	pauses := halts && h.halts(d) && !h.leaving
	h.mu.Unlock()
	done := h.closeFiles(ctx, d, o, ready, stop)
	if done && pauses {
		_, _ = h.propose(ctx, &fsm.HandOverHome{HomeRequest: h.request(d, row), To: h.node.Self}) // On failure, it is retried in a second.
	} else if done {
		if _, err := h.propose(ctx, &fsm.ReleaseHome{HomeRequest: h.request(d, row)}); err == nil {
			h.node.Log.Info().Str("document", d.name).Msg("this node is no longer the home of a document")
		}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	// Forget the claim even if the command timed out, because it may still take effect unless a new claim comes first.
	if o.changing = false; done {
		o.claimed = 0
	}
}

// closeFiles unloads a document from some engines, and reports whether its files are closed and published. An app may keep its database
// open for as long as it runs, or save its data only when it exits. The caller has set o.changing, so no request can start the app.
func (h *Homes) closeFiles(ctx context.Context, d document, o *hold, ready bool, stop []Engine) bool {
	busy := slices.ContainsFunc(stop, func(e Engine) bool { return e.Unload(ctx, d.name) })
	activity := h.files.Observe(d.library, d.name)
	if busy || activity.Locked {
		return false
	}
	is, err := h.files.Inspect(d.library, d.name)
	// A ready home is released only once its files are current. Just after this node has published a file, the file is not current yet,
	// and Unsettled would miss further changes to it.
	isSettled := err == nil && is.Unsettled == ""
	if isSettled && (is.Current || !ready) {
		return true
	}
	h.mu.Lock()
	_, isApp := h.apps[d.key()]
	if isApp = isApp && len(stop) > 0; isApp {
		o.await(cmp.Or(is.Unsettled, d.name), activity.Sending, time.Now())
	}
	h.mu.Unlock()
	if isApp {
		h.files.Hurry(d.library, d.name)
	}
	return false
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
				mayBeLost := n != "" && !row.Lost && !v.Awaits(row, n)
				if !mayBeLost {
					continue
				}

				isDown := n != h.node.Self && down(n)
				if isDown || v.Carrier(row.Library, n) == nil {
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
