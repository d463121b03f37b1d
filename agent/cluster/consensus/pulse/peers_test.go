package pulse

import (
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/memnet"
)

func TestConnectionsFollowChangesOfPeers(t *testing.T) {
	run(t, 3, func(l *testNetwork) {
		a, b, c := l.servers[0], l.servers[1], l.servers[2]
		for _, s := range l.servers {
			s.setPeers(slices.DeleteFunc(l.others(s), func(id peer.ID) bool { return id == c.id })...)
		}
		c.setPeers(a.id, b.id)
		l.startAll()
		a.alive("b")
		b.alive("a")
		c.alive("")

		a.change(b.id, c.id)
		b.setPeers(a.id, c.id) // without notifying the hub
		a.alive("bc")
		time.Sleep(5 * time.Second)
		b.alive("a")
		b.hub.PeersChanged()
		synctest.Wait()
		b.alive("ac")
		c.alive("ab")

		a.change(b.id)
		a.alive("b")
		c.alive("b")
		if got, ok := a.hub.Latest(c.id); ok {
			l.Errorf("a: Latest(c) = %+v after c was removed, want nothing", got)
		}
		c.change(b.id) // c, which accepts the connection, removes a
		b.change(a.id) // b, which dials the connection, removes c
		dials := b.dials.Load()
		time.Sleep(time.Minute)
		a.alive("b")
		b.alive("a")
		c.alive("")
		if b.dials.Load() != dials {
			l.Error("b dialed c after its removal, want no dials")
		}
		if got, ok := b.hub.Latest(c.id); ok {
			l.Errorf("b: Latest(c) = %+v after c was removed, want nothing", got)
		}
		a.heard("up b", "up c", "down c")
		b.heard("up a", "up c", "down c")
	})
}

func TestRemovedPeerStaysDownWhileItRedials(t *testing.T) {
	run(t, 2, func(l *testNetwork) {
		a, b := l.servers[0], l.servers[1]
		l.startAll()
		b.change() // a does not know of this and keeps dialing b
		b.alive("")
		dials := a.dials.Load()
		time.Sleep(time.Minute)
		if n := a.dials.Load() - dials; n < 50 || n > 130 {
			l.Errorf("a dialed %d times in a minute, want 50 to 130", n)
		}
		b.heard("up a", "down a")
		a.heard("up b", "down b") // b accepted every dial, but a must not report it as up again
		b.change(a.id)
		time.Sleep(time.Second)
		a.alive("b")
		b.alive("a")
	})
}

func TestConnectionsFromNonPeersAreClosed(t *testing.T) {
	run(t, 3, func(l *testNetwork) {
		a, b := l.servers[0], l.servers[1]
		a.setPeers(b.id)
		a.start()
		for name, host := range map[string]*memnet.Host{
			"an unknown host":           l.net.Host("x", "10.0.0.99"),
			"a node that is not a peer": l.servers[2].host,
		} {
			c, err := host.DialContext(l.Context(), "tcp", "a"+addr)
			testkit.OK(l, err)
			began := time.Now()
			if got, err := io.ReadAll(c); len(got) != 0 || err != nil {
				l.Errorf("%s: read %d bytes, %v, want the connection closed without data", name, len(got), err)
			}
			l.took(began, 0)
			c.Close()
		}
		a.heard()
	})
}

// A node may be removed between accepting its connection and receiving its first frame.
func TestNodeRemovedBeforeFirstFrameIsDisconnected(t *testing.T) {
	run(t, 2, func(l *testNetwork) {
		a, b := l.servers[0], l.servers[1]
		b.start()
		w := a.call(b)
		b.change()
		w.send(frame{kind: kindBeat})
		if got := w.over(); got != 0 {
			l.Errorf("the connection stayed open for %v, want it closed at once", got)
		}
		b.alive("")
		if got, ok := b.hub.Latest(a.id); ok {
			l.Errorf("b: Latest(a) = %+v, want nothing", got)
		}
	})
}

func TestMalformedFrameEndsTheConnection(t *testing.T) {
	run(t, 2, func(l *testNetwork) {
		a, b := l.servers[0], l.servers[1]
		a.start()
		w := b.accept()
		_, _ = w.Write(make([]byte, frameSize))
		if got := w.over(); got != 0 {
			l.Errorf("the connection stayed open for %v, want it closed at once", got)
		}
		a.heard("up b", "down b")
	})
}

func TestUnknownFrameKindIsIgnored(t *testing.T) {
	run(t, 2, func(l *testNetwork) {
		a, b := l.servers[0], l.servers[1]
		a.start()
		w := b.accept()
		w.send(frame{kind: 200, boot: 5, argNode: a.id}, frame{kind: 0, nonce: 1})
		w.send(frame{kind: kindAsk, nonce: 9})
		if f := w.next(kindAnswer); f.nonce != 9 {
			l.Errorf("the response has nonce %d, want 9", f.nonce)
		}
		w.Close()
	})
}
