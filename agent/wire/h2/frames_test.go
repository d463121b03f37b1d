package h2_test

import (
	"bytes"
	"errors"
	"io"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/ushercluster/usher/agent/wire/h2"
	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/agent/wire/serve"
)

// scriptedConn is a connection that delivers fixed input and then ends. It records the server's output.
type scriptedConn struct {
	net.Conn
	in     *bytes.Reader
	mu     sync.Mutex
	out    bytes.Buffer
	closed chan struct{}
	once   sync.Once
}

func (s *scriptedConn) Read(p []byte) (int, error) { return s.in.Read(p) }

func (s *scriptedConn) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.out.Write(p)
}

func (s *scriptedConn) Close() error {
	s.once.Do(func() { close(s.closed) })
	return nil
}

func (s *scriptedConn) RemoteAddr() net.Addr             { return &net.TCPAddr{} }
func (s *scriptedConn) LocalAddr() net.Addr              { return &net.TCPAddr{} }
func (s *scriptedConn) SetReadDeadline(time.Time) error  { return nil }
func (s *scriptedConn) SetWriteDeadline(time.Time) error { return nil }

// framesOf turns fuzzer input into frames. Each payload is preceded by its kind, flags, stream and length.
func framesOf(b []byte) []byte {
	var out bytes.Buffer
	_, _ = io.WriteString(&out, http2.ClientPreface)
	w := http2.NewFramer(&out, nil)
	for _ = w.WriteSettings(); len(b) >= 4; {
		n := min(int(b[3]), len(b)-4)
		_ = w.WriteRawFrame(http2.FrameType(b[0]%12), http2.Flags(b[1]), uint32(b[2]), b[4:][:n])
		b = b[4+n:]
	}
	return out.Bytes()
}

// For any input, the server must send complete frames in a valid order, and leak nothing after the client disconnects.
func FuzzFrames(f *testing.F) {
	var block bytes.Buffer
	fields := hpack.NewEncoder(&block)
	head := func(all ...string) []byte {
		block.Reset()
		for i := 0; i < len(all); i += 2 {
			_ = fields.WriteField(hpack.HeaderField{Name: all[i], Value: all[i+1]})
		}
		return bytes.Clone(block.Bytes())
	}
	frame := func(kind http2.FrameType, flags http2.Flags, stream byte, p []byte) []byte {
		return append([]byte{byte(kind), byte(flags), stream, byte(len(p))}, p...)
	}
	get := head(":method", "GET", ":scheme", "https", ":authority", "a", ":path", "/")
	post := head(":method", "POST", ":scheme", "https", ":authority", "a", ":path", "/", "content-length", "3")
	talk := head(":method", "CONNECT", ":protocol", "websocket", ":scheme", "https", ":authority", "a", ":path", "/")
	f.Add(slices.Concat(frame(http2.FrameHeaders, 5, 1, get), frame(http2.FrameHeaders, 4, 3, post),
		frame(http2.FrameData, 1, 3, []byte("abc"))))
	f.Add(slices.Concat(frame(http2.FrameHeaders, 0, 1, post[:5]), frame(http2.FrameContinuation, 4, 1, post[5:]),
		frame(http2.FrameRSTStream, 0, 1, make([]byte, 4))))
	f.Add(slices.Concat(frame(http2.FrameHeaders, 4, 1, talk), frame(http2.FrameData, 0, 1, []byte("GET / HTTP/1.1\r\nHost: b\r\n\r\n")),
		frame(http2.FramePing, 0, 0, make([]byte, 8))))
	f.Add(slices.Concat(frame(http2.FrameSettings, 0, 0, []byte{0, 4, 0, 0, 0, 9}), frame(http2.FrameHeaders, 5, 1, get),
		frame(http2.FrameWindowUpdate, 0, 1, []byte{0, 0, 0, 9})))
	f.Fuzz(func(t *testing.T, b []byte) {
		var seen atomic.Int64
		behind := serve.New(serve.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			seen.Add(1)
			echo(w, r)
		})), serve.Config{Buffers: http1.NewBuffers(http1.Limits{Head: maxHead})})
		server := h2.New(h2.Config{MaxHead: maxHead, Start: func(x *h2.Conn) h2.Exchange { return behind.ServeConn(x) }})
		c := &scriptedConn{in: bytes.NewReader(framesOf(b)), closed: make(chan struct{})}
		server.Serve(c)
		<-c.closed // The server has read all input.
		server.Close()
		server.Wait()
		behind.Close()
		behind.Wait()
		heads := 0
		for b := b; len(b) >= 4; b = b[4+min(int(b[3]), len(b)-4):] {
			if http2.FrameType(b[0]%12) == http2.FrameHeaders {
				heads++
			}
		}
		if int(seen.Load()) > heads {
			t.Errorf("%d HEADERS frames became %d requests, want at most one each", heads, seen.Load())
		}
		heard := http2.NewFramer(nil, &c.out)
		for {
			if _, err := heard.ReadFrame(); errors.Is(err, io.EOF) {
				return
			} else if err != nil && !errors.As(err, new(http2.StreamError)) {
				t.Fatalf("reading the server's output = %v, want valid frames", err)
			}
		}
	})
}
