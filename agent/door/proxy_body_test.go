package door

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/cookiejar"
	"net/http/httptest"
	"net/http/httptrace"
	"net/textproto"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/fsm/peer"
)

// localAndRemote runs f twice: with a local engine and with a remote one.
func localAndRemote(t *testing.T, f func(t *testing.T, s *testCluster, b *browser, at, owner *node)) {
	for _, where := range []string{"local", "remote"} {
		t.Run(where, func(t *testing.T) {
			bubble(t, 2, func(s *testCluster) {
				b, owner := s.bound()
				at := s.nodes[0]
				if where == "local" {
					at = owner
				}
				f(t, s, b, at, owner)
				b.closeConnections()
			})
		})
	}
}

func TestRequestBodiesReachTheEngineIntact(t *testing.T) {
	localAndRemote(t, func(t *testing.T, _ *testCluster, b *browser, at, _ *node) {
		for _, n := range []int{1, maxReplay, maxReplay + 1, 3 << 20} {
			want := strings.Repeat("0123456789abcde\n", n/16+1)[:n]
			a, err := b.do(at, "POST", "/", want)
			if err != nil || a.seen.Body != want {
				t.Errorf("POST of %d bytes = %v, %d; the engine got %d bytes, want the same body", n, err, a.status, len(a.seen.Body))
			}
		}
		pr, pw := io.Pipe() // chunked
		go func() {
			for i := range 5 {
				fmt.Fprintf(pw, "part %d;", i)
				time.Sleep(20 * time.Second)
			}
			pw.Close()
		}()
		r, _ := http.NewRequest("PUT", "http://"+at.ip+"/", pr)
		r.AddCookie(&http.Cookie{Name: cookieName, Value: b.cookies[cookieName]})
		resp, err := b.client.Do(r)
		testkit.OK(t, err)
		got, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		if !strings.Contains(string(got), "part 0;part 1;part 2;part 3;part 4;") {
			t.Errorf("slow chunked PUT = %d %q, want all five parts", resp.StatusCode, got)
		}
	})
}

func TestOversizedBodyIsRefusedWith413(t *testing.T) {
	localAndRemote(t, func(t *testing.T, s *testCluster, b *browser, at, owner *node) {
		s.change(func(c *Settings) { c.Traffic.MaxBodyBytes = 100_000 })
		before := owner.engine.requests()
		a, err := b.do(at, "POST", "/", strings.Repeat("x", 100_001))
		if err != nil || a.status != http.StatusRequestEntityTooLarge || a.code != "body_too_large" {
			t.Errorf("POST of an oversized body = %v, %d %s; want 413 body_too_large", err, a.status, a.code)
		}
		if owner.engine.requests() != before {
			t.Error("the oversized request reached the engine")
		}
		if a, err = b.do(at, "POST", "/", strings.Repeat("x", 100_000)); err != nil || a.status != 200 {
			t.Errorf("POST of the largest allowed body = %v, %d %s; want 200", err, a.status, a.code)
		}
		r, _ := http.NewRequest("POST", "http://"+at.ip+"/", io.MultiReader(strings.NewReader(strings.Repeat("x", 200_000)))) // chunked
		r.AddCookie(&http.Cookie{Name: cookieName, Value: b.cookies[cookieName]})
		resp, err := b.client.Do(r)
		testkit.OK(t, err)
		resp.Body.Close()
		if resp.StatusCode != http.StatusRequestEntityTooLarge {
			t.Errorf("POST of an oversized chunked body = %d, want 413", resp.StatusCode)
		}
	})
}

func TestEngineLostDuringUploadIsNotClientsFault(t *testing.T) {
	localAndRemote(t, func(t *testing.T, s *testCluster, b *browser, at, owner *node) {
		owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.ReadFull(r.Body, make([]byte, 3))
			time.Sleep(10 * time.Second)
			if c, _, err := w.(http.Hijacker).Hijack(); err == nil {
				_ = c.Close() // net/http would otherwise wait for the body
			}
		})
		for _, head := range []string{"Content-Length: 200000\r\n\r\nabc", "Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n"} {
			code, took := s.stalls(b, at, head)
			if code != "connection_lost" || took > 20*time.Second {
				t.Errorf("upload %q = %q after %s, want connection_lost within 20s", head, code, took)
			}
		}
	})
}

