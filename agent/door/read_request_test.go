package door

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/textproto"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/base/testkit"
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
		cfg: Config{
			Now: time.Now, Settings: func() *Settings { return h.settings },
			Directory: func() *peers.Directory { return &peers.Directory{} },
		},
		sealer: cookie.New(keys, &seqReader{n: 1}),
	}
	if err := h.door.ids.drawPrefix(&seqReader{n: 1}); err != nil {
		panic(err) // reading from memory cannot fail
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
		tb.Fatalf("not a valid header section: %q", head)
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
	testkit.OK(tb, err)
	all := http.Header{} // build the header map as package serve does
	for i := range r.Len() {
		if name := http.CanonicalHeaderKey(string(r.Name(i))); !slices.Contains([]string{"Host", "Transfer-Encoding", "Trailer"}, name) {
			all[name] = append(all[name], string(r.Value(i)))
		}
	}
	slow := r.header(all)
	delete(slow, "Te") // package upstream writes this header itself
	if diff := cmp.Diff(http.Header(fast), slow); diff != "" {
		tb.Errorf("the two paths forward different headers (-fast +slow):\n%s", diff)
	}
	return http.Header(fast)
}

func TestForwardedHeadersAreAcceptedOnlyFromProxies(t *testing.T) {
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
			t.Errorf("request ID %q, want the client's only from a trusted proxy", id)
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
		t.Errorf("X-Forwarded-For from a trusted proxy = %q, want 1.2.3.4, 10.1.1.1", got)
	}
}

// Expect is dropped from HTTP/1.0 requests, because such clients do not wait for 100 Continue.
func TestExpectIsDroppedFromHTTP10Requests(t *testing.T) {
	for version, want := range map[string][]string{"1.0": nil, "1.1": {"100-continue"}} {
		r := newHeadReader("10.1.1.1").read(t, "GET / HTTP/"+version+"\r\nHost: a\r\nExpect: 100-continue\r\n\r\n")
		if got := r.sent(t)["Expect"]; !slices.Equal(got, want) {
			t.Errorf("HTTP/%s: the engine sees Expect %q, want %q", version, got, want)
		}
	}
}

