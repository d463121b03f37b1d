package engine

import (
	"bufio"
	"bytes"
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
)

// frameEngine is an HTTP/2 engine that the test drives frame by frame.
type frameEngine struct{ *http2.Framer }

func (f frameEngine) head(stream uint32, end bool, fields ...string) {
	var block bytes.Buffer
	for enc, i := hpack.NewEncoder(&block), 0; i < len(fields); i += 2 {
		_ = enc.WriteField(hpack.HeaderField{Name: fields[i], Value: fields[i+1], Sensitive: true})
	}
	_ = f.WriteHeaders(http2.HeadersFrameParam{StreamID: stream, BlockFragment: block.Bytes(), EndHeaders: true, EndStream: end})
}

// dialFrames connects to an engine that calls onData with each DATA frame.
func dialFrames(t *testing.T, onData func(frameEngine, *http2.DataFrame)) (conn net.Conn, stop func()) {
	f := newFakeEngine(t)
	stopEngine := f.raw(func(c net.Conn) {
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
	conn, err := f.engine(func(c *Config) { c.URL.Scheme = schemeH2C }).Dial(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	return conn, func() { _ = conn.Close(); stopEngine() }
}

// A request is sent again if, and only if, the engine says that it has not processed it.
func TestUnprocessedRequestsAreSentAgain(t *testing.T) {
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
				if resp, err := http.ReadResponse(bufio.NewReader(conn), nil); err == nil {
					got, _ = io.ReadAll(resp.Body)
				}
				if string(got) != c.want || seen.Load() != c.seen || time.Since(began) > 0 {
					t.Errorf("%s, %q: got %q after %d attempts and %s", name, body, got, seen.Load(), time.Since(began))
				}
			})
		}
	}
}

// A GOAWAY during one call does not fail the next call, which may already be in flight.
func TestCallsAcrossGoAway(t *testing.T) {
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
				t.Fatalf("call %d: %v", i, err)
			}
		}
	})
}

// An engine may leave an idle connection open after its GOAWAY. The next request is then never written to it.
func TestCallAfterGoAway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn, stop := dialFrames(t, func(e frameEngine, f *http2.DataFrame) {
			if len(f.Data()) > 0 {
				e.head(f.StreamID, true, ":status", "204")
				time.Sleep(time.Second)
				_ = e.WriteGoAway(f.StreamID, http2.ErrCodeNo, nil)
			}
		})
		defer stop()
		in := bufio.NewReader(conn)
		for i := range 2 {
			_, _ = io.WriteString(conn, "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\nx")
			if _, err := http.ReadResponse(in, nil); err != nil {
				t.Fatalf("call %d: %v", i, err)
			}
			time.Sleep(2 * time.Second)
		}
	})
}

// Interim responses pass, and a response that ends before its announced length does not look complete.
func TestUnusualResponsesOverHTTP2(t *testing.T) {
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
			t.Errorf("got %s, want %s", got, want)
		}
	})
}
