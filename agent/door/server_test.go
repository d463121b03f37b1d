package door

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// certificate returns a certificate for app.example and a pool that trusts it.
func certificate(tb testing.TB) (tls.Certificate, *x509.CertPool) {
	tb.Helper()
	return testkit.Certificate(tb, time.Now().Add(time.Hour), "app.example")
}

// securePair is two doors that speak TLS to users.
func securePair(tb testing.TB) (*doorPair, *x509.CertPool, net.Listener) {
	cert, pool := certificate(tb)
	redirect := listenForUsers(tb)
	first := true
	p := newPairWith(tb, func(c *Config) {
		c.TLS = &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12}
		if first {
			c.Redirect, first = redirect, false
		}
		set := *c.Settings()
		set.HSTS = 24 * time.Hour
		c.Settings = func() *Settings { return &set }
	})
	return p, pool, redirect
}

func secureClient(p *doorPair, at int, pool *x509.CertPool, h2 bool) *http.Client {
	protocols := new(http.Protocols)
	protocols.SetHTTP2(h2)
	protocols.SetHTTP1(!h2)
	return &http.Client{Timeout: hangLimit, Transport: &http.Transport{
		TLSClientConfig: &tls.Config{RootCAs: pool, ServerName: "app.example", MinVersion: tls.VersionTLS12}, Protocols: protocols,
	}}
}

// HTTP/1.1 and HTTP/2 over TLS both reach the session's engine, whether it is local or remote.
func TestTLSServesSessionsOverBothProtocols(t *testing.T) {
	p, pool, _ := securePair(t)
	for _, h2 := range []bool{false, true} {
		for at := range p.users {
			client := secureClient(p, at, pool, h2)
			url := "https://" + p.users[at].Addr().String() + "/doc/sales"
			var cookie *http.Cookie
			for i := range 4 {
				r, err := http.NewRequest(http.MethodGet, url, nil)
				testkit.OK(t, err)
				if cookie != nil {
					r.AddCookie(cookie)
				}
				resp, err := client.Do(r)
				if err != nil {
					t.Fatalf("GET at door %d, HTTP/2 %v: %v", at, h2, err)
				}
				b, _ := io.ReadAll(resp.Body)
				resp.Body.Close()
				if resp.StatusCode != 200 || string(b) != "ok" || (resp.ProtoMajor == 2) != h2 ||
					resp.Header.Get(fieldHSTS) != "max-age=86400" {
					t.Errorf("door %d, HTTP/2 %v: %s %q %s %v, want 200 ok with HSTS over that protocol",
						at, h2, resp.Status, b, resp.Proto, resp.Header)
				}
				switch set := resp.Cookies(); {
				case i == 0 && (len(set) != 3 || set[0].Name != "__Host-usher" || !set[0].Secure || !set[1].Partitioned):
					t.Fatalf("door %d, HTTP/2 %v: cookies %v, want __Host-usher, a partitioned and a lasting one", at, h2, set)
				case i == 0:
					cookie = &http.Cookie{Name: set[0].Name, Value: set[0].Value}
				case len(set) != 0:
					t.Errorf("door %d, HTTP/2 %v: a known session got %v, want no cookies", at, h2, set)
				}
			}
			resp, err := client.Get("https://" + p.users[at].Addr().String() + ownPath + "other")
			testkit.OK(t, err)
			resp.Body.Close()
			if resp.StatusCode != http.StatusNotFound {
				t.Errorf("door %d, HTTP/2 %v: %s among the door's own pages, want 404", at, h2, resp.Status)
			}
			client.CloseIdleConnections()
		}
	}
	if n := len(p.doors[1].Sessions(nil)); n != 4 {
		t.Errorf("%d sessions, want 4", n)
	}
	p.doors[0].Close() // waits for requests to be counted
	if n := p.doors[0].metrics.total.requests(); n != 10 {
		t.Errorf("%d requests counted at the first door, want 10", n)
	}
}

