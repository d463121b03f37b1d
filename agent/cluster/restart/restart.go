// Package restart carries out a planned restart of this node.
//
//	DrainForRestart --> drained --> the engine for apps exits, then the agent --> systemd starts both --> engines healthy --> EndRestart
//
// With fsm.Restart.KeepApps, the engine for apps exits later, when it has no users.
//
// Each step follows from the replicated state, so the restart completes even if the command that requested it has ended. See ADR 0093.
package restart

import (
	"context"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Binary is the program file from which the agent was started.
type Binary interface {
	// Replaced reports whether another file has been installed at its path. It is cheap.
	Replaced() bool
	// Inspect runs the installed file to learn its version, and whether a supervisor could start it with this node's configuration.
	Inspect(context.Context) api.Installation
}

// Restarter completes the planned restarts of one agent. Set its fields before calling any method.
type Restarter struct {
	*node.Node
	Boot    uint64
	Binary  Binary          // nil if the agent is not a process of its own
	File    string          // passes the number of disconnected pages to the next start
	Ready   <-chan struct{} // closed when the agent has reported its start
	Exit    chan struct{}   // Run closes it when the agent must exit
	Engines func() []*engine.Engine
	// Drained reports whether no session, home or stream is left that the drain of the given revision waits for.
	Drained func(v fsm.View, revision uint64) bool
	// Pages counts the WebSockets and streams that an exit would end now.
	Pages func() int
	// Spare reports whether the other voters would have a quorum without this node, or cannot ever have one.
	Spare func(context.Context) bool

	keepsApps atomic.Bool
	leaving   atomic.Bool

	mu      sync.Mutex
	overdue uint64 // the revision of the last restart whose deadline has passed
	pages   int    // the pages that were open then
}

const (
	stepEvery   = time.Second
	callTimeout = 5 * time.Second
	checkEvery  = time.Minute // between checks of an installation that has a problem
	about       = "restart"
)

// Run takes the steps of planned restarts, and warns of a binary that waits for one, until ctx ends or it has closed Exit.
func (r *Restarter) Run(ctx context.Context) error {
	var checkAfter time.Time
	for {
		v := r.View()
		switch planned := v.Restart(r.Self); {
		case planned == nil || v.Cached():
			r.Notices.Clear(about)
			checkAfter = time.Time{}
		case r.Boot > planned.Boot:
			r.finish(ctx, v, planned)
		case planned.Exit && !r.Now().Before(checkAfter) && len(v.RunsOn(r.Self)) == 0 && r.Drained(v, planned.Created) && r.Spare(ctx):
			r.leaving.Store(true) // A run that is claimed from now on does not start, and the next line sees any earlier one.
			isIdle := len(r.View().RunsOn(r.Self)) == 0
			if isIdle && r.prepareExit(ctx, planned) {
				close(r.Exit)
				return nil
			}
			r.leaving.Store(false)
			now := r.View().Restart(r.Self)
			if isIdle && now != nil && now.Created == planned.Created { // Otherwise it was only planned again.
				checkAfter = r.Now().Add(checkEvery)
			}
		}
		r.noteOutdated()
		select {
		case <-cadence.Next(stepEvery):
		case <-ctx.Done():
			return nil
		}
	}
}

// noteOutdated warns of the processes that still wait for a restart.
func (r *Restarter) noteOutdated() {
	if r.Binary != nil && r.Binary.Replaced() {
		r.Notices.Set("outdated binary",
			"this node still runs the binary from before the last installation: run usher node restart --all --keep-apps", r.Now())
	}
	for _, e := range r.Engines() {
		if version := e.Retiring(); version != "" {
			const text = "engine %s still runs version %.64s, and restarts when it has no users: to restart it sooner, run usher node restart"
			r.Notices.Set("outdated engine "+e.Name(), fmt.Sprintf(text, e.Name(), version), r.Now())
		}
	}
}

// Leaving reports whether the agent is about to exit, and so must start no run.
func (r *Restarter) Leaving() bool { return r.leaving.Load() }

// KeepsApps reports whether the agent is exiting for a restart during which its apps keep running.
func (r *Restarter) KeepsApps() bool { return r.keepsApps.Load() }

// finish returns the node to its previous state once its engines are healthy, except for those that an operator has drained.
func (r *Restarter) finish(ctx context.Context, v fsm.View, planned *fsm.Restart) {
	select {
	case <-r.Ready:
	default:
		return
	}
	for _, e := range r.Engines() {
		if e.Config().Shared { // It has not restarted, and one dead server would block the restarts of all nodes.
			continue
		}
		health, _ := e.Health()
		if health != peer.Healthy && v.EngineWish(peer.MakeEngineID(r.Self, e.Name())).State == peer.StateActive {
			return
		}
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if _, err := r.Propose(ctx, &fsm.EndRestart{ID: r.Self, Restart: planned.Created}); err != nil {
		r.Log.Debug().Err(err).Msg("cannot report yet that the restart is complete")
	}
}

// prepareExit does what must precede the agent's exit, and reports whether it may exit. The installation is checked again, because it may
// have changed during the drain.
func (r *Restarter) prepareExit(ctx context.Context, planned *fsm.Restart) bool {
	if problem := r.Installation(ctx).Problem; problem != "" {
		r.Notices.Keep(about, "this node is drained, but cannot restart: "+problem, r.Now())
		return false
	}
	if now := r.View().Restart(r.Self); now == nil || now.Created != planned.Created {
		return false
	}
	if err := os.WriteFile(r.File, fmt.Appendf(nil, "%d %d\n", r.Boot, r.disconnected(planned)), 0o600); err != nil {
		r.Log.Warn().Err(err).Msg("cannot record how many pages the restart disconnects")
	}
	exit := (*engine.Engine).Exit
	r.keepsApps.Store(planned.KeepApps)
	if planned.KeepApps {
		exit = (*engine.Engine).Retire
	}
	for _, e := range slices.DeleteFunc(r.Engines(), func(e *engine.Engine) bool { return !e.RunsApps() }) {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		if err := exit(e, ctx); err != nil {
			r.Log.Warn().Err(err).Str(logs.Engine, e.Name()).Msg("the engine for apps keeps running; restart it yourself")
		}
		cancel()
	}
	r.Log.Info().Msg("the node is drained; exiting for the planned restart")
	return true
}

// Installation describes what a restart of this node would start.
func (r *Restarter) Installation(ctx context.Context) api.Installation {
	if r.Binary == nil {
		return api.Installation{Problem: "its agent is not a process of its own"}
	}
	out := r.Binary.Inspect(ctx)
	out.Outdated = r.Binary.Replaced()
	if c := r.View().Cluster(); out.Problem == "" && c != nil && out.FeatureLevel < c.FeatureLevel {
		out.Problem = fmt.Sprintf("the installed version %s is too old for the cluster's feature level %d", out.Version, c.FeatureLevel)
	}
	var boot uint64
	var pages int
	b, _ := durable.ReadFile(r.File, 64) // without the file, nothing is known about the last exit
	if _, err := fmt.Sscan(string(b), &boot, &pages); err == nil && boot+1 == r.Boot {
		out.Disconnected = pages
	}
	return out
}

// NoteDeadline must be called before sessions are ended at the deadline of a drain, so that their pages are counted.
func (r *Restarter) NoteDeadline() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if planned := r.View().Restart(r.Self); planned != nil && planned.Created != r.overdue {
		r.overdue, r.pages = planned.Created, r.Pages()
	}
}

// disconnected returns the number of pages that the restart has disconnected or is about to.
func (r *Restarter) disconnected(planned *fsm.Restart) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	if planned.Created == r.overdue {
		return max(r.pages, r.Pages())
	}
	return r.Pages()
}
