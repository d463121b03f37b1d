package door

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"

	"github.com/ushercluster/usher/agent/auth/oidc"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/portal"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/wire/edge"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	edgeAddr   = "192.0.2.10:443"
	insideAddr = "10.0.0.1:80" // the first door's own listener
)

// forEdges gives the doors TLS, and gives the second node's engine to an application.
func forEdges(t *testing.T, application string) func(*node, *Config) {
	cert, _ := certificate(t)
	return func(nd *node, c *Config) {
		c.TLS, c.DialEdge = &tls.Config{Certificates: []tls.Certificate{cert}}, nd.host.DialContext
		if nd.name == "n1" {
			nd.engine.id, c.Local = peer.MakeEngineID(nd.id, application), []session.Engine{namedEngine{nd.engine, application}}
		}
	}
}

// startEdge starts an edge to which only the first door connects.
func (s *testCluster) startEdge() (stop func()) {
	host, e := s.net.Host("edge", "192.0.2.10"), &edge.Server{Secret: strings.Repeat("s", 32)}
	ctx, cancel := context.WithCancel(s.t.Context())
	e.Users, _ = host.Listen(ctx, "tcp", edgeAddr)
	e.Inside, _ = host.Listen(ctx, "tcp", ":14749")
	var running sync.WaitGroup
	running.Go(func() { _ = e.Run(ctx) })
	s.nodes[0].door.Edges().Set([]string{"192.0.2.10:14749"}, e.Secret)
	return func() { cancel(); running.Wait() }
}

// tlsBrowser returns a browser that sends all requests to addr over TLS, whatever their host. WebSockets always use HTTP/1.1.
func (s *testCluster) tlsBrowser(addr string, h2 bool) *browser {
	dial := func(protocol string) func(context.Context, string, string) (net.Conn, error) {
		return func(ctx context.Context, network, _ string) (net.Conn, error) {
			c, err := s.users.DialContext(ctx, network, addr)
			if err != nil {
				return nil, err
			}
			tc := tls.Client(c, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{protocol}})
			if err := tc.HandshakeContext(ctx); err != nil {
				_ = c.Close()
				return nil, err
			}
			return struct{ net.Conn }{tc}, nil
		}
	}
	b, both := s.browser(), s.bothProtocols()
	both.one.DialContext, both.two.DialContext = dial("http/1.1"), dial("h2")
	if b.client.Transport = both.one; h2 {
		b.client.Transport = both
	}
	return b
}

// throughEdge runs f for each protocol and path. The application grafana is behind a second door, and the default one is not.
func throughEdge(t *testing.T, f func(s *testCluster, outside, inside *browser)) {
	t.Helper()
	for _, way := range []string{"fast", "slow", "HTTP2"} {
		t.Run(way, func(t *testing.T) {
			bubbleWith(t, 2, forEdges(t, "grafana"), func(s *testCluster) {
				defer s.startEdge()()
				s.slowPathOnly.Store(way == "slow")
				f(s, s.tlsBrowser(edgeAddr, way == "HTTP2"), s.tlsBrowser(insideAddr, way == "HTTP2"))
				synctest.Wait()
				if n := testutil.ToFloat64(s.nodes[0].door.metrics.fastPath); (n == 0) != (way == "slow") {
					s.t.Errorf("%v requests took the fast path, want none only if it is disabled", n)
				}
			})
		})
	}
}

func (s *testCluster) publish(fallback, grafana bool) {
	s.change(func(c *Settings) {
		c.Published = fallback
		addGrafana(c, func(own *Settings) { own.Published, own.Look.Title = grafana, "Grafana's title" })
	})
}

// The edge reports a user's address that lies in a trusted network. The door must still not trust the connection.
func TestEdgeIsNeverTreatedAsTrustedProxy(t *testing.T) {
	throughEdge(t, func(s *testCluster, outside, inside *browser) {
		s.byHeader()
		s.change(func(c *Settings) { c.TrustedNetworks = prefixes("0.0.0.0/0") })
		s.publish(true, true)
		forged := []string{"X-Remote-User", "boss", "X-Forwarded-For", "10.1.1.1"}
		for i, host := range []string{"app.example.test", "grafana.example"} {
			outside.host, inside.host = host, host
			for range 3 {
				h := http.Header(outside.ok(s.nodes[0], "/", forged...).seen.Header)
				if strings.Contains(fmt.Sprint(h), "boss") || h.Get("X-Forwarded-For") != "10.9.0.1" ||
					h.Get("X-Forwarded-Proto") != "https" {
					s.t.Errorf("the engine of %s sees %v, want no forged headers, the real address and https", host, h)
				}
			}
			if all := s.nodes[i].door.Sessions(nil); len(all) != 1 || all[0].User != "" {
				s.t.Errorf("sessions: %+v, want one anonymous session", all)
			}
			if h := inside.ok(s.nodes[0], "/", forged...).seen.Header; !strings.Contains(fmt.Sprint(h), "boss") {
				s.t.Errorf("from inside, the engine sees %v, want the trusted user header", h)
			}
			s.nodes[i].engine.on(func(w http.ResponseWriter, r *http.Request) {
				w.Header()["Seen"] = r.Header["X-Remote-User"]
				echo(w, r)
			})
			w, resp, err := outside.dial(s.nodes[0], "/ws", forged...)
			if err != nil || resp.Header.Get("Seen") != "" {
				s.t.Fatalf("WebSocket: %v, %v, want success without the forged user", resp, err)
			}
			w.say(s.t, "hello")
			_ = w.CloseNow()
		}
	})
}

