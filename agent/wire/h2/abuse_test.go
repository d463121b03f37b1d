package h2_test

import (
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/http2"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/wire/h2"
)

// Data sent for a rejected WebSocket must never be parsed as a request, however early it arrives.
func TestDataOfRejectedWebSocketIsNotParsedAsRequest(t *testing.T) {
	var seen atomic.Int32
	handler := func(w http.ResponseWriter, r *http.Request) {
		if seen.Add(1); r.URL.Path == "/slow" {
			time.Sleep(5 * time.Second)
		}
		w.Header().Set("X-Seen", r.URL.Path)
		w.WriteHeader(http.StatusForbidden)
	}
	for path, delay := range map[string]time.Duration{"/quick": 0, "/slow": 0, "/late": time.Second} {
		withServer(t, handler, func(c *h2.Config) { c.Delay = func(net.Conn) time.Duration { return delay } }, func(u *frameClient) {
			seen.Store(0)
			fields := u.encode(":method: CONNECT", ":protocol: websocket", ":scheme: https", ":authority: a", ":path: "+path,
				"sec-websocket-version: 13")
			testkit.OK(u.t, u.frames.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: fields, EndHeaders: true}))
			testkit.OK(u.t, u.frames.WriteData(1, false, []byte("GET /smuggled HTTP/1.1\r\nHost: b\r\n\r\n")))
			time.Sleep(6 * time.Second)
			if a := u.answer(1); a.field(":status") != "403" {
				t.Errorf("%s: response %+v, want 403", path, a)
			}
			u.head(3, true, ":method: GET", ":scheme: https", ":authority: a", ":path: /next")
			time.Sleep(delay)
			if a := u.answer(3); len(a.heads) == 0 || a.field("x-seen") != "/next" || seen.Load() != 2 {
				t.Errorf("%s: the next request got %+v, %d requests were served, want /next and 2", path, a, seen.Load())
			}
		})
	}
}

// A client must not evade the limit on cancellations by making the server reset its streams (CVE-2025-8671).
func TestStreamResetsCausedByClientErrorsCountAsCancellations(t *testing.T) {
	for name, force := range map[string]func(*frameClient) error{
		"window update of zero": func(u *frameClient) error {
			return u.frames.WriteRawFrame(http2.FrameWindowUpdate, 0, 1, make([]byte, 4))
		},
		"window too large":   func(u *frameClient) error { return u.frames.WriteWindowUpdate(1, 1<<31-1) },
		"priority of itself": func(u *frameClient) error { return u.frames.WritePriority(1, http2.PriorityParam{StreamDep: 1}) },
		"data after the end": func(u *frameClient) error { return u.frames.WriteData(1, false, []byte("a")) },
	} {
		taken := 0
		withPausing(t, func(c *h2.Config) { c.TakenBack = func(net.Conn) { taken++ } }, func(u *frameClient, engine *pausing) {
			u.head(1, true)
			synctest.Wait()
			testkit.OK(u.t, force(u))
			if a := u.answer(1); !a.isReset || taken != 1 || len(engine.gone) != 1 {
				t.Errorf("%s: response %+v with %d cancellations reported, want a reset and 1", name, a, taken)
			}
		})
	}
}

func TestRejectedRequestsFreeTheirInMemoryConnections(t *testing.T) {
	withServer(t, echo, nil, func(u *frameClient) {
		for i := range uint32(300) {
			u.head(2*i+1, true, ":method: GET", ":scheme: https", ":authority: a", ":path: /a#b")
			synctest.Wait()
		}
		if a := u.answer(599); a.field(":status") != "400" || u.behind.Open() > 1 {
			t.Errorf("response %+v with %d in-memory connections left, want 400 and at most 1", a, u.behind.Open())
		}
	})
}

