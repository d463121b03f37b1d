package door

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/cookiejar"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/fsm/peer"
)

// grpcEngine supports only HTTP/2.
type grpcEngine struct {
	httpEngine
	by *engine.Engine
}

func (e grpcEngine) Dial(ctx context.Context) (net.Conn, error) { return e.by.Dial(ctx) }

// newGRPCPair returns two doors, the second of which owns a gRPC service that replies to each line. Setting drained drains that node.
func newGRPCPair(t *testing.T) (p *doorPair, pool *x509.CertPool, drained *atomic.Bool) {
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Te") != "trailers" {
			t.Errorf("TE is %q, want trailers", r.Header.Get("Te"))
		}
		w.Header().Set("Content-Type", "application/grpc")
		for lines := bufio.NewScanner(r.Body); lines.Scan(); {
			_, _ = fmt.Fprintln(w, "echo", lines.Text())
			_ = http.NewResponseController(w).Flush()
		}
		w.Header().Set(http.TrailerPrefix+"Grpc-Status", "0")
	}))
	server.Config.Protocols = new(http.Protocols)
	server.Config.Protocols.SetUnencryptedHTTP2(true)
	server.Start()
	t.Cleanup(server.Close)
	cfg, err := engine.ParseFlag("app=h2c://" + server.Listener.Addr().String())
	testkit.OK(t, err)
	by, err := engine.New(cfg, engine.Options{Dial: new(net.Dialer).DialContext})
	testkit.OK(t, err)
	cert, pool := certificate(t)
	drained = new(atomic.Bool)
	p = newPairWithEngine(t, grpcEngine{httpEngine{server}, by}, func(c *Config) {
		c.TLS = &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12}
		before := c.Directory()
		after := &peers.Directory{Nodes: maps.Clone(before.Nodes), Engines: slices.Clone(before.Engines)}
		for i := range after.Engines {
			e := &after.Engines[i]
			e.State = peer.StateDraining
			nd := after.Nodes[e.Engine.Node()]
			nd.State = peer.StateDraining
			after.Nodes[e.Engine.Node()] = nd
		}
		c.Directory = func() *peers.Directory {
			if drained.Load() {
				return after
			}
			return before
		}
	})
	return p, pool, drained
}

// grpcCall is an open gRPC call.
type grpcCall struct {
	in    *io.PipeWriter
	resp  *http.Response
	lines *bufio.Reader
}

func call(t *testing.T, p *doorPair, at int, client *http.Client) *grpcCall {
	t.Helper()
	out, in := io.Pipe()
	r, err := http.NewRequest(http.MethodPost, "https://"+p.users[at].Addr().String()+"/chat.Chat/Talk", out)
	testkit.OK(t, err)
	r.Header.Set("Content-Type", "application/grpc")
	r.Header.Set("Te", "trailers")
	go func() { _, _ = io.WriteString(in, "hello\n") }()
	resp, err := client.Do(r)
	if err != nil {
		t.Fatalf("call at door %d: %v", at, err)
	}
	t.Cleanup(func() { _ = resp.Body.Close() })
	c := &grpcCall{in, resp, bufio.NewReader(resp.Body)}
	c.hears(t, "hello")
	return c
}

func (c *grpcCall) hears(t *testing.T, word string) {
	t.Helper()
	if got, err := c.lines.ReadString('\n'); got != "echo "+word+"\n" {
		t.Fatalf("read from the call = %q, %v; want the echo of %s", got, err, word)
	}
}

// ends waits for the call to end and returns its status.
func (c *grpcCall) ends(t *testing.T) string {
	t.Helper()
	if rest, err := io.ReadAll(c.lines); len(rest) > 0 || err != nil {
		t.Errorf("the rest of the call = %q, %v; want a clean end", rest, err)
	}
	return c.resp.Trailer.Get("Grpc-Status")
}

// A gRPC call streams in both directions at once and ends with trailers, with a local and a remote engine.
func TestGRPCCallStreamsInBothDirections(t *testing.T) {
	p, pool, _ := newGRPCPair(t)
	for at := range p.users {
		client := secureClient(p, at, pool, true)
		defer client.CloseIdleConnections()
		c := call(t, p, at, client)
		for _, word := range []string{"two", "three"} {
			_, _ = io.WriteString(c.in, word+"\n")
			c.hears(t, word)
		}
		_ = c.in.Close()
		if status := c.ends(t); status != "0" {
			t.Errorf("door %d: status %q, want 0", at, status)
		}
	}
}

