package door

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/wire/wiretest"
	"github.com/ushercluster/usher/fsm/peer"
)

// recorder adapts the corpus's recording engine to Engine.
type recorder struct {
	wiretest.Engine
	l   net.Listener
	net testNetwork
}

func newRecorder(tb testing.TB, nw testNetwork) *recorder {
	r := &recorder{l: nw.listen(tb), net: nw}
	go func() {
		for {
			c, err := r.l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer c.Close()
				r.Serve(c)
			}()
		}
	}()
	return r
}

func (r *recorder) Name() string { return "app" }
func (r *recorder) Host() string { return r.l.Addr().String() }
func (r *recorder) Dial(ctx context.Context) (net.Conn, error) {
	return r.net.dial(ctx, "tcp", r.Host())
}
func (r *recorder) Health() (peer.Health, time.Time) { return peer.Healthy, time.Time{} }
func (r *recorder) Busy() bool                       { return false }
func (r *recorder) MaxSessions() int                 { return 0 }
func (r *recorder) HostHeader() string               { return "" }

// collector returns what the engine has recorded of the requests since the last call.
type collector func(*recorder) []wiretest.Seen

// collectInBubble waits until all goroutines are blocked, so the engine has recorded everything that was sent to it.
func collectInBubble(r *recorder) []wiretest.Seen {
	synctest.Wait()
	return r.Take()
}

// collectOnSockets returns a collector for real time. The engine records a complete request before it responds, but an
// incomplete one only when its connection ends, which can be any number of cases later. The collector therefore drops
// the incomplete requests that some case permits. TestEachCorpusRequestIsForwardedOrRefusedAsSpecified checks that each belongs to
// the right case.
func collectOnSockets(all []wiretest.Case) collector {
	return func(r *recorder) []wiretest.Seen {
		return slices.DeleteFunc(r.Take(), func(s wiretest.Seen) bool {
			return slices.ContainsFunc(all, func(c wiretest.Case) bool { return c.MayBegin(s) })
		})
	}
}

func loadCorpus(t *testing.T) []wiretest.Case {
	t.Helper()
	all, err := wiretest.Load()
	testkit.OK(t, err)
	if len(all) < 1000 {
		t.Errorf("the corpus has %d cases, want at least 1000", len(all))
	}
	return all
}

// TestEachCorpusRequestIsForwardedOrRefusedAsSpecified sends all cases to a door, on the slow path and, with a session's cookie, on
// the fast path, both at the owner and through another door. For each case, the engine must see what the corpus says and nothing
// else.
func TestEachCorpusRequestIsForwardedOrRefusedAsSpecified(t *testing.T) {
	all := loadCorpus(t)
	synctest.Test(t, func(t *testing.T) { sendCorpus(t, all, inMemory(), collectInBubble) })
}

// TestRequestCorpusHasSameResultsOverHTTP2 sends the cases that HTTP/2 can express. The decisions must be the same as in
// TestEachCorpusRequestIsForwardedOrRefusedAsSpecified.
func TestRequestCorpusHasSameResultsOverHTTP2(t *testing.T) {
	all := loadCorpus(t)
	synctest.Test(t, func(t *testing.T) { sendCorpusOverHTTP2(t, all, inMemory(), collectInBubble) })
}

// TestRequestCorpusHasSameResultsOnRealSockets repeats both tests on real sockets, which the door reads and writes with system
// calls of its own.
func TestRequestCorpusHasSameResultsOnRealSockets(t *testing.T) {
	testtier.Slow(t, "it opens thousands of TCP connections")
	all := loadCorpus(t)
	t.Run("HTTP1", func(t *testing.T) { sendCorpus(t, all, loopback(t), collectOnSockets(all)) })
	t.Run("HTTP2", func(t *testing.T) { sendCorpusOverHTTP2(t, all, loopback(t), collectOnSockets(all)) })
}

