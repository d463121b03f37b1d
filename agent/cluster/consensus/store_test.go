package consensus

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
)

func TestIsolatedLeaderIsReplacedAndCatchesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		l := c.leader("")
		// A write through a follower is visible on the leader.
		follower := c.nodes[c.ids[0]]
		if follower == l {
			follower = c.nodes[c.ids[1]]
		}
		if _, err := follower.store.Apply(t.Context(), set("session.scope", "document")); err != nil {
			t.Fatalf("Apply on a follower = %v, want success", err)
		}
		v, err := l.store.Read(t.Context())
		if err != nil || fsm.SessionScope.In(v) != "document" {
			t.Fatalf("Read on the leader: error %v, want session.scope = document", err)
		}
		// The others elect a new leader when the leader is isolated.
		c.net.Isolate(c.hosts[l.id])
		began := time.Now()
		l2 := c.leader(l.id)
		t.Logf("a new leader after %v", time.Since(began))
		_, err = l2.store.Apply(t.Context(), set("session.scope", "browser"))
		testkit.OK(t, err)
		// The old leader serves only its stale view.
		c.within(noticedWithin, "the old leader notices", func() bool { return !l.store.Status().IsLeader })
		if _, err := l.store.Apply(t.Context(), set("session.scope", "document")); !errors.Is(err, ErrNoQuorum) {
			t.Fatalf("write at the isolated old leader: %v, want no quorum", err)
		}
		if _, err := l.store.Read(t.Context()); !errors.Is(err, ErrNoQuorum) {
			t.Fatalf("read at the isolated old leader: %v, want no quorum", err)
		}
		if got := fsm.SessionScope.In(l.store.View()); got != "document" {
			t.Fatalf("the isolated node's session.scope = %q, want document", got)
		}
		// After the partition, all nodes have the same state.
		c.net.HealAll()
		time.Sleep(15 * time.Second)
		v, err = l.store.Read(t.Context())
		if err != nil || fsm.SessionScope.In(v) != "browser" {
			t.Fatalf("Read after the partition: error %v, session.scope = %q, want browser", err, fsm.SessionScope.In(v))
		}
		time.Sleep(time.Second)
		for _, i := range c.ids {
			if h := c.nodes[i].store.View().Hash(); h != v.Hash() {
				t.Fatalf("node %s has state %s, want %s", i, h, v.Hash())
			}
			if err := c.nodes[i].fatal.Load(); err != nil {
				t.Fatalf("the store reported the fatal error %v, want none", *err)
			}
		}
	})
}

func TestRestartRestoresStateFromSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		l := c.leader("")
		for _, v := range []string{"document", "browser", "document"} {
			_, err := l.store.Apply(t.Context(), set("session.scope", v))
			testkit.OK(t, err)
		}
		testkit.OK(t, l.store.Snapshot())
		want := l.store.View()
		c.stop(l.id)
		testkit.OK(t, os.Remove(filepath.Join(c.nodes[l.id].dir, "state.cache")))
		c.start(l.id)
		v := c.nodes[l.id].store.View()
		if v.Cached() || v.Hash() != want.Hash() {
			t.Fatalf("restored revision %d, want %d with the same hash", v.Revision(), want.Revision())
		}
		c.leader("")
	})
}

// TestBlockedCallsReturnWhenContextEnds calls a leader that has just been partitioned and has not noticed yet. The calls cannot
// complete, and must return when their context ends.
func TestBlockedCallsReturnWhenContextEnds(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	both := []error{context.Canceled, context.DeadlineExceeded}
	for _, call := range []struct {
		name    string
		do      func(ctx context.Context, s *Store) error
		unknown bool
		ends    []error
	}{
		{"propose", func(ctx context.Context, s *Store) error {
			_, err := s.Propose(ctx, set("session.scope", "document"))
			return err
		}, true, both},
		{"read", func(ctx context.Context, s *Store) error { _, err := s.ReadHere(ctx); return err }, false, both},
		{"change the voters", func(ctx context.Context, s *Store) error { return s.AddVoter(ctx, id(1)) }, true,
			both[:1]}, // test only one ending, because a second change could not start while the first is blocked
	} {
		t.Run(call.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newTrio(t)
				defer c.stopAll()
				l := c.leader("")
				time.Sleep(time.Second)
				c.net.Isolate(c.hosts[l.id])
				for _, end := range call.ends {
					ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
					if errors.Is(end, context.Canceled) {
						time.AfterFunc(20*time.Millisecond, cancel)
					}
					began := time.Now()
					err := call.do(ctx, l.store)
					cancel()
					var not *NotSentError
					if !errors.Is(err, end) || errors.As(err, &not) || errors.Is(err, ErrUnknown) != call.unknown {
						t.Errorf("the call returned %v, want %v, with ErrUnknown: %v", err, end, call.unknown)
					}
					if took := time.Since(began); took > 50*time.Millisecond {
						t.Errorf("the call returned after %v, want at most 50ms", took)
					}
				}
				if l.store.entryGate.calls.count()+l.store.life.background.count() == 0 {
					t.Error("no call is counted, want those that Raft is still processing")
				}
				time.Sleep(2 * time.Second) // by then the isolated leader has stepped down and failed the blocked calls
				if n := l.store.entryGate.calls.count() + l.store.life.background.count(); n != 0 {
					t.Errorf("%d calls are still in progress, want 0", n)
				}
				c.net.HealAll()
			})
		})
	}
}

// TestCloseEndsPendingAndLaterCalls checks that Close leaks no goroutine; synctest would report one.
func TestCloseEndsPendingAndLaterCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		l := c.leader("")
		c.net.Isolate(c.hosts[l.id])
		done := make(chan error)
		go func() {
			_, err := l.store.Propose(t.Context(), set("session.scope", "document"))
			done <- err
		}()
		synctest.Wait()
		ended := make(chan error)
		go func() { ended <- <-done }()
		c.stop(l.id)
		if err := <-ended; err == nil {
			t.Fatal("Propose on an isolated leader succeeded, want an error")
		}
		s := c.nodes[c.ids[0]].store
		if s == nil {
			s = c.nodes[c.ids[1]].store
		}
		testkit.OK(t, s.Close())
		if _, err := s.Propose(t.Context(), fsm.Proposal{Command: &fsm.SetSetting{Key: "k"}}); !errors.Is(err, ErrClosed) {
			t.Fatalf("Propose after Close = %v, want ErrClosed", err)
		}
		if _, err := s.ReadHere(t.Context()); !errors.Is(err, ErrClosed) {
			t.Fatalf("ReadHere after Close = %v, want ErrClosed", err)
		}
		c.net.HealAll()
	})
}
