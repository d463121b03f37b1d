package serve

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/transport/memnet"
)

// testServer is a server with helpers for connecting to it, in fake time.
type testServer struct {
	t              *testing.T
	s              *Server
	server, client *memnet.Host
	done           chan error
	log            bytes.Buffer
}

func withHandler(t *testing.T, h http.HandlerFunc, f func(w *testServer)) {
	t.Helper()
	withAnswer(t, Handler(h), f)
}

func withAnswer(t *testing.T, answer func(*Conn, *http1.Request), f func(w *testServer)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New()
		w := &testServer{t: t, server: n.Host("server", "10.0.0.1"), client: n.Host("client", "10.0.0.2"), done: make(chan error, 1)}
		cfg := Config{Buffers: http1.NewBuffers(http1.Limits{}), Log: zerolog.New(&w.log)}
		w.s = New(answer, cfg)
		l, err := w.server.Listen(t.Context(), "tcp", ":80")
		testkit.OK(t, err)
		go func() { w.done <- w.s.Serve(l) }()
		f(w)
		w.s.Close()
		w.s.Wait()
		if err := <-w.done; !errors.Is(err, ErrClosed) {
			t.Errorf("Serve returned %v, want ErrClosed", err)
		}
		if n := w.s.Open(); n != 0 {
			t.Errorf("%d connections outlive the server, want none", n)
		}
	})
}

func (w *testServer) dial() net.Conn {
	w.t.Helper()
	c, err := w.client.DialContext(context.Background(), "tcp", "10.0.0.1:80")
	testkit.OK(w.t, err)
	return c
}

// say sends a request and returns everything received within a minute, and whether the server closed the connection.
func (w *testServer) say(request string) (answer string, closed bool) {
	w.t.Helper()
	c := w.dial()
	defer c.Close()
	return w.sayOn(c, request)
}

func (w *testServer) sayOn(c net.Conn, request string) (answer string, closed bool) {
	w.t.Helper()
	_, _ = io.WriteString(c, request) // The server may respond before everything is sent.
	_ = c.SetReadDeadline(time.Now().Add(time.Minute))
	b, err := io.ReadAll(c)
	var ne net.Error
	return undate(string(b)), !errors.As(err, &ne) || !ne.Timeout()
}

// undate removes the Date headers from responses.
func undate(s string) string {
	for {
		i := strings.Index(s, "Date: ")
		if i < 0 {
			return s
		}
		s = s[:i] + s[i+strings.Index(s[i:], "\r\n")+2:]
	}
}

const get = "GET / HTTP/1.1\r\nHost: a\r\n\r\n"

