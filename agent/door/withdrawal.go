package door

import (
	"context"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/fsm/peer"
)

// An owner that gets no answer when it moves a session keeps it, and withdraws the attempt: the other agent may have opened the
// session, or do so when the request arrives. What cut off the answer also holds up the withdrawal, so that is repeated, and
// attempts and withdrawals may arrive in any order. So attempts have numbers, and the other agent heeds only the last one that it
// has heard of.

// moveAttempt names one attempt of an agent to move a session on request. Later ones are greater; 0 is none.
type moveAttempt int64

const (
	// withdrawFor is how long an agent is tried. What it has opened idles out by then, unless the settings let it stay longer.
	withdrawFor = time.Hour

	// maxLastAttempts bounds the memory of attempts, a shard.
	maxLastAttempts = 64
)

// taken reports whether an operator moves the session here.
func (c *claim) taken() bool { return c.attempt != 0 }

// withdraw tells the agent beside an engine that a session stays here. The first try is waited for, so that whoever looks next
// finds the session once.
func (d *Door) withdraw(here *ownedEngine, there peer.EngineID, c claim) {
	told := func() bool {
		ctx, cancel := context.WithTimeout(d.life.ctx, askLife)
		defer cancel()
		q := askRequest{Session: c.session.String(), Engines: []string{there.Name()}, Release: true, Withdrawn: c.attempt}
		if err := d.control(ctx, there.Node(), askPath, askBatch{[]askRequest{q}}, new(answerBatch)); err != nil {
			d.log.Debug().Str(logs.Peer, string(there.Node())).Err(err).Msg("agent not told that a session does not move there")
			return false
		}
		if now, moving := d.leavers.Load(c.session); (!moving || now == c.attempt) && d.owner.table.has(stay{c.session, here}) {
			_ = d.owner.admitted(ctx, here, c, false) // its seat may have moved there; a session that has lost it goes on without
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
					d.log.Warn().Str(logs.Peer, d.nodeName(there.Node())).Msg("an agent could not be told that a session does not move there: it may list that until it idles out")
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

// lastAttempt is the last one that is known of an agent, for a session.
type lastAttempt struct {
	session   SessionID
	by        peer.ID
	attempt   moveAttempt
	withdrawn bool
}

// lastAttempts are those of the newest maxLastAttempts, oldest first.
type lastAttempts []lastAttempt

// note takes what has just been heard, and reports whether it is news.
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

// stands reports whether the attempt of a claim has begun, and is neither withdrawn nor overtaken.
func (l *lastAttempts) stands(c *claim) bool { return slices.Contains(*l, c.lastAttempt()) }

func (c *claim) lastAttempt() lastAttempt {
	return lastAttempt{session: c.session, by: c.left.from.Node(), attempt: c.attempt}
}

// beginAttempt reports whether the attempt of a claim is the last one. From now on earlier ones and their withdrawals do nothing.
func (t *table) beginAttempt(c *claim) bool {
	s := t.shard(c.session)
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.attempts.note(c.lastAttempt())
}

// giveBack undoes the attempts of an agent up to one, whether they have arrived or not. To take a session was to forget that it had
// been here before, and whoever has a cookie from then has to find it.
func (t *table) giveBack(id SessionID, by peer.ID, attempt moveAttempt) {
	s := t.shard(id)
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.attempts.note(lastAttempt{id, by, attempt, true}) {
		return
	}
	r := s.rows[id]
	if r == nil || r.engine.id.Node() == by { // between two engines of this agent no answer is lost: the row is the session
		return
	}
	if r.awaited() && r.left().from.Node() == by && r.requests == 0 {
		s.remove(r)
		s.moved.add(stay{id, r.engine}, successor{r.left().from, max(r.moves, 1) - 1})
	}
}
