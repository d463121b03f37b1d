package consensus

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"
)

func TestElectWriteIsolateHeal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		l := c.leader("")
		follower := c.nodes[c.ids[0]]
		if follower == l {
			follower = c.nodes[c.ids[1]]
		}
		if _, err := follower.store.Apply(t.Context(), set("session.scope", "document")); err != nil {
			t.Fatal("write through a follower:", err)
		}
		v, err := l.store.Read(t.Context())
		if err != nil || v.Text("session.scope") != "document" {
			t.Fatal("linearizable read at the leader:", err)
		}
		c.net.Isolate(c.hosts[l.id])
		began := time.Now()
		l2 := c.leader(l.id)
		t.Logf("a new leader after %v", time.Since(began))
		if took := time.Since(began); took > 5*time.Second {
			t.Fatalf("election took %v", took)
		}
		if _, err := l2.store.Apply(t.Context(), set("session.scope", "browser")); err != nil {
			t.Fatal(err)
		}
		c.within(time.Second, "the old leader notices", func() bool { return !l.store.Status().IsLeader })
		if _, err := l.store.Apply(t.Context(), set("session.scope", "document")); !errors.Is(err, ErrNoQuorum) {
			t.Fatalf("write at the isolated old leader: %v, want no quorum", err)
		}
		if _, err := l.store.Read(t.Context()); !errors.Is(err, ErrNoQuorum) {
			t.Fatalf("read at the isolated old leader: %v, want no quorum", err)
		}
		if got := l.store.View().Text("session.scope"); got != "document" {
			t.Fatalf("stale view shows %q, want what was there", got)
		}
		c.net.HealAll()
		time.Sleep(15 * time.Second)
		v, err = l.store.Read(t.Context())
		if err != nil || v.Text("session.scope") != "browser" {
			t.Fatalf("after healing: %v, scope %q", err, v.Text("session.scope"))
		}
		time.Sleep(time.Second)
		for _, i := range c.ids {
			if h := c.nodes[i].store.View().Hash(); h != v.Hash() {
				t.Fatalf("node %s has state %s, want %s", i, h, v.Hash())
			}
			if err := c.nodes[i].fatal.Load(); err != nil {
				t.Fatal(*err)
			}
		}
	})
}

// TestRestartFromSnapshot starts from a snapshot that holds everything.
func TestRestartFromSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		l := c.leader("")
		for _, v := range []string{"document", "browser", "document"} {
			if _, err := l.store.Apply(t.Context(), set("session.scope", v)); err != nil {
				t.Fatal(err)
			}
		}
		if err := l.store.Snapshot(); err != nil {
			t.Fatal(err)
		}
		want := l.store.View()
		c.stop(l.id)
		if err := os.Remove(filepath.Join(c.nodes[l.id].dir, "state.cache")); err != nil {
			t.Fatal(err)
		}
		c.start(l.id)
		v := c.nodes[l.id].store.View()
		if v.Cached() || v.Hash() != want.Hash() {
			t.Fatalf("restored revision %d, want %d with the same hash", v.Revision(), want.Revision())
		}
		c.leader("")
	})
}
