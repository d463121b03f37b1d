package h2_test

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/http2"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/wire/h2"
	"github.com/ushercluster/usher/agent/wire/http1"
)

func TestRequestsReachHandlerWithBodyAndTrailers(t *testing.T) {
	withServer(t, echo, nil, func(u *frameClient) {
		u.head(1, true, "cookie: a=1", "cookie: b=2", "x-a: b")
		a := u.answer(1)
		if a.field(":status") != "200" || a.field("x-seen") != "GET app.example/" || a.field("x-cookie") != "a=1; b=2" || !a.ended {
			t.Errorf("GET: %+v, want 200 with the cookies joined", a)
		}
		post := []string{":method: POST", ":scheme: https", ":authority: app.example", ":path: /up?x=1"}
		u.head(3, false, append(post, "content-length: 5")...)
		testkit.OK(u.t, u.frames.WriteDataPadded(3, false, []byte("hel"), make([]byte, 9)))
		testkit.OK(u.t, u.frames.WriteData(3, true, []byte("lo")))
		if a := u.answer(3); string(a.body) != "hello" || a.field("content-length") != "5" ||
			a.field("x-seen") != "POST app.example/up?x=1" {
			t.Errorf("POST with a length: %+v, want the body and target echoed", a)
		}
		u.head(5, false, post...)
		testkit.OK(u.t, u.frames.WriteData(5, false, []byte("without ")))
		testkit.OK(u.t, u.frames.WriteData(5, false, []byte("length")))
		u.trailers(5, "x-sum: 7")
		if a := u.answer(5); string(a.body) != "without length" || a.field("x-trailer") != "7" {
			t.Errorf("POST without a length: %+v, want the body and trailer echoed", a)
		}
		u.head(7, false, append(post, "trailer: x-sum")...)
		u.trailers(7, "x-sum: 7")
		if a := u.answer(7); !a.ended || a.field(":status") != "200" {
			t.Errorf("POST with only trailers: %+v, want a complete 200", a)
		}
		u.head(9, true, ":method: HEAD", ":scheme: https", ":authority: app.example", ":path: /")
		if a := u.answer(9); !a.ended || len(a.body) > 0 || a.field(":status") != "200" {
			t.Errorf("HEAD: %+v, want a complete 200 without a body", a)
		}
	})
}

// END_STREAM may arrive after the body's last byte, when the next request has already started.
func TestLateEndStreamFlagDoesNotAffectNextRequest(t *testing.T) {
	withServer(t, echo, nil, func(u *frameClient) {
		u.head(1, false, ":method: POST", ":scheme: https", ":authority: a", ":path: /", "content-length: 2")
		testkit.OK(u.t, u.frames.WriteData(1, false, []byte("ok")))
		if a := u.answer(1); string(a.body) != "ok" || !a.ended {
			t.Fatalf("response before END_STREAM = %+v, want a complete ok", a)
		}
		u.head(3, true)
		if a := u.answer(3); !a.ended {
			t.Fatalf("response to the next request = %+v, want it complete", a)
		}
		testkit.OK(u.t, u.frames.WriteData(1, true, nil))
		u.head(5, true)
		if a := u.answer(5); !a.ended || u.endedBy() >= 0 {
			t.Errorf("after the late END_STREAM: response %+v, close code %d; want it complete and the connection open", a, u.endedBy())
		}
	})
}

