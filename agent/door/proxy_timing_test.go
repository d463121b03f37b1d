package door

import (
	"bufio"
	"cmp"
	"compress/gzip"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/cookiejar"
	"net/http/httptest"
	"net/http/httptrace"
	"net/textproto"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/fsm/peer"
)

// beat is the unit of time in timed exchanges. Time limits fire up to three seconds late, so a transcript rounds down to it.
const beat = 4 * time.Second

// timedExchange is a request, the engine's script for it, and what the client must see on every path through the doors.
type timedExchange struct {
	name   string
	method string   // "" means GET
	header []string // alternating header names and values
	length int64    // the upload's Content-Length; 0 sends it without a length
	upload []string // one piece per beat; "" sends nothing
	open   bool     // the client does not end the upload
	engine func(e script)
	want   string // the transcript: each entry begins with its beat
}

// script has the steps of an engine.
type script struct {
	http.ResponseWriter
	r *http.Request
}

// head sends a header section at once.
func (e script) head(status int, header ...string) {
	for i := 0; i < len(header); i += 2 {
		e.Header().Set(header[i], header[i+1])
	}
	if e.WriteHeader(status); status >= http.StatusOK {
		e.send("")
	}
}

func (e script) send(text string) {
	_, _ = io.WriteString(e, text)
	_ = http.NewResponseController(e.ResponseWriter).Flush()
}

func (e script) wait(beats time.Duration) {
	select {
	case <-time.After(beats * beat):
	case <-e.r.Context().Done():
	}
}

func (e script) read(n int64) string {
	b, _ := io.ReadAll(io.LimitReader(e.r.Body, n))
	return string(b)
}

func (e script) trailer(name, value string) { e.Header().Set(http.TrailerPrefix+name, value) }

const (
	kindField   = "Content-Type"
	lengthField = "Content-Length"
)

// timedResponses vary what the engine sends.
func timedResponses() []timedExchange {
	late := func(text string, header ...string) func(script) {
		return func(e script) { e.head(200, header...); e.wait(1); e.send(text) }
	}
	breaks := func(text string, header ...string) func(script) {
		return func(e script) { e.head(200, header...); e.send(text); e.wait(1); panic(http.ErrAbortHandler) }
	}
	page := strings.Repeat("x", 2000)
	return []timedExchange{
		{name: "late first event", engine: late("a", kindField, "text/event-stream"), want: "0 200, 1 a, 1 end"},
		{name: "late first byte", engine: late("a", kindField, "text/plain"), want: "0 200, 1 a, 1 end"},
		{name: "late body with a length", engine: late(page, kindField, "text/html", lengthField, "2000"), want: "0 200, 1 2000 bytes, 1 end"},
		{name: "events", want: "0 200, 0 a, 1 b, 2 end", engine: func(e script) {
			e.head(200, kindField, "text/event-stream")
			e.send("a")
			e.wait(1)
			e.send("b")
			e.wait(1)
		}},
		{name: "pause after a full buffer", want: "0 200, 0 2000 bytes, 1 32768 bytes, 2 a, 2 end", engine: func(e script) {
			e.head(200, kindField, "text/plain", lengthField, fmt.Sprint(len(page)+copySize+1))
			e.send(page)
			e.wait(1)
			e.send(strings.Repeat("x", copySize))
			e.wait(1)
			e.send("a")
		}},
		{name: "trailers", want: "0 200, 0 a, 0 end Sum=1", engine: func(e script) {
			e.Header().Set(kindField, "text/plain")
			e.trailer("Sum", "1")
			_, _ = io.WriteString(e, "a")
		}},
		{name: "trailers without a body", want: "0 200, 0 end Sum=1", engine: func(e script) { e.trailer("Sum", "1") }},
		{name: "late trailers", want: "0 200, 1 end Sum=1", engine: func(e script) { e.head(200); e.wait(1); e.trailer("Sum", "1") }},
		{name: "interim responses", want: "0 103, 1 102, 2 200, 2 end", engine: func(e script) {
			e.head(103, "Link", "</a.css>; rel=preload")
			e.wait(1)
			e.head(102)
			e.wait(1)
		}},
		{name: "HEAD", method: "HEAD", engine: late(page, kindField, "text/html", lengthField, "2000"), want: "0 200, 0 length 2000, 0 end"},
		{name: "not modified", engine: func(e script) { e.wait(1); e.head(304) }, want: "1 304, 1 end"},
		{name: "error before the body", engine: breaks("", kindField, "text/plain"), want: "0 200, 1 cut"},
		{name: "error in the body", engine: breaks("a", kindField, "text/plain"), want: "0 200, 0 a, 1 cut"},
		{name: "error in a body with a length", engine: breaks("a", kindField, "text/plain", lengthField, "2000"), want: "0 200, 0 a, 1 cut"},
		{name: "door.head_timeout", engine: func(e script) { e.wait(10) }, want: "6 504 engine_timeout"},
		{name: "door.answer_idle_timeout", engine: func(e script) { e.head(200); e.wait(10) }, want: "0 200, 7 cut"},
	}
}

