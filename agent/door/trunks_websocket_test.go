package door

import (
	"context"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/fsm"
)

// inBurst runs f with a crowd whose doors have no spare connections, and need slowDial to open one that is not a trunk.
func inBurst(t *testing.T, users int, f func(c *crowd)) {
	t.Helper()
	inCrowd(t, users, func(c *crowd) {
		c.level.Store(fsm.FeatureLevel)
		c.owner.engine.on(echo)
		time.Sleep(2 * time.Minute)
		c.line.slowOthers.Store(true)
		f(c)
	})
}

// reconnect opens a WebSocket for every user at once. It returns them with the time that the slowest took.
func (c *crowd) reconnect() ([]*talker, time.Duration) {
	sockets, began := make([]*talker, len(c.users)), time.Now()
	var all sync.WaitGroup
	for i, b := range c.users {
		all.Go(func() {
			time.Sleep(time.Duration(i) * time.Microsecond) // makes the order of arrival deterministic
			var err error
			if sockets[i], _, err = b.dial(c.nodes[0], "/ws"); err != nil {
				c.t.Error(err)
			}
		})
	}
	if all.Wait(); c.t.Failed() {
		c.t.FailNow()
	}
	return sockets, time.Since(began)
}

func closeTalkers(sockets []*talker) {
	for _, ws := range sockets {
		_ = ws.CloseNow()
	}
}

func TestBurstOfWebSocketsSharesTrunks(t *testing.T) {
	inBurst(t, 300, func(c *crowd) {
		sockets, took := c.reconnect()
		if dials := c.line.dials.Load(); took >= 2*slowDial || dials != 2 {
			c.t.Errorf("the burst took %v with %d trunks, want the time of one handshake and 2 trunks", took, dials)
		}
		time.Sleep(time.Minute) // idle WebSockets must survive the checks of their trunks
		for i, ws := range sockets {
			ws.say(c.t, strconv.Itoa(i))
		}
		for range 30 { // several windows in total
			sockets[len(sockets)-1].say(c.t, strings.Repeat("x", 30_000))
		}
		closeTalkers(sockets)
		if time.Sleep(3 * time.Second); c.line.closed.Load() != 2 {
			c.t.Errorf("%d of 2 unused trunks were closed", c.line.closed.Load())
		}
	})
}

// On a saturated machine a trunk can open late. Separate handshakes for the whole burst would then time out.
func TestBurstOfWebSocketsUsesSlowTrunks(t *testing.T) {
	inBurst(t, 400, func(c *crowd) {
		c.line.slow.Store(true)
		sockets, took := c.reconnect()
		defer closeTalkers(sockets)
		if took > 3*slowTrunk {
			c.t.Errorf("the burst took %v, want little more than two trunks need to open", took)
		}
		for _, ws := range sockets {
			ws.say(c.t, "hello")
		}
	})
}

func TestWebSocketsWithoutTrunks(t *testing.T) {
	for name, test := range map[string]struct {
		users   int
		prepare func(*crowd)
	}{
		"a single WebSocket":           {1, func(*crowd) {}},
		"an older feature level":       {30, func(c *crowd) { c.level.Store(9) }},
		"refused in the handshake":     {30, func(c *crowd) { c.line.refused.Store(true) }},
		"stalled in the handshake":     {30, func(c *crowd) { c.line.stalled.Store(true) }},
		"rejected after the handshake": {30, func(c *crowd) { c.line.rejected.Store(true) }},
	} {
		t.Run(name, func(t *testing.T) {
			inBurst(t, test.users, func(c *crowd) {
				test.prepare(c)
				sockets, took := c.reconnect()
				defer closeTalkers(sockets)
				if took > 3*time.Second {
					c.t.Errorf("the burst took %v", took)
				}
				for _, ws := range sockets {
					ws.say(c.t, "hello")
				}
				if n := c.line.read.Load(); n > 0 {
					c.t.Errorf("%d bytes arrived on a trunk", n)
				}
			})
		})
	}
}

// A firewall can drop a trunk while the agent stays reachable. Its idle WebSockets must close, so that their clients reconnect.
func TestWebSocketsLeaveADeadTrunk(t *testing.T) {
	inBurst(t, 30, func(c *crowd) {
		before, _ := c.reconnect()
		defer closeTalkers(before)
		c.line.lost.Store(1)
		select {
		case <-before[len(before)-1].code:
		case <-time.After(15 * time.Second):
			c.t.Error("the WebSocket is still open")
		}
		after, _ := c.reconnect()
		defer closeTalkers(after)
		for _, ws := range after {
			ws.say(c.t, "hello")
		}
	})
}

// An engine that exits without a close frame disconnects its clients immediately, after its last message.
func TestEngineDisconnectCrossesATrunk(t *testing.T) {
	inBurst(t, 30, func(c *crowd) {
		c.owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
			if ws, err := websocket.Accept(w, r, nil); err == nil {
				_ = ws.Write(context.Background(), websocket.MessageText, []byte("last"))
				_ = ws.CloseNow()
			}
		})
		sockets, _ := c.reconnect()
		defer closeTalkers(sockets)
		time.Sleep(100 * time.Millisecond)
		for i, ws := range sockets {
			if len(ws.heard) != 1 || len(ws.code) != 1 {
				c.t.Errorf("WebSocket %d saw %d messages and %d disconnects, want one of each", i, len(ws.heard), len(ws.code))
			}
		}
	})
}