func TestHTTP1ResponsesAreTranslatedToFrames(t *testing.T) {
	long := strings.Repeat("v", 40<<10)
	handler := func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/early":
			w.Header().Set("Link", "</a>")
			w.WriteHeader(http.StatusEarlyHints)
			w.Header().Del("Link")
		case "/pieces":
			for range 3 {
				_, _ = io.WriteString(w, "piece ")
				_ = http.NewResponseController(w).Flush()
			}
			w.Header().Set(http.TrailerPrefix+"X-Sum", "3")
		case "/long":
			w.Header().Set("X-Long", long)
		case "/control":
			w.Header().Set("X-A", "a\x01b\tc")
		case "/nothing":
			w.WriteHeader(http.StatusNoContent)
		case "/odd":
			w.WriteHeader(299)
		case "/cut":
			_, _ = io.WriteString(w, "half")
			_ = http.NewResponseController(w).Flush()
			panic(http.ErrAbortHandler)
		}
	}
	withServer(t, handler, nil, func(u *frameClient) {
		stream := uint32(1)
		get := func(path string) received {
			defer func() { stream += 2 }()
			u.head(stream, true, ":method: GET", ":scheme: https", ":authority: a", ":path: "+path)
			return u.answer(stream)
		}
		if a := get("/early"); len(a.heads) != 2 || a.heads[0][0] != ":status: 103" || a.heads[0][1] != "link: </a>" ||
			a.field(":status") != "200" {
			t.Errorf("early hints: %+v, want 103 with its link, then 200", a)
		}
		if a := get("/pieces"); string(a.body) != "piece piece piece " || a.field("x-sum") != "3" || !a.ended {
			t.Errorf("flushed response: %+v, want three pieces and the trailer", a)
		}
		if a := get("/long"); a.field("x-long") != long || !a.ended {
			t.Errorf("long header: %d header blocks, want one with the whole value", len(a.heads))
		}
		if a := get("/control"); a.field("x-a") != "a b\tc" {
			t.Errorf("control characters: %q, want them replaced by spaces, except tabs", a.field("x-a"))
		}
		if a := get("/nothing"); a.field(":status") != "204" || !a.ended {
			t.Errorf("response without content = %+v, want a complete 204", a)
		}
		if a := get("/odd"); a.field(":status") != "299" {
			t.Errorf("response with an unusual status = %+v, want 299", a)
		}
		if a := get("/cut"); string(a.body) != "half" || a.ended || a.reset != http2.ErrCodeInternal {
			t.Errorf("aborted response = %+v, want its first half and INTERNAL_ERROR", a)
		}
		if a := get("/"); !a.ended || u.endedBy() >= 0 {
			t.Errorf("response after the aborted one = %+v, want it complete and the connection open", a)
		}
	})
}

func TestMalformedRequestFailsOnlyItsOwnStream(t *testing.T) {
	plain := []string{":method: GET", ":scheme: https", ":authority: a", ":path: /"}
	for name, c := range map[string]struct {
		fields []string
		status string // expected status, if http1 rejects the request
	}{
		"line break in a value":        {append(plain[:4:4], "x-a: a\r\ntransfer-encoding: chunked"), ""},
		"line break in a name":         {append(plain[:4:4], "x-a\r\nx-b: a"), ""},
		"NUL":                          {append(plain[:4:4], "x-a: a\x00"), ""},
		"outer space":                  {append(plain[:4:4], "x-a:  a"), ""},
		"upper case":                   {append(plain[:4:4], "X-A: a"), ""},
		"no token":                     {append(plain[:4:4], "x a: a"), ""},
		"connection":                   {append(plain[:4:4], "connection: x-a"), ""},
		"transfer coding":              {append(plain[:4:4], "transfer-encoding: chunked"), ""},
		"upgrade":                      {append(plain[:4:4], "upgrade: websocket"), ""},
		"TE":                           {append(plain[:4:4], "te: gzip"), ""},
		"another host":                 {append(plain[:4:4], "host: b"), ""},
		"two lengths":                  {append(plain[:4:4], "content-length: 0", "content-length: 0"), ""},
		"length without a body":        {append(plain[:4:4], "content-length: 2"), ""},
		"signed length":                {append(plain[:4:4], "content-length: +0"), ""},
		"space in a path":              {[]string{":method: GET", ":scheme: https", ":path: / HTTP/1.1\r\nx: /"}, ""},
		"path without a slash":         {[]string{":method: GET", ":scheme: https", ":authority: a", ":path: a"}, ""},
		"absolute path":                {[]string{":method: GET", ":scheme: https", ":authority: a", ":path: http://b/"}, ""},
		"asterisk":                     {[]string{":method: GET", ":scheme: https", ":authority: a", ":path: *"}, ""},
		"space in a method":            {[]string{":method: GET /x", ":scheme: https", ":authority: a", ":path: /"}, ""},
		"no path":                      {plain[:3], ""},
		"two paths":                    {append(plain[:4:4], ":path: /b"), ""},
		"unknown pseudo-header":        {append(plain[:4:4], ":x: /b"), ""},
		"pseudo-header after a header": {append(plain[:3:3], "x-a: b", ":path: /"), ""},
		"protocol without CONNECT":     {append(plain[:4:4], ":protocol: websocket"), ""},
		"CONNECT":                      {[]string{":method: CONNECT", ":scheme: https", ":authority: a", ":path: /"}, "405"},
		"no host":                      {[]string{":method: GET", ":scheme: https", ":path: /"}, "400"},
		"host with a path":             {[]string{":method: GET", ":scheme: https", ":authority: a/b", ":path: /"}, "400"},
		"fragment":                     {[]string{":method: GET", ":scheme: https", ":authority: a", ":path: /a#b"}, "400"},
		"long head":                    {append(plain[:4:4], "x-a: "+strings.Repeat("a", maxHead-100), "x-b: "+strings.Repeat("a", 200)), "431"},
	} {
		t.Run(name, func(t *testing.T) {
			withServer(t, echo, nil, func(u *frameClient) {
				u.head(1, true, c.fields...)
				a := u.answer(1)
				reset, rejected := len(a.heads) == 0 && a.reset == http2.ErrCodeProtocol, len(a.heads) > 0 && a.field(":status") == c.status
				if c.status == "" && !reset || c.status != "" && !rejected {
					t.Errorf("response %+v, want %s", a, cmp.Or(c.status, "PROTOCOL_ERROR"))
				}
				u.head(3, true)
				if a := u.answer(3); !a.ended {
					t.Errorf("the next request: %+v, want a complete response", a)
				}
			})
		})
	}
}

