package clustertest

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
)

// setStates drains, activates or deactivates each node, and waits until the doors know it.
func (c *Cluster) setStates(states ...peer.State) {
	c.T.Helper()
	admin := c.Node(1).API()
	change := map[peer.State]func(context.Context, string, api.StateChange, ...api.Option) (api.Node, error){
		peer.StateActive: admin.Activate, peer.StateDraining: admin.Drain, peer.StateStandby: admin.Standby,
	}
	for i, state := range states {
		_, err := change[state](c.T.Context(), c.Node(i+1).Name, api.StateChange{})
		testkit.OK(c.T, err)
	}
	time.Sleep(3 * time.Second)
}

// withoutEngine makes the named nodes doors only.
func withoutEngine(names string) func(*Node) {
	return func(n *Node) {
		if strings.Contains(names, n.Name) {
			n.Config.Engines = []string{"none"}
		}
	}
}

func withDNS(n *Node) { n.Config.Door.DNS = n.Host.IP() + ":53" }

// wantProbes checks the status codes of all running doors for a path.
func (c *Cluster) wantProbes(when, path, want string) {
	c.T.Helper()
	var got []string
	for _, n := range c.Up() {
		status, _, _ := get(c.T, c.Browser(), n.Door()+path)
		got = append(got, fmt.Sprint(status))
	}
	if strings.Join(got, " ") != want {
		c.T.Errorf("%s: GET %s returned %v, want %s", when, path, got, want)
	}
}

func TestDrainingDoorFailsHealthCheckOnlyIfAnotherDoorIsActive(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const active, draining, standby = peer.StateActive, peer.StateDraining, peer.StateStandby
		c := New(t, 3)
		_, err := c.Node(1).API().DrainEngine(t.Context(), peer.MakeEngineID(c.Node(2).ID(), "builtin"), api.StateChange{})
		testkit.OK(t, err)
		for _, tt := range []struct {
			states []peer.State
			want   string
		}{
			{[]peer.State{active, active, standby}, "200 200 200"},
			{[]peer.State{draining, active, active}, "503 200 200"},
			{[]peer.State{draining, draining, draining}, "200 200 200"},
			{[]peer.State{draining, draining, active}, "503 503 200"},
		} {
			c.setStates(tt.states...)
			c.wantProbes(fmt.Sprint(tt.states), "/usher/status?drain", tt.want)
			c.wantProbes(fmt.Sprint(tt.states), "/usher/status", "200 200 200")
		}
		set(t, c.Node(1), "door.shutdown_delay", "5s")
		time.Sleep(time.Second)
		c.Node(3).cancel()
		time.Sleep(3 * time.Second)
		c.wantProbes("the last active door is stopping", "/usher/status?drain", "200 200 503")
		c.Node(3).Stop()
		time.Sleep(time.Second)
		c.wantProbes("the last active door has stopped", "/usher/status?drain", "200 200")
	})
}

func doorCount(t *testing.T, at *Node, name string) api.DoorCount {
	t.Helper()
	n, err := at.API().Node(t.Context(), name, api.Counted())
	if err != nil || n.Count == nil || n.Count.Door == nil {
		t.Fatalf("count the streams of %s: %+v, %v; want a count for its door", name, n.Count, err)
	}
	return *n.Count.Door
}