func TestHandlerOutputIsFramedCorrectly(t *testing.T) {
	h := func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/length":
			w.Header().Set("Content-Length", "5")
			_, _ = io.WriteString(w, "hello")
		case "/short":
			w.Header().Set("Content-Length", "50")
			_, _ = io.WriteString(w, "hello")
		case "/long":
			w.Header().Set("Content-Length", "3")
			if _, err := io.WriteString(w, "hello"); !errors.Is(err, http.ErrContentLength) {
				t.Errorf("Write beyond Content-Length = %v, want ErrContentLength", err)
			}
			_, _ = io.WriteString(w, "hel")
		case "/flushed":
			_, _ = io.WriteString(w, "hel")
			_ = http.NewResponseController(w).Flush()
			_, _ = io.WriteString(w, "lo")
			w.Header().Set(http.TrailerPrefix+"X-End", "yes")
		case "/large":
			_, _ = w.Write(bytes.Repeat([]byte("x"), holdBack))
		case "/nothing":
			w.WriteHeader(204)
			if _, err := io.WriteString(w, "x"); !errors.Is(err, http.ErrBodyNotAllowed) {
				t.Errorf("Write after 204 = %v, want ErrBodyNotAllowed", err)
			}
		case "/early":
			w.Header().Set("Link", "</a>")
			w.WriteHeader(103)
			w.Header().Del("Link")
			w.WriteHeader(200)
		case "/close":
			w.Header().Set("Connection", "close")
		case "/bad":
			w.Header()["X-Bad"] = []string{"a\r\nb"}
			w.Header()["Bad Name"] = []string{"a"}
		case "/abort":
			_, _ = io.WriteString(w, "hel")
			panic(http.ErrAbortHandler)
		case "/panic":
			panic("a fault")
		case "/echo":
			b, err := io.ReadAll(r.Body)
			fmt.Fprintf(w, "%s %s %d %v %s %v", r.Method, b, r.ContentLength, r.TransferEncoding, r.Trailer["X-T"], err)
		default:
			fmt.Fprintf(w, "%s %s %s", r.Proto, r.Host, r.URL)
		}
	}
	withHandler(t, h, func(w *testServer) {
		for _, c := range []struct {
			name, request, answer string
			closed                bool
		}{
			{"plain", get, "HTTP/1.1 200 OK\r\nContent-Length: 12\r\n\r\nHTTP/1.1 a /", false},
			{"two at once", get + "GET /2?q HTTP/1.1\r\nHost: b\r\n\r\n",
				"HTTP/1.1 200 OK\r\nContent-Length: 12\r\n\r\nHTTP/1.1 a /HTTP/1.1 200 OK\r\nContent-Length: 15\r\n\r\nHTTP/1.1 b /2?q", false},
			{"close", "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n" + get,
				"HTTP/1.1 200 OK\r\nContent-Length: 12\r\nConnection: close\r\n\r\nHTTP/1.1 a /", true},
			{"closed by the handler", "GET /close HTTP/1.1\r\nHost: a\r\n\r\n" + get,
				"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n", true},
			{"HTTP/1.0", "GET / HTTP/1.0\r\n\r\n" + get,
				"HTTP/1.1 200 OK\r\nContent-Length: 11\r\nConnection: close\r\n\r\nHTTP/1.0  /", true},
			{"HTTP/1.0 that stays", "GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n" + get,
				"HTTP/1.1 200 OK\r\nContent-Length: 11\r\nConnection: keep-alive\r\n\r\nHTTP/1.0  /HTTP/1.1 200 OK\r\nContent-Length: 12\r\n\r\nHTTP/1.1 a /", false},
			{"HTTP/1.0, flushed", "GET /flushed HTTP/1.0\r\nConnection: keep-alive\r\n\r\n", "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\nhello", true},
			{"length", "GET /length HTTP/1.1\r\nHost: a\r\n\r\n", "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello", false},
			{"HEAD", "HEAD /length HTTP/1.1\r\nHost: a\r\n\r\n" + "HEAD / HTTP/1.1\r\nHost: a\r\n\r\n",
				"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nHTTP/1.1 200 OK\r\n\r\n", false},
			{"too short", "GET /short HTTP/1.1\r\nHost: a\r\n\r\n", "HTTP/1.1 200 OK\r\nContent-Length: 50\r\n\r\nhello", true},
			{"too long", "GET /long HTTP/1.1\r\nHost: a\r\n\r\n", "HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nhel", false},
			{"flushed", "GET /flushed HTTP/1.1\r\nHost: a\r\n\r\n",
				"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nhel\r\n2\r\nlo\r\n0\r\nX-End: yes\r\n\r\n", false},
			{"large", "GET /large HTTP/1.1\r\nHost: a\r\n\r\n",
				"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1000\r\n" + strings.Repeat("x", holdBack) + "\r\n0\r\n\r\n", false},
			{"no content", "GET /nothing HTTP/1.1\r\nHost: a\r\n\r\n", "HTTP/1.1 204 No Content\r\n\r\n", false},
			{"early hints", "GET /early HTTP/1.1\r\nHost: a\r\n\r\n",
				"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n", false},
			{"early hints, HTTP/1.0", "GET /early HTTP/1.0\r\n\r\n",
				"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n", true},
			{"fields that cannot be written", "GET /bad HTTP/1.1\r\nHost: a\r\n\r\n", "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n", false},
			{"aborted", "GET /abort HTTP/1.1\r\nHost: a\r\n\r\n",
				"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nConnection: close\r\n\r\n3\r\nhel\r\n", true},
			{"panic", "GET /panic HTTP/1.1\r\nHost: a\r\n\r\n", "", true},
			{"sized body", "POST /echo HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\nabc" + get,
				"HTTP/1.1 200 OK\r\nContent-Length: 22\r\n\r\nPOST abc 3 [] [] <nil>HTTP/1.1 200 OK\r\nContent-Length: 12\r\n\r\nHTTP/1.1 a /", false},
			{"chunked body", "POST /echo HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\nX-T: 1\r\n\r\n" + get,
				"HTTP/1.1 200 OK\r\nContent-Length: 31\r\n\r\nPOST abc -1 [chunked] [1] <nil>HTTP/1.1 200 OK\r\nContent-Length: 12\r\n\r\nHTTP/1.1 a /", false},
			{"chunked body, broken", "POST /echo HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\nx\r\n" + get,
				"HTTP/1.1 200 OK\r\nContent-Length: 72\r\n\r\nPOST  -1 [chunked] [] missing chunk size at byte 0", true},
			{"body that waits", "POST /echo HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\nExpect: 100-continue\r\n\r\nabc",
				"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 22\r\n\r\nPOST abc 3 [] [] <nil>", false},
			{"body that waits in vain", "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\nExpect: 100-continue\r\n\r\n",
				"HTTP/1.1 200 OK\r\nContent-Length: 12\r\nConnection: close\r\n\r\nHTTP/1.1 a /", true},
			{"body that nobody reads", "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\nabc" + get,
				"HTTP/1.1 200 OK\r\nContent-Length: 12\r\n\r\nHTTP/1.1 a /HTTP/1.1 200 OK\r\nContent-Length: 12\r\n\r\nHTTP/1.1 a /", false},
			{"large body that nobody reads", "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1000000\r\n\r\nabc",
				"HTTP/1.1 200 OK\r\nContent-Length: 12\r\nConnection: close\r\n\r\nHTTP/1.1 a /", true},
			{"bare LF", "GET / HTTP/1.1\nHost: a\r\n\r\n" + get,
				"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: 27\r\nConnection: close\r\n\r\nbare LF in a request line\n", true},
		} {
			answer, closed := w.say(c.request)
			if c.name == "chunked body, broken" { // Skip the headers, whose Content-Length depends on the error text.
				answer, c.answer = answer[strings.Index(answer, "\r\n\r\n"):], c.answer[strings.Index(c.answer, "\r\n\r\n"):]
			}
			if c.name == "bare LF" {
				answer, _, _ = strings.Cut(answer, "\r\n")
				c.answer, _, _ = strings.Cut(c.answer, "\r\n")
			}
			if answer != c.answer || closed != c.closed {
				t.Errorf("%s: closed %v, want %v\n%s", c.name, closed, c.closed, cmp.Diff(c.answer, answer))
			}
		}
		if log := w.log.String(); !strings.Contains(log, "a fault") || strings.Contains(log, "abort Handler") {
			t.Errorf("the log is %s, want the panic but not the abort", log)
		}
	})
}

