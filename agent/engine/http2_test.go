package engine

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/wire/upstream"
)

// serveHTTP2 is like serve, for an engine that supports only HTTP/2.
func (f *fakeEngine) serveHTTP2(h http.HandlerFunc) *Engine {
	f.t.Helper()
	f.srv = &http.Server{Handler: h, Protocols: new(http.Protocols)}
	f.srv.Protocols.SetUnencryptedHTTP2(true)
	ln := f.listen()
	go func() { _ = f.srv.Serve(ln) }()
	synctest.Wait()
	return f.engine(func(c *Config) { c.URL.Scheme = schemeH2C })
}

// Request and response bodies stream concurrently, trailers are forwarded, and the connection can be reused.
func TestHTTP2BridgeStreamsBothWaysWithTrailers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeEngine(t)
		e := f.serveHTTP2(func(w http.ResponseWriter, r *http.Request) {
			if r.ProtoMajor != 2 || r.Host != "app.example" || r.Header.Get("Te") != "trailers" {
				t.Errorf("the engine received %s for %s with %v, want HTTP/2 for app.example with TE: trailers", r.Proto, r.Host, r.Header)
			}
			w.Header().Set("Trailer", "Grpc-Status")
			for lines := bufio.NewScanner(r.Body); lines.Scan(); {
				_, _ = io.WriteString(w, strings.ToUpper(lines.Text())+"\n")
				_ = http.NewResponseController(w).Flush()
			}
			w.Header().Set("Grpc-Status", "0")
		})
		defer f.stop()
		conn, err := e.Dial(t.Context())
		testkit.OK(t, err)
		defer conn.Close()
		in := bufio.NewReader(conn)
		for range 2 {
			_, _ = io.WriteString(conn, "POST /chat HTTP/1.1\r\nHost: app.example\r\n"+
				"Content-Type: application/grpc\r\nTransfer-Encoding: chunked\r\n\r\n")
			var resp *http.Response
			var lines *bufio.Reader
			for _, word := range []string{"one", "two"} {
				fmt.Fprintf(conn, "4\r\n%s\n\r\n", word)
				if resp == nil {
					resp, err = http.ReadResponse(in, &http.Request{Method: http.MethodPost})
					testkit.OK(t, err)
					lines = bufio.NewReader(resp.Body)
				}
				if got, err := lines.ReadString('\n'); got != strings.ToUpper(word)+"\n" {
					t.Errorf("the reply to %q is %q, %v; want the same in upper case", word, got, err)
				}
			}
			_, _ = io.WriteString(conn, "0\r\n\r\n")
			if rest, err := io.ReadAll(lines); len(rest) > 0 || err != nil || resp.Trailer.Get("Grpc-Status") != "0" {
				t.Errorf("the response ends with %q, %v and the trailers %v; want no more data, and Grpc-Status 0", rest, err, resp.Trailer)
			}
		}
	})
}

// An HTTP/2 response can have both a Content-Length and trailers, but an HTTP/1.1 response cannot.
func TestHTTP2BridgeKeepsTrailersDespiteContentLength(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeEngine(t)
		e := f.serveHTTP2(func(w http.ResponseWriter, r *http.Request) {
			if w.Header().Set("Content-Length", "2"); r.URL.Path == "/announced" {
				w.Header().Set("Trailer", "Grpc-Status")
			} else {
				w.Header().Set("Content-Type", "application/grpc")
			}
			_, _ = io.WriteString(w, "ok")
			_ = http.NewResponseController(w).Flush()
			w.Header().Set(http.TrailerPrefix+"Grpc-Status", "0")
		})
		defer f.stop()
		conn, err := e.Dial(t.Context())
		testkit.OK(t, err)
		defer conn.Close()
		in := bufio.NewReader(conn)
		for _, path := range []string{"/announced", "/call"} {
			fmt.Fprintf(conn, "GET %s HTTP/1.1\r\nHost: a\r\n\r\n", path)
			resp, err := http.ReadResponse(in, nil)
			testkit.OK(t, err)
			if body, err := io.ReadAll(resp.Body); string(body) != "ok" || err != nil || resp.Trailer.Get("Grpc-Status") != "0" {
				t.Errorf("GET %s = %q, %v with the trailers %v; want ok and Grpc-Status 0", path, body, err, resp.Trailer)
			}
		}
	})
}