// newClusterWithStreams returns a cluster whose first node has no engine. Through its door, a user has opened a WebSocket, an event stream
// and a large download on the fast path, the same as responses to a POST on the slow path, and a large upload. Each of the functions
// closes one of them.
func newClusterWithStreams(t *testing.T) (*Cluster, []func() error) {
	t.Helper()
	const large = 1 << 20
	trickle := func(ctx context.Context, w io.Writer, flush func()) {
		for ctx.Err() == nil {
			_, _ = w.Write(make([]byte, 2000))
			flush()
			select {
			case <-ctx.Done():
			case <-time.After(time.Second):
			}
		}
	}
	engine := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/ws":
			new(fakeEngine).websocket(w, r)
		case "/feed":
			_, _ = io.Copy(io.Discard, r.Body)
			w.Header().Set("Content-Type", "text/event-stream")
			w.(http.Flusher).Flush()
			<-r.Context().Done()
		case "/download":
			_, _ = io.Copy(io.Discard, r.Body)
			w.Header().Set("Content-Length", fmt.Sprint(large))
			trickle(r.Context(), w, w.(http.Flusher).Flush)
		}
	})
	c := New(t, 2, func(n *Node) {
		n.Config.Engines = []string{"http://127.0.0.1:3838"}
		listen(t, n, "127.0.0.1:3838", engine)
	}, withoutEngine("n1"))
	b := c.NewBrowser(c.Node(1))
	b.client.Timeout = 0
	b.Get("/")
	ws, _, err := b.Dial("/ws")
	testkit.OK(t, err)
	ws.CloseRead(t.Context()) // responds to pings
	closers := []func() error{ws.CloseNow}
	for _, path := range []string{"/feed", "/download"} {
		for method, body := range map[string]io.Reader{http.MethodGet: nil, http.MethodPost: io.MultiReader(strings.NewReader("chunked"))} {
			b.Get("/") // The fast path needs an idle connection to the owner.
			r, _ := http.NewRequestWithContext(t.Context(), method, b.door.Door()+path, body)
			resp, err := b.httpClient().Do(r)
			testkit.OK(t, err)
			closers = append(closers, resp.Body.Close)
		}
	}
	uploading, cancel := context.WithCancel(t.Context())
	body, sender := io.Pipe()
	upload, _ := http.NewRequestWithContext(uploading, http.MethodPut, b.door.Door()+"/feed", body)
	upload.ContentLength = large
	go trickle(uploading, sender, func() {})
	go func() {
		if resp, err := b.httpClient().Do(upload); err == nil {
			_ = resp.Body.Close()
		}
	}()
	return c, append(closers, func() error { cancel(); return sender.Close() })
}

func TestDrainWaitsForStreamsThroughTheDoor(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name            string
		deadline, lasts time.Duration
		closes          bool
	}{
		{"until they close", time.Hour, 10 * time.Second, true},
		{"until the deadline", 20 * time.Second, 20 * time.Second, false},
		{"for five minutes", 0, 5 * time.Minute, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c, closers := newClusterWithStreams(t)
				at, left := c.Node(2), len(closers)
				time.Sleep(3 * time.Second)
				if got := doorCount(t, c.Node(1), "n2"); got != (api.DoorCount{Streams: left}) {
					t.Errorf("the owner counts %+v, want the same %d streams", got, left)
				}
				change := api.StateChange{Deadline: api.Duration(tt.deadline), Then: peer.StateStandby}
				_, err := at.API().Drain(t.Context(), "n1", change)
				testkit.OK(t, err)
				time.Sleep(tt.lasts - 2*time.Second)
				for _, end := range closers {
					state, _ := stateOf(t, at, "n1")
					if got := doorCount(t, at, "n1"); got.Streams != left || got.Wait == 0 || state != peer.StateDraining {
						t.Errorf("n1 is %s with %+v, want it to wait for %d streams", state, got, left)
					}
					if !tt.closes {
						defer end()
						continue
					}
					_, left = end(), left-1
					time.Sleep(3 * time.Second)
				}
				time.Sleep(5 * time.Second)
				state, _ := stateOf(t, at, "n1")
				if got := doorCount(t, at, "n1"); got != (api.DoorCount{Streams: left}) || state != peer.StateStandby {
					t.Errorf("n1 is %s with %+v, want standby with %d streams", state, got, left)
				}
			})
		})
	}
}

func TestDrainWaitsUntilNewConnectionsGoElsewhere(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 2)
		for _, tt := range []struct {
			name    string
			prepare func()
			want    time.Duration
		}{
			{"nothing in front", func() {}, 0},
			{"door.shutdown_delay", func() { set(t, c.Node(1), "door.shutdown_delay", "4s") }, 4 * time.Second},
			{"a load balancer", func() { get(t, c.Browser(), c.Node(2).Door()+"/usher/status?drain") }, 10 * time.Second},
			{"DNS", func() { set(t, c.Node(1), "dns.names", "bi.example.com") }, 70 * time.Second},
		} {
			tt.prepare()
			c.setStates(peer.StateActive, peer.StateActive)
			_, err := c.Node(2).API().Drain(t.Context(), "n2", api.StateChange{})
			testkit.OK(t, err)
			began := time.Now()
			for time.Sleep(time.Second / 10); doorCount(t, c.Node(2), "n2").Wait > 0; {
				time.Sleep(time.Second)
			}
			if got := time.Since(began).Truncate(time.Second); got != tt.want {
				t.Errorf("%s: the drain waited for %v, want %v", tt.name, got, tt.want)
			}
		}
	})
}