// The requests of one connection run concurrently.
func TestConcurrentHTTP2RequestsShareAConnection(t *testing.T) {
	p, pool, _ := securePair(t)
	client := secureClient(p, 0, pool, true)
	defer client.CloseIdleConnections()
	var wait sync.WaitGroup
	for range 60 {
		wait.Go(func() {
			resp, err := client.Post("https://"+p.users[0].Addr().String()+"/doc/sales", "text/plain",
				strings.NewReader(strings.Repeat("x", 3000)))
			if err != nil {
				t.Error(err)
				return
			}
			defer resp.Body.Close()
			if b, err := io.ReadAll(resp.Body); string(b) != "ok" || err != nil {
				t.Errorf("POST = %s %q, %v; want ok", resp.Status, b, err)
			}
		})
	}
	wait.Wait()
}

// An incomplete handshake times out like incomplete headers, and an invalid one is refused.
func TestTLSPortRefusesCleartextAndOldVersions(t *testing.T) {
	p, _, _ := securePair(t)
	c, err := net.Dial("tcp", p.users[0].Addr().String())
	testkit.OK(t, err)
	defer c.Close()
	_, _ = io.WriteString(c, "GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	_ = c.SetReadDeadline(time.Now().Add(hangLimit))
	if b, err := io.ReadAll(c); strings.Contains(string(b), "200") || isTimeoutError(err) {
		t.Errorf("cleartext on the TLS port = %q, %v; want the connection closed without a 200", b, err)
	}
	if _, err := tls.Dial("tcp", p.users[0].Addr().String(), &tls.Config{
		InsecureSkipVerify: true, MaxVersion: tls.VersionTLS11, MinVersion: tls.VersionTLS10,
	}); err == nil {
		t.Error("a TLS 1.1 handshake succeeded, want an error")
	}
}

func TestExtraALPNProtocolGetsOnlyAHandshake(t *testing.T) {
	cert, pool := certificate(t)
	p := newPairWith(t, func(c *Config) {
		c.TLS = &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12, NextProtos: []string{"acme-tls/1"}}
	})
	for offered, want := range map[string]string{
		"acme-tls/1": "acme-tls/1", "acme-tls/1 http/1.1": "http/1.1", "acme-tls/1 http/1.1 h2": "h2",
	} {
		c, err := tls.Dial("tcp", p.users[0].Addr().String(), &tls.Config{
			RootCAs: pool, ServerName: "app.example", MinVersion: tls.VersionTLS12, NextProtos: strings.Fields(offered),
		})
		if err != nil {
			t.Fatalf("handshake with %s: %v", offered, err)
		}
		if got := c.ConnectionState().NegotiatedProtocol; got != want {
			t.Errorf("offered %s, the door chose %q, want %q", offered, got, want)
		}
		if want == "acme-tls/1" {
			_ = c.SetDeadline(time.Now().Add(hangLimit))
			_, _ = io.WriteString(c, "GET / HTTP/1.1\r\nHost: a\r\n\r\n")
			if b, err := io.ReadAll(c); len(b) > 0 || isTimeoutError(err) {
				t.Errorf("after the handshake: %q, %v, want a closed connection", b, err)
			}
		}
		_ = c.Close()
	}
}

func isTimeoutError(err error) bool {
	ne, ok := err.(net.Error)
	return ok && ne.Timeout()
}

func TestCleartextPortRedirectsToHTTPS(t *testing.T) {
	p, _, redirect := securePair(t)
	_, port, _ := net.SplitHostPort(p.users[0].Addr().String())
	for _, c := range []struct{ request, location string }{
		{"GET /doc/a%20b?q=1 HTTP/1.1\r\nHost: app.example:8080\r\nConnection: close\r\n\r\n", "https://app.example:" + port + "/doc/a%20b?q=1"},
		{"POST / HTTP/1.1\r\nHost: app.example\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok", "https://app.example/"},
		{"GET / HTTP/1.1\r\nHost: [2001:db8::1]:80\r\nConnection: close\r\n\r\n", "https://[2001:db8::1]/"},
		{"GET / HTTP/1.0\r\n\r\n", ""},
		{"GET / HTTP/1.1\r\nHost: a b\r\n\r\n", ""},
	} {
		conn, err := net.Dial("tcp", redirect.Addr().String())
		testkit.OK(t, err)
		_, _ = io.WriteString(conn, c.request)
		resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
		testkit.OK(t, err)
		resp.Body.Close()
		_ = conn.Close()
		want := http.StatusPermanentRedirect
		if c.location == "" {
			want = http.StatusBadRequest
		}
		if resp.StatusCode != want || resp.Header.Get("Location") != c.location {
			t.Errorf("%q = %s to %q, want %d to %q", c.request, resp.Status, resp.Header.Get("Location"), want, c.location)
		}
	}
}

