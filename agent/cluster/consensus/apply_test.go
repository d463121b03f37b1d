package consensus

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// slowForwarder fails its first attempt after a delay, without having sent the command.
type slowForwarder struct {
	forwarder
	takes time.Duration
	tries *int
}

func (f slowForwarder) Apply(ctx context.Context, to peer.ID, p fsm.Proposal) (fsm.Result, error) {
	if *f.tries++; *f.tries == 1 {
		pause(ctx, f.takes)
		return fsm.Result{}, &NotSentError{ErrNotLeader}
	}
	return f.forwarder.Apply(ctx, to, p)
}

// TestSlowAttemptIsRetriedWithoutReportingNoQuorum checks that the duration of an attempt does not count as time without a leader.
func TestSlowAttemptIsRetriedWithoutReportingNoQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		m := c.others(c.leader(""))[0]
		tries := 0
		m.store.forward = slowForwarder{forwarder{c, m.id}, leaderlessWait + time.Second, &tries}
		if _, err := m.store.Apply(t.Context(), put("a")); err != nil || tries != 2 {
			t.Errorf("Apply made %d attempts and returned %v, want 2 and no error", tries, err)
		}
	})
}

// TestUnsentWriteThatTimesOutReportsNoQuorum checks that a write whose wait for a leader has expired fails with ErrNoQuorum, even if a
// leader appears just after the last check.
func TestUnsentWriteThatTimesOutReportsNoQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		for _, last := range []error{nil, &NotSentError{ErrNotLeader}} {
			if err := c.leader("").store.giveUpError(t.Context(), false, last); !errors.Is(err, ErrNoQuorum) {
				t.Errorf("giveUpError = %v after the error %v, want ErrNoQuorum", err, last)
			}
		}
	})
}

// brokenForwarder loses the response to its first attempt, which may have been applied, and fails all later attempts with err.
type brokenForwarder struct {
	forwarder
	err   error
	tries *int
}

func (f brokenForwarder) Apply(ctx context.Context, to peer.ID, p fsm.Proposal) (fsm.Result, error) {
	if *f.tries++; *f.tries > 1 {
		return fsm.Result{}, f.err
	}
	if _, err := f.forwarder.Apply(ctx, to, p); err != nil {
		return fsm.Result{}, err
	}
	return fsm.Result{}, errors.New("the connection broke")
}

// TestOutcomeStaysUnknownIfRetryIsRefused checks that the outcome stays unknown if the leader rejects a retry. Only a rejection by
// the state machine proves that the first attempt was not applied.
func TestOutcomeStaysUnknownIfRetryIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		m := c.others(c.leader(""))[0]
		for _, end := range []error{ErrBusy, ErrDenied, ErrClosed} {
			tries := 0
			m.store.forward = brokenForwarder{forwarder{c, m.id}, end, &tries}
			if _, err := m.store.Apply(t.Context(), put("a")); !errors.Is(err, ErrUnknown) || !errors.Is(err, end) || tries != 2 {
				t.Errorf("retry fails with %v: Apply made %d attempts and returned %v, want 2, and that error with ErrUnknown",
					end, tries, err)
			}
		}
		refused := &fsm.Error{Code: fsm.CodeConflict, Message: "no"}
		tries := 0
		m.store.forward = brokenForwarder{forwarder{c, m.id}, refused, &tries}
		if _, err := m.store.Apply(t.Context(), put("a")); errors.Is(err, ErrUnknown) || !errors.Is(err, refused) {
			t.Errorf("Apply = %v, want the state machine's rejection without ErrUnknown", err)
		}
	})
}

// TestNewerCommandsWaitForTheFeatureLevel checks that a command enters the log only once every node supports it, because a node
// stops if it finds an unknown command.
func TestNewerCommandsWaitForTheFeatureLevel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		l := c.leader("")
		rule := fsm.Proposal{Command: &fsm.PutRule{Rule: fsm.Rule{Name: "r", Resource: "*", Condition: "true"}}}
		if fsm.KindOf(rule.Command).Level() < 2 {
			t.Fatal("PutRule is at feature level 1, want a newer command for this test")
		}
		before := l.store.Status().LastIndex
		for _, m := range append(c.others(l), l) {
			var refused *fsm.Error
			if _, err := m.store.Apply(t.Context(), rule); !errors.As(err, &refused) || refused.Code != fsm.CodeFeature {
				t.Errorf("at %s: %v, want a refusal for the feature level", m.id, err)
			}
		}
		if now := l.store.Status().LastIndex; now != before {
			t.Errorf("the last index moved from %d to %d, want no new entry", before, now)
		}
		for _, cmd := range []fsm.Command{
			&fsm.ReportNode{ID: c.ids[0], Boot: 1, FeatureLevel: 2}, &fsm.RaiseFeatureLevel{To: 2}, rule.Command} {
			if _, err := l.store.Apply(t.Context(), fsm.Proposal{Command: cmd}); err != nil {
				t.Errorf("Apply(%s) = %v, want no error", fsm.KindOf(cmd), err)
			}
		}
	})
}

func TestRepeatedCommandReturnsFirstResult(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		l := c.leader("")
		p := set("session.scope", "document")
		p.ID = fsm.CommandID{9}
		first, err := l.store.Apply(t.Context(), p)
		testkit.OK(t, err)
		for _, i := range c.ids {
			again, err := c.nodes[i].store.Apply(t.Context(), p)
			if err != nil || !again.Repeated || again.Revision != first.Revision {
				t.Fatalf("repeated Apply on %s = %+v, %v, want Repeated and the first revision", i, again, err)
			}
		}
	})
}

// TestWriteNeedsAMajority writes on a leader that has just been partitioned and has not noticed yet.
func TestWriteNeedsAMajority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		l := c.leader("")
		time.Sleep(time.Second)
		c.net.Isolate(c.hosts[l.id])
		if !l.store.Status().IsLeader {
			t.Fatal("the isolated leader has already stepped down, want it still leading")
		}
		if r, err := l.store.Propose(t.Context(), put("row")); err == nil {
			t.Errorf("Propose on an isolated leader = %+v, want an error", r)
		}
		if l.store.Status().IsLeader {
			t.Error("Propose failed while the node was still leader, want it to fail because the leader stepped down")
		}
		c.net.HealAll()
		c.agree()
	})
}