func TestDrainMakesKeepAliveClientsReconnectOnlyTwice(t *testing.T) {
	t.Parallel()
	for _, http2 := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c := New(t, 2, sharedCertificates)
			var dials atomic.Int64
			tr := &http.Transport{
				TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, ForceAttemptHTTP2: http2,
				DialContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
					dials.Add(1)
					return c.User.DialContext(ctx, network, addr)
				},
			}
			defer tr.CloseIdleConnections()
			browse := func(when string, want int64) {
				for range 20 {
					get(t, &http.Client{Transport: tr}, "https://"+c.Node(2).Config.Door.Listen+"/usher/status?drain")
					time.Sleep(time.Second)
				}
				if got := dials.Swap(0); got != want {
					t.Errorf("HTTP/2 %v: %d new connections %s, want %d", http2, got, when, want)
				}
			}
			browse("before the drain", 1)
			c.setStates(peer.StateActive, peer.StateDraining)
			browse("while the balancer notices", 2)
			browse("later in the drain", 0)
		})
	}
}

// wantEdgeUses checks that all users of the edge reach one door.
func (c *Cluster) wantEdgeUses(when, want string) {
	c.T.Helper()
	for range 20 {
		if _, body := c.fetchAt(edgeUsers, "https://bi.example/usher/status"); !strings.Contains(body, "Front door "+want) {
			_, heading, _ := strings.Cut(body, "<h1>")
			c.T.Errorf("%s: a user of the edge got %.80q, want the door %s", when, heading, want)
			return
		}
	}
}

func TestEdgeAndDNSAvoidDrainingAndIsolatedDoors(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const active, draining, standby = peer.StateActive, peer.StateDraining, peer.StateStandby
		c := New(t, 3, sharedCertificates, withDNS, withoutEngine("n1 n2"))
		set(t, c.Node(1), "edge.serves", "true")
		set(t, c.Node(1), "dns.names", "bi.example.com")
		c.connectEdge()
		c.Node(2).tagForEdge("edge")
		wantListed := func(when, want string) {
			t.Helper()
			if got := resolveAt(t, c.Node(1)); got != want {
				t.Errorf("%s: n1 lists the doors %q, want %q", when, got, want)
			}
		}
		time.Sleep(3 * time.Second)
		c.setStates(draining, standby, draining)
		c.wantEdgeUses("the other door is on standby", "n2")
		wantListed("the other door is on standby", "2")

		c.setStates(active, active, active)
		for _, other := range c.Up()[1:] {
			c.Net.Cut(c.Node(1).Host, other.Host)
		}
		time.Sleep(30 * time.Second)
		c.wantEdgeUses("n1 is cut off", "n2")
		wantListed("n1 is cut off", "2 3")

		_, err := c.Node(3).API().Drain(t.Context(), "n2", api.StateChange{})
		testkit.OK(t, err)
		time.Sleep(3 * time.Second)
		c.wantEdgeUses("n1 is cut off and n2 is draining", "n2")
	})
}

func TestDNSListsPublicAddressesInSitesWithEngines(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3, withDNS, withoutEngine("n3"))
		set(t, c.Node(1), "dns.names", "bi.example.com")
		for node, u := range map[string]api.NodeUpdate{
			"n1": {Tags: &[]string{"site.a"}, PublicName: new("192.168.7.1")},
			"n2": {Tags: &[]string{"site.b"}, PublicName: new("n2.example.com")},
			"n3": {Tags: &[]string{"site.witness"}},
		} {
			_, err := c.Node(1).API().UpdateNode(t.Context(), node, u)
			testkit.OK(t, err)
		}
		c.Settle()
		if got := resolveAt(t, c.Node(3)); got != "192.168.7.1 2" {
			t.Errorf("the witness lists %q, want the public address of n1 and the door of n2", got)
		}
		c.setStates(peer.StateDraining)
		if got := resolveAt(t, c.Node(1)); got != "2" {
			t.Errorf("the draining node lists %q, want n2 and not the witness", got)
		}
	})
}
