package door

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/wire/wiretest"
)

// Many clients send their whole upload before they read. They must still get the refusal.
func TestRefusedUploadGetsItsResponse(t *testing.T) {
	const size = 8 << 20
	for want, change := range map[string]func(*Settings){
		"413 body_too_large": func(c *Settings) { c.Traffic.MaxBodyBytes = 1000 },
		"405 method":         func(c *Settings) { c.Guard = NewGuard([]string{"GET"}, 0, 0) },
		"413 ":               func(*Settings) {},
	} {
		localAndRemote(t, func(t *testing.T, s *testCluster, b *browser, at, owner *node) {
			s.change(change)
			owner.engine.on(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusRequestEntityTooLarge) })
			c, err := s.users.DialContext(context.Background(), "tcp", at.ip+":80")
			testkit.OK(t, err)
			defer c.Close()
			fmt.Fprintf(c, "POST / HTTP/1.1\r\nHost: a\r\nCookie: usher=%s\r\nContent-Length: %d\r\n\r\n", b.cookies[cookieName], size)
			piece := make([]byte, size/4)
			for range 4 {
				if _, err := c.Write(piece); err != nil {
					t.Fatalf("sending an upload that gets %s: %v", want, err)
				}
				time.Sleep(2 * time.Second)
			}
			resp, err := http.ReadResponse(bufio.NewReader(c), nil)
			testkit.OK(t, err)
			defer resp.Body.Close()
			if got := fmt.Sprint(resp.StatusCode, " ", resp.Header.Get(page.HeaderError)); got != want {
				t.Errorf("got %s, want %s", got, want)
			}
		})
	}
}

// dialHTTP2 opens a connection that the test drives frame by frame.
func (s *testCluster) dialHTTP2(nd *node) *streamConn {
	s.speakHTTP2()
	conn, err := s.users.DialContext(context.Background(), "tcp", nd.ip+http2Port)
	testkit.OK(s.t, err)
	c := &streamConn{Conn: conn, frames: http2.NewFramer(conn, conn)}
	c.frames.ReadMetaHeaders, c.fields = hpack.NewDecoder(4096, nil), hpack.NewEncoder(&c.block)
	_, _ = io.WriteString(conn, http2.ClientPreface)
	_ = c.frames.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1 << 30})
	_ = c.frames.WriteWindowUpdate(0, 1<<30)
	return c
}

func TestIdleHTTP2ConnectionClosesAfterKeepAlive(t *testing.T) {
	for _, c := range []struct {
		trusted   bool
		set, want time.Duration
	}{{false, 10 * time.Second, 10 * time.Second}, {false, 5 * time.Minute, 5 * time.Minute}, {true, 10 * time.Second, proxyKeepAlive}} {
		bubble(t, 1, func(s *testCluster) {
			s.change(func(set *Settings) {
				if set.Traffic.KeepAlive = c.set; c.trusted {
					set.TrustedNetworks = prefixes("10.9.0.0/24")
				}
			})
			conn := s.dialHTTP2(s.nodes[0])
			defer conn.Close()
			_, _, err := conn.ask(get("/"))
			testkit.OK(t, err)
			began := time.Now()
			for {
				f, err := conn.frames.ReadFrame()
				if ping, ok := f.(*http2.PingFrame); ok {
					_ = conn.frames.WritePing(true, ping.Data)
				} else if err != nil || f.Header().Type == http2.FrameGoAway {
					break
				}
			}
			if took := time.Since(began); took < c.want || took > c.want+2*time.Second {
				t.Errorf("%+v: the connection closed after %s, want %s", c, took, c.want)
			}
		})
	}
}

