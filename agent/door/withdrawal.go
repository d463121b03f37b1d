package door

import (
	"context"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/logs"
	"github.com/ushercluster/usher/fsm/peer"
)

// An owner that gets no answer when it moves a session keeps it, and withdraws the attempt: the other agent may have opened the
// session, or do so when the request arrives. What cut off the answer also holds up the withdrawal, so that is repeated, and it
// names its attempt: it may arrive before it, or after the next one.

// moveAttempt names one attempt of an agent to move a session on request. Later ones are greater; 0 is none.
type moveAttempt int64

const (
	// withdrawFor is how long an agent is tried. What it has opened idles out by then, unless the settings let it stay longer.
	withdrawFor = time.Hour

	// maxWithdrawals bounds the memory of attempts that were withdrawn, a shard.
	maxWithdrawals = 16
)

// withdraw tells another agent that a session stays here. The first try is waited for, so that whoever looks next finds the
// session once.
func (d *Door) withdraw(id SessionID, from peer.EngineID, attempt moveAttempt) {
	told := func() bool {
		ctx, cancel := context.WithTimeout(d.life.ctx, askLife)
		defer cancel()
		q := askRequest{Session: id.String(), Engines: []string{from.Name()}, Release: true, Withdrawn: attempt}
		err := d.control(ctx, from.Node(), askPath, askBatch{[]askRequest{q}}, new(answerBatch))
		if err != nil {
			d.log.Debug().Str(logs.Peer, string(from.Node())).Err(err).Msg("agent not told that a session does not move there")
		}
		return err == nil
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
				return
			case <-time.After(askAgainMost):
			}
			if told() {
				return
			}
		}
	})
}

// withdrawal is an attempt that is over.
type withdrawal struct {
	session SessionID
	attempt moveAttempt
}

// withdrawals are the newest maxWithdrawals, oldest first.
type withdrawals []withdrawal

func (w withdrawals) has(id SessionID, attempt moveAttempt) bool {
	return slices.Contains(w, withdrawal{id, attempt})
}

func (w *withdrawals) add(id SessionID, attempt moveAttempt) {
	if *w = append(*w, withdrawal{id, attempt}); len(*w) > maxWithdrawals {
		*w = slices.Delete(*w, 0, 1)
	}
}

// overtook reports whether a session came here by a later attempt than that of c. Only those of one agent can be compared.
func (r *row) overtook(c claim) bool {
	if r.awaited() && r.left() == c.left {
		return r.origin.attempt > c.attempt
	}
	return r.moves > c.moves
}

// giveBack undoes an attempt, whether it has arrived or not. To take a session was to forget that it had been here before, and
// whoever has a cookie from then has to find it.
func (t *table) giveBack(at stay, attempt moveAttempt) {
	s := t.shard(at.session)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.withdrawn.add(at.session, attempt)
	if r := s.rows[at.session]; r != nil && r.engine == at.engine && r.awaited() && r.origin.attempt == attempt && r.requests == 0 {
		s.remove(r)
		s.moved.add(at, successor{r.left().from, max(r.moves, 1) - 1})
	}
}