// timedUploads vary what the client sends.
func timedUploads() []timedExchange {
	echo := func(e script) { e.send(e.read(1 << 20)) }
	refuse := func(e script) { e.head(413, lengthField, "2"); e.send("no") }
	grpc := []string{kindField, "application/grpc", "Te", "trailers"}
	expect := []string{"Expect", "100-continue"}
	return []timedExchange{
		{name: "small upload", method: "POST", length: 2, upload: []string{"a", "b"}, engine: echo, want: "1 200, 1 ab, 1 end"},
		{name: "slow upload", method: "POST", upload: []string{"a", "", "", "b", "", "", "c", "", "d"}, engine: echo, want: "8 200, 8 abcd, 8 end"},
		{name: "early refusal", method: "POST", upload: []string{"a"}, open: true, engine: refuse, want: "0 413, 0 no, 0 end"},
		{name: "engine stops reading before the end", method: "POST", upload: []string{"ab"}, open: true, want: "0 200, 0 ab, 0 end",
			engine: func(e script) { text := e.read(2); e.head(200, lengthField, "2"); e.send(text) }},
		{name: "continue", method: "PUT", header: expect, length: 1, upload: []string{"a"}, engine: echo, want: "0 100, 0 200, 0 a, 0 end"},
		{name: "refusal instead of continue", method: "PUT", header: expect, length: 1, upload: []string{"a"}, engine: refuse, want: "0 413, 0 no, 0 end"},
		{name: "door.max_body_bytes", method: "POST", upload: []string{"a", strings.Repeat("x", 5000)}, open: true, engine: echo, want: "1 413 body_too_large"},
		{name: "door.body_idle_timeout", method: "POST", length: 2, upload: []string{"a"}, open: true, engine: echo, want: "5 408 body_stalled"},
		{name: "the same without a length", method: "POST", upload: []string{"a"}, open: true, engine: echo, want: "5 408 body_stalled"},
		{name: "only the engine sends", method: "POST", header: grpc, upload: []string{"a"}, open: true,
			want: "0 200, 4 b, 8 b, 12 b, 12 end Grpc-Status=0", engine: func(e script) {
				e.read(1)
				e.head(200, grpc[:2]...)
				for range 3 {
					e.wait(4)
					e.send("b")
				}
				e.trailer("Grpc-Status", "0")
			}},
		{name: "only the client sends", method: "POST", header: grpc, upload: []string{"a", "", "", "", "b", "", "", "", "c", "d"},
			want: "0 200, 9 abcd, 9 end", engine: func(e script) { e.head(200, grpc[:2]...); echo(e) }},
		{name: "silent call", method: "POST", header: grpc, upload: []string{"a"}, open: true,
			want:   "0 200, 5 end Grpc-Message=the call was idle for longer than door.body_idle_timeout Grpc-Status=14",
			engine: func(e script) { e.head(200, grpc[:2]...); e.read(2); e.wait(2) }},
		{name: "call with large trailers", method: "POST", header: grpc, upload: []string{"a"},
			want:   "0 200, 0 end Grpc-Message=the engine's trailers are too large Grpc-Status=8",
			engine: func(e script) { e.read(2); e.head(200, grpc[:2]...); e.trailer("Details", strings.Repeat("x", 9000)) }},
	}
}

