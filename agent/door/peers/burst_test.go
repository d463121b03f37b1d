package peers

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/memnet"
)

// newBurstSet returns a set that connects to the agent "owner" with dial. A third agent, the witness, always reports that it reaches
// "owner".
func newBurstSet(t *testing.T, dial func(context.Context) (net.Conn, error)) *Set {
	t.Helper()
	dir := &Directory{Nodes: map[peer.ID]NodeInfo{"owner": {Status: peer.StatusAlive}, "witness": {Status: peer.StatusAlive}}}
	ps := New(t.Context(), Config{
		Self: "self", Now: time.Now, Wall: time.Now,
		Dial: func(ctx context.Context, to peer.ID) (net.Conn, error) {
			if to == "owner" {
				return dial(ctx)
			}
			return healthyAgent(), nil
		},
		DialTrunk:     func(context.Context, peer.ID) (net.Conn, error) { return nil, net.ErrClosed },
		Directory:     func() *Directory { return dir },
		FailAfter:     func() time.Duration { return time.Second },
		HasWebSockets: func(peer.ID) bool { return false },
		OnChange:      func(r Reachability) { t.Errorf("the agent became %s", r) },
		OnOutage:      func(id peer.ID, o Outage) { t.Errorf("%s is considered %s", id, o.Reach) },
		Go:            func(f func()) bool { go f(); return true },
	})
	t.Cleanup(func() { ps.CloseAll() })
	return ps
}

// healthyAgent returns a connection that serves one request immediately. Like a WebSocket's, it never returns to the pool.
func healthyAgent() net.Conn {
	near, far := net.Pipe()
	go func() {
		defer far.Close()
		if r, err := http.ReadRequest(bufio.NewReader(far)); err == nil {
			io.Copy(io.Discard, r.Body)
			io.WriteString(far, "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 16\r\n\r\n"+`{"reaches":true}`)
			io.Copy(io.Discard, far) // The door closes first, because it cannot set a deadline on a closed pipe.
		}
	}()
	return near
}

func requestUpgrade(ctx context.Context, ps *Set) error {
	resp, err := ps.To("owner").RoundTrip(ctx, &upstream.Request{
		Method: http.MethodGet, Target: "/ws", Host: "owner", Upgrade: true, Header: http.Header{"Upgrade": {"websocket"}},
	})
	if err != nil {
		return err
	}
	return resp.Body.Close()
}

// A door must not mistake its own queue of handshakes for a silent agent. Otherwise it would close all WebSockets to that agent, and
// their reconnects would delay the next probe too.
func TestProbeDoesNotQueueBehindReconnectingWebSockets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// This models the cluster port at its slowest: two concurrent dials per address, in order of arrival.
		port := make(chan struct{}, 2)
		ps := newBurstSet(t, func(context.Context) (net.Conn, error) {
			port <- struct{}{}
			defer func() { <-port }()
			time.Sleep(240 * time.Millisecond) // a handshake on an overloaded machine, in fake time
			return healthyAgent(), nil
		})
		var wg sync.WaitGroup
		for range 30 {
			wg.Go(func() {
				if err := requestUpgrade(t.Context(), ps); err != nil {
					t.Error(err)
				}
			})
		}
		synctest.Wait()
		<-ps.Check("owner")
		wg.Wait()
	})
}

func TestLimitOnConcurrentDialsDependsOnClusterSize(t *testing.T) {
	for nodes, want := range map[int]time.Duration{3: time.Second, 4: time.Second, 5: 2 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			ps := newBurstSet(t, func(context.Context) (net.Conn, error) {
				time.Sleep(50 * time.Millisecond) // a handshake on a busy machine, in fake time
				return healthyAgent(), nil
			})
			for all := ps.cfg.Directory().Nodes; len(all) < nodes; {
				all[peer.ID(strconv.Itoa(len(all)))] = NodeInfo{}
			}
			began := time.Now()
			var wg sync.WaitGroup
			for range 160 {
				wg.Go(func() {
					if err := requestUpgrade(t.Context(), ps); err != nil {
						t.Error(err)
					}
				})
			}
			wg.Wait()
			if took := time.Since(began); took != want {
				t.Errorf("%d nodes: 160 WebSockets connected in %v, want %v", nodes, took, want)
			}
		})
	}
}

// TestRequestsToKilledAgentFailTogether checks that requests for a killed agent fail together, so that their sessions can move at once.
func TestRequestsToKilledAgentFailTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		host := memnet.New().Host("owner", "10.0.0.1")
		ps := newBurstSet(t, func(ctx context.Context) (net.Conn, error) { return host.DialContext(ctx, "tcp", "10.0.0.1:14747") })
		began := time.Now()
		var wg sync.WaitGroup
		for range 400 {
			wg.Go(func() {
				if err := requestUpgrade(t.Context(), ps); !upstream.Refused(err) {
					t.Errorf("got %v, want a refused connection", err)
				}
			})
		}
		wg.Wait()
		if took := time.Since(began); took != refusalPause {
			t.Errorf("the last request failed after %v, want %v", took, refusalPause)
		}
	})
}