// Timeouts are accurate to within a second.
func TestIdleAndHeaderTimeoutsCloseTheConnection(t *testing.T) {
	withHandler(t, func(http.ResponseWriter, *http.Request) {}, func(w *testServer) {
		for _, c := range []struct {
			name, sent string
			status     string // "" for none
			least      time.Duration
		}{
			{"nothing", "", "", 75 * time.Second},
			{"half a head", "GET / HT", "408", 5 * time.Second},
			{"half a head after a request", get + "GET /", "408", 5 * time.Second},
			{"a request", get, "", 75 * time.Second},
		} {
			conn := w.dial()
			_ = conn.SetDeadline(time.Now().Add(10 * time.Minute))
			began := time.Now()
			_, _ = io.WriteString(conn, c.sent)
			b, err := io.ReadAll(conn)
			took := time.Since(began)
			_ = conn.Close()
			last := string(b[max(bytes.LastIndex(b, []byte("HTTP/1.1 ")), 0):])
			wrongStatus := c.status != "" && !strings.HasPrefix(last, "HTTP/1.1 "+c.status)
			if err != nil || took < c.least || took > c.least+lingerTime+3*Tick || wrongStatus {
				t.Errorf("%s: closed with %q after %s, %v; want status %q after %s", c.name, last, took, err, c.status, c.least)
			}
		}
		// Sending the headers slowly does not extend their timeout.
		conn := w.dial()
		defer conn.Close()
		began := time.Now()
		for err := error(nil); err == nil && time.Since(began) < time.Minute; {
			time.Sleep(100 * time.Millisecond)
			_, err = io.WriteString(conn, "G")
		}
		if took := time.Since(began); took > 8*time.Second {
			t.Errorf("a slow head held its connection for %s, want at most 8s", took)
		}
	})
}

