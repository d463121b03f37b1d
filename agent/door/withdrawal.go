package door

import (
	"context"
	"time"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/fsm/peer"
)

// If an owner gets no response when it moves a session, it keeps the session and withdraws the attempt, because the other agent may
// have opened the session or may still do so. The same fault can also block the withdrawal, so it is retried, and attempts and
// withdrawals may arrive in any order. Attempts are therefore numbered, and the other agent obeys only the highest number it has
// seen.

const (
	// withdrawFor is how long a withdrawal is retried. By then the stray session has expired, unless the idle timeout is longer.
	withdrawFor = time.Hour
)

// withdraw tells the target engine's agent that the session stays here. It waits for the first try, so that a listing right
// afterward shows the session only once.
func (d *Door) withdraw(here *session.LocalEngine, there peer.EngineID, c session.Claim) {
	told := func() bool {
		ctx, cancel := context.WithTimeout(d.life.ctx, session.CallTimeout)
		defer cancel()
		if err := d.balancer.Withdraw(ctx, c.Session, there, c.Attempt); err != nil {
			d.log.Debug().Str(logs.Peer, string(there.Node())).Err(err).Msg("cannot withdraw a session move")
			return false
		}
		if now, moving := d.leavers.Load(c.Session); (!moving || now == c.Attempt) && d.owner.IsOn(c.Session, here) {
			// Reclaim the seat, which may have moved to the other node. If that fails, the session continues without one.
			_ = d.owner.Admit(ctx, here, c, false)
		}
		return true
	}
	if told() {
		return
	}
	d.spawn(func() {
		ctx, cancel := context.WithTimeout(d.life.ctx, withdrawFor)
		defer cancel()
		for {
			select {
			case <-ctx.Done():
				if d.life.ctx.Err() == nil {
					d.log.Warn().Str(logs.Peer, d.nodeName(there.Node())).Msg("gave up withdrawing a session move: the other agent may list the session until it expires")
				}
				return
			case <-time.After(peers.MaxCheckDelay):
			}
			if told() {
				return
			}
		}
	})
}
