package consensus

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm/peer"
)

// TestHandoverUnderLoadFailsNoWrites transfers leadership back and forth while 32 writers are running.
func TestHandoverUnderLoadFailsNoWrites(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 3)
		defer c.stopAll()
		all := []*member{c.nodes[c.ids[0]], c.nodes[c.ids[1]], c.nodes[c.ids[2]]}
		w := c.write(32, all, 5*time.Millisecond)
		time.Sleep(underLoad(500 * time.Millisecond))
		began, pair := time.Now(), []*member{l, c.others(l)[0]}
		term := l.store.Status().Term
		moves := testtier.Size[uint64](2, 10)
		for k := range moves {
			from, to := pair[k%2], pair[(k+1)%2]
			testkit.OK(t, from.store.Handover(t.Context(), to.id))
			c.within(100*time.Millisecond, "the chosen voter leads", func() bool { return to.store.Status().IsLeader })
			time.Sleep(300 * time.Millisecond)
		}
		gap := w.gap(began)
		t.Logf("the longest time without an acknowledgement: %v", gap)
		if gap > 150*time.Millisecond {
			t.Errorf("no write was acknowledged for %v, want at most 150ms", gap)
		}
		if now := c.leader("").store.Status().Term; now != term+moves {
			t.Errorf("%d terms passed in %d handovers, want one each", now-term, moves)
		}
		w.end()
		if n := len(w.lost); n > 0 {
			t.Errorf("%d writes failed, the first with %v, want none", n, w.lost[0])
		}
		c.agree()
	})
}

// TestHandoverWaitsForLaggingVoter lets the chosen voter catch up only after the transfer has begun.
func TestHandoverWaitsForLaggingVoter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 3)
		defer c.stopAll()
		to := c.others(l)[0]
		c.muteRaft(to.id)
		for i := range 20 {
			_, err := l.store.Propose(t.Context(), put(fmt.Sprintf("row-%d", i)))
			testkit.OK(t, err)
		}
		if at, err := l.store.Progress(t.Context(), to.id); err != nil || at >= l.store.Status().LastIndex {
			t.Fatalf("Progress = %d, %v, want the voter to be behind", at, err)
		}
		began := time.Now()
		time.AfterFunc(200*time.Millisecond, func() { c.unmute(to.id) })
		testkit.OK(t, l.store.Handover(t.Context(), to.id))
		if took := time.Since(began); took < 200*time.Millisecond || took > time.Second {
			t.Errorf("Handover took %v, want 200ms to 1s", took)
		}
		if got := c.leader(""); got != to {
			t.Errorf("leader = %s, want the chosen voter", got.id)
		}
	})
}

// TestFailedHandoverReleasesBlockedWrites checks that the leader resumes after a failed transfer, and commits the writes and the
// membership change that it blocked in the meantime.
func TestFailedHandoverReleasesBlockedWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 4)
		defer c.stopAll()
		to, third := c.others(l)[0], c.others(l)[1]
		term := l.store.Status().Term
		c.net.Isolate(c.hosts[to.id])
		began := time.Now()
		moved := make(chan error, 1)
		go func() { moved <- l.store.Handover(t.Context(), to.id) }()
		synctest.Wait()
		before := l.store.Status().LastIndex
		written, changed := make(chan error, 1), make(chan error, 1)
		go func() { _, err := l.store.Apply(t.Context(), put("row")); written <- err }()
		go func() { changed <- l.store.Demote(t.Context(), third.id) }()
		time.Sleep(100 * time.Millisecond)
		if grown := l.store.Status().LastIndex - before; grown != 0 {
			t.Errorf("the log grew by %d entries during the handover, want 0", grown)
		}
		if err := <-moved; err == nil {
			t.Fatal("Handover to an isolated voter succeeded, want an error")
		}
		if took := time.Since(began); took > 1600*time.Millisecond {
			t.Errorf("Handover failed after %v, want at most 1.6s", took)
		}
		if err := <-written; err != nil {
			t.Errorf("the blocked Apply = %v, want success", err)
		}
		if err := <-changed; err != nil {
			t.Errorf("the blocked Demote = %v, want success", err)
		}
		if st := l.store.Status(); !st.IsLeader || st.Term != term {
			t.Errorf("leader = %t in term %d, want true in term %d", st.IsLeader, st.Term, term)
		}
		c.net.HealAll()
		time.Sleep(3 * time.Second)
		c.agree()
	})
}

// TestHandoverWaitsForFirstEntryOfCurrentTerm transfers leadership right after an election, on a slow disk. The term's first entry is not
// written yet, and a voter that lacks it might lose.
func TestHandoverWaitsForFirstEntryOfCurrentTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 3)
		defer c.stopAll()
		next, before := c.others(l)[0], l.store.Status().Term
		next.slow.Store(int64(20 * time.Millisecond))
		c.stand(next)
		var begun term
		c.within(100*time.Millisecond, "the next node leads", func() bool { begun = next.store.terms.now(); return begun.ctx != nil })
		if next.store.diskLog.Has(next.store.raft.LastIndex(), before+1) {
			t.Fatal("the term's first entry is on disk, want it still being written")
		}
		testkit.OK(t, next.store.transferTerm(t.Context(), begun, l.id))
		c.within(100*time.Millisecond, "the chosen voter leads", func() bool { return l.store.Status().IsLeader })
		first := l.store.raft.LastIndex()
		for first > 0 && !l.store.diskLog.Has(first, before+1) {
			first--
		}
		if first == 0 {
			t.Error("the chosen voter's log has no entry of the previous term, want its first one")
		}
	})
}