// If the client disconnects, the call is canceled. If the engine stops, the client's connection is closed.
func TestHTTP2BridgePropagatesDisconnectsBothWays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeEngine(t)
		gone := 0
		e := f.serveHTTP2(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done(); gone++ })
		defer f.stop()
		conn, err := e.Dial(t.Context())
		testkit.OK(t, err)
		_, _ = io.WriteString(conn, "GET / HTTP/1.1\r\nHost: a\r\n\r\n")
		synctest.Wait()
		_ = conn.Close()
		if synctest.Wait(); gone != 1 {
			t.Errorf("closing the connection canceled %d calls, want 1", gone)
		}
		conn, err = e.Dial(t.Context())
		testkit.OK(t, err)
		defer conn.Close()
		f.stop()
		_ = conn.SetReadDeadline(time.Now().Add(time.Minute))
		if _, err := conn.Read(make([]byte, 1)); err == nil || isTimeout(err) {
			t.Errorf("Read after the engine stopped = %v, want a closed connection", err)
		}
	})
}

// An empty response ends correctly regardless of the length that the engine declares.
func TestHTTP2BridgeFramesEmptyResponsesCorrectly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeEngine(t)
		e := f.serveHTTP2(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("X-Path", r.URL.Path)
			switch r.URL.Path {
			case "/status":
				w.WriteHeader(http.StatusNotModified)
			case "/unknown":
				_ = http.NewResponseController(w).Flush()
			case "/trailers-only":
				w.Header()["Content-Length"] = nil
				w.WriteHeader(http.StatusOK)
			}
		})
		defer f.stop()
		conn, err := e.Dial(t.Context())
		testkit.OK(t, err)
		defer conn.Close()
		in := bufio.NewReader(conn)
		for _, r := range []struct{ method, path string }{
			{"GET", "/"}, {"HEAD", "/"}, {"HEAD", "/unknown"}, {"GET", "/status"},
			{"GET", "/trailers-only"}, {"GET", "/unknown"}, {"GET", "/"},
		} {
			_ = conn.SetDeadline(time.Now().Add(time.Minute))
			if _, err := io.WriteString(conn, r.method+" "+r.path+" HTTP/1.1\r\nHost: app.example\r\n\r\n"); err != nil {
				t.Fatalf("writing the request %v: %v, want no error", r, err)
			}
			resp, err := http.ReadResponse(in, &http.Request{Method: r.method})
			if err != nil {
				t.Fatalf("reading the response to %v: %v, want no error", r, err)
			}
			if b, err := io.ReadAll(resp.Body); len(b) > 0 || err != nil || resp.Header.Get("X-Path") != r.path {
				t.Fatalf("the response to %v is %+v with the body %q, %v; want its own X-Path and no body", r, resp, b, err)
			}
			synctest.Wait()
			if in.Buffered() > 0 {
				t.Fatalf("%d bytes follow the response to %v, want none", in.Buffered(), r)
			}
		}
	})
}

func isTimeout(err error) bool {
	ne, ok := err.(net.Error)
	return ok && ne.Timeout()
}

func TestGRPCProbeReportsServingStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeEngine(t)
		e := f.serveHTTP2(func(w http.ResponseWriter, r *http.Request) {
			b, _ := io.ReadAll(r.Body)
			w.Header().Set("Content-Type", "application/grpc")
			if r.URL.Path != "/grpc.health.v1.Health/Check" {
				t.Errorf("the probe requested %s, want /grpc.health.v1.Health/Check", r.URL.Path)
			}
			switch string(b) {
			case "\x00\x00\x00\x00\x00":
				_, _ = w.Write([]byte{0, 0, 0, 0, 2, 8, 1})
			case "\x00\x00\x00\x00\x04\x0a\x02up":
				_, _ = w.Write([]byte{0, 0, 0, 0, 2, 8, 2})
			default:
				w.Header().Set("Grpc-Status", "5")
				w.Header().Set("Grpc-Message", "unknown service")
			}
		})
		defer f.stop()
		for probe, want := range map[string]string{"grpc": "", "grpc up": `"up" is not serving`, "grpc other": "code 5: unknown service"} {
			e.SetProbe(probe)
			err := e.probeHealth(t.Context(), time.Second)
			if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
				t.Errorf("probe %q = %v, want the error %q", probe, err, want)
			}
		}
	})
}