func TestResponseMayTakeLongerThanBodyIdleTimeout(t *testing.T) {
	localAndRemote(t, func(t *testing.T, _ *testCluster, b *browser, at, owner *node) {
		owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
			n, _ := io.Copy(io.Discard, r.Body)
			time.Sleep(3 * time.Minute)
			fmt.Fprint(w, n)
		})
		for _, n := range []int{10, 2 * maxReplay} {
			a, err := b.do(at, "POST", "/", strings.Repeat("x", n))
			if err != nil || a.body != fmt.Sprint(n) {
				t.Errorf("POST of %d bytes = %v, %d %s %q; want the engine's count", n, err, a.status, a.code, a.body)
			}
		}
	})
}

// stalls sends headers and part of a body, and returns the door's response and how long it took.
func (s *testCluster) stalls(b *browser, at *node, head string) (string, time.Duration) {
	c, err := s.users.DialContext(context.Background(), "tcp", at.ip+":80")
	testkit.OK(s.t, err)
	defer c.Close()
	began := time.Now()
	fmt.Fprintf(c, "POST / HTTP/1.1\r\nHost: a\r\nCookie: usher=%s\r\n%s", b.cookies[cookieName], head)
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		return err.Error(), time.Since(began)
	}
	return resp.Header.Get(page.HeaderError), time.Since(began)
}

func TestStalledUploadTimesOut(t *testing.T) {
	localAndRemote(t, func(t *testing.T, s *testCluster, b *browser, at, owner *node) {
		for _, head := range []string{
			"Content-Length: 10\r\n\r\nabc", "Content-Length: 200000\r\n\r\nabc", "Transfer-Encoding: chunked\r\n\r\n5\r\nabc",
		} {
			code, took := s.stalls(b, at, head)
			if code != "body_stalled" || took < 30*time.Second || took > 34*time.Second {
				t.Errorf("stalled upload %q = %q after %s, want body_stalled after about 30s", head, code, took)
			}
		}
		synctest.Wait()
		if l := owner.door.Loads()[0]; l.InFlight != 0 {
			t.Errorf("%d requests are still in flight, want none", l.InFlight)
		}
	})
}

func TestEngineMayRespondBeforeReadingTheBody(t *testing.T) {
	localAndRemote(t, func(t *testing.T, s *testCluster, b *browser, at, owner *node) {
		owner.engine.on(func(w http.ResponseWriter, _ *http.Request) {
			http.Error(w, "too much", http.StatusRequestEntityTooLarge)
		})
		c, err := s.users.DialContext(context.Background(), "tcp", at.ip+":80")
		testkit.OK(t, err)
		defer c.Close()
		fmt.Fprintf(c, "POST / HTTP/1.1\r\nHost: a\r\nCookie: usher=%s\r\nContent-Length: 1000000\r\n\r\nbegin", b.cookies[cookieName])
		began := time.Now()
		resp, err := http.ReadResponse(bufio.NewReader(c), nil)
		testkit.OK(t, err)
		if resp.StatusCode != http.StatusRequestEntityTooLarge || time.Since(began) > 5*time.Second {
			t.Errorf("unfinished upload = %d after %s, want the engine's 413 within 5s", resp.StatusCode, time.Since(began))
		}
		if !resp.Close {
			t.Error("the response keeps the connection open despite the unread body, want Connection: close")
		}
	})
}

func TestFlushedDataReachesTheUserImmediately(t *testing.T) {
	localAndRemote(t, func(t *testing.T, _ *testCluster, b *browser, at, owner *node) {
		owner.engine.on(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "text/event-stream")
			for i := range 4 {
				fmt.Fprintf(w, "data: %d\n\n", i)
				w.(http.Flusher).Flush()
				time.Sleep(20 * time.Second)
			}
		})
		r, _ := http.NewRequest("GET", "http://"+at.ip+"/", nil)
		r.AddCookie(&http.Cookie{Name: cookieName, Value: b.cookies[cookieName]})
		resp, err := b.client.Do(r)
		testkit.OK(t, err)
		defer resp.Body.Close()
		lines := bufio.NewScanner(resp.Body)
		began := time.Now()
		for i := 0; lines.Scan(); {
			if lines.Text() == "" {
				continue
			}
			if want := time.Duration(i) * 20 * time.Second; time.Since(began).Round(time.Second) != want {
				t.Errorf("%q arrived after %s, want %s", lines.Text(), time.Since(began), want)
			}
			i++
		}
		if err := lines.Err(); err != nil {
			t.Error(err)
		}
	})
}

func TestTruncatedResponseDoesNotLookComplete(t *testing.T) {
	localAndRemote(t, func(t *testing.T, _ *testCluster, b *browser, at, owner *node) {
		owner.engine.on(func(w http.ResponseWriter, _ *http.Request) {
			_, _ = io.WriteString(w, strings.Repeat("x", 100_000))
			panic(http.ErrAbortHandler)
		})
		if a, err := b.do(at, "GET", "/", ""); err == nil {
			t.Errorf("GET of a truncated response = %d with %d bytes, want an error", a.status, len(a.body))
		}
	})
}