func sendCorpus(t *testing.T, all []wiretest.Case, nw testNetwork, collect collector) {
	engine := newRecorder(t, nw)
	p := newPairOn(t, nw, engine, func(*Config) {})
	for at, way := range []string{"by way of the owner", "at the owner"} {
		cookie := cookieOf(t, p.dial(t, at))
		collect(engine)
		for i := range all {
			c := &all[i]
			for _, run := range []wiretest.Run{wiretest.New, wiretest.Bound} {
				if !c.In(run) {
					continue
				}
				conn, with := p.dial(t, at), ""
				if run == wiretest.Bound {
					with = cookie
					if _, err := wiretest.Ask(conn, "/before", cookie); err != nil {
						t.Fatalf("the request before %s: %v", c.Name, err)
					}
					engine.Take()
				}
				answers := c.Try(conn, with)
				for _, wrong := range c.Judge(answers, collect(engine)) {
					t.Errorf("%s.txt:%d: sending %s (%s, %s): %s (rule: %s)", c.Category, c.Line, c.Name, way, run, wrong, c.Rule)
				}
			}
		}
	}
}

func sendCorpusOverHTTP2(t *testing.T, all []wiretest.Case, nw testNetwork, collect collector) {
	engine := newRecorder(t, nw)
	cert, pool := certificate(t)
	p := newPairOn(t, nw, engine, func(c *Config) {
		c.TLS = &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12}
	})
	config := &tls.Config{RootCAs: pool, ServerName: "app.example", MinVersion: tls.VersionTLS12}
	ways := []string{"by way of the owner", "at the owner"}
	for at, way := range testtier.Size(ways[:1], ways) { // The default tier tries one way: most cases cost a TLS handshake.
		_, head, err := dialStreams(t, p, at, config).ask(get("/"))
		testkit.OK(t, err)
		cookie := ""
		for _, f := range head.RegularFields() {
			if f.Name == "set-cookie" && cookie == "" {
				cookie, _, _ = strings.Cut(f.Value, ";")
			}
		}
		collect(engine)
		directives, before := 0, testutil.ToFloat64(p.doors[at].metrics.fastPath)
		for _, run := range []wiretest.Run{wiretest.New, wiretest.Bound} {
			with := ""
			if run == wiretest.Bound {
				with = cookie
			}
			var conn *streamConn
			for i := range all {
				c := &all[i]
				s, ok := c.Stream(with)
				if !ok || !c.In(run) || len(s.Body) > 64<<10 { // the test client does not implement flow control
					continue
				}
				if directives++; conn == nil {
					conn = dialStreams(t, p, at, config)
				}
				answers := conn.try(c, s)
				for _, wrong := range c.Judge(answers, collect(engine)) {
					t.Errorf("%s.txt:%d: sending %s (%s, %s): %s (rule: %s)", c.Category, c.Line, c.Name, way, run, wrong, c.Rule)
				}
				if c.End != wiretest.Stays {
					_ = conn.Close()
					conn = nil
				}
			}
		}
		if fast := testutil.ToFloat64(p.doors[at].metrics.fastPath) - before; directives < 900 || fast < 150 {
			t.Errorf("%s: %d requests, %v of them by the fast path, want at least 900 and 150", way, directives, fast)
		}
	}
}

// try sends the request of a case, and a second request if the connection should stay open.
func (c *streamConn) try(of *wiretest.Case, s wiretest.Stream) wiretest.Answers {
	a := wiretest.Answers{Ended: true}
	status, _, err := c.ask(s)
	switch o := of.Outcomes[0]; {
	case errors.Is(err, errRefused) && o.Kind == wiretest.Deny:
		status = o.Status // HTTP/2 refuses such a request without a status
	case err != nil:
		status = -1
	}
	a.Statuses = append(a.Statuses, status)
	if of.End == wiretest.Stays {
		if status, _, err = c.ask(get(wiretest.CanaryTarget)); err != nil {
			status = -1
		}
		a.Statuses = append(a.Statuses, status)
	}
	return a
}

// cookieOf opens a session over the connection, closes the connection, and returns the session's cookie pair.
func cookieOf(t *testing.T, c net.Conn) string {
	t.Helper()
	defer c.Close()
	_, _ = io.WriteString(c, "GET / HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n")
	response, err := io.ReadAll(c)
	_, cookie, ok := strings.Cut(string(response), "Set-Cookie: ")
	if err != nil || !ok {
		t.Fatalf("no cookie in %q: %v", response, err)
	}
	cookie, _, _ = strings.Cut(cookie, ";")
	return cookie
}
