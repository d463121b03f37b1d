package pulse

import (
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestUpAndDownCallbacksRunOncePerOutage(t *testing.T) {
	run(t, 2, func(l *testNetwork) {
		a, b := l.servers[0], l.servers[1]
		l.startAll()
		for range 3 {
			time.Sleep(time.Minute)
			l.net.Isolate(b.host)
			time.Sleep(time.Minute)
			l.net.HealAll()
		}
		time.Sleep(time.Minute)
		a.heard("up b", "down b", "up b", "down b", "up b", "down b", "up b")
		b.heard("up a", "down a", "up a", "down a", "up a", "down a", "up a")
		a.stop()
		synctest.Wait()
		a.heard("down b")
		b.heard("down a")
	})
}

// A node reconnects while the callback Config.Down is still reporting its lost connection. The hub must not call Config.Up until
// Down has returned.
func TestUpCallbackWaitsForDownCallbackToReturn(t *testing.T) {
	run(t, 2, func(l *testNetwork) {
		a, b := l.servers[0], l.servers[1]
		var next wire
		var once sync.Once
		b.cfg.Down = func(peer.ID) {
			once.Do(func() {
				_, _ = next.Write((&frame{kind: kindBeat}).append(nil))
			})
			for range 10000 { // sleeping would deadlock: a goroutine blocked on a mutex stops synctest's clock
				runtime.Gosched()
			}
			b.note("down")
		}
		b.start()
		first := a.call(b)
		first.send(frame{kind: kindBeat})
		next = a.call(b)
		first.Close()
		synctest.Wait()
		b.heard("up a", "down", "up a")
		next.Close()
	})
}

// A peer accepts the hub's connection but sends nothing, and must not count as reachable. A successful dial is not enough, because
// a TLS client is connected before the other side has verified it.
func TestPeerIsNotUpBeforeItsFirstFrame(t *testing.T) {
	run(t, 2, func(l *testNetwork) {
		a, b := l.servers[0], l.servers[1]
		a.start()
		up, cancel := a.hub.AwaitUp(b.id)
		defer cancel()
		c, err := b.ln.Accept()
		testkit.OK(l, err)
		time.Sleep(silentFor - time.Millisecond)
		a.alive("")
		select {
		case <-up:
			l.Error("AwaitUp fired before the first frame, want it to wait")
		default:
		}
		w := wire{l.T, c}
		if got := w.over(); got != time.Millisecond {
			l.Errorf("the connection ended after another %v, want 1ms", got)
		}
		a.heard()
	})
}

func TestAwaitUpEndsOnConnectionRemovalOrStop(t *testing.T) {
	closed := func(ch <-chan struct{}) bool {
		synctest.Wait()
		select {
		case <-ch:
			return true
		default:
			return false
		}
	}
	pair := func(t *testing.T, body func(l *testNetwork, a, b *server)) {
		run(t, 2, func(l *testNetwork) { body(l, l.servers[0], l.servers[1]) })
	}
	t.Run("up already", func(t *testing.T) {
		pair(t, func(l *testNetwork, a, b *server) {
			l.startAll()
			up, cancel := a.hub.AwaitUp(b.id)
			if up != nil {
				l.Error("AwaitUp of a connected node returned a channel, want nil")
			}
			cancel()
		})
	})
	t.Run("up later", func(t *testing.T) {
		pair(t, func(l *testNetwork, a, b *server) {
			a.start()
			up, cancel := a.hub.AwaitUp(b.id)
			other, cancel2 := a.hub.AwaitUp(b.id)
			time.Sleep(time.Minute)
			if closed(up) || closed(other) {
				l.Error("an AwaitUp channel was closed before b was up, want both open")
			}
			b.start()
			time.Sleep(2 * time.Second)
			if !closed(up) || !closed(other) {
				l.Error("an AwaitUp channel is open although b is up, want both closed")
			}
			cancel()
			cancel2()
		})
	})
	t.Run("up again", func(t *testing.T) {
		pair(t, func(l *testNetwork, a, b *server) {
			l.startAll()
			l.net.Isolate(b.host)
			time.Sleep(time.Minute)
			up, cancel := a.hub.AwaitUp(b.id)
			defer cancel()
			if up == nil || closed(up) {
				l.Fatal("AwaitUp of an isolated node returned nil or a closed channel, want an open one")
			}
			l.net.HealAll()
			<-up
			a.alive("b")
		})
	})
	t.Run("removed", func(t *testing.T) {
		pair(t, func(l *testNetwork, a, b *server) {
			a.start()
			up, cancel := a.hub.AwaitUp(b.id)
			defer cancel()
			synctest.Wait()
			a.change()
			if !closed(up) {
				l.Error("the AwaitUp channel of a removed node is open, want it closed")
			}
			if up, _ := a.hub.AwaitUp(b.id); up != nil {
				l.Error("AwaitUp of a removed node returned a channel, want nil")
			}
			if n := len(a.hub.up); n != 0 {
				l.Errorf("%d nodes still have waiters, want 0", n)
			}
		})
	})
	t.Run("the hub ends", func(t *testing.T) {
		pair(t, func(l *testNetwork, a, b *server) {
			a.start()
			h := a.hub
			up, cancel := h.AwaitUp(b.id)
			defer cancel()
			a.stop()
			if !closed(up) {
				l.Error("the AwaitUp channel is open after the hub ended, want it closed")
			}
			if up, _ := h.AwaitUp(b.id); up != nil {
				l.Error("AwaitUp on an ended hub returned a channel, want nil")
			}
		})
	})
	t.Run("cancel", func(t *testing.T) {
		pair(t, func(l *testNetwork, a, b *server) {
			a.start()
			first, cancel1 := a.hub.AwaitUp(b.id)
			next, cancel2 := a.hub.AwaitUp(b.id)
			cancel1()
			cancel1()
			if len(a.hub.up[b.id]) != 1 {
				l.Errorf("%d waiters remain after one was canceled, want 1", len(a.hub.up[b.id]))
			}
			b.start()
			time.Sleep(2 * time.Second)
			if closed(first) || !closed(next) {
				l.Errorf("channels closed = %t, %t, want only the one that was not canceled", closed(first), closed(next))
			}
			cancel2()
			b.stop()
			synctest.Wait()
			_, cancel3 := a.hub.AwaitUp(b.id)
			cancel3()
			if len(a.hub.up) != 0 {
				l.Errorf("waiters = %v after all were canceled, want none", a.hub.up)
			}
		})
	})
}

// The hub must hold no lock while it calls the functions in Config, because they may take locks that are also held during calls to
// the hub.
func TestCallbacksMayCallTheHub(t *testing.T) {
	run(t, 2, func(l *testNetwork) {
		a, b := l.servers[0], l.servers[1]
		for _, s := range l.servers {
			ask := func() {
				if s.hub != nil {
					s.hub.Alive(nodeID('z'))
					s.hub.Latest(nodeID('z'))
				}
			}
			facts, peers, up, down := s.cfg.State, s.cfg.Peers, s.cfg.Up, s.cfg.Down
			s.cfg.State = func() State { ask(); return facts() }
			s.cfg.Peers = func() []peer.ID { ask(); return peers() }
			s.cfg.Up = func(id peer.ID) {
				s.hub.AnnounceCrash(id, 1)
				s.hub.AwaitUp(id)
				up(id)
			}
			s.cfg.Down = func(id peer.ID) {
				s.hub.AnnounceCrash(id, 1)
				_, cancel := s.hub.AwaitUp(id)
				cancel()
				down(id)
			}
			s.cfg.Crashed, s.cfg.Stand = nil, nil
		}
		l.startAll()
		a.heard("up b")
		if err := a.hub.Stand(b.id, 1, 1); err != nil {
			l.Error(err)
		}
		if _, err := a.hub.Ask(l.Context(), b.id); err != nil {
			l.Error(err)
		}
		if err := a.hub.ConfirmLeadership(l.Context(), []peer.ID{a.id, b.id}, 1); err != nil {
			l.Error(err)
		}
		b.end()
		synctest.Wait()
		a.heard("down b")
	})
}
