package door

import (
	"context"
	"io"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// silence isolates a node for the given time, during which gossip declares it failed. Gossip never notices the return.
func (s *testCluster) silence(nd *node, d time.Duration) {
	s.net.Isolate(nd.host)
	time.AfterFunc(2*time.Second, func() { s.gossip(nd, peer.StatusFailed) })
	time.AfterFunc(d, s.net.HealAll)
}

func TestRequestsAreHeldForASilentOwner(t *testing.T) {
	for name, c := range map[string]struct {
		method, body string
		nodes        int
		sent         time.Duration // when the request is sent, counted from the start of the silence
	}{
		"GET on the wire":     {http.MethodGet, "", 3, 0},
		"POST on the wire":    {http.MethodPost, "order", 3, 0},
		"POST after gossip":   {http.MethodPost, "order", 3, 5 * time.Second},
		"upload after gossip": {http.MethodPost, strings.Repeat("x", 1<<20), 3, 5 * time.Second},
		"without a witness":   {http.MethodPost, "order", 2, 0},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, c.nodes, func(s *testCluster) {
				b, owner := s.bound()
				defer b.closeConnections()
				began, before := time.Now(), s.requests()
				s.silence(owner, 9*time.Second)
				time.Sleep(c.sent)
				a, err := b.do(s.nodes[0], c.method, "/", c.body)
				if n := s.requests() - before; err != nil || a.seen.Engine != owner.name || n != 1 {
					t.Errorf("got %d %s from %q, %v, after %d requests to engines, want one to %s",
						a.status, a.code, a.seen.Engine, err, n, owner.name)
				}
				within(t, began, 9*time.Second, 10*time.Second)
			})
		})
	}
}

// The links return one after the other, as the ports of a switch do.
func TestNetworkOutageOfUpToAMinuteMovesNoSession(t *testing.T) {
	for seed := range uint64(12) {
		bubble(t, 3, func(s *testCluster) {
			r := rand.New(rand.NewPCG(seed, 0))
			upTo := func(d time.Duration) time.Duration { return time.Duration(r.Int64N(int64(d))) }
			b, owner := s.bound()
			defer b.closeConnections()
			length, lag := 12*time.Second+upTo(45*time.Second), upTo(5*time.Second)
			for _, nd := range s.nodes[1:] {
				s.net.Isolate(nd.host)
				time.AfterFunc(2*time.Second+upTo(8*time.Second), func() { s.gossip(nd, peer.StatusFailed) })
			}
			var healed sync.WaitGroup
			healed.Go(func() {
				time.Sleep(length)
				s.net.HealAll()
				s.net.Isolate(owner.host)
				for _, nd := range s.nodes[1:] {
					if nd != owner {
						s.gossip(nd, peer.StatusAlive)
					}
				}
				time.Sleep(lag)
				s.net.HealAll()
			})
			time.Sleep(upTo(length / 2))
			_, _ = b.do(s.nodes[0], http.MethodGet, "/", "") // This request may time out.
			healed.Wait()
			if a := b.ok(s.nodes[0], "/"); a.seen.Engine != owner.name {
				t.Errorf("seed %d: after an outage of %s, the session is on %s, want %s", seed, length, a.seen.Engine, owner.name)
			}
		})
	}
}

func TestNewUsersDoNotWaitForASilentNode(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		s.net.Isolate(owner.host)
		defer s.net.HealAll()
		began := time.Now()
		for range 20 {
			c := s.browser()
			c.ok(s.nodes[0], "/")
			c.closeConnections()
			time.Sleep(50 * time.Millisecond)
		}
		within(t, began, time.Second, 4*time.Second)
	})
}

// The hold counts from when the node failed, not from when a door first gets a request for that node.
func TestWaitForSilentNodeIsTimedFromItsFailure(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		s.silence(owner, time.Hour)
		defer s.net.HealAll()
		time.Sleep(20 * time.Second)
		began := time.Now()
		if a, err := b.do(s.nodes[0], http.MethodPost, "/", "order"); err != nil || a.status != http.StatusOK {
			t.Errorf("POST: %d %s, %v, want 200 from another engine", a.status, a.code, err)
		}
		within(t, began, 0, 1200*time.Millisecond)
	})
}

