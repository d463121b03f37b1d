package door

import (
	"bufio"
	"io"
	"net/http"
	"net/netip"
	"net/textproto"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/fsm/peer"
)

// headReader runs the door's request reader without a server.
type headReader struct {
	door     *Door
	settings *Settings
	conn     *clientConn
}

// newHeadReader returns a reader for a connection from the address remote.
func newHeadReader(remote string) *headReader {
	a := hostAddr(remote)
	h := &headReader{settings: DefaultSettings(), conn: &clientConn{remote: session.ClientAddr{Text: []byte(a.String()), IP: a}}}
	keys := func() []Key { return keyRing }
	h.door = &Door{
		cfg:    Config{Now: time.Now, Settings: func() *Settings { return h.settings }, Directory: func() *peers.Directory { return &peers.Directory{} }},
		sealer: cookie.New(keys, func() uint32 { return 0 }, &seqReader{n: 1}),
	}
	if err := h.door.ids.drawPrefix(&seqReader{n: 1}); err != nil {
		panic(err) // it reads from memory
	}
	return h
}

// parse parses a header section. It returns nil if http1 rejects it.
func parse(head string) *http1.Request {
	q := new(http1.Request)
	if n, err := q.Parse([]byte(head), http1.Limits{}); err != nil || n != len(head) {
		return nil
	}
	return q
}

// read parses a user's request, which must be valid.
func (h *headReader) read(tb testing.TB, head string) *request {
	tb.Helper()
	q := parse(head)
	if q == nil {
		tb.Fatalf("no head: %q", head)
	}
	return h.door.readUser(h.conn, q)
}

// fieldLines formats h as header lines.
func fieldLines(h http.Header) string {
	var b strings.Builder
	for name, values := range h {
		for _, v := range values {
			b.WriteString(name + ": " + v + "\r\n")
		}
	}
	return b.String()
}

// sent returns the headers that the fast path forwards, and checks that the slow path forwards the same.
func (r *request) sent(tb testing.TB) http.Header {
	tb.Helper()
	fast, err := textproto.NewReader(bufio.NewReader(strings.NewReader(string(r.appendFields(nil)) + "\r\n"))).ReadMIMEHeader()
	if err != nil {
		tb.Fatal(err)
	}
	all := http.Header{} // as package serve makes it
	for i := range r.Len() {
		if name := http.CanonicalHeaderKey(string(r.Name(i))); !slices.Contains([]string{"Host", "Transfer-Encoding", "Trailer"}, name) {
			all[name] = append(all[name], string(r.Value(i)))
		}
	}
	whole := r.header(all)
	delete(whole, "Te") // upstream writes it
	if diff := cmp.Diff(http.Header(fast), whole); diff != "" {
		tb.Errorf("the two ways differ (-fast +whole):\n%s", diff)
	}
	return http.Header(fast)
}

// TestForwardedFields checks which of a client's headers reach the engine.
func TestForwardedFields(t *testing.T) {
	send := http.Header{
		"X-Forwarded-For": {"1.2.3.4"}, "X-Forwarded-Proto": {"https"}, "X-Forwarded-Host": {"evil.example"},
		"X-Forwarded-User": {"admin"}, "Forwarded": {"for=1.2.3.4"}, "X-Real-Ip": {"1.2.3.4"}, "X-Request-Id": {"mine"},
		"X-Usher-Door": {"evil"}, "X-Usher-Session": {"evil"}, "X-Usher-Moved-From": {"evil"}, "X-Usher-Whatever": {"evil"},
		"X_forwarded_for": {"1.2.3.4"}, "X-Good": {"yes"}, "Keep-Alive": {"3"}, "Te": {"gzip"},
		"Connection": {"X-Forwarded-For, X-Real-Ip, X-Named, Cookie"}, "X-Named": {"hop"}, "Proxy-Authorization": {"b"},
		"Cookie": {"usher=evil; a=b"},
	}
	engine := func(from string, trusted ...string) http.Header {
		h := newHeadReader(from)
		h.settings.TrustedNetworks = prefixes(trusted...)
		got := h.read(t, "GET / HTTP/1.1\r\nHost: app.example\r\n"+fieldLines(send)+"\r\n").sent(t)
		if id := got.Get(page.HeaderRequestID); (id == "mine") != (len(trusted) > 0) {
			t.Errorf("request ID %q", id)
		}
		delete(got, page.HeaderRequestID)
		return got
	}
	want := http.Header{
		"X-Good": {"yes"}, "Cookie": {"a=b"}, "X-Forwarded-For": {"10.1.1.1"}, "X-Forwarded-Proto": {"http"},
		"X-Forwarded-Host": {"app.example"}, "X-Real-Ip": {"10.1.1.1"},
	}
	if diff := cmp.Diff(want, engine("10.1.1.1")); diff != "" {
		t.Errorf("from a user (-want +got):\n%s", diff)
	}
	// Connection cannot remove the door's own headers, and even a trusted proxy cannot set X-Usher-* headers.
	want = http.Header{
		"X-Good": {"yes"}, "Cookie": {"a=b"}, "X-Forwarded-For": {"10.1.1.1"}, "X-Forwarded-Proto": {"https"},
		"X-Forwarded-Host": {"evil.example"}, "X-Real-Ip": {"1.2.3.4"}, "X-Forwarded-User": {"admin"},
		"Forwarded": {"for=1.2.3.4"}, "X_forwarded_for": {"1.2.3.4"},
	}
	if diff := cmp.Diff(want, engine("10.1.1.1", "10.1.0.0/16")); diff != "" {
		t.Errorf("from a trusted proxy that names fields as its own (-want +got):\n%s", diff)
	}
	delete(send, "Connection")
	if got := engine("10.1.1.1", "10.1.0.0/16").Get("X-Forwarded-For"); got != "1.2.3.4, 10.1.1.1" {
		t.Errorf("trusted chain: %q", got)
	}
}