// A GET and a HEAD request with a 33 KiB target must both get status 414. The door cannot parse them, so it writes the error page without
// knowing the method.
func TestOverlongTargetIsRefusedWith414(t *testing.T) {
	bubble(t, 1, func(s *testCluster) {
		b := s.browser()
		defer b.closeConnections()
		for _, method := range []string{http.MethodGet, http.MethodHead} {
			if a, err := b.do(s.nodes[0], method, "/"+strings.Repeat("x", 33<<10), ""); err != nil ||
				a.status != http.StatusRequestURITooLong {
				t.Errorf("%s: status %d, an error: %t, want 414", method, a.status, err != nil)
			}
		}
	})
}

func TestEarlyHintsAndTrailersAreForwarded(t *testing.T) {
	localAndRemote(t, func(t *testing.T, _ *testCluster, b *browser, at, owner *node) {
		owner.engine.on(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Link", "</style.css>; rel=preload")
			w.Header().Set(session.HeaderRefused, "ended")
			w.WriteHeader(http.StatusEarlyHints)
			w.Header().Del("Link")
			w.Header().Del(session.HeaderRefused)
			w.Header().Set("Trailer", "X-Sum, X-Usher-Refused")
			_, _ = io.WriteString(w, "body")
			w.Header().Set("X-Sum", "42")
			w.Header().Set(session.HeaderRefused, "ended")
		})
		var hints []string
		trace := &httptrace.ClientTrace{Got1xxResponse: func(code int, h textproto.MIMEHeader) error {
			hints = append(hints, fmt.Sprint(code, h["Link"], h[session.HeaderRefused]))
			return nil
		}}
		r, _ := http.NewRequestWithContext(httptrace.WithClientTrace(context.Background(), trace), "GET", "http://"+at.ip+"/", nil)
		r.AddCookie(&http.Cookie{Name: cookieName, Value: b.cookies[cookieName]})
		resp, err := b.client.Do(r)
		testkit.OK(t, err)
		got, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		if string(got) != "body" || resp.Trailer.Get("X-Sum") != "42" || resp.Header.Get("Link") != "" {
			t.Errorf("body %q, trailer %v, header %v; want body, the trailer X-Sum and no Link", got, resp.Trailer, resp.Header)
		}
		if len(resp.Trailer[session.HeaderRefused]) != 0 {
			t.Errorf("trailer %v, want no X-Usher-Refused", resp.Trailer)
		}
		if want := "103 [</style.css>; rel=preload] []"; len(hints) != 1 || hints[0] != want {
			t.Errorf("hints %q, want %q", hints, want)
		}
	})
}

func TestContinueIsSentOnlyWhenEngineReads(t *testing.T) {
	localAndRemote(t, func(t *testing.T, s *testCluster, b *browser, at, owner *node) {
		owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/no" {
				http.Error(w, "no", http.StatusForbidden)
				return
			}
			got, _ := io.ReadAll(r.Body)
			_, _ = w.Write(got)
		})
		for path, want := range map[string]string{"/no": "403", "/yes": "100"} {
			c, err := s.users.DialContext(context.Background(), "tcp", at.ip+":80")
			testkit.OK(t, err)
			fmt.Fprintf(c, "POST %s HTTP/1.1\r\nHost: a\r\nCookie: usher=%s\r\nExpect: 100-continue\r\nContent-Length: 4\r\n\r\n", path,
				b.cookies[cookieName])
			br := bufio.NewReader(c)
			line, err := br.ReadString('\n')
			if err != nil || !strings.Contains(line, want) {
				t.Errorf("POST %s with Expect = %q, %v; want status %s", path, line, err, want)
			}
			c.Close()
		}
	})
}

// If an engine begins its response without 100 Continue, the door must not send one later when it reads the body.
func TestContinueIsNotSentInsideAResponse(t *testing.T) {
	localAndRemote(t, func(t *testing.T, _ *testCluster, b *browser, at, owner *node) {
		half := strings.Repeat("x", 50)
		owner.engine.on(func(w http.ResponseWriter, _ *http.Request) {
			c, _, err := http.NewResponseController(w).Hijack()
			if err != nil {
				t.Error(err)
				return
			}
			defer c.Close()
			_, _ = io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\n"+half)
			time.Sleep(3 * time.Second)
			_, _ = io.WriteString(c, half)
		})
		if a, err := b.do(at, http.MethodPost, "/", "hello", "Expect", "100-continue"); err != nil || a.body != half+half {
			t.Errorf("POST with Expect = %d %q, %v; want exactly the engine's body", a.status, a.body, err)
		}
	})
}

