package door

import (
	"context"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/wire/trunk"
	"github.com/ushercluster/usher/fsm/peer"
)

// burstSize is so many WebSockets that connecting them all takes longer than the dial timeout, if eight dials run at a time and
// each takes slowDial.
const burstSize = 240

// duringBurstOfWebSockets calls f while burstSize WebSockets wait for new connections between the doors, as happens after a node is
// lost. It then checks that all of them work. No trunk is open when f is called.
func duringBurstOfWebSockets(t *testing.T, f func(c *trunkCluster)) {
	t.Helper()
	withTrunkUsers(t, 1, func(c *trunkCluster) {
		c.owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/ws" {
				echo(w, r)
				return
			}
			_, _ = io.Copy(io.Discard, r.Body)
		})
		c.only(c.owner)
		time.Sleep(2 * time.Minute) // let the idle connections expire
		c.line.slowOthers.Store(true)
		var sockets sync.WaitGroup
		defer sockets.Wait()
		for range burstSize {
			sockets.Go(func() {
				socket, _, err := c.users[0].dial(c.nodes[0], "/ws")
				if err != nil {
					c.t.Errorf("opening a WebSocket: %v", err)
					return
				}
				socket.say(c.t, "hello")
				_ = socket.CloseNow()
			})
		}
		time.Sleep(slowDial / 4)
		f(c)
	})
}

func TestBurstOfWebSocketsUsesSeparateConnectionsInsteadOfTrunk(t *testing.T) {
	var line *trunkLine
	duringBurstOfWebSockets(t, func(c *trunkCluster) {
		c.users[0].ok(c.nodes[0], "/") // opens the trunk
		line = c.line
		line.read.Store(0)
	})
	if n := line.read.Load(); n > 100 { // allow for a few pong frames
		t.Errorf("%d bytes arrived on the trunk, want no WebSocket there", n)
	}
}

func TestOnlySmallRequestsSkipTheDialQueueDuringWebSocketBurst(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	for name, test := range map[string]struct {
		method             string
		size               int
		newUser, overtakes bool
	}{
		"a GET":        {http.MethodGet, 0, false, true},
		"a new user":   {http.MethodGet, 0, true, true},
		"a small POST": {http.MethodPost, maxReplay, false, true},
		"an upload":    {http.MethodPost, maxReplay + 1, false, false},
	} {
		t.Run(name, func(t *testing.T) {
			duringBurstOfWebSockets(t, func(c *trunkCluster) {
				b, began := c.users[0], time.Now()
				if test.newUser {
					b = c.browser()
					defer b.closeConnections()
				}
				a, err := b.do(c.nodes[0], test.method, "/", strings.Repeat("x", test.size))
				if took := time.Since(began); err != nil || a.status != http.StatusOK || (took < slowDial) != test.overtakes {
					c.t.Errorf("got status %d after %v (%v), want 200 and overtaking: %t", a.status, took, err, test.overtakes)
				}
			})
		})
	}
}

func TestReachabilityProbeSucceedsDespiteFullDialQueueAndDeadTrunk(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	duringBurstOfWebSockets(t, func(c *trunkCluster) {
		c.users[0].ok(c.nodes[0], "/") // opens the trunk
		c.line.lost.Store(1)
		got, err := c.nodes[0].door.peers.ServeReach(peers.ReachRequest{Node: c.owner.id, Within: 1000})
		if err != nil || !got.Reaches {
			c.t.Errorf("the probe did not reach the agent: %v", err)
		}
	})
}

// Doors of feature level 10 open WebSockets on trunks, and pass on a disconnect by half-closing the stream.
func TestOwnerAcceptsWebSocketsOnATrunk(t *testing.T) {
	var dialed atomic.Pointer[trunk.Trunk]
	bubbleWith(t, 2, func(nd *node, cfg *Config) {
		dial := cfg.Peers.Dial
		cfg.Peers.Dial = func(ctx context.Context, to peer.ID) (net.Conn, error) {
			if old := dialed.Load(); old != nil && nd.ip == "10.0.0.1" {
				if stream := old.Open(); stream != nil {
					return stream, nil
				}
			}
			return dial(ctx, to)
		}
	}, func(s *testCluster) {
		entry, owner := s.nodes[0], s.nodes[1]
		b := s.boundTo(owner)
		defer b.closeConnections()
		nc, err := entry.door.cfg.Peers.DialTrunk(s.t.Context(), owner.id)
		testkit.OK(s.t, err)
		old := trunk.New(nc)
		dialed.Store(old)
		defer old.Close()
		go old.Run()
		entry.door.peers.Drop(func(peer.ID) bool { return true }) // closes the ordinary connections

		last := make(chan string, 1)
		owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
			ws, err := websocket.Accept(w, r, nil)
			if err != nil {
				return
			}
			defer ws.CloseNow()
			_, got, _ := ws.Read(context.Background())
			_ = ws.Write(context.Background(), websocket.MessageText, append([]byte("echo "), got...))
			if r.URL.Path == "/client-leaves" {
				_, got, _ = ws.Read(context.Background())
				_, _, _ = ws.Read(context.Background())
				last <- string(got)
			}
		})
		open := func(path string) *webSocketClient {
			ws, _, err := b.dial(entry, path)
			testkit.OK(s.t, err)
			ws.say(s.t, "hello")
			return ws
		}
		ws := open("/engine-leaves")
		defer ws.CloseNow()
		if time.Sleep(time.Second); len(ws.code) != 1 {
			s.t.Error("the client is still connected a second after the engine has left")
		}
		ws = open("/client-leaves")
		_ = ws.Write(s.t.Context(), websocket.MessageText, []byte("last"))
		_ = ws.CloseNow()
		if time.Sleep(time.Second); len(last) != 1 || <-last != "last" {
			s.t.Error("the engine has not seen the last message and the disconnect a second after the client has left")
		}
	})
}
