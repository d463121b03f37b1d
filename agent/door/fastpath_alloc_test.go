package door

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math"
	"net"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/door/signin"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
	"github.com/ushercluster/usher/transport/memnet"
	"github.com/ushercluster/usher/transport/rawio"
)

// bareEngine is an engine on a real socket that allocates nothing for a request.
type bareEngine struct{ l net.Listener }

func newBareEngine(tb testing.TB) *bareEngine { return newBareEngineWith(tb, "") }

// newBareEngineWith returns a bareEngine that adds the given headers to its responses.
func newBareEngineWith(tb testing.TB, fields string) *bareEngine {
	e := &bareEngine{listen(tb)}
	go func() {
		for {
			c, err := e.l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer c.Close()
				b := make([]byte, 8<<10)
				answer := []byte(strings.Replace(cleanAnswer, "\r\n", "\r\n"+fields, 1))
				for at := 0; ; {
					n, err := c.Read(b[at:])
					if err != nil {
						return
					}
					if at += n; bytes.Contains(b[:at], []byte("\r\n\r\n")) {
						at = 0
						if _, err := c.Write(answer); err != nil {
							return
						}
					}
				}
			}()
		}
	}()
	return e
}

func (e *bareEngine) Name() string { return "app" }
func (e *bareEngine) Host() string { return e.l.Addr().String() }
func (e *bareEngine) Dial(ctx context.Context) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", e.Host())
}
func (e *bareEngine) Health() (peer.Health, time.Time) { return peer.Healthy, time.Time{} }
func (e *bareEngine) Busy() bool                       { return false }
func (e *bareEngine) MaxSessions() int                 { return 0 }
func (e *bareEngine) HostHeader() string               { return "" }

func listen(tb testing.TB) net.Listener {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.OK(tb, err)
	tb.Cleanup(func() { _ = l.Close() })
	return l
}

// listenForUsers opens a listener the way the agent does for users.
func listenForUsers(tb testing.TB) net.Listener {
	l, err := transport.System{}.Listen(tb.Context(), "tcp", "127.0.0.1:0")
	if err == nil {
		l, err = rawio.NewListener(l)
	}
	testkit.OK(tb, err)
	tb.Cleanup(func() { _ = l.Close() })
	return l
}

// testNetwork is the network on which a pair of doors listens and dials.
type testNetwork struct {
	listen, listenForUsers func(testing.TB) net.Listener
	dial                   func(ctx context.Context, network, address string) (net.Conn, error)
	now                    func() time.Time // the wall clock of the doors
}

// loopback returns the machine's loopback network.
//
// In a test, the doors get a wall clock that stands still ten minutes in the future. They derive their socket deadlines
// and idle timeouts from it, so none of those can expire while the machine is busy. A benchmark keeps the real clock,
// because reading it is part of the cost of a request.
func loopback(tb testing.TB) testNetwork {
	nw := testNetwork{listen: listen, listenForUsers: listenForUsers, dial: new(net.Dialer).DialContext, now: time.Now}
	if _, isTest := tb.(*testing.T); isTest {
		ahead := time.Now().Add(10 * time.Minute)
		nw.now = func() time.Time { return ahead }
	}
	return nw
}

// inMemory returns a network for use in a synctest bubble.
func inMemory() testNetwork {
	host := memnet.New().Host("doors", "10.0.0.1")
	listen := func(tb testing.TB) net.Listener {
		l, err := host.Listen(tb.Context(), "tcp", "10.0.0.1:0")
		testkit.OK(tb, err)
		tb.Cleanup(func() { _ = l.Close() })
		return l
	}
	return testNetwork{listen: listen, listenForUsers: listen, dial: host.DialContext, now: time.Now}
}

// doorPair is two doors, the second of which owns the engine. Unless it is made by newPairOn, it uses real sockets.
type doorPair struct {
	doors [2]*Door
	users [2]net.Listener
	net   testNetwork
}