func TestWebSocketPassesBytesAndClosesCleanly(t *testing.T) {
	handler := func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet || r.Header.Get("Upgrade") != "websocket" || len(r.Header["Sec-Websocket-Key"]) != 1 {
			t.Errorf("the request is %s with %v, want a GET with Upgrade and one key", r.Method, r.Header)
		}
		nc, rw, err := http.NewResponseController(w).Hijack()
		if err != nil {
			t.Error(err)
			return
		}
		defer nc.Close()
		_, _ = io.WriteString(nc, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"+
			"Sec-WebSocket-Accept: x\r\n\r\n")
		b := make([]byte, 100)
		for {
			n, err := rw.Read(b)
			if err != nil {
				return
			}
			_, _ = nc.Write(bytes.ToUpper(b[:n]))
		}
	}
	withServer(t, handler, nil, func(u *frameClient) {
		u.head(1, false, ":method: CONNECT", ":protocol: websocket", ":scheme: https", ":authority: a", ":path: /ws",
			"sec-websocket-version: 13", "sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==") // as Node.js sends it
		if a := u.answer(1); len(a.heads) != 1 || a.field(":status") != "200" || a.field("sec-websocket-accept") != "" || a.ended {
			t.Fatalf("handshake response = %+v, want an open 200 without Sec-WebSocket-Accept", a)
		}
		for _, s := range []string{"abc", "def"} {
			testkit.OK(u.t, u.frames.WriteData(1, false, []byte(s)))
			synctest.Wait()
		}
		if a := u.answer(1); string(a.body) != "ABCDEF" || a.ended {
			t.Errorf("after two messages: %+v, want ABCDEF on an open stream", a)
		}
		testkit.OK(u.t, u.frames.WriteData(1, true, nil))
		if a := u.answer(1); !a.ended || a.isReset {
			t.Errorf("after END_STREAM: %+v, want END_STREAM and no reset", a)
		}
	})
}