// A Handler learns of a disconnect within 1.5 seconds, whether or not it has read the body. A client that stays connected is
// unaffected, and data that it sends meanwhile is not lost.
func TestClientDisconnectCancelsTheRequest(t *testing.T) {
	var heard chan time.Duration // must be created inside the synctest bubble
	h := func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/wait" {
			_, _ = io.WriteString(w, "next")
			return
		}
		_, _ = io.Copy(io.Discard, r.Body)
		began := time.Now()
		select {
		case <-r.Context().Done():
			heard <- time.Since(began)
		case <-time.After(10 * time.Second):
			_, _ = io.WriteString(w, "served")
		}
	}
	withHandler(t, h, func(w *testServer) {
		heard = make(chan time.Duration, 1)
		for name, request := range map[string]string{
			"no body": "GET /wait HTTP/1.1\r\nHost: a\r\n\r\n",
			"sized":   "POST /wait HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nok",
			"chunked": "POST /wait HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
		} {
			c := w.dial()
			_, _ = io.WriteString(c, request)
			synctest.Wait()
			_ = c.Close()
			select {
			case took := <-heard:
				if took > 3*Tick {
					t.Errorf("%s: the request was canceled after %s, want at most %s", name, took, 3*Tick)
				}
			case <-time.After(5 * time.Second):
				t.Errorf("%s: the request is still running after 5s, want it canceled", name)
				time.Sleep(10 * time.Second)
			}
			c = w.dial()
			_, _ = io.WriteString(c, request)
			time.Sleep(5 * time.Second) // By now the server is watching the connection for a disconnect.
			answer, closed := w.sayOn(c, get)
			if closed || !strings.Contains(answer, "served") || !strings.HasSuffix(answer, "next") {
				t.Errorf("%s: a client that stayed: %q, closed %v, want both responses on an open connection", name, answer, closed)
			}
			_ = c.Close()
		}
	})
}