// An engine that is unaware of TLS redirects users to the TLS port with an http URL.
func TestCleartextOnTLSPortIsRedirected(t *testing.T) {
	p, _, _ := securePair(t)
	for _, c := range []struct {
		request  string
		status   int
		location string
	}{
		{"GET /doc/a%20b?q=1 HTTP/1.1\r\nHost: app.example:8443\r\n\r\n", 308, "https://app.example:8443/doc/a%20b?q=1"},
		{"GET / HTTP/1.1\r\nHost: app.example\r\nX-Forwarded-Proto: https\r\n\r\n", 400, ""},
		{"GET / HTTP/1.0\r\n\r\n", 400, ""},
		{"GET /\r\n\r\n", 0, ""},
		{"SSH-2.0-x\r\n", 0, ""},
	} {
		conn, err := net.Dial("tcp", p.users[0].Addr().String())
		testkit.OK(t, err)
		_, _ = io.WriteString(conn, c.request)
		resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
		_ = conn.Close()
		switch {
		case c.status == 0:
			if err == nil {
				t.Errorf("%q = %s, want no response", c.request, resp.Status)
			}
		case err != nil || resp.StatusCode != c.status || resp.Header.Get("Location") != c.location:
			t.Errorf("%q = %v, %+v; want %d to %q", c.request, err, resp, c.status, c.location)
		}
	}
}

// A firewall or load balancer may map public ports to the door's ports. If a request for port 80 arrives on another port, the redirect to
// HTTPS must lead to port 443. Otherwise it must lead to the door's own TLS port.
func TestRedirectInfersThePublicTLSPort(t *testing.T) {
	for _, c := range []struct{ host, own, door, want string }{
		{"app.example", "80", "443", "443"},
		{"app.example", "80", "8443", "8443"},
		{"app.example:8080", "8080", "8443", "8443"},
		{"app.example", "8080", "8443", "443"},
		{"app.example:80", "8080", "8443", "443"},
		{"app.example:8000", "8080", "8443", "8443"},
		{"[2001:db8::1]", "8080", "8443", "443"},
	} {
		if got := securePort(c.host, c.own, c.door); got != c.want {
			t.Errorf("securePort(%q, %q, %q) = %s, want %s", c.host, c.own, c.door, got, c.want)
		}
	}
}

// requestWebSocket starts HTTP/2 on conn, and requests a WebSocket on stream 1.
func requestWebSocket(conn io.ReadWriter) *http2.Framer {
	_, _ = io.WriteString(conn, http2.ClientPreface)
	frames := http2.NewFramer(conn, conn)
	frames.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	_ = frames.WriteSettings()
	var head bytes.Buffer
	fields := hpack.NewEncoder(&head)
	for _, f := range [][2]string{
		{":method", "CONNECT"}, {":protocol", "websocket"}, {":scheme", "https"}, {":authority", "app.example"}, {":path", "/doc/sales"},
		{"sec-websocket-version", "13"}, {"origin", "https://app.example"},
	} {
		_ = fields.WriteField(hpack.HeaderField{Name: f[0], Value: f[1]})
	}
	_ = frames.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: head.Bytes(), EndHeaders: true})
	return frames
}