// Expect is dropped from HTTP/1.0 requests, because such clients do not wait for 100 Continue.
func TestExpectInHTTP10(t *testing.T) {
	for version, want := range map[string][]string{"1.0": nil, "1.1": {"100-continue"}} {
		r := newHeadReader("10.1.1.1").read(t, "GET / HTTP/"+version+"\r\nHost: a\r\nExpect: 100-continue\r\n\r\n")
		if got := r.sent(t)["Expect"]; !slices.Equal(got, want) {
			t.Errorf("HTTP/%s: the engine sees %q", version, got)
		}
	}
}

func TestClientOfARequest(t *testing.T) {
	cases := []struct {
		name   string
		remote string
		h      http.Header
		addr   string
		secure bool
	}{
		{"user", "192.0.2.1:5", http.Header{"X-Forwarded-For": {"9.9.9.9"}, "X-Forwarded-Proto": {"https"}}, "192.0.2.1", false},
		{"proxy", "10.0.0.1:5", http.Header{"X-Forwarded-For": {"192.0.2.1"}, "X-Forwarded-Proto": {"https"}}, "192.0.2.1", true},
		{"two proxies", "10.0.0.1:5", http.Header{"X-Forwarded-For": {"192.0.2.1, 10.0.0.2"}}, "192.0.2.1", false},
		{"what the user wrote before", "10.0.0.1:5", http.Header{"X-Forwarded-For": {"8.8.8.8, 192.0.2.1, 10.0.0.2"}}, "192.0.2.1", false},
		{"several lines", "10.0.0.1:5", http.Header{"X-Forwarded-For": {"8.8.8.8", "192.0.2.1", "10.0.0.2"}}, "192.0.2.1", false},
		{"only proxies", "10.0.0.1:5", http.Header{"X-Forwarded-For": {"10.0.0.7, 10.0.0.2"}}, "10.0.0.7", false},
		{"rubbish", "10.0.0.1:5", http.Header{"X-Forwarded-For": {"192.0.2.1, unknown"}}, "10.0.0.1", false},
		{"with ports and brackets", "[fd00::1]:5", http.Header{"X-Forwarded-For": {"[2001:db8::1]:80"}}, "2001:db8::1", false},
		{"mapped address", "[::ffff:10.0.0.1]:5", http.Header{"X-Forwarded-For": {"192.0.2.1"}}, "192.0.2.1", false},
		{"the user's own connection counts", "10.0.0.1:5", http.Header{"X-Forwarded-Proto": {"https, http"}}, "10.0.0.1", true},
		{"likewise in several fields", "10.0.0.1:5", http.Header{"X-Forwarded-Proto": {"http", "https"}}, "10.0.0.1", false},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			h := newHeadReader(c.remote)
			h.settings.TrustedNetworks = prefixes("10.0.0.0/8", "fd00::/8")
			got := h.read(t, "GET / HTTP/1.1\r\nHost: a\r\n"+fieldLines(c.h)+"\r\n").client
			if string(got.addr.Text) != c.addr || got.addr.IP.String() != c.addr || got.secure != c.secure {
				t.Errorf("%s, secure %v; want %s, %v", got.addr.Text, got.secure, c.addr, c.secure)
			}
		})
	}
}