// A client that pauses a download has door.body_idle_timeout to continue, although it reads no ping meanwhile.
func TestHTTP2DownloadSurvivesPauseWithinIdleTimeout(t *testing.T) {
	bubble(t, 1, func(s *testCluster) {
		s.change(func(set *Settings) { set.Traffic.BodyIdle = 5 * time.Minute })
		s.nodes[0].engine.on(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(make([]byte, 2<<20)) })
		conn := s.dialHTTP2(s.nodes[0])
		defer conn.Close()
		conn.last = 1
		testkit.OK(t, conn.send(get("/")))
		time.Sleep(290 * time.Second)
		for n := 0; n < 2<<20; {
			f, err := conn.frames.ReadFrame()
			if err != nil {
				t.Fatalf("after %d bytes: %v", n, err)
			}
			if f.Header().Type == http2.FrameData {
				n += int(f.Header().Length)
			}
		}
	})
}

// HTTP/2 refuses these requests with the same status as HTTP/1.1, and the connection stays usable.
func TestInvalidHTTP2RequestLeavesConnectionUsable(t *testing.T) {
	bubble(t, 1, func(s *testCluster) {
		conn := s.dialHTTP2(s.nodes[0])
		defer conn.Close()
		large := strings.Repeat("~", 40<<10)
		for i, c := range []struct {
			request wiretest.Stream
			want    int
		}{
			{get("/?q=ä"), 400},
			{get("/", wiretest.Field{Name: "a", Value: large + large}), 431},
			{get("/", wiretest.Field{Name: "a", Value: large}, wiretest.Field{Name: "cookie", Value: large}), 431},
			{get("/" + large + large), 414},
			{get("/"), 200},
		} {
			if status, _, err := conn.ask(c.request); status != c.want {
				t.Errorf("request %d: %d, %v, want %d", i, status, err, c.want)
			}
		}
	})
}

// Metadata keys may have underscores, but such a name must not stand in for a header that the door or a proxy controls.
func TestGRPCMetadataWithUnderscoresCannotSpoofHeaders(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		s.speakHTTP2()
		s.change(func(c *Settings) {
			c.User, c.Application.Request = UserHeader("X-Token", false), []HeaderChange{ChangeHeader("X-Plan", "")}
		})
		b := s.browser()
		defer b.closeConnections()
		header := []string{"Tenant_id", "7", "X-Set-By-Proxy", "1"}
		for name := range strings.FieldsSeq(`X_Forwarded_For X_Forwarded_Prefix X_Real_IP Remote_User X_Usher_Session X_Token X_Plan
			Content_Length Transfer_Encoding Proxy_Authorization X_Set_By_Proxy X_Set.By-Proxy`) {
			header = append(header, name, "spoofed")
		}
		for _, at := range s.nodes {
			for kind, want := range map[string]string{"application/grpc+proto": "7", "application/grpc-web": "", "text/plain": ""} {
				a, err := b.do(at, http.MethodPost, "/", "x", append(header, kindField, kind, "Te", "trailers")...)
				if got := a.seen.Header; err != nil || got == nil || got.Get("Tenant_id") != want || strings.Contains(a.body, "spoofed") {
					t.Errorf("%s: the engine got %v, %v, want Tenant_id only for gRPC and no spoofed header", kind, got, err)
				}
			}
		}
	})
}

// gRPC clients derive only a few codes from an HTTP status, and none of them is RESOURCE_EXHAUSTED.
func TestGRPCRefusalIsSentAsResourceExhausted(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		s.speakHTTP2()
		s.admit = func(context.Context, session.Opening) error { return &session.NoSeat{Text: "100 % belegt, später"} }
		s.change(func(c *Settings) { c.Traffic.MaxBodyBytes = 1 })
		b := s.browser()
		defer b.closeConnections()
		for body, want := range map[string]string{"x": "100 %25 belegt%2C sp%C3%A4ter", "xx": page.BodyTooLarge.Title} {
			a, err := b.do(s.nodes[0], http.MethodPost, "/", body, kindField, "application/grpc", "Te", "trailers")
			if h := a.header; err != nil || a.status != 200 || a.body != "" || h.Get("Grpc-Status") != "8" ||
				h.Get("Grpc-Message") != want {
				t.Errorf("refused call = %d %v %q, %v; want 200 with Grpc-Status 8 and the message %q", a.status, h, a.body, err, want)
			}
		}
	})
}