func TestFastSlowAndGzipPathsDeliverSameBytesWithSameTiming(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	exchanges := slices.Concat(timedResponses(), timedUploads())
	for _, protocol := range []string{"HTTP1", "HTTP2"} {
		for at, door := range []string{"second door", "owner"} {
			for _, path := range []string{"fast", "slow", "no cookie", "gzip", "gzip and no cookie"} {
				t.Run(protocol+","+door+","+path, func(t *testing.T) {
					bubble(t, 2, func(s *testCluster) {
						if protocol == "HTTP2" {
							s.speakHTTP2()
						}
						playAll(s, s.nodes[at], path, exchanges)
					})
				})
			}
		}
	}
}

// speakHTTP2 makes new browsers use HTTP/2.
func (s *testCluster) speakHTTP2() {
	if s.http2 {
		return
	}
	s.http2 = true
	for _, nd := range s.nodes {
		l, err := nd.host.Listen(context.Background(), "tcp", http2Port)
		testkit.OK(s.t, err)
		go serveHTTP2(nd.door, l)
	}
}

func playAll(s *testCluster, at *node, path string, exchanges []timedExchange) {
	s.operator(s.nodes[0], peer.StateDraining) // All sessions open on the other node.
	s.freezeReports()
	s.slowPathOnly.Store(path == "slow")
	s.change(func(c *Settings) {
		c.Compress, c.Place.Circuit.Failures = strings.HasPrefix(path, "gzip"), 0
		c.Traffic.BodyIdle, c.Traffic.HeadTimeout, c.Traffic.AnswerIdle, c.Traffic.MaxBodyBytes = 5*beat, 6*beat, 7*beat, 4000
	})
	engine, b := s.nodes[1].engine, s.browser()
	defer b.closeConnections()
	for _, x := range exchanges {
		engine.on(nil)
		b.ok(at, "/") // The fast path needs a session and an idle connection.
		synctest.Wait()
		if strings.HasSuffix(path, "no cookie") {
			clear(b.cookies)
		}
		engine.on(func(w http.ResponseWriter, r *http.Request) {
			_ = http.NewResponseController(w).EnableFullDuplex()
			x.engine(script{w, r})
		})
		before := at.door.Counters().Requests
		var fast float64
		if at == s.nodes[0] {
			fast = s.fast()
		}
		if got := x.play(b, at); got != x.want {
			s.t.Errorf("%s:\n got %s\nwant %s", x.name, got, x.want)
		}
		synctest.Wait()
		if n := at.door.Counters().Requests - before; n != 1 {
			s.t.Errorf("%s: the door has finished %d requests, want 1", x.name, n)
		}
		if at == s.nodes[0] && x.upload == nil && x.name != settingHeadTimeout && (s.fast() > fast) != (path == "fast" || path == "gzip") {
			s.t.Errorf("%s: the fast path was used when it should not be, or the reverse", x.name)
		}
	}
}

// transcript records what arrives at a client, and when.
type transcript struct {
	began   time.Time
	mu      sync.Mutex
	entries []string
	data    []byte // the bytes that arrived in the current beat and are not in entries yet
	dataAt  time.Duration
}

func (l *transcript) now() time.Duration { return time.Since(l.began) / beat }

func (l *transcript) add(words ...string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.endData()
	l.entries = append(l.entries, strings.TrimSpace(fmt.Sprintf("%d %s", l.now(), strings.Join(words, " "))))
}

func (l *transcript) endData() {
	if len(l.data) > 10 {
		l.data = fmt.Append(nil, len(l.data), " bytes")
	}
	if len(l.data) > 0 {
		l.entries = append(l.entries, fmt.Sprintf("%d %s", l.dataAt, l.data))
	}
	l.data = nil
}