func newPair(tb testing.TB) *doorPair { return newPairWith(tb, func(*Config) {}) }

// newPairWith lets change modify the configuration of each door.
func newPairWith(tb testing.TB, change func(*Config)) *doorPair {
	return newPairWithEngine(tb, newBareEngine(tb), change)
}

// newPairWithEngine returns a pair whose second door owns engine.
func newPairWithEngine(tb testing.TB, engine session.Engine, change func(*Config)) *doorPair {
	return newPairOn(tb, loopback(tb), engine, change)
}

// newPairOn is newPairWithEngine on the given network.
func newPairOn(tb testing.TB, nw testNetwork, engine session.Engine, change func(*Config)) *doorPair {
	ids := [2]peer.ID{peer.ID(strings.Repeat("a", 16)), peer.ID(strings.Repeat("b", 16))}
	p := &doorPair{users: [2]net.Listener{nw.listenForUsers(tb), nw.listenForUsers(tb)}, net: nw}
	others, trunks := [2]net.Listener{nw.listen(tb), nw.listen(tb)}, [2]net.Listener{nw.listen(tb), nw.listen(tb)}
	dial := func(l net.Listener) peerDialer {
		return func(ctx context.Context, _ peer.ID) (net.Conn, error) {
			return nw.dial(ctx, "tcp", l.Addr().String())
		}
	}
	dir := &peers.Directory{Nodes: map[peer.ID]peers.NodeInfo{}, Engines: []placement.Candidate{{
		Engine: peer.MakeEngineID(ids[1], "app"), Status: peer.StatusAlive, State: peer.StateActive, Health: peer.Healthy,
	}}}
	for _, id := range ids {
		dir.Nodes[id] = peers.NodeInfo{Name: string(id[:1]), Status: peer.StatusAlive, State: peer.StateActive, Reported: nw.now()}
	}
	settings := DefaultSettings()
	for i := range p.doors {
		cfg := Config{
			Self: ids[i], Users: p.users[i], Registerer: prometheus.NewRegistry(), Now: nw.now,
			Peers: Peers{
				Remote:   func(net.Conn) peer.ID { return ids[1-i] },
				Listener: others[i], Dial: dial(others[1-i]), Trunks: trunks[i], DialTrunk: dial(trunks[1-i]),
			},
			Directory: func() *peers.Directory { return dir }, Settings: func() *Settings { return settings },
			Keys: func() []Key { return keyRing },
		}
		if i == 1 {
			cfg.Local = []session.Engine{engine}
		}
		change(&cfg)
		d, err := Open(cfg)
		testkit.OK(tb, err)
		p.doors[i] = d
		ctx, cancel := context.WithCancel(context.Background())
		done := make(chan error, 1)
		go func() { done <- d.Run(ctx) }()
		tb.Cleanup(func() { cancel(); <-done })
	}
	return p
}

// dial opens a user's connection to a door. Its deadline only guards against a hang.
func (p *doorPair) dial(tb testing.TB, at int) net.Conn {
	tb.Helper()
	c, err := p.net.dial(tb.Context(), "tcp", p.users[at].Addr().String())
	testkit.OK(tb, err)
	_ = c.SetDeadline(time.Now().Add(hangLimit))
	return c
}

// hangLimit is how long a test in real time waits for something that must happen.
const hangLimit = 2 * time.Minute

var keyRing = []Key{{ID: 7, Key: [32]byte{1, 2, 3}}}

// repeatClient sends requests of one session to a door, and allocates nothing for it.
type repeatClient struct {
	tb      testing.TB
	c       net.Conn
	request []byte
	buf     []byte
}

func (p *doorPair) visitor(tb testing.TB, at int) *repeatClient { return p.visitorVia(tb, at, "") }

// visitorVia returns a visitor whose connection begins with a PROXY protocol header.
func (p *doorPair) visitorVia(tb testing.TB, at int, header string) *repeatClient {
	return p.visitorWith(tb, at, header, "")
}