func TestIdleStreamTimeoutIsLoggedWithItsSetting(t *testing.T) {
	var log lockedBuffer
	bubbleWith(t, 1, func(_ *node, c *Config) { c.Log = zerolog.New(&log).Level(zerolog.InfoLevel) }, func(s *testCluster) {
		s.nodes[0].engine.on(func(w http.ResponseWriter, r *http.Request) {
			_ = http.NewResponseController(w).EnableFullDuplex()
			script{w, r}.head(200)
			script{w, r}.read(2)
		})
		b := s.browser()
		defer b.closeConnections()
		timedExchange{method: "POST", upload: []string{"a"}, open: true}.play(b, s.nodes[0])
		if synctest.Wait(); len(log.lines(settingBodyIdle)) != 1 {
			t.Error("the log does not name the setting")
		}
	})
}

// A response without a length may never end. It delays neither a stop nor the end of its session for long, and a drain waits for it.
func TestOpenEndedResponseEndsWithSessionOrShutdown(t *testing.T) {
	for name, end := range map[string]func(s *testCluster, at, owner *node){
		"session closed": func(_ *testCluster, _, owner *node) {
			owner.door.CloseSession(owner.door.Sessions(nil)[0].ID, ending.Closed)
		},
		"session too old":   func(s *testCluster, _, _ *node) { s.change(func(c *Settings) { c.Session.MaxLife = time.Second }) },
		"user's door stops": func(_ *testCluster, at, _ *node) { go func() { _ = at.door.Shutdown(context.Background()) }() },
		"owner stops":       func(_ *testCluster, _, owner *node) { go func() { _ = owner.door.Shutdown(context.Background()) }() },
	} {
		for _, slow := range []bool{false, true} {
			localAndRemote(t, func(t *testing.T, s *testCluster, b *browser, at, owner *node) {
				owner.engine.on(endless)
				b.ok(at, "/")
				s.slowPathOnly.Store(slow)
				ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
				defer cancel()
				resp, err := b.client.Do(b.request(at, "/log").WithContext(ctx))
				testkit.OK(t, err)
				defer resp.Body.Close()
				began := time.Now()
				end(s, at, owner)
				if n := owner.door.Loads()[0].Sessions; n != 1 {
					t.Errorf("%s: %d sessions are reported while the response continues, want 1", name, n)
				}
				_, err = io.Copy(io.Discard, resp.Body)
				if took := time.Since(began); err == nil || took < closeTimeout || took > closeTimeout+3*sweepEvery {
					t.Errorf("%s, slow path %v: ended after %s, %v, want an error soon after closeTimeout", name, slow, took, err)
				}
				if synctest.Wait(); strings.HasPrefix(name, "session") && owner.door.Loads()[0].Sessions != 0 {
					t.Errorf("%s: the session is still reported", name)
				}
			})
		}
	}
}

// Finite responses may use the whole shutdown period.
func TestShutdownWaitsForFiniteDownloads(t *testing.T) {
	for _, x := range []timedExchange{
		{header: []string{lengthField, "1"}}, {header: []string{"Content-Disposition", "attachment"}}, {method: "POST"},
	} {
		localAndRemote(t, func(t *testing.T, _ *testCluster, b *browser, at, owner *node) {
			owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
				e := script{w, r}
				e.head(200, x.header...)
				go func() { _ = owner.door.Shutdown(context.Background()) }()
				e.wait(6)
				e.send("a")
			})
			if got := (timedExchange{method: x.method}).play(b, at); got != "0 200, 6 a, 6 end" {
				t.Errorf("%s with %v during a shutdown: %s, want the complete response", x.method, x.header, got)
			}
		})
	}
}

