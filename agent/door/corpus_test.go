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
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"

	"github.com/ushercluster/usher/agent/door/corpus"
	"github.com/ushercluster/usher/agent/testtier"
	"github.com/ushercluster/usher/fsm/peer"
)

// recorder is the corpus's engine beside a door.
type recorder struct {
	corpus.Engine
	l net.Listener
}

func newRecorder(tb testing.TB) *recorder {
	r := &recorder{l: listen(tb)}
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
	return new(net.Dialer).DialContext(ctx, "tcp", r.Host())
}
func (r *recorder) Health() (peer.Health, time.Time) { return peer.Healthy, time.Time{} }
func (r *recorder) Busy() bool                       { return false }
func (r *recorder) MaxSessions() int                 { return 0 }
func (r *recorder) HostHeader() string               { return "" }

// lately is how many cases before may still end their connections to the engine.
const lately = 16

// withoutLate is seen without what cases before have left.
func withoutLate(seen []corpus.Seen, before []corpus.Case) []corpus.Seen {
	return slices.DeleteFunc(seen, func(s corpus.Seen) bool {
		return slices.ContainsFunc(before, func(c corpus.Case) bool { return c.MayBegin(s) })
	})
}

// settled is what the engine has recorded once nothing of the case is under way.
func (r *recorder) settled(right func([]corpus.Seen) bool) []corpus.Seen {
	seen := r.Take()
	for end := time.Now().Add(5 * time.Second); !right(seen) && time.Now().Before(end) && r.Busy(); {
		time.Sleep(time.Millisecond)
		seen = append(seen, r.Take()...)
	}
	return append(seen, r.Take()...)
}

// TestCorpus sends all cases to a door, on the slow path and, with a session's cookie, on the
// short one, at the owner and by way of it: of each case the engine sees what the corpus says,
// and nothing else.
func TestCorpus(t *testing.T) {
	testtier.Slow(t, "thousands of requests")
	all, err := corpus.Load()
	if err != nil {
		t.Fatal(err)
	}
	if len(all) < 1000 {
		t.Errorf("%d cases", len(all))
	}
	engine := newRecorder(t)
	p := newPairBeside(t, engine, func(*Config) {})
	for at, way := range []string{"by way of the owner", "at the owner"} {
		address := p.users[at].Addr().String()
		cookie := cookieOf(t, address)
		engine.settled(func([]corpus.Seen) bool { return false })
		for i := range all {
			c := &all[i]
			for _, run := range []corpus.Run{corpus.New, corpus.Bound} {
				if !c.In(run) {
					continue
				}
				conn, err := net.Dial("tcp", address)
				if err != nil {
					t.Fatal(err)
				}
				_ = conn.SetDeadline(time.Now().Add(10 * time.Second))
				with, before := "", all[max(0, i-lately):i]
				if run == corpus.Bound {
					with, before = cookie, all[max(0, i-lately):i+1] // the run without a session was before
					if _, err := corpus.Ask(conn, "/before", cookie); err != nil {
						t.Fatalf("the request before %s: %v", c.Name, err)
					}
					engine.Take()
				}
				answers := c.Try(conn, with)
				seen := engine.settled(func(seen []corpus.Seen) bool { return len(c.Judge(answers, seen)) == 0 })
				seen = withoutLate(seen, before)
				for _, wrong := range c.Judge(answers, seen) {
					t.Errorf("%s.txt:%d: %s, %s, %s: %s (%s)", c.Category, c.Line, c.Name, way, run, wrong, c.Rule)
				}
			}
		}
	}
}

// TestCorpusOverHTTP2 asks by HTTP/2 what it can say of the corpus. The decisions are the same, on the slow path and the fast one.
func TestCorpusOverHTTP2(t *testing.T) {
	testtier.Slow(t, "thousands of requests")
	all, err := corpus.Load()
	if err != nil {
		t.Fatal(err)
	}
	engine := newRecorder(t)
	cert, pool := certificate(t)
	p := newPairBeside(t, engine, func(c *Config) {
		c.TLS = &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12}
	})
	config := &tls.Config{RootCAs: pool, ServerName: "app.example", MinVersion: tls.VersionTLS12}
	for at, way := range []string{"by way of the owner", "at the owner"} {
		address := p.users[at].Addr().String()
		_, head, err := dialStreams(t, address, config).ask(get("/"))
		if err != nil {
			t.Fatal(err)
		}
		cookie := ""
		for _, f := range head.RegularFields() {
			if f.Name == "set-cookie" && cookie == "" {
				cookie, _, _ = strings.Cut(f.Value, ";")
			}
		}
		engine.settled(func([]corpus.Seen) bool { return false })
		said, before := 0, testutil.ToFloat64(p.doors[at].metrics.fastPath)
		for _, run := range []corpus.Run{corpus.New, corpus.Bound} {
			with := ""
			if run == corpus.Bound {
				with = cookie
			}
			var conn *streamConn
			for i := range all {
				c := &all[i]
				s, ok := c.Stream(with)
				if !ok || !c.In(run) || len(s.Body) > 64<<10 { // the client waits for no window
					continue
				}
				if said++; conn == nil {
					conn = dialStreams(t, address, config)
				}
				answers := conn.try(c, s)
				seen := engine.settled(func(seen []corpus.Seen) bool { return len(c.Judge(answers, seen)) == 0 })
				for _, wrong := range c.Judge(answers, seen) {
					t.Errorf("%s.txt:%d: %s, %s, %s: %s (%s)", c.Category, c.Line, c.Name, way, run, wrong, c.Rule)
				}
				if c.End != corpus.Stays {
					_ = conn.Close()
					conn = nil
				}
			}
		}
		if fast := testutil.ToFloat64(p.doors[at].metrics.fastPath) - before; said < 900 || fast < 150 {
			t.Errorf("%s: %d requests, %v of them by the fast path", way, said, fast)
		}
	}
}

// try makes the request of a case, and the one behind it if the connection is to stay.
func (c *streamConn) try(of *corpus.Case, s corpus.Stream) corpus.Answers {
	a := corpus.Answers{Ended: true}
	status, _, err := c.ask(s)
	switch o := of.Outcomes[0]; {
	case errors.Is(err, errRefused) && o.Kind == corpus.Deny:
		status = o.Status // HTTP/2 has no other word for it
	case err != nil:
		status = -1
	}
	a.Statuses = append(a.Statuses, status)
	if of.End == corpus.Stays {
		if status, _, err = c.ask(get(corpus.CanaryTarget)); err != nil {
			status = -1
		}
		a.Statuses = append(a.Statuses, status)
	}
	return a
}

// cookieOf opens a session and gives its cookie pair.
func cookieOf(t *testing.T, address string) string {
	t.Helper()
	_, cookie, ok := strings.Cut(firstAnswer(t, address), "Set-Cookie: ")
	if !ok {
		t.Fatal("no cookie")
	}
	cookie, _, _ = strings.Cut(cookie, ";")
	return cookie
}
func firstAnswer(t *testing.T, address string) string {
	t.Helper()
	c, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	_, _ = io.WriteString(c, "GET / HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n")
	b, err := io.ReadAll(c)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}
