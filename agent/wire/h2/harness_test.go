package h2_test

import (
	"bytes"
	"context"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/wire/h2"
	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/agent/wire/serve"
)

const maxHead = 16 << 10

// frameClient is a client that speaks HTTP/2 frame by frame, in fake time (testing/synctest).
type frameClient struct {
	t       *testing.T
	nc      net.Conn
	frames  *http2.Framer
	greeted chan struct{} // closed once the preface is sent and other frames may follow
	fields  *hpack.Encoder
	block   bytes.Buffer
	server  *h2.Server
	behind  *serve.Server

	mu      sync.Mutex
	answers map[uint32]*received
	goAways []http2.GoAwayFrame
	windows map[uint32]int // sum of window updates, by stream
	pings   int
	silent  bool // ignore pings
	over    bool
	paused  chan struct{} // if not nil, reading pauses until this is closed
}

// pause stops the client from reading, after at most one more frame, until resume is called.
func (u *frameClient) pause() (resume func()) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.paused = make(chan struct{})
	return func() { close(u.paused) }
}

// received holds what the client received on a stream.
type received struct {
	heads   [][]string // "name: value" lines of each header block, including trailers
	body    []byte
	ended   bool
	reset   http2.ErrCode
	isReset bool
}

// withServer runs a test with a client connected to a server whose handler is h.
func withServer(t *testing.T, h http.HandlerFunc, change func(*h2.Config), test func(*frameClient)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) { inBubble(t, h, change, test) })
}

// withPausing is like withServer, but the engine responds only when the test lets it.
func withPausing(t *testing.T, change func(*h2.Config), test func(*frameClient, *pausing)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		engine := &pausing{make(chan struct{}), make(chan error, 1000)}
		inBubble(t, engine.ServeHTTP, change, func(u *frameClient) { test(u, engine) })
	})
}

func inBubble(t *testing.T, h http.HandlerFunc, change func(*h2.Config), test func(*frameClient)) {
	t.Helper()
	u := &frameClient{t: t, answers: map[uint32]*received{}, windows: map[uint32]int{}}
	u.behind = serve.New(serve.Handler(h), serve.Config{Buffers: http1.NewBuffers(http1.Limits{Head: maxHead})})
	cfg := h2.Config{MaxHead: maxHead, Start: func(x *h2.Conn) h2.Exchange {
		if c := u.behind.ServeConn(x); c != nil {
			return c
		}
		return nil
	}}
	if change != nil {
		change(&cfg)
	}
	u.server = h2.New(cfg)
	far, near := net.Pipe()
	u.server.Serve(far)
	u.nc, u.frames = near, http2.NewFramer(near, near)
	u.fields = hpack.NewEncoder(&u.block)
	u.greeted = make(chan struct{})
	go u.read()
	_, _ = io.WriteString(near, http2.ClientPreface)
	testkit.OK(u.t, u.frames.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1 << 20}))
	close(u.greeted)
	defer func() {
		_ = near.Close()
		u.server.Close()
		u.server.Wait()
		u.behind.Close()
		u.behind.Wait()
	}()
	test(u)
}

// read records the incoming frames.
func (u *frameClient) read() {
	fields := hpack.NewDecoder(4096, nil)
	var head []string
	fields.SetEmitFunc(func(f hpack.HeaderField) { head = append(head, f.Name+": "+f.Value) })
	for {
		u.mu.Lock()
		paused := u.paused
		u.mu.Unlock()
		if paused != nil {
			<-paused
		}
		f, err := u.frames.ReadFrame()
		if err != nil {
			u.mu.Lock()
			u.over = true
			u.mu.Unlock()
			return
		}
		u.mu.Lock()
		a := u.answers[f.Header().StreamID]
		if a == nil {
			a = &received{}
			u.answers[f.Header().StreamID] = a
		}
		var ack func(*http2.Framer) error
		block := func(b []byte, done bool) {
			if _, err := fields.Write(b); err != nil {
				u.t.Error(err)
			}
			if done {
				if err := fields.Close(); err != nil {
					u.t.Error(err)
				}
				a.heads, head = append(a.heads, head), nil
			}
		}
		switch f := f.(type) {
		case *http2.HeadersFrame:
			block(f.HeaderBlockFragment(), f.HeadersEnded())
			a.ended = f.StreamEnded()
		case *http2.ContinuationFrame:
			block(f.HeaderBlockFragment(), f.HeadersEnded())
		case *http2.DataFrame:
			a.body, a.ended = append(a.body, f.Data()...), f.StreamEnded()
		case *http2.RSTStreamFrame:
			a.reset, a.isReset = f.ErrCode, true
		case *http2.GoAwayFrame:
			u.goAways = append(u.goAways, *f)
		case *http2.WindowUpdateFrame:
			u.windows[f.StreamID] += int(f.Increment)
		case *http2.SettingsFrame:
			if !f.IsAck() {
				ack = func(f *http2.Framer) error { return f.WriteSettingsAck() }
			}
		case *http2.PingFrame:
			if u.pings++; !f.IsAck() && !u.silent {
				data := f.Data
				ack = func(f *http2.Framer) error { return f.WritePing(true, data) }
			}
		}
		u.mu.Unlock()
		if ack != nil {
			go func() { // The write must not block this reader, because the server may be writing too.
				<-u.greeted
				_ = ack(http2.NewFramer(u.nc, nil))
			}()
		}
	}
}