// A browser with an HTTP/2 connection opens WebSockets over it. That works with a local and a remote engine.
func TestWebSocketWorksOverHTTP2(t *testing.T) {
	p, client := securePairWithHandler(t, echo, func(*Config) {})
	config := client.Transport.(*http.Transport).TLSClientConfig.Clone()
	config.NextProtos = []string{"h2"}
	for at := range p.users {
		conn, err := tls.Dial("tcp", p.users[at].Addr().String(), config)
		testkit.OK(t, err)
		defer conn.Close()
		_ = conn.SetDeadline(time.Now().Add(hangLimit))
		frames := requestWebSocket(conn)
		var heard []byte
		for len(heard) < 9 {
			f, err := frames.ReadFrame()
			if err != nil {
				t.Fatalf("door %d: read a frame: %v after %q", at, err, heard)
			}
			switch f := f.(type) {
			case *http2.MetaHeadersFrame:
				if status := f.PseudoValue("status"); status != "200" {
					t.Fatalf("door %d: the handshake's status is %s, want 200", at, status)
				}
				_ = frames.WriteData(1, false, []byte("\x81\x82\x00\x00\x00\x00hi")) // a masked text frame
			case *http2.DataFrame:
				heard = append(heard, f.Data()...)
			case *http2.RSTStreamFrame:
				t.Fatalf("door %d: the stream ends with %v", at, f.ErrCode)
			}
		}
		if string(heard) != "\x81\x07echo hi" {
			t.Errorf("door %d: the WebSocket sent %q, want the frame echo hi", at, heard)
		}
	}
}

// A paused browser responds neither to the WebSocket's pings nor to those of HTTP/2.
func TestWebSocketOverHTTP2SurvivesAPausedClient(t *testing.T) {
	bubbleWith(t, 1, func(*node, *Config) {}, func(s *testCluster) {
		nd := s.nodes[0]
		s.change(func(set *Settings) { set.Traffic.HeadTimeout = 5 * time.Minute })
		nd.engine.on(echo)
		l, err := s.net.Host("http2", "10.8.0.1").Listen(s.t.Context(), "tcp", "10.8.0.1:80")
		testkit.OK(s.t, err)
		go serveHTTP2(nd.door, l)
		conn, err := s.users.DialContext(s.t.Context(), "tcp", "10.8.0.1:80")
		testkit.OK(s.t, err)
		defer conn.Close()
		requestWebSocket(conn)
		time.Sleep(4 * time.Minute)
		if n := nd.door.sockets.count(); n != 1 {
			s.t.Errorf("%d WebSockets are open after a pause of 4 minutes, want 1", n)
		}
	})
}

// The door leaves it to a trusted proxy to close idle connections. Those of users are closed after the configured timeout.
func TestIdleConnectionClosesAfterKeepAlive(t *testing.T) {
	for _, c := range []struct {
		name    string
		trusted bool
		set     time.Duration
		want    time.Duration
	}{
		{"a user", false, 75 * time.Second, 75 * time.Second}, {"a user, longer", false, 20 * time.Minute, 20 * time.Minute},
		{"a proxy", true, 75 * time.Second, proxyKeepAlive}, {"a proxy, longer", true, 20 * time.Minute, 20 * time.Minute},
	} {
		t.Run(c.name, func(t *testing.T) {
			bubble(t, 1, func(s *testCluster) {
				s.change(func(set *Settings) {
					if set.Traffic.KeepAlive = c.set; c.trusted {
						set.TrustedNetworks = prefixes("10.9.0.0/24")
					}
				})
				conn, err := s.users.DialContext(context.Background(), "tcp", s.nodes[0].ip+":80")
				testkit.OK(t, err)
				defer conn.Close()
				br := bufio.NewReader(conn)
				for range 2 {
					_, _ = io.WriteString(conn, "GET "+ownPath+statusWord+" HTTP/1.1\r\nHost: a\r\n\r\n")
					resp, err := http.ReadResponse(br, nil)
					testkit.OK(t, err)
					_, _ = io.Copy(io.Discard, resp.Body)
				}
				began := time.Now()
				_, _ = br.ReadByte()
				if took := time.Since(began); took < c.want || took > c.want+2*time.Second {
					t.Errorf("closed after %s, want %s", took, c.want)
				}
			})
		})
	}
}

