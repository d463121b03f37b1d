package door

import (
	"context"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/fsm/peer"
)

// If an owner gets no response when it moves a session, it keeps the session and withdraws the attempt, because the other agent may
// have opened the session or may still do so. The same fault can also block the withdrawal, so it is retried, and attempts and
// withdrawals may arrive in any order. Attempts are therefore numbered, and the other agent obeys only the highest number it has
// seen.

// moveAttempt numbers an agent's attempts to move a session for an operator. Later attempts have greater numbers. 0 means none.
type moveAttempt int64

const (
	// withdrawFor is how long a withdrawal is retried. By then the stray session has expired, unless the idle timeout is longer.
	withdrawFor = time.Hour

	// maxLastAttempts limits how many attempts a shard remembers.
	maxLastAttempts = 64
)

// taken reports whether an operator is moving the session here.
func (c *claim) taken() bool { return c.attempt != 0 }

// withdraw tells the target engine's agent that the session stays here. It waits for the first try, so that a listing right
// afterward shows the session only once.
func (d *Door) withdraw(here *ownedEngine, there peer.EngineID, c claim) {
	told := func() bool {
		ctx, cancel := context.WithTimeout(d.life.ctx, askLife)
		defer cancel()
		q := askRequest{Session: c.session.String(), Engines: []string{there.Name()}, Release: true, Withdrawn: c.attempt}
		if err := d.control(ctx, there.Node(), askPath, askBatch{[]askRequest{q}}, new(answerBatch)); err != nil {
			d.log.Debug().Str(logs.Peer, string(there.Node())).Err(err).Msg("cannot withdraw a session move")
			return false
		}
		if now, moving := d.leavers.Load(c.session); (!moving || now == c.attempt) && d.owner.table.has(stay{c.session, here}) {
			// Reclaim the seat, which may have moved to the other node. If that fails, the session continues without one.
			_ = d.owner.admitted(ctx, here, c, false)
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
			case <-time.After(askAgainMost):
			}
			if told() {
				return
			}
		}
	})
}

// lastAttempt is the latest known attempt of one agent to move one session.
type lastAttempt struct {
	session   SessionID
	by        peer.ID
	attempt   moveAttempt
	withdrawn bool
}

// lastAttempts holds the newest maxLastAttempts attempts, oldest first.
type lastAttempts []lastAttempt

// note records an attempt or a withdrawal. It returns false if a is outdated or a duplicate attempt.
func (l *lastAttempts) note(a lastAttempt) bool {
	if i := slices.IndexFunc(*l, func(o lastAttempt) bool { return o.session == a.session && o.by == a.by }); i >= 0 {
		if last := (*l)[i]; a.attempt < last.attempt || a.attempt == last.attempt && !a.withdrawn {
			return false
		}
		*l = slices.Delete(*l, i, i+1)
	}
	if *l = append(*l, a); len(*l) > maxLastAttempts {
		*l = slices.Delete(*l, 0, 1)
	}
	return true
}

// stands reports whether the claim's attempt has begun and has been neither withdrawn nor superseded.
func (l *lastAttempts) stands(c *claim) bool { return slices.Contains(*l, c.lastAttempt()) }

func (c *claim) lastAttempt() lastAttempt {
	return lastAttempt{session: c.session, by: c.left.from.Node(), attempt: c.attempt}
}

// beginAttempt records the claim's attempt and reports whether it is the latest. Earlier attempts and their withdrawals are then
// ignored.
func (t *table) beginAttempt(c *claim) bool {
	s := t.shard(c.session)
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.attempts.note(c.lastAttempt())
}

// giveBack undoes an agent's attempts up to the given one, even those that have not arrived yet. It also restores the record of
// where the session is, which the attempt erased, so that cookies from an earlier stay here still find it.
func (t *table) giveBack(id SessionID, by peer.ID, attempt moveAttempt) {
	s := t.shard(id)
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.attempts.note(lastAttempt{id, by, attempt, true}) {
		return
	}
	r := s.rows[id]
	if r == nil || r.engine.id.Node() == by { // no response is lost in a move between local engines, so this is the real session
		return
	}
	if r.awaited() && r.left().from.Node() == by && r.requests == 0 {
		s.remove(r)
		s.moved.add(stay{id, r.engine}, successor{r.left().from, max(r.moves, 1) - 1})
	}
}
