package door

import (
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/door/signin"
	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/fsm/peer"
)

// regular is a keep-alive connection that sends the same request repeatedly.
type regular struct {
	conn *clientConn
	head string
}

// regulars returns a door with a local engine and n users. With signedIn, identity headers and grants are enabled.
func regulars(tb testing.TB, n int, signedIn bool) (*Door, []regular) {
	settings, outs := DefaultSettings(), &pass.SignOuts{}
	if signedIn {
		settings.SignIn = &signin.Settings{Name: "corp", URL: "https://app.example", Life: time.Hour, Recheck: time.Hour}
		settings.Grants = grants("sales sales* group:finance")
		value := []byte("ada")
		settings.Assertion = Assert([]string{"X-Forwarded-User"}, func([]byte, string) []byte { return value }, nil).Lasting()
	}
	d := newPairWith(tb, func(c *Config) {
		c.Settings, c.PassKeys, c.SignOuts = func() *Settings { return settings }, func() []Key { return keyRing }, func() *pass.SignOuts { return outs }
	}).doors[1]
	all := make([]regular, n)
	for i := range all {
		addr := hostAddr("192.0.2.1")
		all[i].conn = &clientConn{remote: session.ClientAddr{Text: []byte(addr.String()), IP: addr}}
		t := cookie.Token{Session: session.ID{byte(i), byte(i >> 8), 1}, Engine: peer.MakeEngineID(d.cfg.Self, "app"), Issued: time.Now()}
		value, err := d.sealer.Seal(cookieName, t)
		if err != nil {
			tb.Fatal(err)
		}
		own, fresh := "", session.Claim{Session: t.Session, Engine: "app", Open: session.OpenNew, Client: addr}
		if signedIn {
			p := &pass.Pass{ID: uint64(i) + 1, Host: "app.example", Provider: "corp", Subject: "1", Name: "ada", At: time.Now()}
			p.NameGroups([]string{"finance"})
			text, err := d.sealPass(p)
			if err != nil {
				tb.Fatal(err)
			}
			own, fresh.User = hostPrefix+cookie.Pass+"="+text+"; ", "ada"
			fresh.SignIn = session.SignIn{ID: p.ID, Revision: p.Revision, Until: p.Began().Add(settings.SignIn.Life).Unix(), Origin: p.Origin()}
		}
		all[i].head = "GET /doc/sales/bytes/1024 HTTP/1.1\r\nHost: app.example\r\nUser-Agent: Mozilla/5.0 (X11; Linux x86_64; rv:128.0)\r\n" +
			"Accept: text/html,application/xhtml+xml,*/*;q=0.8\r\nAccept-Language: en-US,en;q=0.5\r\nAccept-Encoding: gzip, deflate, br\r\n" +
			"Cookie: " + own + cookieName + "=" + value + "\r\n\r\n"
		l, f := d.owner.BeginRequest(tb.Context(), fresh)
		if f != nil {
			tb.Fatal(f)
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
	if err != nil {
		tb.Fatal(err)
	}
	there, err := l.Accept()
	if err != nil {
		tb.Fatal(err)
	}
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
			d, all := regulars(b, 1000, signedIn)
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
						b.Fatal(n, err)
					}
					r := d.readUser(all[i].conn, &q)
					x := d.newFastPath(nil, r)
					t, ok := d.bound(r)
					if x.binding = t; !ok || !x.enter(t.Session, d.owner.Engines["app"], r.client.addr) {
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