// head sends headers given as "name: value". If the first is not a pseudo-header, the pseudo-headers of a GET are added in front.
func (u *frameClient) head(stream uint32, end bool, fields ...string) {
	u.t.Helper()
	if len(fields) == 0 || !strings.HasPrefix(fields[0], ":") {
		fields = append([]string{":method: GET", ":scheme: https", ":authority: app.example", ":path: /"}, fields...)
	}
	u.writeHeaders(stream, end, fields)
}

// trailers ends a request with trailers given as "name: value".
func (u *frameClient) trailers(stream uint32, fields ...string) {
	u.t.Helper()
	u.writeHeaders(stream, true, fields)
}

func (u *frameClient) writeHeaders(stream uint32, end bool, fields []string) {
	u.t.Helper()
	frame := http2.HeadersFrameParam{StreamID: stream, BlockFragment: u.encode(fields...), EndStream: end, EndHeaders: true}
	testkit.OK(u.t, u.frames.WriteHeaders(frame))
}

func (u *frameClient) encode(fields ...string) []byte {
	u.block.Reset()
	for _, f := range fields {
		at := strings.Index(f[1:], ": ") + 1
		testkit.OK(u.t, u.fields.WriteField(hpack.HeaderField{Name: f[:at], Value: f[at+2:]}))
	}
	return slices.Clone(u.block.Bytes())
}

// answer waits until all goroutines are idle and returns what was received on a stream.
func (u *frameClient) answer(stream uint32) received {
	synctest.Wait()
	u.mu.Lock()
	defer u.mu.Unlock()
	if a := u.answers[stream]; a != nil {
		return *a
	}
	return received{}
}

// window returns the sum of the server's window updates for a stream, or for the connection if stream is 0.
func (u *frameClient) window(stream uint32) int {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.windows[stream]
}

// endedBy returns the error code with which the server closed the connection, or -1 if it is still open.
func (u *frameClient) endedBy() int {
	synctest.Wait()
	u.mu.Lock()
	defer u.mu.Unlock()
	if !u.over {
		return -1
	}
	if len(u.goAways) == 0 {
		return 0
	}
	return int(u.goAways[len(u.goAways)-1].ErrCode)
}

func (a received) field(name string) string {
	for _, f := range a.heads[len(a.heads)-1] {
		if v, ok := strings.CutPrefix(f, name+": "); ok {
			return v
		}
	}
	return ""
}

// echo responds with a description of the request.
func echo(w http.ResponseWriter, r *http.Request) {
	b, err := io.ReadAll(r.Body)
	w.Header().Set("X-Seen", r.Method+" "+r.Host+r.RequestURI)
	w.Header().Set("X-Cookie", r.Header.Get("Cookie"))
	w.Header().Set("X-Trailer", r.Trailer.Get("X-Sum"))
	if err != nil {
		w.Header().Set("X-Error", err.Error())
	}
	_, _ = w.Write(b)
}

// pausing is a handler that waits until the test releases it or the client cancels.
type pausing struct {
	let  chan struct{}
	gone chan error
}

func (p *pausing) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	select {
	case <-p.let:
		_, _ = io.WriteString(w, "ok")
	case <-r.Context().Done():
		p.gone <- context.Cause(r.Context())
	}
}