// TestHandoverToNonVoterFailsAfterElectionTimeout checks that the transfer fails after an election timeout rather than after its
// overall timeout.
func TestHandoverToNonVoterFailsAfterElectionTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 3) // Demote needs the pulses, which can begin after the first election.
		defer c.stopAll()
		none := c.others(l)[0]
		testkit.OK(t, l.store.Demote(t.Context(), none.id))
		time.Sleep(2 * time.Second)
		began := time.Now()
		if err := l.store.Handover(t.Context(), none.id); err == nil {
			t.Error("Handover to a non-voter succeeded, want an error")
		}
		if took := time.Since(began); took > 600*time.Millisecond {
			t.Errorf("Handover failed after %v, want at most 600ms", took)
		}
		if _, err := l.store.Propose(t.Context(), put("row")); err != nil {
			t.Error(err)
		}
	})
}

func TestInvalidRequestsToStartElectionAreIgnored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 4)
		defer c.stopAll()
		voter, other, none := c.others(l)[0], c.others(l)[1], c.others(l)[2]
		testkit.OK(t, l.store.Demote(t.Context(), none.id))
		time.Sleep(time.Second)
		st := l.store.Status()
		for _, ask := range []struct {
			name        string
			who         *member
			from        peer.ID
			term, index uint64
		}{
			{"not by the leader", voter, other.id, st.Term, st.LastIndex},
			{"by an unknown sender", voter, "", st.Term, st.LastIndex},
			{"in an earlier term", voter, l.id, st.Term - 1, st.LastIndex},
			{"in a later term", voter, l.id, st.Term + 1, st.LastIndex},
			{"the log is behind", voter, l.id, st.Term, st.LastIndex + 1},
			{"it has no vote", none, l.id, st.Term, st.LastIndex},
			{"the leader itself", l, l.id, st.Term, st.LastIndex},
		} {
			ask.who.store.standOnRequest(ask.from, ask.term, ask.index)
			time.Sleep(600 * time.Millisecond)
			if now := l.store.Status(); now.Term != st.Term || !now.IsLeader {
				t.Fatalf("%s: the term went from %d to %d, want the same term and leader", ask.name, st.Term, now.Term)
			}
			if n := ask.who.store.raft.CurrentTerm(); n != st.Term {
				t.Fatalf("%s: the node is in term %d, want %d", ask.name, n, st.Term)
			}
		}
		voter.store.standOnRequest(l.id, st.Term, st.LastIndex)
		c.within(100*time.Millisecond, "the voter leads after a valid request", func() bool { return voter.store.Status().IsLeader })
	})
}

func TestHandoverReturnsWhenItsContextEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		l := c.leader("")
		time.Sleep(2 * time.Second)
		to := c.others(l)[0]
		c.net.Isolate(c.hosts[to.id])
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		began := time.Now()
		if err := l.store.Handover(ctx, to.id); err == nil || time.Since(began) > 50*time.Millisecond {
			t.Errorf("Handover = %v after %v, want an error within 50ms", err, time.Since(began))
		}
		if _, err := l.store.Propose(t.Context(), put("row")); err != nil {
			t.Error(err)
		}
		c.net.HealAll()
	})
}

func TestLeadContextIsCanceledOnLostLeadership(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		ctx, cancel := context.WithCancel(t.Context())
		type span struct{ from, to time.Time }
		spans := make(chan span, 16)
		done := make(chan struct{})
		for _, i := range c.ids {
			go func() {
				defer func() { done <- struct{}{} }()
				_ = c.nodes[i].store.Lead(ctx, func(ctx context.Context, term uint64) error {
					s := span{from: time.Now()}
					<-ctx.Done()
					s.to = time.Now()
					spans <- s
					return nil
				})
			}()
		}
		l := c.leader("")
		time.Sleep(time.Second)
		c.net.Isolate(c.hosts[l.id])
		c.leader(l.id)
		select {
		case <-spans:
		case <-time.After(5 * time.Second):
			t.Fatal("the old leader's work still runs after 5s, want its context canceled")
		}
		c.net.HealAll()
		cancel()
		for range c.ids {
			<-done
		}
	})
}

func TestHandoverMakesChosenVoterLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		l := c.leader("")
		to := c.nodes[c.ids[1]]
		if to == l {
			to = c.nodes[c.ids[2]]
		}
		time.Sleep(time.Second)
		began := time.Now()
		testkit.OK(t, l.store.Handover(t.Context(), to.id))
		if got := c.leader(""); got != to {
			t.Fatalf("%s leads, want %s", got.id, to.id)
		}
		if took := time.Since(began); took > 500*time.Millisecond {
			t.Fatalf("Handover took %v, want at most 500ms", took)
		}
		_, err := l.store.Apply(t.Context(), set("session.scope", "document"))
		testkit.OK(t, err)
	})
}