func TestEachWebSocketHasItsOwnKey(t *testing.T) {
	keys := make(chan string, 2)
	handler := func(_ http.ResponseWriter, r *http.Request) { keys <- r.Header.Get("Sec-WebSocket-Key") }

	withServer(t, handler, nil, func(u *frameClient) {
		for _, id := range []uint32{1, 3} {
			u.head(id, false, ":method: CONNECT", ":protocol: websocket", ":scheme: https", ":authority: a", ":path: /ws",
				"sec-websocket-version: 13")
			u.answer(id)
		}
	})

	first, second := <-keys, <-keys
	decoded, err := base64.StdEncoding.DecodeString(first)
	if first == second || err != nil || len(decoded) != 16 {
		t.Errorf("the keys are %s and %s, want different ones of 16 bytes", first, second)
	}
}

// A client sends a last WebSocket message and resets the stream, as a browser does when its tab is closed. The handler starts reading
// only ten seconds later, and must still receive the message.
func TestWebSocketOfAVanishedClientEndsWithATimeout(t *testing.T) {
	ended := make(chan error, 1)
	handler := func(w http.ResponseWriter, _ *http.Request) {
		nc, rw, err := http.NewResponseController(w).Hijack()
		if err != nil {
			t.Error(err)
			return
		}
		defer nc.Close()
		_, _ = io.WriteString(nc, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
		_, err = io.ReadAll(rw)
		ended <- err
	}

	withServer(t, handler, nil, func(u *frameClient) {
		u.silent = true
		u.head(1, false, ":method: CONNECT", ":protocol: websocket", ":scheme: https", ":authority: a", ":path: /ws")
		time.Sleep(5 * time.Minute)
	})
	if err := <-ended; !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the WebSocket ended with %v, want a timeout", err)
	}
}

func TestWebSocketDataStaysReadableAfterClientResetsStream(t *testing.T) {
	var got []byte
	handler := func(w http.ResponseWriter, _ *http.Request) {
		nc, rw, err := http.NewResponseController(w).Hijack()
		if err != nil {
			t.Error(err)
			return
		}
		defer nc.Close()
		_, _ = io.WriteString(nc, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
		time.Sleep(10 * time.Second)
		got, _ = io.ReadAll(rw)
	}
	withServer(t, handler, nil, func(u *frameClient) {
		u.head(1, false, ":method: CONNECT", ":protocol: websocket", ":scheme: https", ":authority: a", ":path: /ws")
		u.answer(1)
		testkit.OK(u.t, u.frames.WriteData(1, false, []byte("last words")))
		testkit.OK(u.t, u.frames.WriteRSTStream(1, http2.ErrCodeCancel))
		time.Sleep(11 * time.Second)
	})
	if string(got) != "last words" {
		t.Errorf("the server read %q, want the last words", got)
	}
}

func TestResponseWaitingForItsWindowDoesNotBlockOtherStreams(t *testing.T) {
	handler := func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/large" {
			_, _ = w.Write(make([]byte, 200<<10))
		}
	}
	withServer(t, handler, nil, func(u *frameClient) {
		u.head(1, true, ":method: GET", ":scheme: https", ":authority: a", ":path: /large")
		if a := u.answer(1); len(a.body) != 1<<16-1 || a.ended {
			t.Errorf("received %d bytes, want the connection's window of 65535", len(a.body))
		}
		u.head(3, true)
		if a := u.answer(3); !a.ended {
			t.Errorf("response to another request = %+v, want it complete", a)
		}
		testkit.OK(u.t, u.frames.WriteWindowUpdate(0, 200<<10))
		if a := u.answer(1); len(a.body) != 200<<10 || !a.ended {
			t.Errorf("after a window update: %d bytes, ended %v; want all 200 KiB", len(a.body), a.ended)
		}
	})
}