func TestShutdownClosesIdleConnectionsAndAwaitsRequests(t *testing.T) {
	var finish chan struct{} // must be created inside the synctest bubble
	h := func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/wait" {
			<-finish
		}
	}
	withHandler(t, h, func(w *testServer) {
		finish = make(chan struct{})
		idle, used, half, busy := w.dial(), w.dial(), w.dial(), w.dial()
		_, _ = io.WriteString(used, get)
		_, _ = io.WriteString(half, "GET /")
		_, _ = io.WriteString(busy, "GET /wait HTTP/1.1\r\nHost: a\r\n\r\n")
		synctest.Wait()
		w.s.LastAnswers()
		if answer, closed := w.say(get); !closed || !strings.Contains(answer, "Connection: close") {
			t.Errorf("after LastAnswers: %q, closed %v, want Connection: close", answer, closed)
		}
		short, cancel := context.WithTimeout(w.t.Context(), 2*firstRequestWithin)
		defer cancel()
		if err := w.s.Shutdown(short); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Shutdown during a request = %v, want DeadlineExceeded", err)
		}
		for _, c := range []net.Conn{idle, used} {
			_ = c.SetReadDeadline(time.Now().Add(time.Second))
			if b, err := io.ReadAll(c); err != nil || c == idle && len(b) > 0 {
				t.Errorf("an idle connection: %q, %v, want it closed without more data", b, err)
			}
		}
		done := make(chan error, 1)
		go func() { done <- w.s.Shutdown(w.t.Context()) }()
		synctest.Wait()
		if answer, closed := w.sayOn(half, " HTTP/1.1\r\nHost: a\r\n\r\n"); !closed || !strings.Contains(answer, "200 OK") {
			t.Errorf("a request whose head had begun: %q, closed %v, want 200 and a close", answer, closed)
		}
		close(finish)
		if answer, closed := w.sayOn(busy, ""); !closed || !strings.Contains(answer, "200 OK") {
			t.Errorf("a request under way: %q, closed %v, want 200 and a close", answer, closed)
		}
		if err := <-done; err != nil {
			t.Errorf("Shutdown after the last request = %v, want nil", err)
		}
	})
}

// Only connections that are between two requests get Server.Farewell. On other connections, the message would falsely claim that a
// request was not processed.
func TestShutdownMessageGoesOnlyToIdleConnections(t *testing.T) {
	const farewell = "HTTP/1.1 503 Stopping\r\n\r\n"
	h := func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/" {
			time.Sleep(100 * time.Millisecond)
		}
		if r.URL.Path == "/abort" {
			panic(http.ErrAbortHandler)
		}
	}
	withHandler(t, h, func(w *testServer) {
		w.s.Farewell = farewell
		cases := []struct {
			name, request string
			want          bool
			conn          net.Conn
		}{
			{"new", "", true, w.dial()},
			{"used", get, true, w.dial()},
			{"busy", "GET /wait HTTP/1.1\r\nHost: a\r\n\r\n", false, w.dial()},
			{"aborted", "GET /abort HTTP/1.1\r\nHost: a\r\n\r\n", false, w.dial()},
		}
		for _, c := range cases {
			_, _ = io.WriteString(c.conn, c.request)
		}
		synctest.Wait()
		if err := w.s.Shutdown(w.t.Context()); err != nil {
			t.Error(err)
		}
		for _, c := range cases {
			if got, _ := io.ReadAll(c.conn); strings.HasSuffix(string(got), farewell) != c.want {
				t.Errorf("the %s connection got %q, want the farewell: %v", c.name, got, c.want)
			}
		}
		if got, _ := w.say(get); got != farewell {
			t.Errorf("a connection after Shutdown got %q, want the farewell", got)
		}
	})
}

func TestCloseCancelsRunningHandlers(t *testing.T) {
	var ended chan struct{} // must be created inside the synctest bubble
	withHandler(t, func(_ http.ResponseWriter, r *http.Request) {
		<-r.Context().Done()
		close(ended)
	}, func(w *testServer) {
		ended = make(chan struct{})
		c := w.dial()
		_, _ = io.WriteString(c, get)
		synctest.Wait()
		w.s.Close()
		<-ended
		if b, err := io.ReadAll(c); err == nil && len(b) > 0 {
			t.Errorf("the client received %q after Close, want nothing", b)
		}
	})
}