// An engine streams an export without a length or a file name, so only its high data rate distinguishes it from an endless feed. The
// download must finish even if the session expires, or the user's door or the session's owner stops.
func TestFastExportSurvivesShutdownAndSessionEnd(t *testing.T) {
	for name, end := range map[string]func(s *testCluster, at, owner *node){
		"session too old":   func(s *testCluster, _, _ *node) { s.change(func(c *Settings) { c.Session.MaxLife = time.Second }) },
		"user's door stops": func(_ *testCluster, at, _ *node) { go func() { _ = at.door.Shutdown(context.Background()) }() },
		"owner stops":       func(_ *testCluster, _, owner *node) { go func() { _ = owner.door.Shutdown(context.Background()) }() },
	} {
		for _, slow := range []bool{false, true} {
			localAndRemote(t, func(t *testing.T, s *testCluster, b *browser, at, owner *node) {
				b.ok(at, "/")
				s.slowPathOnly.Store(slow)
				owner.engine.on(func(w http.ResponseWriter, _ *http.Request) {
					for range 20 {
						_, _ = w.Write(make([]byte, 16<<10))
						w.(http.Flusher).Flush()
						time.Sleep(time.Second)
					}
				})
				resp, err := b.client.Do(b.request(at, "/export"))
				testkit.OK(t, err)
				defer resp.Body.Close()
				end(s, at, owner)
				if n, err := io.Copy(io.Discard, resp.Body); err != nil {
					t.Errorf("%s, slow path %v: cut after %d bytes: %v", name, slow, n, err)
					time.Sleep(20 * time.Second) // let the engine's handler finish
				}
			})
		}
	}
}

// A client can use the ETag of a compressed response in conditional requests, and an engine's own weak tag stays as it is.
func TestCompressedETagWorksInConditionalRequests(t *testing.T) {
	localAndRemote(t, func(t *testing.T, s *testCluster, b *browser, at, owner *node) {
		s.change(func(c *Settings) { c.Compress = true })
		for _, own := range []string{`"v1"`, `W/"v1"`} {
			owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Etag", own)
				w.Header().Set("Vary", "Origin")
				w.Header().Set(kindField, "image/svg+xml")
				switch match := r.Header.Get("If-Match"); {
				case match != "" && match != `"v0", `+own:
					w.WriteHeader(http.StatusPreconditionFailed)
				case r.Header.Get("If-None-Match") == own:
					w.WriteHeader(http.StatusNotModified)
				default:
					_, _ = w.Write(make([]byte, 2*minCompressed))
				}
			})
			h := b.ok(at, "/", "Accept-Encoding", "gzip").header
			tag := h.Get("Etag")
			if h.Get("Content-Encoding") != "gzip" || !strings.HasPrefix(tag, "W/") ||
				strings.Join(h["Vary"], ",") != "Origin,Accept-Encoding" {
				t.Errorf("the engine's ETag %s gives the headers %v, want gzip, a weak ETag and both Vary values", own, h)
			}
			if a := b.get(at, "/", "Accept-Encoding", "gzip", "If-None-Match", tag); a.status != 304 || a.header.Get("Etag") != tag {
				t.Errorf("If-None-Match: %s: %d %v, want 304 with the same ETag", tag, a.status, a.header)
			} else if strings.Join(a.header["Vary"], ",") != "Origin,Accept-Encoding" {
				t.Errorf("If-None-Match: %s: the 304 has the headers %v, want the Vary of the compressed response", tag, a.header)
			}
			if a, err := b.do(at, http.MethodPut, "/", "x", "If-Match", `"v0", `+tag); a.status != 200 {
				t.Errorf("If-Match: %s: %d, %v, want 200", tag, a.status, err)
			}
		}
	})
}