func TestUploadWindowReopensOnlyAsHandlerReads(t *testing.T) {
	handler := func(_ http.ResponseWriter, r *http.Request) {
		time.Sleep(time.Second)
		_, _ = io.Copy(io.Discard, r.Body)
	}
	withServer(t, handler, nil, func(u *frameClient) {
		synctest.Wait()
		begun := u.window(0)
		u.head(1, false, ":method: POST", ":scheme: https", ":authority: a", ":path: /")
		piece := make([]byte, 16<<10)
		const all = 256 << 10 / (16 << 10)
		for range all {
			testkit.OK(u.t, u.frames.WriteData(1, false, piece))
		}
		if a := u.answer(1); a.isReset || u.window(1) > 0 || u.window(0) != begun {
			t.Errorf("before anything was read: %+v, windows %d and %d, want no reset and no updates", a, u.window(1), u.window(0))
		}
		time.Sleep(time.Second)
		if u.answer(1); u.window(1) < 128<<10 || u.window(0) == begun {
			t.Errorf("after it was read: windows %d and %d, want both reopened", u.window(1), u.window(0))
		}
		for range 4 * all {
			testkit.OK(u.t, u.frames.WriteData(1, false, piece))
			synctest.Wait()
		}
		testkit.OK(u.t, u.frames.WriteData(1, true, nil))
		if a := u.answer(1); !a.ended || a.isReset {
			t.Errorf("response to the upload = %+v, want it complete", a)
		}
	})
	withPausing(t, nil, func(u *frameClient, _ *pausing) {
		u.head(1, false, ":method: POST", ":scheme: https", ":authority: a", ":path: /")
		for range 256<<10/(16<<10) + 1 {
			testkit.OK(u.t, u.frames.WriteData(1, false, make([]byte, 16<<10)))
		}
		if a := u.answer(1); a.reset != http2.ErrCodeFlowControl {
			t.Errorf("response to more data than the window allows = %+v, want FLOW_CONTROL_ERROR", a)
		}
	})
}

// Config.TakenBack is called for the cancellation, unless the response was already complete.
func TestCanceledRequestEndsAtOnce(t *testing.T) {
	var taken atomic.Int32
	withPausing(t, func(c *h2.Config) { c.TakenBack = func(net.Conn) { taken.Add(1) } }, func(u *frameClient, engine *pausing) {
		u.head(1, true)
		synctest.Wait()
		began := time.Now()
		testkit.OK(u.t, u.frames.WriteRSTStream(1, http2.ErrCodeCancel))
		<-engine.gone
		if synctest.Wait(); time.Since(began) != 0 || taken.Load() != 1 {
			t.Errorf("the canceled request ran for %v and was reported %d times, want 0s and once", time.Since(began), taken.Load())
		}
		close(engine.let)
		u.head(3, true)
		if a := u.answer(3); !a.ended {
			t.Errorf("response to the next request = %+v, want it complete", a)
		}
		testkit.OK(u.t, u.frames.WriteRSTStream(3, http2.ErrCodeCancel))
		if u.answer(3); taken.Load() != 1 || u.endedBy() >= 0 {
			t.Errorf("after canceling a completed request, %d cancellations are reported, want still 1 and the connection open",
				taken.Load())
		}
	})
}

func TestRequestCanceledDuringDelayNeverReachesHandler(t *testing.T) {
	var seen atomic.Int32
	handler := func(http.ResponseWriter, *http.Request) { seen.Add(1) }
	withServer(t, handler, func(c *h2.Config) { c.Delay = func(net.Conn) time.Duration { return time.Second } }, func(u *frameClient) {
		u.head(1, true)
		u.head(3, true)
		testkit.OK(u.t, u.frames.WriteRSTStream(1, http2.ErrCodeCancel))
		if synctest.Wait(); seen.Load() != 0 {
			t.Errorf("%d requests reached the handler during the delay, want none", seen.Load())
		}
		time.Sleep(time.Second)
		if a := u.answer(3); seen.Load() != 1 || !a.ended {
			t.Errorf("after the delay, %d requests were served, with the response %+v; want 1, complete", seen.Load(), a)
		}
	})
}