func TestNTLMConnectionIsPinnedToItsUser(t *testing.T) {
	localAndRemote(t, func(t *testing.T, s *testCluster, b *browser, at, owner *node) {
		owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get("Authorization") == "" {
				w.Header().Set("Www-Authenticate", "NTLM")
				w.WriteHeader(http.StatusUnauthorized)
			}
			_, _ = io.WriteString(w, r.RemoteAddr)
		})
		first, err := b.do(at, "GET", "/", "")
		if err != nil || first.status != http.StatusUnauthorized {
			t.Fatalf("the first GET = %d, %v; want 401", first.status, err)
		}
		other := s.browser()
		defer other.closeConnections()
		other.cookies[cookieName] = b.cookies[cookieName]
		foreign := other.ok(at, "/", "Authorization", "Basic x")
		mine := b.ok(at, "/", "Authorization", "NTLM x")
		if mine.body != first.body || foreign.body == first.body {
			t.Errorf("engine connections: mine %s then %s, another user's %s, want one of its own for the first user",
				first.body, mine.body, foreign.body)
		}
		// Three connections must close. With a local engine: the user's connection to each door, and the engine's. With a remote
		// engine: the user's, the one between the doors, and the engine's.
		ends := 2 * 3
		if s.trunks && at != owner {
			ends -= 2 // a stream on a trunk is not a network connection
		}
		before := s.net.Conns()
		b.closeConnections()
		synctest.Wait()
		if n := before - s.net.Conns(); n != ends {
			t.Errorf("%d connection ends closed with the user's, want %d", n, ends)
		}
	})
}

func TestHostIsForwardedUnlessEngineOverridesIt(t *testing.T) {
	localAndRemote(t, func(t *testing.T, _ *testCluster, b *browser, at, owner *node) {
		if a := b.ok(at, "/a%2fb?x=%20"); a.seen.Host != "app.example.test" || a.seen.Path != "/a%2fb?x=%20" {
			t.Errorf("the engine saw host %q and path %q, want both unchanged", a.seen.Host, a.seen.Path)
		}
		owner.engine.set(func() { owner.engine.inner = "inner:1" })
		a := b.ok(at, "/")
		if a.seen.Host != "inner:1" || a.seen.Header.Get("X-Forwarded-Host") != "app.example.test" {
			t.Errorf("the engine saw host %q and forwarded host %q, want inner:1 and the user's host",
				a.seen.Host, a.seen.Header.Get("X-Forwarded-Host"))
		}
	})
}

func TestClientThatReadsNothingIsDisconnected(t *testing.T) {
	localAndRemote(t, func(t *testing.T, s *testCluster, b *browser, at, owner *node) {
		ended := make(chan struct{})
		owner.engine.on(func(w http.ResponseWriter, _ *http.Request) {
			defer close(ended)
			for {
				if _, err := w.Write(make([]byte, 64<<10)); err != nil {
					return
				}
			}
		})
		var c net.Conn
		c, err := s.users.DialContext(context.Background(), "tcp", at.ip+":80")
		testkit.OK(t, err)
		defer c.Close()
		began := time.Now()
		fmt.Fprintf(c, "GET / HTTP/1.1\r\nHost: a\r\nCookie: usher=%s\r\n\r\n", b.cookies[cookieName])
		<-ended
		if took := time.Since(began); took > 2*time.Minute {
			t.Errorf("the engine's request ended after %s, want at most 2m", took)
		}
	})
}

func TestBodyBufferGrowsOnlyAsDataArrives(t *testing.T) {
	const bodies, length = 200, maxReplay
	before := allocated()
	var writers []*io.PipeWriter
	var wait sync.WaitGroup
	begun := make(chan struct{}, bodies)
	for range bodies {
		pr, pw := io.Pipe()
		writers = append(writers, pw)
		r := httptest.NewRequest(http.MethodPost, "/", pr)
		r.ContentLength = length
		wait.Go(func() {
			begun <- struct{}{}
			_, err := newBody(r, http.NewResponseController(httptest.NewRecorder()), TrafficSettings{}, time.Now, true)
			if !errors.Is(err, io.ErrUnexpectedEOF) {
				t.Errorf("newBody of a truncated body = %v, want ErrUnexpectedEOF", err)
			}
		})
	}
	for range bodies {
		<-begun
	}
	for _, w := range writers {
		_, _ = io.WriteString(w, "x") // the reader has now allocated its buffer
	}
	if grew := allocated() - before; grew > bodies*length/4 {
		t.Errorf("%d bodies of one byte each take %d bytes, want at most a quarter of the announced length", bodies, grew)
	}
	for _, w := range writers {
		_ = w.Close()
	}
	wait.Wait()
}