// All browsers have the same IP address, which is their client key. One that comes through the edge must get a separate session.
func TestEdgeUserCannotJoinInsideSessionWithSameAddress(t *testing.T) {
	bubbleWith(t, 1, forEdges(t, "grafana"), func(s *testCluster) {
		defer s.startEdge()()
		s.change(func(c *Settings) { c.Published, c.Session.ClientKeyAddress = true, true })
		for _, h2 := range []bool{false, true} {
			s.tlsBrowser(insideAddr, h2).ok(s.nodes[0], "/")
			s.tlsBrowser(edgeAddr, h2).ok(s.nodes[0], "/")
		}
		if all := s.nodes[0].door.Sessions(nil); len(all) != 2 {
			s.t.Errorf("%d sessions, want one for each side", len(all))
		}
	})
}

func TestEdgeHidesInternalAddress(t *testing.T) {
	bubbleWith(t, 1, forEdges(t, "grafana"), func(s *testCluster) {
		defer s.startEdge()()
		s.publish(true, false)
		s.nodes[0].engine.on(func(w http.ResponseWriter, r *http.Request) {
			http.Redirect(w, r, "https://"+r.Header.Get("X-Forwarded-Host")+"/start", http.StatusFound)
		})
		nc, _ := s.users.DialContext(s.t.Context(), "tcp", edgeAddr)
		defer nc.Close()
		c := tls.Client(nc, &tls.Config{InsecureSkipVerify: true})
		fmt.Fprint(c, "GET / HTTP/1.0\r\n\r\n")
		if got, _ := io.ReadAll(c); !bytes.Contains(got, []byte(edgeAddr)) || bytes.Contains(got, []byte("10.0.0.1")) {
			s.t.Errorf("a request without a host gets %q, want the edge's address and not the door's", got)
		}
	})
}

func TestEdgePrefersActiveDoors(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	bubbleWith(t, 2, forEdges(t, "grafana"), func(s *testCluster) {
		defer s.startEdge()()
		s.publish(true, false)
		s.nodes[1].door.Edges().Set([]string{"192.0.2.10:14749"}, strings.Repeat("s", 32))
		for want, states := range map[string][2]peer.State{
			"n0": {peer.StateActive, peer.StateDraining}, "n1": {peer.StateStandby, peer.StateActive},
			"": {peer.StateDraining, peer.StateDraining},
		} {
			s.operator(s.nodes[0], states[0])
			s.operator(s.nodes[1], states[1])
			time.Sleep(2 * time.Second)
			for range 20 { // enough requests to use up the edge's spare connections to one door
				a := s.tlsBrowser(edgeAddr, false).ok(s.nodes[0], "/usher/status", "Accept", "application/json")
				if !strings.Contains(a.body, `"node":"`+want) {
					s.t.Errorf("with the states %v the status page is %s, want that of %q", states, a.body, want)
				}
			}
		}
		s.change(func(c *Settings) { *c = *ClosedSettings() })
		s.operator(s.nodes[0], peer.StateActive)
		if !s.nodes[0].door.isBackup() {
			s.t.Error("isBackup = false with unusable settings, want true")
		}
	})
}