func (l *transcript) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.now() != l.dataAt {
		l.endData()
	}
	l.data, l.dataAt = append(l.data, p...), l.now()
	return len(p), nil
}

// play sends the request and returns the transcript.
func (x timedExchange) play(b *browser, at *node) string {
	l := &transcript{began: time.Now()}
	r := b.request(at, "/").WithContext(httptrace.WithClientTrace(context.Background(), &httptrace.ClientTrace{
		Got1xxResponse: func(status int, _ textproto.MIMEHeader) error { l.add(fmt.Sprint(status)); return nil },
	}))
	r.Method = cmp.Or(x.method, http.MethodGet)
	r.Header.Set("Accept-Encoding", "gzip")
	for i := 0; i < len(x.header); i += 2 {
		r.Header.Set(x.header[i], x.header[i+1])
	}
	if x.upload != nil {
		body, w := io.Pipe()
		r.Body, r.ContentLength = body, cmp.Or(x.length, -1)
		var sending sync.WaitGroup
		defer sending.Wait()
		defer body.Close()
		// End the upload eventually, because Go's client reports a broken connection only after the upload has ended.
		defer time.AfterFunc(20*beat, func() { _ = body.Close() }).Stop()
		sending.Go(func() { x.send(w) })
	}
	if resp, err := b.client.Do(r); err != nil {
		l.add(err.Error())
	} else {
		l.read(resp)
		_ = resp.Body.Close()
	}
	return strings.Join(l.entries, ", ")
}

func (x timedExchange) send(w *io.PipeWriter) {
	for i, piece := range x.upload {
		if i > 0 {
			time.Sleep(beat)
		}
		if piece != "" {
			_, _ = io.WriteString(w, piece)
		}
	}
	if !x.open {
		_ = w.Close()
	}
}

func (l *transcript) read(resp *http.Response) {
	code := resp.Header.Get(page.HeaderError)
	if l.add(fmt.Sprint(resp.StatusCode), code); code != "" {
		return
	}
	if resp.Request.Method == http.MethodHead {
		l.add("length", fmt.Sprint(resp.ContentLength))
	}
	body, err := io.Reader(resp.Body), error(nil)
	if resp.Header.Get("Content-Encoding") == "gzip" {
		var z *gzip.Reader
		if z, err = gzip.NewReader(body); err == nil {
			z.Multistream(false)
			body = io.MultiReader(z, resp.Body)
		}
	}
	if err == nil {
		_, err = io.Copy(l, body)
	}
	if err != nil && !errors.Is(err, io.EOF) {
		l.add("cut")
		return
	}
	end := []string{"end"}
	for _, name := range slices.Sorted(maps.Keys(resp.Trailer)) {
		end = append(end, name+"="+resp.Trailer.Get(name))
	}
	l.add(end...)
}

// An engine may pause during any kind of response while the client stays connected.
func TestEngineMayPauseDuringAnyResponse(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	pause := testtier.Size(6*time.Minute, 20*time.Minute) // Both exceed the default timeout for the header section.
	localAndRemote(t, func(t *testing.T, s *testCluster, b *browser, at, owner *node) {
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
		for _, slow := range []bool{false, true} {
			s.slowPathOnly.Store(slow)
			for _, path := range []string{"/sized", "/chunked", "/events"} {
				began := time.Now()
				if a, err := b.do(at, "GET", path, ""); err != nil || a.body != part+part || time.Since(began) < pause {
					t.Errorf("%s, slow path %v: %d bytes after %s, %v; want the whole body after the pause",
						path, slow, len(a.body), time.Since(began), err)
				}
			}
		}
	})
}