// visitorWith is visitorVia with additional request headers.
func (p *doorPair) visitorWith(tb testing.TB, at int, header, fields string) *repeatClient {
	c, err := net.Dial("tcp", p.users[at].Addr().String())
	testkit.OK(tb, err)
	tb.Cleanup(func() { _ = c.Close() })
	_, err = c.Write([]byte(header))
	testkit.OK(tb, err)
	v := &repeatClient{tb: tb, c: c, buf: make([]byte, 8<<10)}
	v.request = []byte("GET /doc/sales/x HTTP/1.1\r\nHost: app\r\n" + fields + "\r\n")
	first := string(v.visit())
	_, cookie, ok := strings.Cut(first, "Set-Cookie: ")
	if !ok {
		tb.Fatalf("no cookie in %q", first)
	}
	cookie, _, _ = strings.Cut(cookie, ";")
	v.request = []byte("GET /doc/sales/x HTTP/1.1\r\nHost: app\r\nUser-Agent: bench\r\nAccept: */*\r\nCookie: a=b; " + cookie +
		"\r\n" + fields + "\r\n")
	for range 3 {
		v.visit()
	}
	return v
}

// visit sends a request and returns the response, which is valid until the next call.
func (v *repeatClient) visit() []byte {
	_, err := v.c.Write(v.request)
	testkit.OK(v.tb, err)
	for at := 0; ; {
		n, err := v.c.Read(v.buf[at:])
		if at += n; err != nil {
			v.tb.Fatalf("read the response: %v after %q", err, v.buf[:at])
		}
		if bytes.HasSuffix(v.buf[:at], []byte("\r\n\r\nok")) {
			return v.buf[:at]
		}
	}
}

// allocations returns the average number of allocations of one request, rounded down.
//
// Go counts the allocations of the whole process, including those of the doors' periodic jobs, which grow with elapsed
// time. Those jobs can only add to the count, whereas a request that allocates does so in every batch. The result is
// therefore that of the batch with the fewest allocations.
func (v *repeatClient) allocations() float64 {
	least := math.Inf(1)
	for range testtier.Size(15, 100) {
		least = min(least, testing.AllocsPerRun(20, func() { v.visit() }))
	}
	return least
}

func TestFastPathAllocatesNothing(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	testtier.SkipUnderRace(t, "the race detector allocates memory")
	for i, names := range []document.Names{{}, {IgnoreCase: true}, {}, {}, {}, {}, {}, {}} {
		settings := DefaultSettings()
		settings.Session.Names = names
		for i, p := range settings.Session.Documents {
			settings.Session.Documents[i] = p.In(names)
		}
		if i == 2 { // this case adds a named application
			own := *settings
			own.Application = ApplicationSettings{
				Name: "own", Hosts: []string{"*.example", "app"},
				Request: []HeaderChange{
					ChangeHeader("X-Tenant", "bi"), ChangeHeader("User-Agent", ""),
				}, Answer: []HeaderChange{ChangeHeader("Server", "")},
			}
			settings.AddApplications([]*Settings{&own}, func(string) string { return "own" })
		}
		if i == 3 { // this case restricts the allowed networks
			settings.AllowNetworks = prefixes("192.0.2.0/24", "127.0.0.0/8")
		}
		if i == 4 { // this case enables rewriting, which the responses do not need
			settings.Rewrite = &RewriteSettings{Redirects: true, Cookies: CookiesPartitioned}
		}
		if i == 5 { // this case limits methods and request rates
			settings.Guard = NewGuard([]string{"GET"}, 10_000_000, 1_000_000)
		}
		if i == 7 { // this case serves the request from an application under a path
			own := *settings
			own.Application = ApplicationSettings{Name: "own", Hosts: []string{"*.example/doc/", "app/doc/"}, StripPrefix: true}
			settings.AddApplications([]*Settings{&own}, func(string) string { return "own" })
		}
		settings.Compress = i == 6                  // the client does not accept gzip
		t.Run(strconv.Itoa(i), func(t *testing.T) { // The doors of one case stop before the next case is measured.
			p := newPairWith(t, func(c *Config) { c.Settings = func() *Settings { return settings } })
			for at, where := range []string{"remote", "local"} {
				v := p.visitor(t, at)
				v.request = bytes.Replace(v.request, []byte("/sales/"), []byte("/Sales%C3%84/"), 1)
				v.visit()
				if n := v.allocations(); n > 0 {
					t.Errorf("%s: %v allocations for a request, want none", where, n)
				}
			}
		})
	}
}

