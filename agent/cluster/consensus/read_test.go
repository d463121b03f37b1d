package consensus

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
)

// TestDeposedLeaderServesNoStaleRead elects a new leader while the old one has pulse connections but no Raft connections. Once the new
// leader has acknowledged a write, reads on the old one must fail.
func TestDeposedLeaderServesNoStaleRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		old := c.leader("")
		_, err := old.store.Apply(t.Context(), putIf("row", "old", 0))
		testkit.OK(t, err)
		time.Sleep(time.Second)
		if v, err := old.store.ReadHere(t.Context()); err != nil || string(v.Secret("row").Sealed) != "old" {
			t.Fatalf("ReadHere on the leader: error %v, want row = old", err)
		}
		c.muteRaft(old.id)
		next := c.others(old)[0]
		c.stand(next)
		c.within(100*time.Millisecond, "another node leads", func() bool { return next.store.Status().IsLeader })
		_, err = next.store.Propose(t.Context(), putIf("row", "new", 0))
		testkit.OK(t, err)
		for old.store.Status().IsLeader { // the old leader has not yet noticed that it was deposed
			v, err := old.store.ReadHere(t.Context())
			if err == nil {
				t.Fatalf("ReadHere on the deposed leader returned row = %q, want an error", v.Secret("row").Sealed)
			}
			time.Sleep(10 * time.Millisecond)
		}
		if v, err := next.store.ReadHere(t.Context()); err != nil || string(v.Secret("row").Sealed) != "new" {
			t.Fatalf("ReadHere on the new leader: error %v, want row = new", err)
		}
		c.unmute(old.id)
		if v, err := old.store.Read(t.Context()); err != nil || string(v.Secret("row").Sealed) != "new" {
			t.Fatalf("Read on the former leader: error %v, want row = new", err)
		}
	})
}

// TestNewLeaderAppliesEarlierTermsBeforeReading elects a node that has an acknowledged write in its log but has not applied it,
// because it never learned of the commit.
func TestNewLeaderAppliesEarlierTermsBeforeReading(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		old := c.leader("")
		time.Sleep(time.Second)
		next, third := c.others(old)[0], c.others(old)[1]
		c.net.SetDelay(5 * time.Millisecond)
		_, err := old.store.Propose(t.Context(), put("row"))
		testkit.OK(t, err)
		c.muteRaft(old.id)
		// Only one follower had to store the write, so elect the one that has it.
		if next.store.Status().LastIndex < third.store.Status().LastIndex {
			next, third = third, next
		}
		c.stand(next)
		c.within(100*time.Millisecond, "the next node leads", func() bool { return next.store.Status().IsLeader })
		c.muteRaft(third.id) // without this follower, the new leader cannot commit anything
		if next.store.View().Secret("row") != nil {
			t.Fatal("the new leader has applied the write, want it only in its log")
		}
		if _, err := next.store.confirm(); !errors.Is(err, ErrNotLeader) { // This simulates a reader that arrived in an earlier term.
			t.Fatalf("confirm() before the barrier = %v, want ErrNotLeader", err)
		}
		read := make(chan fsm.View, 1)
		go func() {
			v, err := next.store.ReadHere(t.Context())
			if err != nil {
				t.Error(err)
			}
			read <- v
		}()
		time.Sleep(100 * time.Millisecond)
		select {
		case v := <-read:
			t.Fatalf("ReadHere returned before earlier terms were applied (has the write: %v), want it to wait", v.Secret("row") != nil)
		default:
		}
		c.unmute(third.id)
		if v := <-read; v.Secret("row") == nil {
			t.Fatal("ReadHere lacks an acknowledged write, want it included")
		}
		c.unmute(old.id)
	})
}

// TestReadsDoNotShareALeadershipCheckThatBeganEarlier tests the rounds type in isolation.
func TestReadsDoNotShareALeadershipCheckThatBeganEarlier(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r rounds
		calls := make(chan chan uint64)
		confirm := func() (uint64, error) {
			answer := make(chan uint64)
			calls <- answer
			if rev := <-answer; rev > 0 {
				return rev, nil
			}
			return 0, errors.New("nobody agrees")
		}
		spawn := func(f func()) bool { go f(); return true }
		type got struct {
			rev uint64
			err error
		}
		join := func(ctx context.Context) <-chan got {
			out := make(chan got, 1)
			go func() {
				rev, err := r.join(ctx, spawn, confirm)
				out <- got{rev, err}
			}()
			synctest.Wait()
			return out
		}
		first := join(t.Context())
		one := <-calls
		ctx, cancel := context.WithCancel(t.Context())
		second, third, leaves := join(t.Context()), join(t.Context()), join(ctx)
		cancel()
		if g := <-leaves; !errors.Is(g.err, context.Canceled) {
			t.Errorf("the canceled join = %v, want context.Canceled", g.err)
		}
		one <- 1
		if g := <-first; g.rev != 1 || g.err != nil {
			t.Errorf("the first join = %+v, want revision 1", g)
		}
		two := <-calls
		fourth := join(t.Context())
		two <- 2
		for _, ch := range []<-chan got{second, third} {
			if g := <-ch; g.rev != 2 || g.err != nil {
				t.Errorf("a join during the first round = %+v, want revision 2", g)
			}
		}
		<-calls <- 0
		if g := <-fourth; g.err == nil {
			t.Error("the join of a failed round succeeded, want an error")
		}
		synctest.Wait()
		if r.running || r.next != nil {
			t.Error("a round is still running or queued, want none")
		}
		if _, err := r.join(t.Context(), func(func()) bool { return false }, confirm); !errors.Is(err, ErrClosed) {
			t.Errorf("join on a closed store = %v, want ErrClosed", err)
		}
	})
}