func TestStreamsBeyondTheLimitAreRefused(t *testing.T) {
	withPausing(t, nil, func(u *frameClient, engine *pausing) {
		for i := range uint32(100) {
			u.head(2*i+1, true)
		}
		u.head(201, true)
		if a := u.answer(201); a.reset != http2.ErrCodeRefusedStream {
			t.Errorf("response on stream 101 of 100 = %+v, want REFUSED_STREAM", a)
		}
		close(engine.let)
		u.answer(1)
		u.head(203, true)
		if a := u.answer(203); !a.ended {
			t.Errorf("response after the streams have ended = %+v, want it complete", a)
		}
	})
}

func TestGracefulShutdownCompletesRequestsInFlight(t *testing.T) {
	withPausing(t, nil, func(u *frameClient, engine *pausing) {
		u.head(1, true)
		synctest.Wait()
		u.server.GoAway()
		u.head(3, true)
		synctest.Sleep(3 * time.Second)
		if len(u.goAways) != 2 || u.goAways[0].LastStreamID != 1<<31-1 || u.goAways[1].LastStreamID != 3 {
			t.Errorf("GOAWAY frames = %+v, want one for all streams and then one up to stream 3", u.goAways)
		}
		u.head(5, true)
		close(engine.let)
		if a, b, c := u.answer(1), u.answer(3), u.answer(5); !a.ended || !b.ended || c.ended || c.isReset {
			t.Errorf("responses = %+v, %+v, %+v; want two complete, and the last request ignored", a, b, c)
		}
		time.Sleep(2 * time.Second)
		if u.endedBy() != 0 {
			t.Errorf("close code after the last response = %d, want 0 (closed without an error)", u.endedBy())
		}
	})
}

// A client that responds to pings stays connected until the idle timeout.
func TestSilentClientIsPingedAndThenDisconnected(t *testing.T) {
	for _, silent := range []bool{false, true} {
		withPausing(t, nil, func(u *frameClient, engine *pausing) {
			u.silent = silent
			u.head(1, true)
			time.Sleep(5 * time.Minute)
			if (u.endedBy() >= 0) != silent || u.pings == 0 {
				t.Errorf("silent %v: close code %d after %d pings, want pings, and a close only if silent", silent, u.endedBy(), u.pings)
			}
			if silent {
				return
			}
			close(engine.let)
			u.answer(1)
			time.Sleep(74 * time.Second)
			if u.endedBy() >= 0 {
				t.Error("the connection closed within 74 idle seconds, want it open for 75")
			}
			time.Sleep(5 * time.Second)
			if u.endedBy() != 0 {
				t.Errorf("close code after 79 idle seconds = %d, want 0 (closed without an error)", u.endedBy())
			}
		})
	}
}

func TestFloodOfUselessFramesEndsConnection(t *testing.T) {
	for name, send := range map[string]func(*frameClient) error{
		"pings":      func(u *frameClient) error { return u.frames.WritePing(false, [8]byte{}) },
		"settings":   func(u *frameClient) error { return u.frames.WriteSettings() },
		"priorities": func(u *frameClient) error { return u.frames.WritePriority(1, http2.PriorityParam{}) },
		"empty data": func(u *frameClient) error { return u.frames.WriteData(1, false, nil) },
	} {
		t.Run(name, func(t *testing.T) {
			withPausing(t, nil, func(u *frameClient, _ *pausing) {
				u.head(1, false, ":method: POST", ":scheme: https", ":authority: a", ":path: /")
				var err error
				for n := 0; n < 10_000 && err == nil; n++ {
					err = send(u)
				}
				if u.endedBy() != int(http2.ErrCodeEnhanceYourCalm) {
					t.Errorf("the connection ended with code %d, %v; want ENHANCE_YOUR_CALM", u.endedBy(), err)
				}
			})
		})
	}
}

// A response with connection-based authentication must not be sent over a multiplexed connection.
func TestNTLMResponseMakesClientUseHTTP1(t *testing.T) {
	handler := func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("WWW-Authenticate", "NTLM")
		w.WriteHeader(http.StatusUnauthorized)
	}
	over := func(r *http1.Response) bool { return r.Status == http.StatusUnauthorized }
	withServer(t, handler, func(c *h2.Config) { c.OverHTTP1 = over }, func(u *frameClient) {
		u.head(1, true)
		if a := u.answer(1); len(a.heads) > 0 || a.reset != http2.ErrCodeHTTP11Required {
			t.Errorf("response = %+v, want only HTTP_1_1_REQUIRED", a)
		}
	})
}