func TestLoggingAndCompressionAllocateNothing(t *testing.T) {
	testtier.SkipUnderRace(t, "the race detector allocates memory")
	names := new(logs.Names)
	byID := map[string]string{strings.Repeat("b", 16): "node-b"}
	names.Use(func() map[string]string { return byID })
	log, err := logs.New(names.Writer(io.Discard), logs.JSON, new(logs.Level), nil)
	testkit.OK(t, err)

	for _, format := range []AccessFormat{AccessJSON, AccessCombined} {
		settings := DefaultSettings()
		settings.AccessLog, settings.AccessFormat, settings.Redact, settings.Compress = AccessAll, format, []string{"token"}, true
		t.Run(string(format), func(t *testing.T) {
			p := newPairWith(t, func(c *Config) {
				c.Settings, c.AccessLog, c.AccessOut = func() *Settings { return settings }, log, io.Discard
			})

			v := p.visitorWith(t, 1, "", "Accept-Encoding: gzip\r\nIf-None-Match: W/\"1-usher-gzip\"\r\nReferer: http://app/?token=s\r\n")
			v.request = bytes.Replace(v.request, []byte("/x "), []byte("/K%C3%A4se?year=2026&Token=s "), 1)
			v.visit()
			if n := v.allocations(); n > 0 {
				t.Errorf("%v allocations for a request, want none", n)
			}
		})
	}
}

func BenchmarkFastPath(b *testing.B) {
	p := newPair(b)
	for at, where := range []string{"remote", "local"} {
		b.Run(where, func(b *testing.B) {
			v := p.visitor(b, at)
			b.ReportAllocs()
			for b.Loop() {
				v.visit()
			}
		})
	}
}

// keepAliveUser is a keep-alive connection that sends the same request repeatedly.
type keepAliveUser struct {
	conn *clientConn
	head string
}