func TestRefusedConnectionEndsWaitForSilentNode(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		s.hold(5 * time.Minute)
		b, owner := s.bound()
		defer b.closeConnections()
		s.silence(owner, 6*time.Second)
		time.Sleep(3 * time.Second)
		s.kill(owner)
		began := time.Now()
		b.ok(s.nodes[0], "/")
		within(t, began, 3*time.Second, 4*time.Second)
	})
}

func TestEventStreamEndsWhenWaitForSilentNodeEnds(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", "text/event-stream")
			_ = http.NewResponseController(w).Flush()
			<-r.Context().Done()
		})
		resp, err := b.client.Do(b.request(s.nodes[0], "/events"))
		testkit.OK(t, err)
		defer resp.Body.Close()
		began := time.Now()
		s.silence(owner, time.Minute)
		defer s.net.HealAll()
		_, _ = io.Copy(io.Discard, resp.Body)
		within(t, began, 10*time.Second, 14*time.Second)
	})
}

// The link between a door and a session's owner fails for nine seconds, just as the engine responds to a long poll. The door must wait
// for that response. Sending the request again through a relay would lose the message in the first response.
func TestLongPollSurvivesBriefLinkFailureWithoutBeingResent(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		owner.engine.on(func(w http.ResponseWriter, _ *http.Request) {
			time.Sleep(2 * time.Second)
			s.net.Cut(s.nodes[0].host, owner.host)
			time.AfterFunc(9*time.Second, s.net.HealAll)
			w.WriteHeader(http.StatusNoContent)
		})
		before := s.requests()
		if a := b.get(s.nodes[0], "/poll"); a.status != http.StatusNoContent || s.requests()-before != 1 {
			t.Errorf("got %d %s after %d requests to the engine, want 204 after one", a.status, a.code, s.requests()-before)
		}
	})
}

func TestHeldRequestsHaveBoundedMemory(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		const others = maxHeldBytes - 3*heldOverhead - heldOverhead/2 // leaves room for three requests
		d := s.nodes[0].door
		d.heldBytes.Store(others)
		s.silence(owner, 9*time.Second)
		time.Sleep(3 * time.Second)
		var wg sync.WaitGroup
		var served, refused atomic.Int32
		for range 5 {
			wg.Go(func() {
				switch a, _ := b.late().do(s.nodes[0], http.MethodGet, "/", ""); {
				case a.seen.Engine == owner.name:
					served.Add(1)
				case a.status == http.StatusServiceUnavailable && retryAfter(a) > 0:
					refused.Add(1)
				}
			})
		}
		wg.Wait()
		if left := d.heldBytes.Load() - others; served.Load() != 3 || refused.Load() != 2 || left != 0 {
			t.Errorf("%d served, %d refused, %d bytes still counted, want 3, 2 and 0", served.Load(), refused.Load(), left)
		}
	})
}

// oneHome gives all documents the same home.
type oneHome struct {
	Homes
	node atomic.Value // the ID of the home node, as a peer.ID
}

func (*oneHome) Enabled() bool { return true }

func (h *oneHome) Route(document string) *placement.Home {
	return &placement.Home{Document: document, Node: h.node.Load().(peer.ID)}
}

func (*oneHome) Enter(context.Context, string, bool) (func(), error) { return func() {}, nil }

func TestWaitingSessionMovesWhenItsDocumentGetsANewHome(t *testing.T) {
	homes := new(oneHome)
	bubbleWith(t, 3, func(_ *node, cfg *Config) { cfg.Homes = homes }, func(s *testCluster) {
		s.hold(5 * time.Minute)
		door, owner, next := s.nodes[0], s.nodes[1], s.nodes[2]
		homes.node.Store(owner.id)
		owner.engine.on(echo)
		b := s.browser()
		defer b.closeConnections()
		ws, _, err := b.dial(door, "/doc/sales/socket")
		testkit.OK(t, err)
		defer ws.CloseNow()
		owner.engine.on(nil)
		b.ok(door, "/doc/sales")
		began := time.Now()
		s.silence(owner, time.Hour)
		defer s.net.HealAll()
		time.AfterFunc(35*time.Second, func() { homes.node.Store(next.id) })
		if a := b.ok(door, "/doc/sales"); a.seen.Engine != next.name {
			t.Errorf("the session is on %s, want the new home %s", a.seen.Engine, next.name)
		}
		<-ws.code
		within(t, began, 35*time.Second, 37*time.Second)
	})
}