// TestDoorSettingsTakeEffectForCurl checks each option, enabled and disabled, with a non-Go client over TLS and HTTP/2.
func TestDoorSettingsTakeEffectForCurl(t *testing.T) {
	testtier.E2E(t, "it runs curl")
	if _, err := exec.LookPath("curl"); err != nil {
		t.Skip("NOT TESTED: there is no curl on PATH; Debian has it in the package curl")
	}
	engine, long := &bareEngine{listen(t)}, strings.Repeat("text ", 1000)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/login":
			w.Header().Set("Set-Cookie", "sid=1; Path=/; Domain=127.0.0.1")
			http.Redirect(w, r, "http://"+engine.Host()+"/home", http.StatusFound)
		case "/long":
			_, _ = io.WriteString(w, long)
		default:
			sid, _ := r.Cookie("sid")
			_, _ = io.WriteString(w, r.URL.Path+" ["+sid.String()+"] ")
		}
	})}
	go func() { _ = server.Serve(engine.l) }() // ends with Close
	t.Cleanup(func() { _ = server.Close() })
	var settings atomic.Pointer[Settings]
	settings.Store(DefaultSettings())
	cert, _ := certificate(t)
	var redirect net.Listener
	p := newPairWithEngine(t, engine, func(c *Config) {
		redirect = listenForUsers(t)
		c.TLS = &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12}
		c.Settings = settings.Load
		c.Redirect = redirect
	})
	at := func(l net.Listener) string { return strings.Replace(l.Addr().String(), "127.0.0.1", "app.example", 1) }
	// The other door has the engine and the redirect listener.
	door, port := "https://"+at(p.users[0]), p.users[0].Addr().(*net.TCPAddr).Port

	for _, c := range []struct {
		name   string
		change func(*Settings)
		args   []string
		want   string // expected in curl's output or in the files that it saves
	}{
		{"a rate", func(s *Settings) { s.Guard = NewGuard(nil, 1, 1) }, []string{"-w", "%{http_code}", door + "/", door + "/"}, "429"},
		{"methods", func(s *Settings) { s.Guard = NewGuard([]string{"GET"}, 0, 0) }, []string{"-i", "-X", "DELETE", door + "/"}, "allow: GET, HEAD"},
		{"compression", func(s *Settings) { s.Compress = true }, []string{"--compressed", "-w", "%header{content-encoding}", door + "/long"}, long + "gzip"},
		{
			"redirects", func(s *Settings) { s.Rewrite = &RewriteSettings{Redirects: true} },
			[]string{"-L", "-w", "%{url_effective}", door + "/login"}, "/home [sid=1] " + door + "/home",
		},
		{"SameSite", func(s *Settings) { s.Rewrite = &RewriteSettings{Cookies: CookiesStrict} }, []string{"-i", door + "/login"}, "127.0.0.1; Secure; SameSite=Strict"},
		{
			"Partitioned", func(s *Settings) { s.Rewrite = &RewriteSettings{Cookies: CookiesPartitioned} },
			[]string{"-i", door + "/login"}, "127.0.0.1; Secure; SameSite=None; Partitioned",
		},
		{"names below the host", func(s *Settings) { s.HSTS, s.HSTSSubdomains = time.Hour, true }, []string{door + "/"}, "\n.app.example "},
		{"the public port", func(s *Settings) { s.PublicPort = port }, []string{"-L", "-w", "%{url_effective}", "http://" + at(redirect) + "/a"}, "/a [] " + door + "/a"},
		{"a prefix", func(s *Settings) {
			s.Rewrite = &RewriteSettings{Redirects: true}
			own := *s
			own.Application = ApplicationSettings{Name: "own", Hosts: []string{"app.example/wiki/"}, StripPrefix: true}
			s.AddApplications([]*Settings{&own}, func(string) string { return "own" })
		}, []string{"-L", "-w", "%{url_effective}", door + "/wiki/login"}, "/home [sid=1] " + door + "/wiki/home"},
	} {
		for _, on := range []bool{false, true} {
			set := DefaultSettings()
			if on {
				c.change(set)
			}
			settings.Store(set)
			hsts := filepath.Join(t.TempDir(), "hsts")
			args := []string{
				"-q", "-ksS", "--noproxy", "*", "--max-time", "60", "--connect-to", "app.example::127.0.0.1:", "-b", "", "--hsts", hsts,
			}
			out, err := exec.CommandContext(t.Context(), "curl", append(args, c.args...)...).CombinedOutput()
			kept, errKept := os.ReadFile(hsts)
			if err = cmp.Or(err, errKept); err != nil || strings.Contains(string(out)+string(kept), c.want) != on {
				t.Errorf("%s, enabled %v: curl = %v, %.400s %s; want %.80q only if enabled", c.name, on, err, out, kept, c.want)
			}
		}
	}
}