// TestForwardedScheme covers the values that real proxies send in X-Forwarded-Proto, some of which are not schemes.
func TestForwardedScheme(t *testing.T) {
	for list, want := range map[string]scheme{
		"https": schemeTLS, "HTTPS": schemeTLS, `"https"`: schemeTLS, "wss": schemeTLS, "on": schemeTLS, "443": schemeTLS, "8443": schemeTLS,
		"https, http": schemeTLS, "https,https": schemeTLS, " , wss": schemeTLS, "gopher, https": schemeTLS,
		"http": schemeCleartext, "ws": schemeCleartext, "off": schemeCleartext, "80": schemeCleartext, "http, https": schemeCleartext,
		"": schemeUnknown, `""`: schemeUnknown, "gopher": schemeUnknown, "-": schemeUnknown, "httpss": schemeUnknown,
	} {
		if got := readScheme([]byte(list)); got != want {
			t.Errorf("%q: %d, want %d", list, got, want)
		}
	}
}

func TestClaimTravels(t *testing.T) {
	want := session.Claim{
		Session: session.ID{1, 2, 3}, Engine: "app", Open: session.OpenMove, Age: 1234 * time.Second, User: "zoë", SignIn: session.SignIn{ID: 1 << 63, Revision: 812, Until: 1_800_000_000, Origin: pass.Origin{Subject: 5, Session: 6}},
		Document: "a/b ü\r\nX: y", Client: netip.MustParseAddr("2001:db8::1"), Door: "n1", MovedFrom: "n2", Decided: 1_800_000_000_000_000_001,
		From: peer.ID(strings.Repeat("a", 16)), Left: session.Move{From: peer.MakeEngineID("aaaaaaaaaaaaaaaa", "app"), Why: session.EngineGone},
	}
	h := http.Header{}
	writeClaim(h, want)
	got, err := readClaim(t, h)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(want, got, cmp.Comparer(func(a, b netip.Addr) bool { return a == b })); diff != "" {
		t.Errorf("claim (-want +got):\n%s", diff)
	}
	for name, value := range map[string]string{
		fieldSession: "12", fieldEngine: "../x", fieldOpen: "please", fieldAge: "soon", fieldDocument: "%zz", fieldClient: "nobody", fieldDecided: "just now", fieldPass: "12",
	} {
		bad := h.Clone()
		bad.Set(name, value)
		if _, err := readClaim(t, bad); err == nil {
			t.Errorf("%s: %s was taken", name, value)
		}
	}
}

// readClaim parses h as a claim from the agent aaaaaaaaaaaaaaaa.
func readClaim(tb testing.TB, h http.Header) (session.Claim, error) {
	tb.Helper()
	q := parse("GET / HTTP/1.1\r\nHost: a\r\n" + fieldLines(h) + "\r\n")
	if q == nil {
		return session.Claim{}, io.ErrUnexpectedEOF
	}
	from := peer.ID(strings.Repeat("a", 16))
	r := newHeadReader("10.1.1.1").door.readAgent(&clientConn{agent: from}, q)
	return r.claim.claim(from)
}

func FuzzClaim(f *testing.F) {
	f.Add("00112233445566778899aabbccddeeff", "app", "new", "1800", "a%2Fb", "10.0.0.1")
	f.Fuzz(func(t *testing.T, session, engine, open, age, document, client string) {
		h := http.Header{fieldSession: {session}, fieldEngine: {engine}, fieldOpen: {open}, fieldAge: {age}, fieldDocument: {document}, fieldClient: {client}}
		c, err := readClaim(t, h)
		if err != nil {
			return
		}
		again := http.Header{}
		writeClaim(again, c)
		d, err := readClaim(t, again)
		if err != nil || d != c {
			t.Errorf("%+v was written as %v and read as %+v, %v", c, again, d, err)
		}
	})
}

// FuzzRequest checks that both paths forward the same headers for any request, and never forged door headers or the door's cookies.
func FuzzRequest(f *testing.F) {
	for _, c := range crossings() {
		if head, _, ok := strings.Cut(c.request, "\r\n\r\n"); ok {
			f.Add(head + "\r\n\r\n")
		}
	}
	f.Add("GET / HTTP/1.1\r\nHost: app\r\nCookie: theirs=1 ;usher=x\r\n\r\n")
	f.Fuzz(func(t *testing.T, head string) {
		for _, remote := range []string{"192.0.2.1", "10.0.0.1"} { // the second is a proxy
			q := parse(head)
			if q == nil || q.Host == nil {
				return
			}
			h := newHeadReader(remote)
			h.settings.TrustedNetworks, h.settings.User = prefixes("10.0.0.0/8"), UserHeader("X-Remote-User", true)
			r := h.door.readUser(h.conn, q)
			for name, values := range r.sent(t) {
				if isUsherField(name) || r.client.trusted == false && name == "X-Remote-User" {
					t.Errorf("%s: %q went on", name, values)
				}
				for pair := range strings.SplitSeq(strings.Join(values, ";"), ";") {
					if _, ok := readSessionCookie([]byte(pair)); ok && name == "Cookie" {
						t.Errorf("our cookie went on: %q", pair)
					}
				}
			}
			r.free()
		}
	})
}
