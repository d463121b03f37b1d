package agent

import (
	"context"
	"errors"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/restart"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/library/home"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/wire/resume"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

const drainEvery = time.Second

// drainer completes drains of this node.
type drainer struct {
	*node.Node
	door      *door.Door
	directory func() *peers.Directory
	countDoor func() *api.DoorCount
	restart   *restart.Restarter
	homes     *home.Homes

	admitting atomic.Bool // the node was active before its drain, which has been waiting ever since
}

func (a *Agent) newDrainer(r *running) *drainer {
	d := &drainer{Node: a.node, door: r.door, directory: r.projection.Directory, countDoor: r.backend.countDoor, homes: r.homes}
	d.restart = &restart.Restarter{
		Node: a.node, Boot: a.guard.Boot.Number, Binary: a.opts.Binary, File: filepath.Join(a.cfg.DataDir, datadir.LastRestart),
		Ready: a.ready, Exit: make(chan struct{}), Engines: a.engines.All, Drained: d.drained, Pages: r.backend.streamsToCut,
		Spare: func(ctx context.Context) bool {
			return len(r.store.Status().Voters) <= 2 || r.central.WhyNeeded(ctx, a.node.Self) == ""
		},
	}
	r.backend.awaited, r.backend.obstacle = d.awaited, r.homes.Obstacle
	return d
}

// run enforces the deadline of a drain and reports when a drain is complete, until ctx ends.
func (d *drainer) run(ctx context.Context) error {
	for {
		d.enforceDeadline(ctx)
		d.stillWaits(d.View()) // notices an activation and the end of a drain, even if no user returns at that time
		d.reportDrained(ctx)
		select {
		case <-cadence.Next(drainEvery):
		case <-ctx.Done():
			return nil
		}
	}
}

// drainReportTimeout limits the wait for the cluster to commit the end of a drain.
const drainReportTimeout = 5 * time.Second

// reportDrained notifies the cluster that this node's last session, task run and stream have ended, if the drain has a follow-up
// action. Only the node itself knows when that is. A failed report is retried at the next check.
func (d *drainer) reportDrained(ctx context.Context) {
	v := d.View()
	n, drain := v.Node(d.Self), v.Drain(d.Self)
	d.countDoor() // this also advances the door's part of a drain that has no follow-up action
	switch {
	case n == nil || drain == nil || n.State != peer.StateDraining || !d.drained(v, drain.Created):
		return
		// Task runs delay the end of a drain only until its deadline.
	case len(v.RunsOn(d.Self)) > 0 && (n.StateUntil == 0 || d.Now().Before(n.StateUntil.Time())):
		return
	}
	ctx, cancel := context.WithTimeout(ctx, drainReportTimeout)
	defer cancel()
	if _, err := d.Propose(ctx, &fsm.EndDrain{ID: d.Self, Drain: drain.Created}); err != nil {
		d.Log.Debug().Err(err).Msg("cannot report yet that the node is drained")
		return
	}
	d.Log.Info().Str("state", string(drain.Then)).Msg("the last session has ended; the drain is complete")
}

// drained reports whether no session, home or stream is left that the drain of the given revision waits for.
func (d *drainer) drained(v fsm.View, revision uint64) bool {
	// The door's directory may not reflect the drain yet, so the door could still open sessions.
	if dir := d.directory(); v.Cached() || dir == nil || dir.Revision < revision {
		return false
	}
	return d.countDoor().Wait == 0 && d.homes.MustMove(v) == 0 && d.awaited(v) == 0
}

// closedTabAfter is how long a session must be idle after its last WebSocket before its tab counts as closed. It allows for a page that
// reconnects.
const closedTabAfter = resume.Grace

// due returns a function that reports whether the drain must end a session now, or nil if nothing is draining, and why. That is so
// after the deadline, and for a closed tab of an application that keeps no work without one.
func (d *drainer) due() (func(session.Info) bool, ending.Reason) {
	v, now := d.View(), d.Now()
	n, applications := v.Node(d.Self), v.Applications()
	if planned := v.Restart(d.Self); n == nil || planned != nil && planned.Boot < d.restart.Boot { // the deadline was for the last start
		return nil, 0
	}
	if d.isOverdue(n) {
		d.restart.NoteDeadline()
		postponed := d.exitAwaitsRun(v)
		return func(s session.Info) bool {
			if postponed && !d.blocksHome(s) { // A home cannot wait, because it admits no new users until it has moved.
				return false
			}
			return !d.keeps(v, s) && !slices.ContainsFunc(s.Documents, d.homes.KeepsSessions)
		}, ending.Drained
	}
	tabsOnly := slices.DeleteFunc(v.EnginesAt(n), func(name string) bool {
		withNode := n.State == peer.StateDraining && !v.IsShared(name)
		draining := withNode || v.EngineWish(peer.MakeEngineID(d.Self, name)).State == peer.StateDraining
		return !draining || !v.For(fsm.OwnerOf(applications, name)).ApplicationKind().WorkEndsWithTab()
	})
	if len(tabsOnly) == 0 {
		return nil, 0
	}
	return func(s session.Info) bool {
		closed := s.HadSocket && s.WebSockets == 0 && s.InFlight == 0 && now.Sub(s.LastSeen) >= closedTabAfter
		if !closed || !slices.Contains(tabsOnly, s.Engine.Name()) {
			return false
		}
		return v.IsShared(s.Engine.Name()) || !d.keeps(v, s)
	}, ending.TabClosed
}

// parallelMoves limits how many sessions move at a time after a drain's deadline.
const parallelMoves = 16

// move tries to move a session to another engine, and logs any failure. It returns true only if the move was refused because the session
// is already being moved.
func (d *drainer) move(ctx context.Context, id session.ID, why ending.Reason) (busy bool) {
	to, err := d.door.ChooseMove(ctx, id, nil)
	if err == nil {
		_, err = d.door.MoveSession(ctx, id, to, why)
	}
	if err != nil {
		d.Log.Info().Str(logs.Session, id.Short()).Err(err).Msg("cannot move a session at the drain's deadline")
	}
	refused, ok := errors.AsType[*door.NotMovedError](err)
	return ok && refused.Busy
}

// enforceDeadline closes the sessions that are due. Their users' next requests open sessions on other nodes.
// Sessions that can take their state along are moved instead.
func (d *drainer) enforceDeadline(ctx context.Context) {
	due, why := d.due()
	if due == nil {
		return
	}
	// busy holds the IDs of the sessions that an operator is moving. Closing them would erase their saved states, so they are left for
	// the next call.
	var busy sync.Map
	for some := range slices.Chunk(d.sessions(due), parallelMoves) {
		var moves sync.WaitGroup
		for _, s := range some {
			if state := d.door.SessionState(s); state != nil && state.Save != api.StateUnsupported {
				moves.Go(func() {
					if d.move(ctx, s.ID, why) {
						busy.Store(s.ID, nil)
					}
				})
			}
		}
		moves.Wait()
		if due, why = d.due(); ctx.Err() != nil || due == nil {
			return
		}
	}
	ended := 0
	for _, s := range d.sessions(due) {
		if _, moving := busy.Load(s.ID); !moving && d.door.CloseSession(s.ID, why) {
			ended++
		}
	}
	if ended > 0 {
		d.Log.Info().Int("sessions", ended).Msg("the drain has ended sessions whose tabs were closed or whose deadline has passed")
	}
}