func TestCanceledResponseReturnsItsUnusedWindow(t *testing.T) {
	handler := func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(make([]byte, 200<<10)) }
	withServer(t, handler, nil, func(u *frameClient) {
		synctest.Wait()
		resume := u.pause()
		u.head(1, true)
		synctest.Wait() // Wait until the server is blocked writing the response to the paused client.
		testkit.OK(u.t, u.frames.WriteRSTStream(1, http2.ErrCodeCancel))
		synctest.Wait()
		resume()
		first := len(u.answer(1).body)
		u.head(3, true)
		if second := len(u.answer(3).body); first+second != 1<<16-1 {
			t.Errorf("received %d and %d bytes, want the window of 65535 together", first, second)
		}
	})
}

// Frames sent before the client saw the GOAWAY are ignored, including trailers, and earlier requests continue.
func TestTrailersAfterGoAwayAreIgnored(t *testing.T) {
	withPausing(t, nil, func(u *frameClient, engine *pausing) {
		u.head(1, true)
		synctest.Wait()
		u.server.GoAway()
		time.Sleep(2 * time.Second)
		u.head(3, false, ":method: POST", ":scheme: https", ":authority: a", ":path: /")
		u.trailers(3, "x-sum: 7")
		synctest.Wait()
		close(engine.let)
		if a := u.answer(1); !a.ended {
			t.Errorf("response to the earlier request = %+v with close code %d, want it complete", a, u.endedBy())
		}
	})
}

func TestIdleTimeoutAppliesEvenIfClientOmitsEndStream(t *testing.T) {
	withServer(t, echo, nil, func(u *frameClient) {
		u.head(1, false, ":method: POST", ":scheme: https", ":authority: a", ":path: /", "content-length: 2")
		testkit.OK(u.t, u.frames.WriteData(1, false, []byte("ok")))
		if a := u.answer(1); !a.ended {
			t.Fatalf("response = %+v, want it complete", a)
		}
		time.Sleep(80 * time.Second)
		if u.endedBy() != 0 {
			t.Errorf("close code after 80 idle seconds = %d, want 0 (closed without an error)", u.endedBy())
		}
	})
}

// An interrupted gRPC call ends with a status that clients retry. A gRPC-Web call is reset instead, because browsers cannot see
// trailers.
func TestInterruptedGRPCCallEndsAsUnavailable(t *testing.T) {
	handler := func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", cmp.Or(r.Header.Get("Content-Type"), "application/grpc"))
		_, _ = io.WriteString(w, "message")
		_ = http.NewResponseController(w).Flush()
		panic(http.ErrAbortHandler)
	}
	withServer(t, handler, nil, func(u *frameClient) {
		u.head(1, false, ":method: POST", ":scheme: https", ":authority: a", ":path: /Talk", "content-type: application/grpc+proto")
		if a := u.answer(1); string(a.body) != "message" || !a.ended || a.field("grpc-status") != "14" || a.reset != http2.ErrCodeNo {
			t.Errorf("interrupted call with an open request = %+v, want the message, grpc-status 14 and NO_ERROR", a)
		}
		u.head(3, true)
		if a := u.answer(3); a.field("grpc-status") != "14" {
			t.Errorf("interrupted call = %+v, want grpc-status 14", a)
		}
		u.head(5, true, ":method: POST", ":scheme: https", ":authority: a", ":path: /Talk", "content-type: application/grpc-web+proto")
		if a := u.answer(5); a.ended || a.reset != http2.ErrCodeInternal {
			t.Errorf("interrupted gRPC-Web call = %+v, want INTERNAL_ERROR", a)
		}
	})
}

