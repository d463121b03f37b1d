package home

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/library"
)

// An app is a document that usher's own engine runs as processes. The engine starts its first process only for a call that has passed
// Enter, and holds the app's lock until the last one has exited. A drain, a stop of the agent and a pause all take the same steps:
//
//	can the files be published? -> stop the app -> end its sessions -> the lock is free -> publish -> release the home, or pause it
//
// If a step fails, the app serves again, and the hold has an obstacle. See ADR 0096.

const (
	publishWithin = 20 * time.Second // how long a stopped app's files may stay unpublished without an attempt to send them
	pauseLasts    = 15 * time.Second // after the last call of Pause
	quorumWithin  = 5 * time.Second  // how long Leave waits for an election

	// StopWithin is enough for an app to exit, which may take 5 minutes, and for its files to be published.
	StopWithin = 6 * time.Minute
)

// app is an app of a local engine that needs a home.
type app struct {
	document
	engine Engine
	listed string // its name in the engine
	keeps  bool   // it should run even without users
	stays  bool   // its node and engine are active

	betterElsewhere bool // see isBetterElsewhere
}

// move is the progress of stopping an app for a drain, a stop of the agent or a pause. Homes.mu guards it.
type move struct {
	paused   time.Time // until when the app must not run
	stopped  time.Time // since when the app has been stopped without progress in publishing
	failure  string    // why the last attempt has failed after stopping the app; it is not repeated, because each one interrupts users
	obstacle string    // why the app serves although it should stop
	state    uint64    // the revision of the node's row for which failure and obstacle hold, so that a new drain tries again
}

// tendApp starts, stops or repairs an app as necessary.
func (h *Homes) tendApp(ctx context.Context, a app, displace func(document)) {
	is, row := h.files.Observe(a.library, a.name), h.node.View().Home(a.library, a.name)
	if is.Denied {
		a.engine.Repair(ctx, a.listed)
	}
	h.advanceFinish(ctx, a, is.Obstacle)

	switch elsewhere := h.isElsewhere(row); {
	case is.Awaited: // The process has outdated data. What it saves at its exit is set aside.
		h.mu.Lock()
		h.holdOf(a.document).ready = false
		h.mu.Unlock()
		displace(a.document)
		a.engine.Unload(ctx, a.listed)
	case is.Locked && elsewhere:
		a.engine.Unload(ctx, a.listed)
	case is.Locked && row == nil:
		// The claim succeeds only if the files are current. So are those that the process has read, because its lock has kept out others.
		_ = h.claim(ctx, a.document) // On failure, it is retried in a second.
	case !is.Locked && !elsewhere && a.keeps && (a.stays || h.IsStuck(a.listed)):
		if leave, err := h.Enter(ctx, a.listed, false); err == nil && leave != nil {
			a.engine.Start(ctx, a.listed)
			leave()
		}
	}
}

// halts reports whether a document is an app that must stop even if it has users. The caller holds h.mu.
func (h *Homes) halts(d document) bool {
	_, isApp := h.apps[d.key()]
	o := h.holds[d.key()]
	return isApp && h.leaving || o != nil && time.Now().Before(o.paused)
}

// check updates the obstacle of an app's move. state is the revision of this node's row.
func (m *move) check(moves bool, is library.Activity, state uint64) {
	if !moves || state != m.state {
		*m = move{paused: m.paused, state: state}
	}
	if !m.stopped.IsZero() {
		m.failure = cmp.Or(m.failure, is.Obstacle)
	}
	if moves {
		m.obstacle = cmp.Or(is.Obstacle, m.failure)
	}
	if is.Locked || m.obstacle != "" {
		m.stopped = time.Time{}
	}
}

// await records that an app has been stopped, and that a file is not published yet.
func (m *move) await(file string, sending bool, now time.Time) {
	if m.stopped.IsZero() || sending {
		m.stopped = now
	} else if now.Sub(m.stopped) >= publishWithin {
		m.failure = fmt.Sprintf("%.80q is still open or unpublished %s after the app has stopped", file, publishWithin)
	}
}

// obstacleOf returns why a document's home cannot move, or "". The caller holds h.mu.
func (h *Homes) obstacleOf(d document) string {
	if o, self := h.holds[d.key()], h.node.View().Node(h.node.Self); o != nil && self != nil && o.state == self.Modified {
		return o.obstacle
	}
	return ""
}

// IsStuck reports whether a document is an app that stays on this node during a drain, because its files cannot be published.
func (h *Homes) IsStuck(name string) bool {
	d, _ := locate(h.node.View(), name)
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.obstacleOf(d) != ""
}

// Obstacle names an app for which IsStuck is true, and gives the reason. It returns "" if there is none.
func (h *Homes) Obstacle() string {
	rows := h.node.View().HomesOn(h.node.Self)
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, row := range rows {
		if why := h.obstacleOf(document{row.Library, row.Document}); why != "" {
			return "app " + row.Document + " cannot move, because " + why
		}
	}
	return ""
}

// Leave stops the apps whose home is this node, and waits until Run has published their files and released their homes. It returns early
// if that is impossible, with the apps that are left. The node accepts no request for an app afterward.
func (h *Homes) Leave(ctx context.Context, hasQuorum func() bool) (left []string) {
	h.mu.Lock()
	h.leaving = true
	for _, o := range h.holds {
		o.move = move{}
	}
	h.mu.Unlock()
	for quorumAt := time.Now(); ; left = nil {
		waits := false
		for _, row := range h.node.View().HomesOn(h.node.Self) {
			// An agent that has just started may not know its engine's apps yet.
			d, locked := document{row.Library, row.Document}, h.files.Observe(row.Library, row.Document).Locked
			h.mu.Lock()
			if h.halts(d) || locked {
				left, waits = append(left, row.Document), waits || h.obstacleOf(d) == ""
			}
			h.mu.Unlock()
		}
		if hasQuorum() {
			quorumAt = time.Now()
		}
		if !waits || time.Since(quorumAt) >= quorumWithin || cadence.Sleep(ctx, 100*time.Millisecond) != nil {
			return left
		}
	}
}

// ErrNoApp means that a document's home has no engine for apps, so its files stay in use until its sessions end.
var ErrNoApp = errors.New("the document is not an app")

// Pause stops an app whose home is this node, and publishes its files, so that a person can change them. It returns true once that is
// done. Call it again every few seconds for as long as the app must wait, and then call Resume. It fails if the files cannot be published.
func (h *Homes) Pause(library uint64, name string) (done bool, _ error) {
	d, row, is := document{library, name}, h.node.View().Home(library, name), h.files.Observe(library, name)
	h.mu.Lock()
	defer h.mu.Unlock()
	if !row.IsAt(h.node.Self) {
		return false, nil
	} else if !h.runsApps {
		return false, ErrNoApp
	}
	o := h.holdOf(d)
	if !time.Now().Before(o.paused) {
		o.move = move{}
		o.finish = finish{}
	}
	if why := cmp.Or(is.Obstacle, o.obstacle); why != "" {
		o.paused = time.Time{}
		return false, errors.New(why)
	}
	o.paused = time.Now().Add(pauseLasts)
	return row.IsPaused() && !o.changing, nil
}

func (h *Homes) pausedNames() (names []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for k, o := range h.holds {
		if row := h.node.View().Home(k.library, k.name); row != nil && time.Now().Before(o.paused) {
			names = append(names, row.Document)
		}
	}
	return names
}

// Resume ends a pause.
func (h *Homes) Resume(library uint64, name string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if o := h.holds[document{library, name}.key()]; o != nil {
		o.paused = time.Time{}
	}
}