// A client that stops reading must delay neither the periodic checks of other clients nor their GOAWAY.
func TestClientThatStopsReadingDelaysNoOther(t *testing.T) {
	withServer(t, echo, nil, func(u *frameClient) {
		far, near := net.Pipe()
		defer near.Close()
		u.server.Serve(far)
		_, _ = io.WriteString(near, http2.ClientPreface)
		other := http2.NewFramer(near, near)
		for range 2 { // Read the server's initial frames.
			_, err := other.ReadFrame()
			testkit.OK(t, err)
		}
		testkit.OK(u.t, other.WriteSettings())
		if _, err := other.ReadFrame(); err != nil { // After this frame, the client stops reading.
			t.Fatal(err)
		}
		synctest.Wait()
		began := time.Now()
		u.server.GoAway()
		if d := time.Since(began); d > 0 {
			t.Errorf("GoAway took %v, want it to return at once", d)
		}
		time.Sleep(3 * time.Second)
		if synctest.Wait(); len(u.goAways) != 2 {
			t.Errorf("the other client received %d GOAWAY frames in 3 s, want 2", len(u.goAways))
		}
	})
}

// Each one-byte window update costs the server a frame.
func TestFloodOfTinyWindowUpdatesEndsConnection(t *testing.T) {
	handler := func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(make([]byte, 200<<10)) }
	withServer(t, handler, nil, func(u *frameClient) {
		u.head(1, true)
		synctest.Wait()
		var err error
		for n := 0; n < 10_000 && err == nil; n++ {
			err = u.frames.WriteWindowUpdate(0, 1)
			synctest.Wait() // Wait for each byte, because updates that outpace the writes add up and are harmless.
		}
		if u.endedBy() != int(http2.ErrCodeEnhanceYourCalm) {
			t.Errorf("the connection ended with code %d, %v; want ENHANCE_YOUR_CALM", u.endedBy(), err)
		}
	})
}

// A client uploads on eight streams while the server delays their requests. Together, the streams may send no more than the connection's
// flow control window, because nothing else limits the memory of requests for which Conn.Admit has not been called.
func TestDelayedRequestsBufferAtMostOneConnectionWindow(t *testing.T) {
	delay := func(c *h2.Config) { c.Delay = func(net.Conn) time.Duration { return time.Second } }
	withServer(t, echo, delay, func(u *frameClient) {
		piece, sent := make([]byte, 16<<10), 0
		for i := range uint32(8) {
			u.head(2*i+1, false, ":method: POST", ":scheme: https", ":authority: a", ":path: /")
			for range 16 {
				if synctest.Wait(); 1<<16-1+u.window(0)-sent >= len(piece) {
					testkit.OK(u.t, u.frames.WriteData(2*i+1, false, piece))
					sent += len(piece)
				}
			}
		}
		if sent != 1<<20 {
			t.Errorf("the connection accepted %d bytes, want 1 MiB", sent)
		}
	})
}

// Even if all other streams have filled their windows, the last one can send.
func TestUploadProceedsWhileOtherStreamsHaveFullWindows(t *testing.T) {
	handler := func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/stalls" {
			<-r.Context().Done()
			return
		}
		echo(w, r)
	}
	admitAll := func(c *h2.Config) {
		start := c.Start
		c.Start = func(x *h2.Conn) h2.Exchange { x.Admit(time.Minute, 0); return start(x) }
	}
	withServer(t, handler, admitAll, func(u *frameClient) {
		piece, sent := make([]byte, 16<<10), 0
		send := func(stream uint32, path string, pieces int) {
			u.head(stream, false, ":method: POST", ":scheme: https", ":authority: a", ":path: "+path)
			for range pieces {
				if synctest.Wait(); 1<<16-1+u.window(0)-sent < len(piece) {
					t.Fatalf("stream %d finds the connection's window closed, want it open", stream)
				}
				testkit.OK(u.t, u.frames.WriteData(stream, false, piece))
				sent += len(piece)
			}
		}
		for i := range uint32(99) {
			send(2*i+1, "/stalls", 16)
		}
		send(199, "/", 64)
	})
}