// frameEngine is an HTTP/2 engine that the test drives frame by frame.
type frameEngine struct{ *http2.Framer }

func (f frameEngine) head(stream uint32, end bool, fields ...string) {
	var block bytes.Buffer
	for enc, i := hpack.NewEncoder(&block), 0; i < len(fields); i += 2 {
		_ = enc.WriteField(hpack.HeaderField{Name: fields[i], Value: fields[i+1], Sensitive: true})
	}
	_ = f.WriteHeaders(http2.HeadersFrameParam{StreamID: stream, BlockFragment: block.Bytes(), EndHeaders: true, EndStream: end})
}

// serveFrames starts an engine that calls onData with each DATA frame.
func serveFrames(t *testing.T, onData func(frameEngine, *http2.DataFrame)) (engine *Engine, stop func()) {
	f := newFakeEngine(t)
	stop = f.raw(func(c net.Conn) {
		defer c.Close()
		_, _ = io.ReadFull(c, make([]byte, len(http2.ClientPreface)))
		e := frameEngine{http2.NewFramer(c, c)}
		_ = e.WriteSettings()
		for {
			frame, err := e.ReadFrame()
			if err != nil {
				return
			}
			if data, ok := frame.(*http2.DataFrame); ok {
				onData(e, data)
			}
		}
	})
	return f.engine(func(c *Config) { c.URL.Scheme = schemeH2C }), stop
}

// dialFrames connects to an engine that calls onData with each DATA frame.
func dialFrames(t *testing.T, onData func(frameEngine, *http2.DataFrame)) (conn net.Conn, stop func()) {
	engine, stopEngine := serveFrames(t, onData)
	conn, err := engine.Dial(t.Context())
	testkit.OK(t, err)
	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	return conn, func() { _ = conn.Close(); stopEngine() }
}

func TestOnlyUnprocessedHTTP2RequestsAreResent(t *testing.T) {
	for name, c := range map[string]struct {
		reject func(e frameEngine, stream uint32)
		times  int32
		want   string
		seen   int32
	}{
		"above the last stream": {func(e frameEngine, _ uint32) { _ = e.WriteGoAway(0, http2.ErrCodeNo, nil) }, 2, "hello", 3},
		"refused stream":        {func(e frameEngine, s uint32) { _ = e.WriteRSTStream(s, http2.ErrCodeRefusedStream) }, 1, "hello", 2},
		"always refused":        {func(e frameEngine, s uint32) { _ = e.WriteRSTStream(s, http2.ErrCodeRefusedStream) }, 99, "", 4},
		"protocol error":        {func(e frameEngine, s uint32) { _ = e.WriteRSTStream(s, http2.ErrCodeProtocol) }, 1, "", 1},
		"last stream fails": {func(e frameEngine, s uint32) {
			_ = e.WriteGoAway(s, http2.ErrCodeNo, nil)
			_ = e.WriteRSTStream(s, http2.ErrCodeInternal)
		}, 1, "", 1},
	} {
		// The second body stays open, like that of a streaming call.
		for _, body := range []string{"Content-Length: 5\r\n\r\nhello", "Transfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n"} {
			synctest.Test(t, func(t *testing.T) {
				var seen atomic.Int32
				conn, stop := dialFrames(t, func(e frameEngine, f *http2.DataFrame) {
					switch {
					case len(f.Data()) == 0:
					case seen.Add(1) <= c.times:
						c.reject(e, f.StreamID)
					default:
						e.head(f.StreamID, false, ":status", "200")
						_ = e.WriteData(f.StreamID, true, f.Data())
					}
				})
				defer stop()
				began := time.Now()
				_, _ = io.WriteString(conn, "POST / HTTP/1.1\r\nHost: a\r\n"+body)
				var got []byte
				resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
				if err == nil {
					got, _ = io.ReadAll(resp.Body)
				}
				// The door repeats a declined request, but not one whose connection simply ends.
				if errors.Is(err, errLinkLost) != (name == "always refused") {
					t.Errorf("%s, %q: the error is %v, want errLinkLost only if the engine has always refused", name, body, err)
				}
				if string(got) != c.want || seen.Load() != c.seen || time.Since(began) > 0 {
					t.Errorf("%s, %q: got %q after %d attempts and %s, want %q after %d and no delay",
						name, body, got, seen.Load(), time.Since(began), c.want, c.seen)
				}
			})
		}
	}
}