// While the service's node drains, calls continue and existing sessions may make new calls. New clients are refused.
func TestDrainKeepsGRPCCallsAndRefusesNewClients(t *testing.T) {
	p, pool, drained := newGRPCPair(t)
	for at := range p.users {
		drained.Store(false)
		client := secureClient(p, at, pool, true)
		defer client.CloseIdleConnections()
		client.Jar, _ = cookiejar.New(nil)
		c := call(t, p, at, client)
		drained.Store(true)
		again := call(t, p, at, client)
		for _, c := range []*grpcCall{c, again} {
			_, _ = io.WriteString(c.in, "two\n")
			c.hears(t, "two")
			_ = c.in.Close()
			if status := c.ends(t); status != "0" {
				t.Errorf("door %d: status %q, want 0", at, status)
			}
		}
		client.Jar = nil
		r, err := http.NewRequest(http.MethodPost, "https://"+p.users[at].Addr().String()+"/chat.Chat/Talk", strings.NewReader("hello\n"))
		testkit.OK(t, err)
		r.Header.Set("Content-Type", "application/grpc")
		r.Header.Set("Te", "trailers")
		resp, err := client.Do(r)
		testkit.OK(t, err)
		_, _ = io.Copy(io.Discard, resp.Body)
		_ = resp.Body.Close()
		if resp.StatusCode != http.StatusServiceUnavailable { // gRPC clients map this to UNAVAILABLE
			t.Errorf("door %d: a new client gets %d, want 503", at, resp.StatusCode)
		}
	}
}

// While the service's agent stops, calls may finish. Those that do not are ended with a status that makes clients retry.
func TestShutdownLetsGRPCCallsFinishOrRetry(t *testing.T) {
	p, pool, _ := newGRPCPair(t)
	client := secureClient(p, 0, pool, true)
	defer client.CloseIdleConnections()
	finished, cut := call(t, p, 0, client), call(t, p, 0, client)
	ctx, cancel := context.WithCancel(t.Context())
	stopped := make(chan error, 1)
	go func() { stopped <- p.doors[1].Shutdown(ctx) }()
	for _, word := range []string{"two", "three"} {
		_, _ = io.WriteString(finished.in, word+"\n")
		finished.hears(t, word)
	}
	_ = finished.in.Close()
	if status := finished.ends(t); status != "0" {
		t.Errorf("the finished call has the status %q, want 0", status)
	}
	cancel() // end the grace period
	if err := <-stopped; err == nil {
		t.Error("the agent did not wait for the other call")
	}
	if status := cut.ends(t); status != "14" {
		t.Errorf("the interrupted call has the status %q, want 14", status)
	}
}

// A streamed body cannot be sent twice. If a client key maps to a draining node, the door must find out whether the session is
// there before it sends the body.
func TestClientKeyUploadFindsSessionDuringDrain(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		s.change(func(set *Settings) { set.Session.ClientKeyHeader = "X-Client" })
		b := s.browser()
		defer b.closeConnections()
		upload := func(at *node, key int) string {
			t.Helper()
			a, err := b.do(at, http.MethodPost, "/", strings.Repeat("x", maxReplay+1), "X-Client", fmt.Sprint(key))
			if err != nil || a.status != http.StatusOK {
				t.Fatalf("key %d at %s: %d %s, %v, want 200", key, at.name, a.status, a.code, err)
			}
			return a.seen.Engine
		}
		drains := s.named(upload(s.nodes[0], 0))
		s.operator(drains, peer.StateDraining)
		time.Sleep(2 * time.Second)
		for key := range 16 {
			first := upload(drains, key)
			if (first == drains.name) != (key == 0) {
				t.Errorf("key %d is at %s while %s drains, want only the existing session there", key, first, drains.name)
			}
			for _, at := range s.others(drains) {
				if again := upload(at, key); again != first {
					t.Errorf("key %d went to %s and %s, want one engine", key, first, again)
				}
			}
		}
	})
}