func TestHijackedConnectionKeepsBufferedBytesAndHasNoTimeouts(t *testing.T) {
	withHandler(t, func(w http.ResponseWriter, r *http.Request) {
		nc, rw, err := http.NewResponseController(w).Hijack()
		if err != nil {
			t.Error(err)
			return
		}
		defer nc.Close()
		early, _ := rw.Peek(rw.Reader.Buffered())
		fmt.Fprintf(nc, "early %q;", early)
		if _, err := io.WriteString(w, "x"); !errors.Is(err, http.ErrHijacked) {
			t.Errorf("Write after Hijack = %v, want ErrHijacked", err)
		}
		time.Sleep(10 * time.Minute) // The server's timeouts no longer apply.
		line, err := rw.ReadString('\n')
		fmt.Fprintf(nc, "%q %v", line, err)
	}, func(w *testServer) {
		c := w.dial()
		defer c.Close()
		_, _ = io.WriteString(c, get+"first")
		time.Sleep(time.Minute)
		if n := w.s.Open(); n != 0 {
			t.Errorf("Open after Hijack = %d, want 0", n)
		}
		_, _ = io.WriteString(c, " second\n")
		b, err := io.ReadAll(bufio.NewReader(c))
		if want := `early "first";"first second\n" <nil>`; string(b) != want || err != nil {
			t.Errorf("the client received %s, %v; want %s", b, err, want)
		}
	})
}

// A request that Answer serves directly never reaches a Handler, and one that it delegates arrives intact.
func TestAnswerCallbackCanRespondDelegateOrAbort(t *testing.T) {
	var cut cutter // must be created inside the synctest bubble
	h := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		b, _ := io.ReadAll(r.Body)
		fmt.Fprintf(w, "whole %s %s", r.URL.Path, b)
	})
	answer := func(c *Conn, q *http1.Request) {
		switch string(q.Path) {
		case "/itself":
			b := http1.AppendLength([]byte("HTTP/1.1 200 OK\r\n"), 2)
			_, _ = c.Direct().Write(append(b, "\r\nok"...))
		case "/body":
			b, _ := c.Reader().ReadBody()
			c.GiveBody(append([]byte(nil), b...))
			c.Handle(q, h)
		case "/cut":
			c.Cut()
		case "/wait":
			c.Attach(cut)
			c.Await(Ticks(2 * time.Second))
			<-cut
			if c.Detach(0) {
				t.Error("Detach of an aborted request = true, want false")
			}
		default:
			c.Handle(q, h)
		}
	}
	withAnswer(t, answer, func(w *testServer) {
		cut = make(cutter, 1)
		for _, c := range []struct {
			request, answer string
			closed          bool
		}{
			{"GET /itself HTTP/1.1\r\nHost: a\r\n\r\nGET /x HTTP/1.1\r\nHost: a\r\n\r\n", "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nokHTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nwhole /x ", false},
			{"POST /body HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\nabc" + get, "HTTP/1.1 200 OK\r\nContent-Length: 15\r\n\r\nwhole /body abcHTTP/1.1 200 OK\r\nContent-Length: 8\r\n\r\nwhole / ", false},
			{"GET /cut HTTP/1.1\r\nHost: a\r\n\r\n", "", true},
			{"GET /wait HTTP/1.1\r\nHost: a\r\n\r\n", "", true},
		} {
			if answer, closed := w.say(c.request); answer != c.answer || closed != c.closed {
				t.Errorf("%q: closed %v, want %v\n%s", c.request, closed, c.closed, cmp.Diff(c.answer, answer))
			}
		}
		// The attached Cutter is also cut if the client disconnects, long before the timeout.
		c := w.dial()
		_, _ = io.WriteString(c, "GET /wait HTTP/1.1\r\nHost: a\r\n\r\n")
		synctest.Wait()
		began := time.Now()
		_ = c.Close()
		for w.s.Open() > 0 {
			time.Sleep(Tick / 5)
		}
		if took := time.Since(began); took > 3*Tick {
			t.Errorf("the request was aborted %s after the disconnect, want at most %s", took, 3*Tick)
		}
	})
}

type cutter chan struct{}

func (c cutter) Cut() { c <- struct{}{} }