// A browser connects through the edge to a published application. It then uses that connection to request an unpublished application,
// with the cookies of a valid session there. The door must respond with 404, and no request may reach the unpublished application's
// engine.
func TestEdgeServesOnlyPublishedApplications(t *testing.T) {
	throughEdge(t, func(s *testCluster, outside, inside *browser) {
		hosts, at := []string{"app.example.test", "grafana.example"}, s.nodes[0]
		s.byHeader()
		for hidden, host := range hosts {
			s.publish(hidden != 0, hidden != 1)
			inside.host, outside.host = host, hosts[1-hidden]
			inside.cookies, outside.cookies = map[string]string{}, map[string]string{}
			inside.ok(at, "/")
			before := s.nodes[hidden].engine.requests()
			for range 2 {
				outside.ok(at, "/", "X-Forwarded-Host", host)
			}
			outside.cookies = inside.cookies
			outside.host = strings.ToUpper(host) + ".:443"
			for _, path := range []string{
				"/", "/doc/a", "/usher/", "/usher/status", "/usher/leave", "/usher/left", "/usher/keys", statusAlias,
			} {
				if a := outside.get(at, path, "Accept", "text/html"); a.status != http.StatusNotFound ||
					strings.Contains(a.body, "Grafana") {
					s.t.Errorf("GET %s%s through the edge = %d %s, want 404 without the application's branding",
						host, path, a.status, a.body)
				}
			}
			if _, resp, _ := outside.dial(at, "/ws"); resp == nil || resp.StatusCode != http.StatusNotFound {
				s.t.Errorf("WebSocket to an unpublished application = %v, want 404", resp)
			}
			outside.host = hosts[1-hidden]
			if outside.ok(at, "/"); s.nodes[hidden].engine.requests() != before {
				s.t.Errorf("a request reached the engine of %s", host)
			}
		}
		s.operator(s.nodes[1], peer.StateDraining)
		for b, want := range map[*browser]bool{inside: true, outside: false} {
			b.host = hosts[0]
			if a := b.ok(at, "/usher/status", "Accept", "application/json"); strings.Contains(a.body, "grafana") != want {
				s.t.Errorf("the status page is %s, want grafana named: %t", a.body, want)
			}
		}
	})
}

func TestUnpublishingAnApplicationEndsOnlyStreamsThroughTheEdge(t *testing.T) {
	throughEdge(t, func(s *testCluster, outside, inside *browser) {
		s.publish(true, true)
		for b, ends := range map[*browser]bool{inside: false, outside: true} {
			s.nodes[0].engine.on(nil)
			b.ok(s.nodes[0], "/")
			over, leave := s.keepOpen(b, s.nodes[0], s.nodes[0], 0)
			for _, published := range []bool{true, false} {
				s.publish(published, true)
				if time.Sleep(3 * sweepEvery); over() != [2]bool{ends && !published, ends && !published} {
					s.t.Errorf("through the edge %v, published %v: ended %v, want an end only for unpublished streams through the edge",
						ends, published, over())
				}
			}
			leave()
			s.publish(true, true)
		}
	})
}

func TestPortalHidesUnpublishedApplicationsFromEdgeUsers(t *testing.T) {
	list := portal.NewList([]*portal.Document{
		{Key: "a", Title: "A", Address: "/doc/a"}, {Key: "b", Title: "B", Address: "/doc/b"},
		{Key: "grafana:c", Title: "Hidden", Category: "Hidden", Address: "/Hidden", Picture: []byte("Hidden"), Application: "grafana"},
	})
	var owner *node
	bubbleWith(t, 2, func(nd *node, c *Config) {
		forEdges(t, "grafana")(nd, c)
		owner, c.Portal = nd, &PortalSource{
			Documents: func() *portal.List { return list }, HasSeat: func(session.ID) bool { return false },
			Reloads: func(*portal.Document) portal.Reload { return portal.Reload{} },
			Sessions: func(context.Context, peer.ID, SessionQuery) ([]session.Info, error) {
				return owner.door.Sessions(nil), nil
			},
		}
	}, func(s *testCluster) {
		defer s.startEdge()()
		s.change(func(c *Settings) { c.Portal = &PortalSettings{} })
		outside, inside := s.tlsBrowser(edgeAddr, true), s.tlsBrowser(insideAddr, true)
		outside.cookies = inside.cookies
		for _, tt := range []struct {
			b         *browser
			published bool
		}{{inside, false}, {outside, true}, {outside, false}} {
			s.publish(true, tt.published)
			inside.host = "grafana.example"
			inside.ok(s.nodes[0], "/doc/c")
			inside.host = ""
			for _, page := range []string{"", "?all=1", "open?document=grafana:c", "picture?document=grafana:c", "sessions"} {
				a := tt.b.get(s.nodes[0], "/usher/"+page)
				text := a.header.Get("Location") + a.body
				if shown := strings.Contains(text, "Hidden") ||
					strings.Contains(text, "grafana"); shown != (tt.b == inside || tt.published) {
					s.t.Errorf("inside %v, published %v, page %q: %s, want grafana shown only inside or if it is published",
						tt.b == inside, tt.published, page, text)
				}
			}
		}
	})
}