func TestClientAddressIsLastUntrustedHop(t *testing.T) {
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

// TestForwardedProtoAcceptsCommonProxySpellings covers the values that real proxies send in X-Forwarded-Proto, some of which are
// not schemes.
func TestForwardedProtoAcceptsCommonProxySpellings(t *testing.T) {
	for list, want := range map[string]scheme{
		"https": schemeTLS, "HTTPS": schemeTLS, `"https"`: schemeTLS, "wss": schemeTLS, "on": schemeTLS,
		"443": schemeTLS, "8443": schemeTLS,
		"https, http": schemeTLS, "https,https": schemeTLS, " , wss": schemeTLS, "gopher, https": schemeTLS,
		"http": schemeCleartext, "ws": schemeCleartext, "off": schemeCleartext, "80": schemeCleartext, "http, https": schemeCleartext,
		"": schemeUnknown, `""`: schemeUnknown, "gopher": schemeUnknown, "-": schemeUnknown, "httpss": schemeUnknown,
	} {
		if got := readScheme([]byte(list)); got != want {
			t.Errorf("readScheme(%q) = %d, want %d", list, got, want)
		}
	}
}

func TestSessionClaimSurvivesEncodingInHeaders(t *testing.T) {
	want := session.Claim{
		Session: session.ID{1, 2, 3}, Engine: "app", Open: session.OpenMove, Age: 1234 * time.Second, User: "zoë", SignIn: session.SignIn{
			ID: 1 << 63, Revision: 812, Until: 1_800_000_000, Origin: pass.Origin{Subject: 5, Session: 6},
		},
		Document: "a/b ü\r\nX: y", Client: netip.MustParseAddr("2001:db8::1"), Door: "n1", MovedFrom: "n2",
		Decided: 1_800_000_000_000_000_001,
		From:    peer.ID(strings.Repeat("a", 16)), Left: session.Move{
			From: peer.MakeEngineID("aaaaaaaaaaaaaaaa", "app"), Why: session.EngineGone,
		},
	}
	h := http.Header{}
	writeClaim(h, want)
	got, err := readClaim(t, h)
	testkit.OK(t, err)
	if diff := cmp.Diff(want, got, cmp.Comparer(func(a, b netip.Addr) bool { return a == b })); diff != "" {
		t.Errorf("claim (-want +got):\n%s", diff)
	}
	for name, value := range map[string]string{
		fieldSession: "12", fieldEngine: "../x", fieldOpen: "please", fieldAge: "soon", fieldDocument: "%zz", fieldClient: "nobody",
		fieldDecided: "just now", fieldPass: "12",
	} {
		bad := h.Clone()
		bad.Set(name, value)
		if _, err := readClaim(t, bad); err == nil {
			t.Errorf("a claim with %s: %s was accepted, want an error", name, value)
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
		h := http.Header{
			fieldSession: {session}, fieldEngine: {engine}, fieldOpen: {open}, fieldAge: {age}, fieldDocument: {document},
			fieldClient: {client},
		}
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
	for _, c := range rawExchanges() {
		if head, _, ok := strings.Cut(c.request, "\r\n\r\n"); ok {
			f.Add(head + "\r\n\r\n")
		}
	}
	f.Add("GET / HTTP/1.1\r\nHost: app\r\nCookie: theirs=1 ;usher=x\r\n\r\n")
	f.Fuzz(func(t *testing.T, head string) {
		for _, remote := range []string{"192.0.2.1", "10.0.0.1"} { // the second address is a trusted proxy
			q := parse(head)
			if q == nil || q.Host == nil {
				return
			}
			h := newHeadReader(remote)
			h.settings.TrustedNetworks, h.settings.User = prefixes("10.0.0.0/8"), UserHeader("X-Remote-User", true)
			r := h.door.readUser(h.conn, q)
			for name, values := range r.sent(t) {
				if isUsherField(name) || r.client.trusted == false && name == "X-Remote-User" {
					t.Errorf("%s: %q was forwarded, want it dropped", name, values)
				}
				for pair := range strings.SplitSeq(strings.Join(values, ";"), ";") {
					if _, ok := readSessionCookie([]byte(pair)); ok && name == "Cookie" {
						t.Errorf("the door's cookie %q was forwarded", pair)
					}
				}
			}
			r.free()
		}
	})
}

func TestInvalidRequestsAreRefusedWithErrorCode(t *testing.T) {
	long := strings.Repeat("a", maxTargetLen)
	cases := []struct {
		name    string
		request string
		status  int
		code    string
	}{
		{"plain", "GET / HTTP/1.1\r\nHost: a\r\n\r\n", 200, ""},
		{"HTTP/1.0 without Host", "GET / HTTP/1.0\r\n\r\n", 200, ""},
		{"CONNECT", "CONNECT a:80 HTTP/1.1\r\nHost: a:80\r\n\r\n", 405, "method"},
		{"TRACE", "TRACE / HTTP/1.1\r\nHost: a\r\n\r\n", 405, "method"},
		{"absolute form", "GET http://a/ HTTP/1.1\r\nHost: a\r\n\r\n", 200, ""},
		{"absolute form of another host", "GET http://b/ HTTP/1.1\r\nHost: a\r\n\r\n", 400, "bad_head"},
		{"asterisk", "GET * HTTP/1.1\r\nHost: a\r\n\r\n", 400, "bad_head"},
		{"no Host", "GET / HTTP/1.1\r\n\r\n", 400, "bad_head"},
		{"empty Host", "GET / HTTP/1.1\r\nHost:\r\n\r\n", 400, "bad_head"},
		{"two Hosts", "GET / HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n", 400, "bad_head"},
		{"space before colon", "GET / HTTP/1.1\r\nHost: a\r\nX : b\r\n\r\n", 400, "bad_head"},
		{"lengths that differ", "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nab", 400, "bad_head"},
		{"length with a sign", "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: +1\r\n\r\na", 400, "bad_head"},
		{"unknown transfer coding", "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked, identity\r\n\r\n0\r\n\r\n", 400, "bad_head"},
		{"NUL in a field", "GET / HTTP/1.1\r\nHost: a\r\nX: a\x00b\r\n\r\n", 400, "bad_head"},
		{"HTTP/2.0 in cleartext", "GET / HTTP/2.0\r\nHost: a\r\n\r\n", 505, "bad_head"},
		{"long target", "GET /" + long + " HTTP/1.1\r\nHost: a\r\n\r\n", 414, "target_too_long"},
		{"many fields", "GET / HTTP/1.1\r\nHost: a\r\n" + strings.Repeat("X: y\r\n", maxHeadFields) + "\r\n", 431, "too_many_fields"},
		{"as many fields as allowed", "GET / HTTP/1.1\r\nHost: a\r\n" + strings.Repeat("X: y\r\n", maxHeadFields-1) + "\r\n", 200, ""},
		{"large head", "GET / HTTP/1.1\r\nHost: a\r\nX: " + strings.Repeat("y", maxHeadBytes) + "\r\n\r\n", 431, "too_many_fields"},
		{"what is between agents", "GET /.well-known/usher/load HTTP/1.1\r\nHost: a\r\n\r\n", 404, "not_found"},
		{"the same, POST", "POST /.well-known/usher/reload HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n", 404, "not_found"},
		{"websocket by POST", "POST /ws HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n", 400, "bad_handshake"},
		{"websocket of another version", "GET /ws HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 8\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n", 426, "websocket_version"},
		{"websocket without a key", "GET /ws HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\r\n", 400, "bad_handshake"},
		{"h2c is not taken up", "GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABkAAQAAP__\r\n\r\n", 200, ""},
	}
	bubble(t, 1, func(s *testCluster) {
		for _, c := range cases {
			a, err := s.raw(s.nodes[0], c.request)
			if err != nil {
				t.Errorf("send %s: %v", c.name, err)
				continue
			}
			if a.status != c.status || a.code != c.code {
				t.Errorf("%s: %d %q, want %d %q", c.name, a.status, a.code, c.status, c.code)
			}
			for _, f := range []string{"Upgrade", "Http2-Settings", "Connection"} {
				if a.status == 200 && a.seen.Header[f] != nil {
					t.Errorf("%s: the engine saw %s: %q", c.name, f, a.seen.Header[f])
				}
			}
		}
	})
}

func TestPrivatePathsAreRecognizedInAnySpelling(t *testing.T) {
	private := []string{"/engine-api", "/secret", "/kept"}
	for p, want := range map[string]bool{
		"/.well-known/usher":            true,
		"/.well-known/usher/load":       true,
		"/.WELL-known/Usher/load":       true,
		"//.well-known//usher//load":    true,
		"/a/../.well-known/usher/load":  true,
		"/.well-known/x/../usher/load":  true,
		`/.well-known\usher\load`:       true,
		"/.well-known;v=1/usher;x/load": true,
		"/.well-known/%75sher/load":     true,
		"/%2Ewell-known%2Fusher/load":   true,
		"/.well-known/%2575sher/load":   true, // some engines decode twice
		"/%252e%252fx/../engine-api/":   true,
		"/engine-api/reload":            true,
		"/secret":                       true,
		"/secretary":                    false,
		"/.well-known/usherette":        false,
		"/.well-known/security.txt":     false,
		"/doc/.well-known/usher":        false,
		"/":                             false,
		"/usher/status":                 false,
		"/100%25":                       false,
		"/secr%E2%84%AAet":              false,
		"/%E2%84%AAept/x":               true, // KELVIN SIGN, whose lower case is k

		// An engine may strip any base path from the calls that hand over states.
		"/apps/sales/.well-known/usher/sessions":    true,
		"/a/.Well-Known/x/../usher;v/sessions/1":    true,
		"/a%2F%25252Ewell-known/usher/%2573essions": true,
		"/%25zz/%252ewell-known/usher/sessions/%25": true,
		"/.well-known/usher/sessions/1/../../../..": true,
		"/a/.well-known/usher/sessions%3Fsince=":    true,
		`/a\.well-known\usher\sessions`:             true,
		"/a/.well-known/sessions%252":               false,
	} {
		if got := isPrivate([]byte(p), private); got != want {
			t.Errorf("isPrivate(%q) = %v, want %v", p, got, want)
		}
	}
}

// An engine cannot set the agents' headers, and users never see them.
func TestInternalHeadersAreStrippedFromEngineResponses(t *testing.T) {
	bubble(t, 3, func(s *testCluster) {
		s.change(func(c *Settings) { c.ShowNode = true })
		b, owner := s.bound()
		defer b.closeConnections()
		owner.engine.on(func(w http.ResponseWriter, _ *http.Request) {
			h := w.Header()
			h.Set(session.HeaderRefused, "ended")
			h.Set(page.HeaderError, "lies")
			h.Set(fieldNode, "elsewhere")
			h.Set("X-Usher-Secret", "x")
			h.Set("Set-Cookie", "theirs=1")
			w.WriteHeader(http.StatusServiceUnavailable)
		})
		for _, at := range []*node{s.nodes[0], owner} {
			a := b.get(at, "/")
			if a.status != http.StatusServiceUnavailable || a.code != "" || a.header.Get(fieldNode) != owner.name ||
				a.header.Get("Set-Cookie") != "theirs=1" {
				t.Errorf("GET at %s = %d %v, want the engine's 503 and cookie, and the real node's name", at.name, a.status, a.header)
			}
			for name := range a.header {
				if strings.HasPrefix(name, usherPrefix) && name != fieldNode {
					t.Errorf("at %s the user sees %s", at.name, name)
				}
			}
		}
		if _, there := b.cookies[cookieName]; !there {
			t.Error("the engine's forged refusal ended the session")
		}
	})
}

// exchange writes raw bytes to a door and reads responses until the connection closes or goes quiet.
func (s *testCluster) exchange(nd *node, request string) (statuses []int, closed bool) {
	s.t.Helper()
	c, err := s.users.DialContext(context.Background(), "tcp", nd.ip+":80")
	testkit.OK(s.t, err)
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(10 * time.Second))
	_, err = io.WriteString(c, request)
	testkit.OK(s.t, err)
	br := bufio.NewReader(c)
	for {
		resp, err := http.ReadResponse(br, nil)
		var ne net.Error
		switch {
		case errors.As(err, &ne) && ne.Timeout():
			return statuses, false
		case err != nil:
			return statuses, true
		}
		if _, err := io.Copy(io.Discard, resp.Body); err != nil {
			return append(statuses, -1), true
		}
		statuses = append(statuses, resp.StatusCode)
	}
}

// The bytes after a request are parsed as the next request only if the framing was unambiguous.
func TestAmbiguousFramingClosesTheConnection(t *testing.T) {
	const next = "GET /next HTTP/1.1\r\nHost: a\r\n\r\n"
	cases := []struct {
		name, request string
		statuses      []int
		closed        bool
	}{
		{"plain", "GET / HTTP/1.1\r\nHost: a\r\n\r\n", []int{200, 200}, false},
		{"a length", "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nok", []int{200, 200}, false},
		{"chunked", "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n", []int{200, 200}, false},
		{"chunked and a length", "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", []int{400}, true},
		{"a length and chunked", "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nContent-Length: 4\r\n\r\n0\r\n\r\n", []int{400}, true},
		{"chunked, for the status page", "POST /usher/status HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", []int{405, 200}, false},
		{"chunked GET of the status page", "GET /usher/status HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", []int{200, 200}, false},
		{"HTTP/1.0 that wants to stay", "GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n", []int{200, 200}, false},
		{"HTTP/1.0, chunked", "POST / HTTP/1.0\r\nConnection: keep-alive\r\nTransfer-Encoding: chunked\r\nContent-Length: 0\r\n\r\n", []int{400}, true},
		{"bad chunk size", "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\nxyz\r\nok\r\n0\r\n\r\n", []int{400}, true},
		{"bad chunk size later", "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n-1\r\n\r\n", []int{400}, true},
		{"chunk too long", "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n11111111111111111\r\nok\r\n0\r\n\r\n", []int{400}, true},
		{"trailer section that is too large", "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\nX: " + strings.Repeat("x", 5000) + "\r\n\r\n", []int{431}, true},
		{"chunk without its end", "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nokGET", []int{400}, true},
	}
	for _, where := range []string{"local", "remote"} {
		t.Run(where, func(t *testing.T) {
			bubble(t, 2, func(s *testCluster) {
				b, owner := s.bound()
				defer b.closeConnections()
				at := owner
				if where == "remote" {
					at = s.others(owner)[0]
				}
				cookie := "\r\nCookie: " + cookieName + "=" + b.cookies[cookieName] + "\r\n"
				for _, c := range cases {
					statuses, closed := s.exchange(at, strings.Replace(c.request, "\r\n", cookie, 1)+next)
					if len(statuses) != len(c.statuses) || closed != c.closed || statuses[0] != c.statuses[0] {
						t.Errorf("%s: %v, closed %v, want %v, %v", c.name, statuses, closed, c.statuses, c.closed)
					}
				}
			})
		})
	}
}

func TestDisconnectInsideAChunkIsNotABadRequest(t *testing.T) {
	bubble(t, 1, func(s *testCluster) {
		s.change(func(c *Settings) { c.AccessLog = AccessAll })
		c, err := s.users.DialContext(context.Background(), "tcp", s.nodes[0].ip+":80")
		testkit.OK(t, err)
		_, _ = io.WriteString(c, "POST /upload HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nabc")
		synctest.Wait()
		_ = c.Close()
		synctest.Sleep(time.Second)
		if log := s.access.String(); !strings.Contains(log, "/upload") || strings.Contains(log, `"status":400`) {
			t.Errorf("the access log has %s, want the upload without status 400", log)
		}
	})
}

func TestConnectionErrorsAreToldApartFromBadFraming(t *testing.T) {
	for _, err := range []error{
		io.ErrUnexpectedEOF, net.ErrClosed, &net.OpError{Op: "read", Err: errors.New("reset")}, http.ErrBodyReadAfterClose,
	} {
		if !connectionError(err) {
			t.Errorf("connectionError(%v) = false, want true", err)
		}
	}
	if connectionError(errors.New("invalid byte in chunk length")) {
		t.Error("connectionError(a framing error) = true, want false")
	}
}

// The door itself responds to OPTIONS * and to Max-Forwards: 0, without opening a session. For other OPTIONS requests it decrements
// Max-Forwards.
func TestOptionsHonorsAsteriskAndMaxForwards(t *testing.T) {
	localAndRemote(t, func(t *testing.T, s *testCluster, b *browser, at, owner *node) {
		cookie := "Cookie: usher=" + b.cookies[cookieName] + "\r\n"
		for _, who := range []string{"", cookie} {
			for _, request := range []string{
				"OPTIONS * HTTP/1.1\r\nHost: a\r\n", "OPTIONS /a HTTP/1.1\r\nHost: a\r\nMax-Forwards: 0\r\n", "OPTIONS * HTTP/1.0\r\n",
			} {
				before := owner.engine.requests()
				a, err := s.raw(at, request+who+"Connection: close\r\n\r\n")
				if err != nil || a.status != 200 || !strings.Contains(a.header.Get("Allow"), "PATCH") ||
					a.header.Get("Set-Cookie") != "" || owner.engine.requests() != before {
					t.Errorf("%q = %v, %d %v; want the door's own 200 with Allow and no cookie", request, err, a.status, a.header)
				}
			}
		}
		for request, want := range map[string]string{"OPTIONS /a": "6", "GET /a": "7"} {
			a, err := s.raw(at, request+" HTTP/1.1\r\nHost: a\r\nMax-Forwards: 7\r\n"+cookie+"Connection: close\r\n\r\n")
			if got := a.seen.Header.Get("Max-Forwards"); err != nil || got != want {
				t.Errorf("%s: %v, the engine saw %q, want %q", request, err, got, want)
			}
		}
		if a, err := s.raw(at, "GET * HTTP/1.1\r\nHost: a\r\n\r\n"); err != nil || a.status != 400 {
			t.Errorf("GET *: %v, %d, want 400", err, a.status)
		}
	})
}