func allocated() uint64 {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.TotalAlloc
}

func TestSmallBodiesAreBufferedIntact(t *testing.T) {
	for _, n := range []int{
		1, initialBodyBuffer - 1, initialBodyBuffer, initialBodyBuffer + 1, 2*initialBodyBuffer + 1, maxReplay - 1, maxReplay,
	} {
		want := strings.Repeat("0123456789abcde\n", n/16+1)[:n]
		r := httptest.NewRequest(http.MethodPost, "/", strings.NewReader(want+"more"))
		r.ContentLength = int64(n)
		b, err := newBody(r, http.NewResponseController(httptest.NewRecorder()), TrafficSettings{}, time.Now, true)
		if err != nil || string(b.small) != want || b.unread() {
			t.Errorf("newBody of %d bytes = %v with %d bytes buffered, want the whole body", n, err, len(b.small))
		}
	}
}

// httpEngine is a net/http server on a real socket.
type httpEngine struct{ *httptest.Server }

func (e httpEngine) Name() string { return "app" }
func (e httpEngine) Host() string { return e.Listener.Addr().String() }
func (e httpEngine) Dial(ctx context.Context) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", e.Host())
}
func (e httpEngine) Health() (peer.Health, time.Time) { return peer.Healthy, time.Time{} }
func (e httpEngine) Busy() bool                       { return false }
func (e httpEngine) MaxSessions() int                 { return 0 }
func (e httpEngine) HostHeader() string               { return "" }

// pattern returns n bytes in which adjacent pieces differ.
func pattern(n int) []byte {
	b := make([]byte, n)
	for i := range b {
		b[i] = byte(i ^ i>>8 ^ i>>16)
	}
	return b
}

func digest(b []byte) string { return fmt.Sprintf("%d %x", len(b), sha256.Sum256(b)) }

func TestBodiesOfAllSizesArriveIntactBothWays(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	engine := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			b, err := io.ReadAll(r.Body)
			fmt.Fprintf(w, "%s %v", digest(b), err)
			return
		}
		n, _ := strconv.Atoi(r.URL.Query().Get("n"))
		if r.URL.Query().Get("chunked") == "" {
			w.Header().Set("Content-Length", strconv.Itoa(n))
		} else {
			w.(http.Flusher).Flush()
		}
		_, _ = w.Write(pattern(n))
	}))
	t.Cleanup(engine.Close)
	p := newPairWithEngine(t, httpEngine{engine}, func(*Config) {})
	for at, where := range []string{"remote", "local"} {
		jar, err := cookiejar.New(nil)
		testkit.OK(t, err)
		client := &http.Client{Jar: jar, Timeout: time.Minute, Transport: &http.Transport{}}
		base := "http://" + p.users[at].Addr().String() + "/"
		for _, n := range []int{
			0, 1, 8 << 10, largeBody - 1, largeBody, largeBody + 1, maxReplay, maxReplay + 1, splicedBody - 1, splicedBody,
			splicedBody + 8<<10, 5<<20 + 1,
		} {
			for _, chunked := range []string{"", "1"} {
				for range 2 {
					resp, err := client.Get(base + "?n=" + strconv.Itoa(n) + "&chunked=" + chunked)
					if err != nil {
						t.Fatalf("%s: GET of %d bytes: %v", where, n, err)
					}
					b, err := io.ReadAll(resp.Body)
					resp.Body.Close()
					if digest(b) != digest(pattern(n)) || err != nil {
						t.Errorf("%s: GET of %d bytes, chunked %q: got %d, %v, want the exact body", where, n, chunked, len(b), err)
					}
				}
				var body io.Reader = bytes.NewReader(pattern(n))
				if chunked != "" {
					body = io.MultiReader(body) // hide the length from net/http
				}
				resp, err := client.Post(base, "text/plain", body)
				if err != nil {
					t.Fatalf("%s: POST of %d bytes: %v", where, n, err)
				}
				b, err := io.ReadAll(resp.Body)
				resp.Body.Close()
				if string(b) != digest(pattern(n))+" <nil>" || err != nil {
					t.Errorf("%s: POST of %d bytes, chunked %q: %s, %v, want the body's digest", where, n, chunked, b, err)
				}
			}
		}
		client.CloseIdleConnections()
	}
}
