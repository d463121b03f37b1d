package door

import (
	"context"
	"errors"
	"net/http"
	"slices"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/door/circuit"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/recovery"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

func (d *Door) newRecovery() *recovery.Service {
	return recovery.New(d.life.ctx, recovery.Config{
		Self: d.cfg.Self, Owner: d.owner, Directory: d.cfg.Directory, SignOuts: d.signOuts, Call: d.peers.Call,
		Limits:    func(engine string) session.Limits { return d.settings().limitsOf(engine) },
		Reachable: func(id peer.ID) bool { r, _ := d.peers.Reach(id); return r == peers.Reachable },
		Go:        d.spawn, Now: d.cfg.Now, Log: d.log,
	})
}

// SessionState reports on the saved state of a local session. It returns nil if the session's application does not use recovery.
func (d *Door) SessionState(s session.Info) *api.SessionState {
	return d.recovery.Describe(s.ID, s.Engine.Name())
}

// restoreState waits until the engine has the state of a moved session. h is the request's header. On failure it ends the lease.
func (d *Door) restoreState(ctx context.Context, l *session.Lease, c session.Claim, set *Settings, h http.Header) *session.Failure {
	if set.Session.SaveEvery == 0 {
		return nil
	}
	if st := d.owner.StatusOf(l.Session); !st.AwaitsState && st.User == c.User {
		return nil
	}
	switch err := d.recovery.Restore(ctx, l.Session, c, set.userFields(h)); {
	case errors.Is(err, recovery.ErrOtherUser):
		l.Fail(circuit.Unclear, circuit.Source{}, false)
		return session.Refuse(session.RefusedOtherUser)
	case err != nil:
		l.Fail(circuit.Unclear, circuit.Source{}, true) // the session stays, because the restore continues
		return &session.Failure{ClientGone: true, Err: err}
	}
	return nil
}

// userFields returns a copy of the headers that name the user.
func (s *Settings) userFields(h http.Header) http.Header {
	user := http.Header{}
	for name, values := range h {
		if n := []byte(name); s.assertsIn(n) || s.User.reads(n) || s.claimsIdentity(n, false) && !isUsherField(name) {
			user[name] = slices.Clone(values)
		}
	}
	return user
}

// watchForRestart keeps q from reaching a restarted engine before the session's state does. An engine can restart between two
// health probes, but no connection survives that. So it is enough to check before each new connection. The fast path needs no
// check, because it never opens one.
func (d *Door) watchForRestart(ctx context.Context, l *session.Lease, c session.Claim, set *Settings, q *upstream.Request) {
	if set.Session.SaveEvery == 0 {
		return
	}
	q.BeforeDial = func() {
		d.recovery.CheckRestart(ctx, l.Engine)
		// Errors are ignored, because the user has already been checked, and the dial notices if ctx is done.
		_ = d.recovery.Restore(ctx, l.Session, c, set.userFields(q.Header))
	}
	// Check before every WebSocket, because a proxy in front of the engine can keep idle connections open across a restart.
	if q.Upgrade {
		q.BeforeDial()
		q.BeforeDial = nil
	}
}

// saveStates saves the states of all sessions before the door stops.
func (d *Door) saveStates(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, session.CallTimeout)
	defer cancel()
	d.recovery.Flush(ctx)
}