// keepAliveUsers returns a door with a local engine and n users. With signedIn, identity headers and grants are enabled.
func keepAliveUsers(tb testing.TB, n int, signedIn bool) (*Door, []keepAliveUser) {
	settings, outs := DefaultSettings(), &pass.SignOuts{}
	if signedIn {
		settings.SignIn = &signin.Settings{Name: "corp", URL: "https://app.example", Life: time.Hour, Recheck: time.Hour}
		settings.Grants = grants("sales sales* group:finance")
		value := []byte("ada")
		settings.Assertion = Assert([]string{"X-Forwarded-User"}, func([]byte, string) []byte { return value }, nil).Lasting()
	}
	d := newPairWith(tb, func(c *Config) {
		c.Settings = func() *Settings { return settings }
		c.PassKeys = func() []Key { return keyRing }
		c.SignOuts = func() *pass.SignOuts { return outs }
	}).doors[1]
	all := make([]keepAliveUser, n)
	for i := range all {
		addr := hostAddr("192.0.2.1")
		all[i].conn = &clientConn{remote: session.ClientAddr{Text: []byte(addr.String()), IP: addr}}
		t := cookie.Token{Session: session.ID{byte(i), byte(i >> 8), 1}, Engine: peer.MakeEngineID(d.cfg.Self, "app"), Issued: time.Now()}
		value, err := d.sealer.Seal(cookieName, t)
		testkit.OK(tb, err)
		own, fresh := "", session.Claim{Session: t.Session, Engine: "app", Open: session.OpenNew, Client: addr}
		if signedIn {
			p := &pass.Pass{ID: uint64(i) + 1, Host: "app.example", Provider: "corp", Subject: "1", Name: "ada", At: time.Now()}
			p.NameGroups([]string{"finance"})
			text, err := d.sealPass(p)
			testkit.OK(tb, err)
			own, fresh.User = hostPrefix+cookie.Pass+"="+text+"; ", "ada"
			fresh.SignIn = session.SignIn{
				ID: p.ID, Revision: p.Revision, Until: p.Began().Add(settings.SignIn.Life).Unix(), Origin: p.Origin(),
			}
		}
		all[i].head = "GET /doc/sales/bytes/1024 HTTP/1.1\r\nHost: app.example\r\nUser-Agent: Mozilla/5.0 (X11; Linux x86_64; rv:128.0)\r\n" +
			"Accept: text/html,application/xhtml+xml,*/*;q=0.8\r\nAccept-Language: en-US,en;q=0.5\r\nAccept-Encoding: gzip, deflate, br\r\n" +
			"Cookie: " + own + cookieName + "=" + value + "\r\n\r\n"
		l, f := d.owner.BeginRequest(tb.Context(), fresh)
		if f != nil {
			tb.Fatalf("BeginRequest = %+v, want a session", f)
		}
		l.Responded(false)
		l.End()
	}
	return d, all
}

// newChurn returns a function that makes the system calls of a request, which evict the door's code and data from the CPU caches.
func newChurn(tb testing.TB) func() {
	l := listen(tb)
	here, err := net.Dial("tcp", l.Addr().String())
	testkit.OK(tb, err)
	there, err := l.Accept()
	testkit.OK(tb, err)
	tb.Cleanup(func() { _ = here.Close(); _ = there.Close() })
	b := make([]byte, 1024)
	return func() {
		for range 2 {
			_, _ = here.Write(b)
			_, _ = there.Read(b)
		}
	}
}

// BenchmarkRegulars measures the time from a received header section to the one for the engine. A thousand connections take turns,
// with system calls in between, so that the CPU caches are as cold as in production. It uses each connection's fastest request, to
// exclude other work on the machine.
func BenchmarkRegulars(b *testing.B) {
	for _, signedIn := range []bool{false, true} {
		b.Run(fmt.Sprintf("signed-in=%v", signedIn), func(b *testing.B) {
			d, all := keepAliveUsers(b, 1000, signedIn)
			churn, least := newChurn(b), make([]time.Duration, len(all))
			var q http1.Request
			var in, out []byte
			for b.Loop() {
				for i := range all {
					churn()
					began := time.Now()
					in = append(in[:0], all[i].head...)
					q.Reset()
					if n, err := q.Parse(in, http1.Limits{}); n != len(in) {
						b.Fatalf("Parse = %d, %v; want the whole header section", n, err)
					}
					r := d.readUser(all[i].conn, &q)
					x := d.newFastPath(nil, r)
					t, ok := d.bound(r)
					if x.binding = t; !ok || !x.enter(t.Session, d.owner.Engines()["app"], r.client.addr) {
						b.Fatalf("%+v does not take the fast path: %+v", r, r.refused)
					}
					out = x.headToEngine(out[:0])
					x.replied = true
					x.leave()
					r.rememberCookies(cookie.Token{Session: t.Session, Engine: t.Engine, Issued: t.Issued, Moves: t.Moves})
					x.free()
					r.free()
					if took := time.Since(began); least[i] == 0 || took < least[i] {
						least[i] = took
					}
				}
			}
			sum := time.Duration(0)
			for _, took := range least {
				sum += took
			}
			b.ReportMetric(float64(sum.Nanoseconds())/float64(len(all)), "ns/request")
			b.ReportMetric(0, "ns/op")
		})
	}
}
