package door

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/door/signin"
	"github.com/ushercluster/usher/fsm/peer"
)

// TestCookiesOfKeptConnections checks that the connection's cookie cache never changes a result, for any cookies and any change of
// settings, grants or sign-outs.
func TestCookiesOfKeptConnections(t *testing.T) {
	sets := []*Settings{DefaultSettings(), DefaultSettings(), DefaultSettings(), DefaultSettings()}
	for i, to := range []string{"user:ada", "user:ben"} {
		sets[i].SignIn = &signin.Settings{Name: "corp", URL: "https://app", Life: time.Hour, Recheck: time.Hour, Hosts: []string{"other"}}
		sets[i].Grants = grants("sales sales " + to)
	}
	sets[2].User = UserCookie("who")
	sets[3].SignIn, sets[3].Grants = sets[0].SignIn, sets[1].Grants
	for _, s := range sets {
		s.TrustedNetworks = prefixes("192.0.2.1/32")
	}
	outs := []*pass.SignOuts{{}, {Passes: map[uint64]bool{1: true}}}
	keys := []*[]Key{&keyRing, {{ID: 8, Key: [32]byte{8}}}}
	var set atomic.Pointer[Settings]
	var out atomic.Pointer[pass.SignOuts]
	var ring atomic.Pointer[[]Key]
	set.Store(sets[0])
	out.Store(outs[0])
	ring.Store(keys[0])
	d := newPairWith(t, func(c *Config) {
		c.Settings, c.SignOuts, c.PassKeys = set.Load, out.Load, func() []Key { return *ring.Load() }
		c.Identify = func(value string) (string, time.Time, error) { return value, time.Time{}, nil }
	}).doors[1]

	pairs := []string{"a=b", "who=ada", "who=ben", "usher=x", cookieName + `="x"`, " ", "usher-0123abcd=x"}
	for i, name := range []string{"ada", "ben"} {
		id := uint64(i) + 1
		value, err := d.sealPass(&pass.Pass{ID: id, Host: "app", Provider: "corp", Subject: name, Name: name, At: time.Now()})
		if err != nil {
			t.Fatal(err)
		}
		session, err := d.sealer.Seal(cookieName, cookie.Token{Session: session.ID{byte(id)}, Engine: peer.MakeEngineID(d.cfg.Self, "app"), Issued: time.Now()})
		if err != nil {
			t.Fatal(err)
		}
		pairs = append(pairs, passCookie+"="+value, cookieName+"="+session, hostPrefix+cookieName+"="+session, hostPrefix+cookieName+crossSuffix+"="+session)
	}
	random := rand.New(rand.NewPCG(1, 2))
	one := func(of ...string) string { return of[random.IntN(len(of))] }
	lines := make([]string, 20)
	for i := range lines {
		var line []string
		for range 1 + random.IntN(5) {
			line = append(line, one(pairs...))
		}
		if i%2 == 0 { // the typical combination of cookies
			line = []string{pairs[7+4*(i/2%2)], pairs[8+4*(i/2%2)+i/4%2]}
		}
		lines[i] = strings.Join(line, one(";", "; "))
	}
	newHead := func(line string) string {
		return "GET /doc/" + one("sales", "sales", "other") + " HTTP/1.1\r\nHost: " + one("app", "app", "app", "other") + "\r\n" + one("", "X-Forwarded-Proto: https\r\n") +
			"Cookie: " + line + "\r\n" + one("", "", "", "Cookie: "+one(pairs[7:]...)+"\r\n", "Origin: http://evil\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n") + "\r\n"
	}
	addr := hostAddr("192.0.2.1")
	connect := func() *clientConn {
		return &clientConn{remote: session.ClientAddr{Text: []byte(addr.String()), IP: addr}}
	}
	kept, recalled := connect(), 0
	read := func(c *clientConn, head string) string {
		r := d.readUser(c, parse(head))
		defer r.free()
		b, bound := d.bound(r)
		session, _ := d.sessionOf(r, r.set.sessionCookie())
		text := fmt.Sprintf("user %q of pass %d, refused %v, bound %v, session %x at %s, other cookies %q, ours",
			r.user, r.mark().ID, r.refused, bound, session.Session, session.Engine, r.otherCookies())
		for _, k := range r.cookies {
			text += fmt.Sprintf(" %s=%s %d %d", k.name, k.value, k.kind, k.as)
		}
		if r.cookieLine != nil && bound && r.signedIn != nil {
			recalled++
		}
		if bound {
			r.rememberCookies(cookie.Token{Session: b.Session, Engine: b.Engine, Issued: b.Issued, Moves: b.Moves})
		}
		return text
	}
	line := lines[0]
	head := newHead(line)
	for i := range 10_000 {
		switch random.IntN(40) {
		case 0:
			set.Store(sets[random.IntN(len(sets))])
		case 1:
			out.Store(outs[random.IntN(len(outs))])
		case 2:
			ring.Store(keys[min(random.IntN(6), 1)^1])
		case 3:
			kept = connect()
		case 4:
			line = one(lines...)
			head = newHead(line)
		case 5, 6, 7, 8, 9, 10:
			head = newHead(line)
		}
		if want, got := read(connect(), head), read(kept, head); got != want {
			t.Fatalf("request %d, settings %d: %q\nis %s\non a kept connection, and %s\non a new one", i, slices.Index(sets, set.Load()), head, got, want)
		}
	}
	if recalled < 50 {
		t.Errorf("cookies of somebody who is signed in were recalled %d times", recalled)
	}
}