func TestSignInWorksThroughEdgeOnlyIfPublished(t *testing.T) {
	for _, host := range []string{"wiki.example.test", "further.example.test/wiki/"} {
		signInBubbleWith(t, 2, forEdges(t, "wiki"), func(s *signInCluster) {
			defer s.startEdge()()
			publish := func(on bool) {
				s.change(func(c *Settings) {
					s.addWiki(c, s.settings(signInURL, oidc.Everybody))
					wiki := c.named("wiki")
					wiki.Published, wiki.Application.Hosts = on, []string{host}
					wiki.SignIn.Hosts = append(wiki.SignIn.Hosts, c.SignIn.Hosts...)
					c.AddApplications([]*Settings{wiki}, ownerByName)
				})
			}
			v, further := s.multiHostBrowser(), "https://further.example.test"
			for _, address := range []string{signInURL, wikiURL, further} {
				v.at(address).client = s.tlsBrowser(edgeAddr, true).client
			}
			hidden := func(addresses ...string) {
				for _, address := range addresses {
					if a, _ := v.step(address); a.status != http.StatusNotFound {
						s.t.Errorf("GET %s through the edge = %d, want 404", address, a.status)
					}
				}
			}
			publish(false)
			hidden(signInURL+"/usher/sign-in", wikiURL+"/usher/sign-in", further+"/usher/sign-in", further+"/wiki/")
			publish(true)
			v.lands("https://" + strings.TrimSuffix(host, "/") + "/doc/sales")
			hidden(signInURL+"/", signInURL+"/usher/status", further+"/")
			if got := fmt.Sprint(s.users()); got != "[ada]" {
				s.t.Errorf("users: %s, want [ada]", got)
			}
		})
	}
}

// tapped records the bytes that an edge receives and sends, and can alter them as the edge could.
type tapped struct {
	net.Conn
	seen bytes.Buffer
	flip byte
}

func (c *tapped) Read(p []byte) (int, error) { return io.TeeReader(c.Conn, &c.seen).Read(p) }

func (c *tapped) Write(p []byte) (int, error) {
	c.seen.Write(p)
	p = bytes.Clone(p)
	p[len(p)/2] ^= c.flip
	return c.Conn.Write(p)
}

func TestEdgeCannotReadOrAlterTraffic(t *testing.T) {
	var own []byte
	configure := forEdges(t, "grafana")
	bubbleWith(t, 1, func(nd *node, c *Config) {
		configure(nd, c)
		own, c.ProxyProtocol = c.TLS.Certificates[0].Certificate[0], true // A load balancer inside must not affect edges.
	}, func(s *testCluster) {
		defer s.startEdge()()
		s.publish(true, false)
		for _, way := range []string{"unchanged", "altered", "cleartext"} {
			nc, _ := s.users.DialContext(s.t.Context(), "tcp", edgeAddr)
			tap := &tapped{Conn: nc}
			if way != "cleartext" {
				tc := tls.Client(tap, &tls.Config{InsecureSkipVerify: true})
				if err := tc.HandshakeContext(s.t.Context()); err != nil ||
					!bytes.Equal(tc.ConnectionState().PeerCertificates[0].Raw, own) {
					s.t.Fatalf("TLS does not end at the door: %v", err)
				}
				nc = tc
			}
			if way == "altered" {
				tap.flip = 1
			}
			fmt.Fprint(nc, "GET / HTTP/1.0\r\nHost: app\r\nX-Word: canary\r\n\r\n")
			got, _ := io.ReadAll(nc)
			if _ = nc.Close(); bytes.Contains(got, []byte("canary")) != (way == "unchanged") ||
				strings.Contains(tap.seen.String(), "canary") {
				s.t.Errorf("%s request through the edge = %q, want it served only if unchanged, and never readable", way, got)
			}
		}
	})
}

func TestShutdownStopsNewEdgeConnectionsFirst(t *testing.T) {
	bubbleWith(t, 1, forEdges(t, "grafana"), func(s *testCluster) {
		defer s.startEdge()()
		s.change(func(c *Settings) { c.Published, c.ShutdownDelay = true, 20*time.Second })
		at, b := s.nodes[0], s.tlsBrowser(edgeAddr, false)
		b.ok(at, "/")
		done := make(chan error)
		go func() { done <- at.door.Shutdown(s.t.Context()) }()
		synctest.Wait()
		b.ok(at, "/")
		if a, err := s.tlsBrowser(edgeAddr, false).do(at, http.MethodGet, "/", ""); err == nil {
			s.t.Errorf("a new user reached the stopping door: %d", a.status)
		}
		if err := <-done; err != nil {
			s.t.Error(err)
		}
	})
}
