package door

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testtier"
)

// An engine may pause during any kind of response while the client stays connected.
func TestEngineThinks(t *testing.T) {
	pause := testtier.Size(6*time.Minute, 20*time.Minute) // Both exceed the default timeout for the header section.
	both(t, func(t *testing.T, s *site, b *browser, at, owner *node) {
		part := strings.Repeat("x", 40_000)
		owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
			switch r.URL.Path {
			case "/sized":
				w.Header().Set("Content-Length", fmt.Sprint(2*len(part)))
			case "/events":
				w.Header().Set("Content-Type", "text/event-stream")
			}
			_, _ = io.WriteString(w, part)
			w.(http.Flusher).Flush()
			time.Sleep(pause)
			_, _ = io.WriteString(w, part)
		})
		for _, whole := range []bool{false, true} {
			s.whole.Store(whole)
			for _, path := range []string{"/sized", "/chunked", "/events"} {
				began := time.Now()
				if a, err := b.do(at, "GET", path, ""); err != nil || a.body != part+part || time.Since(began) < pause {
					t.Errorf("%s, whole way %v: %d bytes after %s, %v", path, whole, len(a.body), time.Since(began), err)
				}
			}
		}
	})
}

// door.answer_idle_timeout ends a response that pauses for too long, without blaming the client.
func TestAnswerIdle(t *testing.T) {
	both(t, func(t *testing.T, s *site, b *browser, at, owner *node) {
		s.change(func(c *Settings) { c.Traffic.AnswerIdle = 2 * time.Minute })
		owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.WriteString(w, "begin")
			w.(http.Flusher).Flush()
			<-r.Context().Done()
		})
		for _, whole := range []bool{false, true} {
			s.whole.Store(whole)
			began := time.Now()
			a, err := b.do(at, "GET", "/", "")
			if took := time.Since(began); err == nil || a.body != "begin" || took < 2*time.Minute || took > 2*time.Minute+3*time.Second {
				t.Errorf("whole way %v: %q after %s, %v", whole, a.body, took, err)
			}
		}
	})
}

// An engine may delay reading a body for as long as it may delay its response.
func TestEngineReadsLate(t *testing.T) {
	both(t, func(t *testing.T, _ *site, b *browser, at, owner *node) {
		owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
			time.Sleep(4 * time.Minute)
			n, err := io.Copy(io.Discard, r.Body)
			fmt.Fprint(w, n, err)
		})
		const n = 20 << 20
		a, err := b.do(at, "POST", "/", strings.Repeat("x", n))
		if want := fmt.Sprint(n, " ", nil); err != nil || a.body != want {
			t.Errorf("%v, %d %s %q, want %q", err, a.status, a.code, a.body, want)
		}
	})
}

// A client that stops reading is disconnected, even after the engine has paused.
func TestUserTakesNothingAfterPause(t *testing.T) {
	both(t, func(t *testing.T, s *site, b *browser, at, owner *node) {
		ended := make(chan time.Time, 1)
		owner.engine.on(func(w http.ResponseWriter, _ *http.Request) {
			w.(http.Flusher).Flush()
			time.Sleep(time.Hour)
			for {
				if _, err := w.Write(make([]byte, 64<<10)); err != nil {
					ended <- time.Now()
					return
				}
			}
		})
		c, err := s.users.DialContext(context.Background(), "tcp", at.ip+":80")
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		began := time.Now()
		fmt.Fprintf(c, "GET / HTTP/1.1\r\nHost: a\r\nCookie: usher=%s\r\n\r\n", b.cookies[cookieName])
		if _, err := bufio.NewReader(c).ReadString('\n'); err != nil {
			t.Fatal(err)
		}
		if took := (<-ended).Sub(began) - time.Hour; took < 30*time.Second || took > 2*time.Minute {
			t.Errorf("it was ended after %s", took)
		}
	})
}

// A spliced body survives pauses of the engine. In this test, each piece's deadline has passed before the piece begins.
func TestSplicedBodyWithPauses(t *testing.T) {
	const n = 3 << 20
	engine := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", strconv.Itoa(n))
		_, _ = w.Write(pattern(n))
	}))
	t.Cleanup(engine.Close)
	p := newPairBeside(t, httpEngine{engine}, func(c *Config) {
		c.Now = func() time.Time { return time.Now().Add(-5 * pieceTime) }
	})
	jar, err := cookiejar.New(nil)
	if err != nil {
		t.Fatal(err)
	}
	client := &http.Client{Jar: jar, Transport: &http.Transport{}}
	defer client.CloseIdleConnections()
	for range 3 { // the first takes the slow path
		resp, err := client.Get("http://" + p.users[1].Addr().String() + "/")
		if err != nil {
			t.Fatal(err)
		}
		b, err := io.ReadAll(resp.Body)
		resp.Body.Close()
		if digest(b) != digest(pattern(n)) || err != nil {
			t.Errorf("%d bytes, %v", len(b), err)
		}
	}
}

// Over HTTP/2 engines may pause and read late, too.
func TestEngineThinksOverHTTP2(t *testing.T) {
	var roots *x509.CertPool
	var cert tls.Certificate
	bubbleWith(t, 1, func(_ *node, c *Config) {
		cert, roots = certificate(t)
		c.TLS = &tls.Config{Certificates: []tls.Certificate{cert}}
	}, func(s *site) {
		part := strings.Repeat("x", 40_000)
		s.nodes[0].engine.on(func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodPost {
				time.Sleep(4 * time.Minute)
				n, err := io.Copy(io.Discard, r.Body)
				fmt.Fprint(w, n, err)
				return
			}
			for range 3 {
				_, _ = io.WriteString(w, part)
				w.(http.Flusher).Flush()
				time.Sleep(10 * time.Minute)
			}
		})
		protocols := new(http.Protocols)
		protocols.SetHTTP2(true)
		tr := &http.Transport{
			DialContext: s.users.DialContext, Protocols: protocols,
			TLSClientConfig: &tls.Config{RootCAs: roots, ServerName: "app.example", Time: time.Now},
		}
		defer tr.CloseIdleConnections()
		client, to := &http.Client{Transport: tr}, "https://"+s.nodes[0].ip+":80/"
		read := func(resp *http.Response, err error) string {
			if err != nil {
				return err.Error()
			}
			defer resp.Body.Close()
			b, err := io.ReadAll(resp.Body)
			if err != nil || resp.ProtoMajor != 2 {
				t.Errorf("%s: %d bytes, %v", resp.Proto, len(b), err)
			}
			return string(b)
		}
		if got := read(client.Get(to)); got != part+part+part {
			t.Errorf("an answer with pauses: %d bytes", len(got))
		}
		const n = 20 << 20
		if got := read(client.Post(to, "text/plain", strings.NewReader(strings.Repeat("x", n)))); got != fmt.Sprint(n, " ", nil) {
			t.Errorf("an upload that is read late: %q", got)
		}
	})
}
