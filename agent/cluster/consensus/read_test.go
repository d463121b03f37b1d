package consensus

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/fsm"
)

// TestDeposedLeaderDoesNotAnswer elects a new leader while the old one has pulse connections but no Raft connections. Once the new
// leader has acknowledged a write, reads on the old one must fail.
func TestDeposedLeaderDoesNotAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		old := c.leader("")
		if _, err := old.store.Apply(t.Context(), putIf("row", "old", 0)); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		if v, err := old.store.ReadHere(t.Context()); err != nil || string(v.Secret("row").Sealed) != "old" {
			t.Fatal("the leader itself:", err)
		}
		c.muteRaft(old.id)
		next := c.others(old)[0]
		c.stand(next)
		c.within(100*time.Millisecond, "another leads", func() bool { return next.store.Status().IsLeader })
		if _, err := next.store.Propose(t.Context(), putIf("row", "new", 0)); err != nil {
			t.Fatal(err)
		}
		for old.store.Status().IsLeader { // it does not know that it was deposed
			v, err := old.store.ReadHere(t.Context())
			if err == nil {
				t.Fatalf("the deposed leader shows %q", v.Secret("row").Sealed)
			}
			time.Sleep(10 * time.Millisecond)
		}
		if v, err := next.store.ReadHere(t.Context()); err != nil || string(v.Secret("row").Sealed) != "new" {
			t.Fatal("the new leader:", err)
		}
		c.unmute(old.id)
		if v, err := old.store.Read(t.Context()); err != nil || string(v.Secret("row").Sealed) != "new" {
			t.Fatal("the old leader, following:", err)
		}
	})
}

// TestNewLeaderWaitsForItsBarrier elects a node that has an acknowledged write in its log but has not applied it, because it never
// learned of the commit.
func TestNewLeaderWaitsForItsBarrier(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		old := c.leader("")
		time.Sleep(time.Second)
		next, third := c.others(old)[0], c.others(old)[1]
		c.net.SetDelay(5 * time.Millisecond)
		if _, err := old.store.Propose(t.Context(), put("row")); err != nil {
			t.Fatal(err)
		}
		c.muteRaft(old.id)
		if next.store.Status().LastIndex < third.store.Status().LastIndex { // the write needed only one of them
			next, third = third, next
		}
		c.stand(next)
		c.within(100*time.Millisecond, "the next leads", func() bool { return next.store.Status().IsLeader })
		c.muteRaft(third.id) // nothing more is committed
		if next.store.View().Secret("row") != nil {
			t.Fatal("it has been applied already: this test sees nothing")
		}
		if _, err := next.store.confirm(); !errors.Is(err, ErrNotLeader) { // as called for a reader that arrived in an earlier term
			t.Fatalf("a round before the barrier: %v", err)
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
			t.Fatalf("a read was answered before the entries of earlier terms were applied; the write is there: %v", v.Secret("row") != nil)
		default:
		}
		c.unmute(third.id)
		if v := <-read; v.Secret("row") == nil {
			t.Fatal("an acknowledged write is missing")
		}
		c.unmute(old.id)
	})
}

// TestReadsDoNotJoinARunningRound tests the rounds type in isolation.
func TestReadsDoNotJoinARunningRound(t *testing.T) {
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
			t.Errorf("left with %v", g.err)
		}
		one <- 1
		if g := <-first; g.rev != 1 || g.err != nil {
			t.Errorf("the first got %+v", g)
		}
		two := <-calls
		fourth := join(t.Context())
		two <- 2
		for _, ch := range []<-chan got{second, third} {
			if g := <-ch; g.rev != 2 || g.err != nil {
				t.Errorf("who came during the first round got %+v, want the second's", g)
			}
		}
		<-calls <- 0
		if g := <-fourth; g.err == nil {
			t.Error("a round that failed was answered well")
		}
		synctest.Wait()
		if r.running || r.next != nil {
			t.Error("a round is left behind")
		}
		if _, err := r.join(t.Context(), func(func()) bool { return false }, confirm); !errors.Is(err, ErrClosed) {
			t.Errorf("closed: %v", err)
		}
	})
}

// TestReadsDoNotGoBack makes the leader's state lag behind a follower that has already exposed a write. Later reads on any node
// must include that write.
func TestReadsDoNotGoBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		l := c.leader("")
		time.Sleep(time.Second)
		const lag = time.Second // followers learn of a commit within a tenth of this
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
			t.Fatalf("the follower took %v: it is not ahead", took)
		}
		for _, i := range c.ids {
			v, err := c.nodes[i].store.Read(t.Context())
			if err != nil || v.Secret("row") == nil {
				t.Errorf("read at %s, %v after the write began: %v", i, time.Since(began), err)
			}
		}
		if err := <-written; err != nil {
			t.Error(err)
		}
	})
}

// TestReadsSeeWhatWasAcknowledged reads on every node right after each write, and checks that reads add nothing to the log.
func TestReadsSeeWhatWasAcknowledged(t *testing.T) {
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
			if _, err := at.store.Apply(t.Context(), put(name)); err != nil {
				t.Fatal(err)
			}
			for _, i := range c.ids {
				v, err := c.nodes[i].store.Read(t.Context())
				if err != nil || v.Secret(name) == nil {
					t.Fatalf("written at %s, read at %s: %v", at.id, i, err)
				}
			}
		}
		stop()
		for range 3 * 8 {
			reads += <-ended
		}
		if grown := l.store.Status().LastIndex - before; grown != writes {
			t.Errorf("the log grew by %d entries for %d writes and %d reads", grown, writes, reads)
		}
	})
}

// TestFollowerWaitsForItsState reads on a follower whose replication is stalled while its pulse still works.
func TestFollowerWaitsForItsState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		l := c.leader("")
		time.Sleep(time.Second)
		behind := c.others(l)[0]
		c.muteRaft(behind.id)
		if _, err := l.store.Propose(t.Context(), put("row")); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		if v, err := behind.store.Read(ctx); err == nil {
			t.Fatalf("a read was answered; the write is there: %v", v.Secret("row") != nil)
		}
		if behind.store.View().Secret("row") != nil {
			t.Fatal("it has been applied: this test sees nothing")
		}
		c.unmute(behind.id)
		if v, err := behind.store.Read(t.Context()); err != nil || v.Secret("row") == nil {
			t.Fatal("afterwards:", err)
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
			t.Fatal("it knows already")
		}
		if _, err := l.store.ReadHere(ctx); err == nil {
			t.Fatal("a read was confirmed by nobody")
		}
		c.net.HealAll()
		c.leader("")
	})
}