// door.answer_idle_timeout ends a response that pauses for too long, without blaming the client.
func TestStalledResponseEndsAfterIdleTimeout(t *testing.T) {
	localAndRemote(t, func(t *testing.T, s *testCluster, b *browser, at, owner *node) {
		s.change(func(c *Settings) { c.Traffic.AnswerIdle = 2 * time.Minute })
		owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.WriteString(w, "begin")
			w.(http.Flusher).Flush()
			<-r.Context().Done()
		})
		for _, slow := range []bool{false, true} {
			s.slowPathOnly.Store(slow)
			began := time.Now()
			a, err := b.do(at, "GET", "/", "")
			if took := time.Since(began); err == nil || a.body != "begin" || took < 2*time.Minute || took > 2*time.Minute+3*time.Second {
				t.Errorf("slow path %v: %q after %s, %v; want the first part and an error after 2m", slow, a.body, took, err)
			}
		}
	})
}

// An engine may delay reading a body for as long as it may delay its response.
func TestEngineMayDelayReadingTheBody(t *testing.T) {
	localAndRemote(t, func(t *testing.T, _ *testCluster, b *browser, at, owner *node) {
		owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
			time.Sleep(4 * time.Minute)
			n, err := io.Copy(io.Discard, r.Body)
			fmt.Fprint(w, n, err)
		})
		const n = 20 << 20
		a, err := b.do(at, "POST", "/", strings.Repeat("x", n))
		if want := fmt.Sprint(n, " ", nil); err != nil || a.body != want {
			t.Errorf("POST = %v, %d %s %q; want %q", err, a.status, a.code, a.body, want)
		}
	})
}

func TestClientThatStopsReadingAfterPauseIsDisconnected(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	localAndRemote(t, func(t *testing.T, s *testCluster, b *browser, at, owner *node) {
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
		testkit.OK(t, err)
		defer c.Close()
		began := time.Now()
		fmt.Fprintf(c, "GET / HTTP/1.1\r\nHost: a\r\nCookie: usher=%s\r\n\r\n", b.cookies[cookieName])
		_, err = bufio.NewReader(c).ReadString('\n')
		testkit.OK(t, err)
		if took := (<-ended).Sub(began) - time.Hour; took < 30*time.Second || took > 2*time.Minute {
			t.Errorf("the engine's write failed after %s, want 30s to 2m", took)
		}
	})
}

// A spliced body survives pauses of the engine. In this test, each piece's deadline has passed before the piece begins.
func TestSplicedBodySurvivesEnginePauses(t *testing.T) {
	const n = 3 << 20
	engine := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", strconv.Itoa(n))
		_, _ = w.Write(pattern(n))
	}))
	t.Cleanup(engine.Close)
	p := newPairWithEngine(t, httpEngine{engine}, func(c *Config) {
		c.Now = func() time.Time { return time.Now().Add(-5 * pieceTime) }
	})
	jar, err := cookiejar.New(nil)
	testkit.OK(t, err)
	client := &http.Client{Jar: jar, Transport: &http.Transport{}}
	defer client.CloseIdleConnections()
	for range 3 { // the first request takes the slow path, and later ones the fast path
		resp, err := client.Get("http://" + p.users[1].Addr().String() + "/")
		testkit.OK(t, err)
		b, err := io.ReadAll(resp.Body)
		resp.Body.Close()
		if digest(b) != digest(pattern(n)) || err != nil {
			t.Errorf("GET = %d bytes, %v; want the exact body", len(b), err)
		}
	}
}

func TestEngineMayPauseAndReadLateOverHTTP2(t *testing.T) {
	var roots *x509.CertPool
	var cert tls.Certificate
	bubbleWith(t, 1, func(_ *node, c *Config) {
		cert, roots = certificate(t)
		c.TLS = &tls.Config{Certificates: []tls.Certificate{cert}}
	}, func(s *testCluster) {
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
				t.Errorf("read a response over %s: %d bytes, %v; want HTTP/2 and no error", resp.Proto, len(b), err)
			}
			return string(b)
		}
		if got := read(client.Get(to)); got != part+part+part {
			t.Errorf("a response with pauses has %d bytes, want 120000", len(got))
		}
		const n = 20 << 20
		if got := read(client.Post(to, "text/plain", strings.NewReader(strings.Repeat("x", n)))); got != fmt.Sprint(n, " ", nil) {
			t.Errorf("an upload that is read late: %q, want the full length", got)
		}
	})
}