// TestReadsIncludeWriteAlreadyVisibleOnAFollower makes the leader's state lag behind a follower that has already exposed a write.
// Later reads on any node must include that write.
func TestReadsIncludeWriteAlreadyVisibleOnAFollower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		l := c.leader("")
		time.Sleep(time.Second)
		// The leader's state machine is delayed by lag, while followers learn of a commit within a tenth of that time.
		const lag = time.Second
		hold := func() { time.Sleep(lag) }
		l.store.applied.hold.Store(&hold)
		began := time.Now()
		written := make(chan error, 1)
		go func() {
			_, err := l.store.Apply(t.Context(), put("row"))
			written <- err
		}()
		f := c.others(l)[0]
		for f.fsm.View().Secret("row") == nil {
			time.Sleep(time.Millisecond)
		}
		if took := time.Since(began); took >= lag {
			t.Fatalf("the follower applied the write after %v, want it ahead of the leader", took)
		}
		for _, i := range c.ids {
			v, err := c.nodes[i].store.Read(t.Context())
			if err != nil || v.Secret("row") == nil {
				t.Errorf("Read on %s, %v after the write began: error %v, want a view with the write", i, time.Since(began), err)
			}
		}
		if err := <-written; err != nil {
			t.Error(err)
		}
	})
}

// TestReadsOnEveryNodeSeeAcknowledgedWrites reads on every node right after each write, and checks that reads add nothing to the log.
func TestReadsOnEveryNodeSeeAcknowledgedWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		l := c.leader("")
		time.Sleep(time.Second)
		c.net.SetDelay(2 * time.Millisecond)
		ctx, stop := context.WithCancel(t.Context())
		reads, ended := 0, make(chan int)
		for _, i := range c.ids {
			for range 8 {
				go func() { // background reads whose results are not checked
					n := 0
					for ctx.Err() == nil {
						if _, err := c.nodes[i].store.Read(t.Context()); err != nil {
							t.Error(err)
							break
						}
						n++
					}
					ended <- n
				}()
			}
		}
		before := l.store.Status().LastIndex
		const writes = 50
		for k := range writes {
			at := c.nodes[c.ids[k%3]]
			name := fmt.Sprintf("row-%d", k)
			_, err := at.store.Apply(t.Context(), put(name))
			testkit.OK(t, err)
			for _, i := range c.ids {
				v, err := c.nodes[i].store.Read(t.Context())
				if err != nil || v.Secret(name) == nil {
					t.Fatalf("write on %s, then Read on %s: error %v, want a view with the write", at.id, i, err)
				}
			}
		}
		stop()
		for range 3 * 8 {
			reads += <-ended
		}
		if grown := l.store.Status().LastIndex - before; grown != writes {
			t.Errorf("the log grew by %d entries for %d writes and %d reads, want one per write", grown, writes, reads)
		}
	})
}

// TestFollowerReadWaitsForReplication reads on a follower whose replication is stalled while its pulse still works.
func TestFollowerReadWaitsForReplication(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		l := c.leader("")
		time.Sleep(time.Second)
		behind := c.others(l)[0]
		c.muteRaft(behind.id)
		_, err := l.store.Propose(t.Context(), put("row"))
		testkit.OK(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		if v, err := behind.store.Read(ctx); err == nil {
			t.Fatalf("Read on the stalled follower succeeded (has the write: %v), want an error", v.Secret("row") != nil)
		}
		if behind.store.View().Secret("row") != nil {
			t.Fatal("the stalled follower has applied the write, want it to be behind")
		}
		c.unmute(behind.id)
		if v, err := behind.store.Read(t.Context()); err != nil || v.Secret("row") == nil {
			t.Fatalf("Read after replication resumed: error %v, want a view with the write", err)
		}
	})
}

// TestReadNeedsAMajority reads on a leader that has just been partitioned and has not noticed yet.
func TestReadNeedsAMajority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		l := c.leader("")
		time.Sleep(time.Second)
		c.net.Isolate(c.hosts[l.id])
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		if !l.store.Status().IsLeader {
			t.Fatal("the isolated leader has already stepped down, want it still leading")
		}
		if _, err := l.store.ReadHere(ctx); err == nil {
			t.Fatal("ReadHere on an isolated leader succeeded, want an error")
		}
		c.net.HealAll()
		c.leader("")
	})
}