// The door serves an application under /lab/ and strips that prefix, but some of the engine's own paths begin with /lab too. A redirect
// to such a path must still get the prefix if the door can tell that the engine has not added it.
func TestRedirectGetsPrefixWhenEnginePathResemblesIt(t *testing.T) {
	for _, withheld := range []bool{false, true} {
		twoApplications(t, func(own *Settings) {
			own.Application.Hosts, own.Application.StripPrefix = []string{"app.example/lab/"}, true
			if withheld {
				own.Application.Request = []HeaderChange{ChangeHeader(fieldPrefix, "")}
			}
		}, func(s *testCluster) {
			var told atomic.Bool
			for _, nd := range s.nodes[2:] {
				nd.engine.on(func(w http.ResponseWriter, r *http.Request) {
					told.Store(r.Header.Get(fieldPrefix) != "")
					w.Header().Set(r.Header.Get("Name"), r.Header.Get("Value"))
					if r.Header.Get("Sets") != "" {
						w.Header().Set("Set-Cookie", "a=b")
					}
					w.WriteHeader(http.StatusFound)
				})
			}
			b := s.browser()
			defer b.closeConnections()
			b.host = "app.example"
			for _, c := range prefixCases() {
				want := c.want
				if withheld && want == c.value {
					want = "/lab" + want
				}
				for _, slow := range []bool{false, true} {
					s.slowPathOnly.Store(slow)
					method, path, _ := strings.Cut(c.request, " ")
					a, err := b.do(s.nodes[2], method, path, "", "Name", c.name, "Value", c.value, "Sets", c.sets)
					if got := a.header.Get(c.name); got != want || told.Load() == withheld {
						t.Errorf("%+v, prefix withheld %v, slow path %v: got %q, prefix sent %v, %v; want %q",
							c, withheld, slow, got, told.Load(), err, want)
					}
				}
			}
		})
	}
}

func prefixCases() []struct{ request, sets, name, value, want string } {
	return []struct{ request, sets, name, value, want string }{
		{"GET /lab/", "", "Location", "/lab", "/lab/lab"},
		{"GET /lab/", "cookie", "Location", "/lab?", "/lab/lab?"},
		{"GET /lab/?a", "", "Location", "http://app.example/lab/?a#b", "http://app.example/lab/lab/?a#b"},
		{"GET /lab/tree", "", "Location", "/lab/tree", "/lab/lab/tree"},
		{"GET /lab/lab", "", "Location", "/lab/", "/lab/lab/"},
		// An engine that uses X-Forwarded-Prefix has already added the prefix to the following redirects.
		{"GET /lab/", "", "Location", "/lab/login", "/lab/login"},
		{"GET /lab/", "", "Location", "/lab/?a", "/lab/?a"},
		{"GET /lab/", "cookie", "Location", "/lab/", "/lab/"},
		{"GET /lab/dir", "", "Location", "/lab/dir/", "/lab/dir/"},
		{"POST /lab/form", "", "Location", "/lab/form", "/lab/form"},
		{"GET /lab/page", "", "Content-Location", "/lab/page", "/lab/page"},

		{"GET /lab/", "", "Location", "http://app.example:80/login", "http://app.example:80/lab/login"},
		{"GET /lab/", "", "Link", `</a,b.css>; title="\"</x>", <//cdn.example/c>, <d>,<http://app.example>`,
			`</lab/a,b.css>; title="\"</x>", <//cdn.example/c>, <d>,<http://app.example/lab/>`},
	}
}

// countedWrites counts the writes to the connections that it accepts.
type countedWrites struct {
	net.Listener
	n *atomic.Int32
}

type countedConn struct {
	net.Conn
	n *atomic.Int32
}

func (l countedWrites) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return countedConn{c, l.n}, nil
}

func (c countedConn) Write(p []byte) (int, error) { c.n.Add(1); return c.Conn.Write(p) }

func TestSmallResponseIsSentInOneWrite(t *testing.T) {
	var writes atomic.Int32
	bubbleWith(t, 2, func(_ *node, c *Config) { c.Users = countedWrites{c.Users, &writes} }, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/chunked" {
				w.Header().Set("Transfer-Encoding", "chunked")
			}
			_, _ = io.WriteString(w, "small")
		})
		for _, at := range s.nodes {
			for _, slow := range []bool{false, true} {
				for _, path := range []string{"/sized", "/chunked"} {
					s.slowPathOnly.Store(slow)
					writes.Store(0)
					if b.ok(at, path); writes.Load() != 1 {
						t.Errorf("%s at %s, slow path %v: %d writes, want 1", path, at.name, slow, writes.Load())
					}
				}
			}
		}
	})
}