// The engine sends GOAWAY just before each response, and the client sends its next call on the same connection at once. Every call that
// the client could send must get a response.
func TestGoAwayDuringCallDoesNotFailNextCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn, stop := dialFrames(t, func(e frameEngine, f *http2.DataFrame) {
			if len(f.Data()) > 0 {
				_ = e.WriteGoAway(1<<31-1, http2.ErrCodeNo, nil)
				e.head(f.StreamID, true, ":status", "204")
			}
		})
		defer stop()
		in := bufio.NewReader(conn)
		for i := range 3 {
			if _, err := io.WriteString(conn, "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\nx"); err != nil && i > 0 {
				return // The door knows that nothing was sent, and takes another connection.
			}
			if _, err := http.ReadResponse(in, nil); err != nil {
				t.Fatalf("reading the response to call %d: %v, want no error", i, err)
			}
		}
	})
}

// An engine may leave an idle connection open after its GOAWAY. The next request is then never written to it. If net/http keeps that
// connection, as Go 1.26 does, the link replaces it. If net/http closes it, the link ends, and the door's pool dials again.
func TestIdleConnectionIsReplacedAfterGoAway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var seen atomic.Int32
		engine, stop := serveFrames(t, func(e frameEngine, f *http2.DataFrame) {
			if len(f.Data()) > 0 {
				seen.Add(1)
				e.head(f.StreamID, true, ":status", "204")
				time.Sleep(time.Second)
				_ = e.WriteGoAway(f.StreamID, http2.ErrCodeNo, nil)
			}
		})
		defer stop()
		pool := upstream.NewPool(upstream.Config{Dial: engine.Dial, Now: time.Now, KeepsIdle: true})
		defer pool.Close()

		for call := int32(1); call <= 3; call++ {
			post := &upstream.Request{Method: http.MethodPost, Target: "/", Host: "a", Body: strings.NewReader("x"), ContentLength: 1}
			resp, err := pool.RoundTrip(t.Context(), post)
			if err != nil || seen.Load() != call {
				t.Fatalf("call %d = %v, and the engine has seen %d calls; want a response, and each call once", call, err, seen.Load())
			}
			_ = resp.Body.Close()
			time.Sleep(2 * time.Second)
		}
	})
}

// Interim responses pass, and a response that ends before its announced length does not look complete.
func TestHTTP2BridgeRelaysInterimAndTruncatedResponses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn, stop := dialFrames(t, func(e frameEngine, f *http2.DataFrame) {
			if len(f.Data()) > 0 {
				e.head(f.StreamID, false, ":status", "103", "link", "</a>")
				e.head(f.StreamID, true, ":status", "200", "content-type", "application/grpc", "content-length", "5", "grpc-status", "0")
			}
		})
		defer stop()
		_, _ = io.WriteString(conn, "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\nx")
		var got []string
		for in := bufio.NewReader(conn); ; {
			resp, err := http.ReadResponse(in, nil)
			if err != nil {
				break
			}
			_, err = io.ReadAll(resp.Body)
			got = append(got, fmt.Sprint(resp.StatusCode, resp.Header["Link"], err))
		}
		if got, want := strings.Join(got, ", "), "103 [</a>] <nil>, 200 [] unexpected EOF"; got != want {
			t.Errorf("the responses are %s, want %s", got, want)
		}
	})
}