// A client takes any 2xx to mean that its WebSocket is open (RFC 8441 5), so it would parse an ordinary page as frames.
func TestOrdinaryResponseToWebSocketHandshakeBecomes502(t *testing.T) {
	withServer(t, echo, nil, func(u *frameClient) {
		u.head(1, false, ":method: CONNECT", ":protocol: websocket", ":scheme: https", ":authority: a", ":path: /",
			"sec-websocket-version: 13")
		if a := u.answer(1); a.field(":status") != "502" {
			t.Errorf("response = %+v, want 502", a)
		}
	})
}

func TestStalledUploadsDoNotExhaustConnectionWindow(t *testing.T) {
	handler := func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/stalls" {
			<-r.Context().Done()
			return
		}
		echo(w, r)
	}
	withServer(t, handler, nil, func(u *frameClient) {
		piece, sent := make([]byte, 16<<10), 0
		for stream := uint32(1); stream <= 7; stream += 2 {
			u.head(stream, false, ":method: POST", ":scheme: https", ":authority: a", ":path: /stalls")
			for range 14 { // 14 pieces fit the stream's window of 16, and the four streams fill most of the connection's 64.
				testkit.OK(u.t, u.frames.WriteData(stream, false, piece))
				sent += len(piece)
			}
		}
		u.head(9, false, ":method: POST", ":scheme: https", ":authority: a", ":path: /")
		for n := range 64 {
			if synctest.Wait(); 1<<16-1+u.window(0)-sent < len(piece) {
				t.Fatalf("the window is closed after %d pieces that were read, want it reopened", n)
			}
			testkit.OK(u.t, u.frames.WriteData(9, false, piece))
			sent += len(piece)
		}
	})
}

// A busy gRPC client is not a flood, although it sends a ping per response to measure bandwidth and may end each body with an empty
// frame.
func TestBusyGRPCClientIsNotRateLimited(t *testing.T) {
	withServer(t, echo, nil, func(u *frameClient) {
		for i := range uint32(3000) {
			u.head(2*i+1, false, ":method: POST", ":scheme: https", ":authority: a", ":path: /")
			testkit.OK(u.t, u.frames.WriteData(2*i+1, true, nil))
			testkit.OK(u.t, u.frames.WritePing(false, [8]byte{}))
			if a := u.answer(2*i + 1); !a.ended {
				t.Fatalf("request %d: %+v with close code %d, want a complete response", i, a, u.endedBy())
			}
		}
	})
}

func TestCancellationAfterResponseFreesTheStream(t *testing.T) {
	withServer(t, echo, func(c *h2.Config) {
		start := c.Start
		c.Start = func(x *h2.Conn) h2.Exchange { start(x); return tooLate{} }
	}, func(u *frameClient) {
		for i := range uint32(101) {
			synctest.Wait()
			resume := u.pause()
			testkit.OK(u.t, u.frames.WritePing(false, [8]byte{})) // The paused client reads only the reply to this ping.
			u.head(2*i+1, false, ":method: POST", ":scheme: https", ":authority: a", ":path: /", "content-length: 0")
			synctest.Wait() // Wait until the server is blocked writing the response to the paused client.
			testkit.OK(u.t, u.frames.WriteRSTStream(2*i+1, http2.ErrCodeCancel))
			synctest.Wait()
			resume()
			if a := u.answer(2*i + 1); !a.ended {
				t.Fatalf("request %d: %+v, want a complete response", i, a)
			}
		}
	})
}

// tooLate ignores cancellations, as if they arrived after the request had finished.
type tooLate struct{}

func (tooLate) Gone() {}

// The server's SETTINGS must come first (RFC 9113 3.4), even before a GOAWAY to a client that has sent nothing.
func TestServerSendsSettingsBeforeAnyOtherFrame(t *testing.T) {
	withServer(t, echo, nil, func(u *frameClient) {
		far, near := net.Pipe()
		defer near.Close()
		u.server.Serve(far)
		u.server.GoAway()
		f, err := http2.NewFramer(nil, near).ReadFrame()
		if _, ok := f.(*http2.SettingsFrame); !ok {
			t.Errorf("the first frame is %v, %v; want SETTINGS", f, err)
		}
	})
}
