package clustertest

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/engine"
)

// fakeEngine is the engine of one node. It misbehaves on demand, and reports the requests that it receives.
//
//	/            the request's headers as JSON (see echo), as for any unlisted path
//	/slow?ms=N   the same after N ms
//	/issue/KEY   the same at once, with a client key
//	/stall?ms=N  half a response, a pause of N ms, and the rest
//	/cut         half a response, and then closes the connection
//	/vanish      closes the connection
//	/ntlm        401 unless the request repeats the challenge of its connection
//	/ws          a WebSocket that echoes
//	/health      for probes
type fakeEngine struct {
	t    *testing.T
	node *Node

	server *http.Server // nil while it is down
	served chan error

	probes      atomic.Int64
	probeTime   atomic.Int64 // how long a probe takes, nanoseconds
	failProbes  atomic.Int64 // how many of the next probes get status 500
	lastFailure atomic.Int64 // when a probe last failed, in Unix nanoseconds

	acceptsAgain atomic.Int64 // until when it leaves new connections in its queue, in Unix nanoseconds

	hangsUntil atomic.Int64 // until when it responds to no probe, request or message, in Unix nanoseconds
	delay      atomic.Int64 // how much longer each probe and request takes, in nanoseconds

	rejectsEarly  atomic.Bool // unknown paths get their 404 even while it hangs
	dropsRequests atomic.Bool // only probes get a response

	failWith atomic.Int64 // if nonzero, the status code of every echo response

	scriptTime atomic.Int64 // how long a message to Streamlit's WebSocket takes, in nanoseconds
	closesWith atomic.Int64 // if nonzero, the code with which /ws closes after its first message

	reloads    atomic.Int64                     // the number of completed reloads
	reloadTime atomic.Int64                     // how long a reload takes, in nanoseconds
	write      func(engine.ReloadRequest) error // if set, runs at the end of each reload
	mu         sync.Mutex
	running    int // the number of reloads in progress
	peak       int // peak number of concurrent reloads
}

// echo is a fakeEngine's response.
type echo struct {
	Node   string      `json:"node"`
	Header http.Header `json:"header"` // the headers of the request that the engine received
}

// newFakeEngine creates an engine for a node that has not been started.
func newFakeEngine(t *testing.T, n *Node) *fakeEngine {
	t.Helper()
	e := &fakeEngine{t: t, node: n}
	n.Config.Engines = []string{"fake=http://" + e.addr()}
	n.Config.Engine.Health = "/health"
	e.up()
	t.Cleanup(e.down)
	return e
}

func (e *fakeEngine) addr() string { return e.node.Host.IP() + ":9000" }

// up opens the engine's port.
func (e *fakeEngine) up() {
	ln, err := e.node.Host.Listen(e.t.Context(), "tcp", e.addr())
	if err != nil {
		e.t.Errorf("open the engine of %s: %v", e.node.Name, err)
		return
	}
	server, served := &http.Server{Handler: e.handler()}, make(chan error, 1)
	e.server, e.served = server, served
	go func() { served <- server.Serve(pausingListener{ln, e}) }()
}

// pausingListener accepts no connection before the engine's acceptsAgain.
type pausingListener struct {
	net.Listener
	engine *fakeEngine
}

func (l pausingListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if until := l.engine.acceptsAgain.Load(); until != 0 {
		time.Sleep(time.Until(time.Unix(0, until)))
	}
	return c, err
}

// down closes the port and cuts every connection: dials are refused.
func (e *fakeEngine) down() {
	if e.server == nil {
		return
	}
	if err := errors.Join(e.server.Close(), <-e.served); !errors.Is(err, http.ErrServerClosed) {
		e.t.Errorf("close the engine of %s: %v", e.node.Name, err)
	}
	e.server = nil
}

func (e *fakeEngine) handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("/", e.echo)
	mux.HandleFunc("/redirect", func(w http.ResponseWriter, _ *http.Request) {
		http.SetCookie(w, &http.Cookie{Name: "theirs", Value: "1"})
		w.Header().Set("Location", "http://"+e.addr()+"/there")
		w.WriteHeader(http.StatusFound)
	})
	mux.Handle("/start", http.RedirectHandler("/", http.StatusFound))
	mux.HandleFunc("/issue/{key}", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set(issuedKeyHeader, r.PathValue("key"))
		e.echo(w, r)
	})
	mux.HandleFunc("/slow", func(w http.ResponseWriter, r *http.Request) {
		pause(r.Context(), requestedPause(r))
		e.echo(w, r)
	})
	mux.HandleFunc("/stall", func(w http.ResponseWriter, r *http.Request) {
		writeHalf(w)
		pause(r.Context(), requestedPause(r))
		_, _ = io.WriteString(w, "second") // ignore the error, because the door may have closed the connection
	})
	mux.HandleFunc("/cut", func(w http.ResponseWriter, _ *http.Request) {
		writeHalf(w)
		panic(http.ErrAbortHandler)
	})
	mux.HandleFunc("/vanish", func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
	mux.HandleFunc("/stats", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "busy 3\n") })
	mux.HandleFunc("/ntlm", func(w http.ResponseWriter, r *http.Request) {
		if challenge := "NTLM " + e.node.Name + r.RemoteAddr; r.Header.Get("Authorization") != challenge {
			w.Header().Set("WWW-Authenticate", challenge)
			w.WriteHeader(http.StatusUnauthorized)
		}
	})
	mux.HandleFunc("/ws", e.websocket)
	mux.HandleFunc("/_stcore/stream", e.streamlit)
	mux.HandleFunc("/health", e.health)
	mux.HandleFunc("/.well-known/", http.NotFound)
	mux.HandleFunc("POST /.well-known/usher/reload", e.reload)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if e.dropsRequests.Load() && r.URL.Path != "/health" {
			panic(http.ErrAbortHandler)
		}
		if delay := e.delay.Load(); delay > 0 {
			pause(r.Context(), time.Duration(delay))
		}
		if !e.rejectsEarly.Load() || !strings.HasPrefix(r.URL.Path, "/.well-known/") {
			e.hang(r.Context())
		}
		mux.ServeHTTP(w, r)
	})
}

// hangFor makes the engine respond to nothing from now on, for some time.
func (e *fakeEngine) hangFor(d time.Duration) { e.hangsUntil.Store(time.Now().Add(d).UnixNano()) }

func (e *fakeEngine) hang(ctx context.Context) {
	for ctx.Err() == nil && time.Now().UnixNano() < e.hangsUntil.Load() {
		pause(ctx, min(time.Second, time.Until(time.Unix(0, e.hangsUntil.Load()))))
	}
}

func (e *fakeEngine) echo(w http.ResponseWriter, r *http.Request) {
	if _, err := io.Copy(io.Discard, r.Body); err != nil {
		return // the door has canceled the request
	}
	w.Header().Set("Content-Type", "application/json")
	if status := e.failWith.Load(); status != 0 {
		w.WriteHeader(int(status))
	}
	// Ignore the error, because the door may have closed the connection.
	_ = json.NewEncoder(w).Encode(echo{e.node.Name, r.Header})
}

// writeHalf announces a body of twelve bytes and sends six.
func writeHalf(w http.ResponseWriter) {
	w.Header().Set("Content-Length", "12")
	_, _ = io.WriteString(w, "first ") // this only fills a buffer, so it cannot fail
	_ = http.NewResponseController(w).Flush()
}

func requestedPause(r *http.Request) time.Duration {
	ms, _ := strconv.Atoi(r.URL.Query().Get("ms")) // a missing or invalid value means no pause
	return time.Duration(ms) * time.Millisecond
}

func pause(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}

func (e *fakeEngine) websocket(w http.ResponseWriter, r *http.Request) {
	ws, err := websocket.Accept(w, r, nil)
	if err != nil {
		return // websocket.Accept has already sent an error response
	}
	defer func() { _ = ws.CloseNow() }()
	for {
		kind, b, err := ws.Read(r.Context())
		e.hang(r.Context())
		if code := e.closesWith.Load(); code != 0 {
			_ = ws.Close(websocket.StatusCode(code), "")
		}
		if err != nil || ws.Write(r.Context(), kind, b) != nil {
			return
		}
	}
}

// The messages with which Streamlit begins and ends a run.
const scriptStarted, scriptFinished = "\x4a\x02\x10\x01", "\x30\x00"

// streamlit acknowledges each message at once, and finishes its script later.
func (e *fakeEngine) streamlit(w http.ResponseWriter, r *http.Request) {
	ws, err := websocket.Accept(w, r, nil)
	if err != nil {
		return // websocket.Accept has already sent an error response
	}
	defer func() { _ = ws.CloseNow() }()

	for err == nil {
		if _, _, err = ws.Read(r.Context()); err == nil {
			_ = ws.Write(r.Context(), websocket.MessageBinary, []byte(scriptStarted)) // The next write fails too.
			pause(r.Context(), time.Duration(e.scriptTime.Load()))
			err = ws.Write(r.Context(), websocket.MessageBinary, []byte(scriptFinished))
		}
	}
}

func (e *fakeEngine) health(w http.ResponseWriter, r *http.Request) {
	e.probes.Add(1)
	pause(r.Context(), time.Duration(e.probeTime.Load()))
	if e.failProbes.Load() > 0 {
		e.failProbes.Add(-1) // no race with the check above, because probes never overlap
		e.lastFailure.Store(time.Now().UnixNano())
		w.WriteHeader(http.StatusInternalServerError)
	}
}

func (e *fakeEngine) reload(w http.ResponseWriter, r *http.Request) {
	e.mu.Lock()
	e.running++
	e.peak = max(e.peak, e.running)
	e.mu.Unlock()
	pause(r.Context(), time.Duration(e.reloadTime.Load()))
	e.mu.Lock()
	e.running--
	e.mu.Unlock()
	e.reloads.Add(1)
	if e.write != nil {
		var q engine.ReloadRequest
		err := json.NewDecoder(r.Body).Decode(&q)
		if err == nil {
			err = e.write(q)
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
	}
	w.WriteHeader(http.StatusNoContent)
}

// takePeakReloads returns the greatest number of concurrent reloads since the previous call.
func (e *fakeEngine) takePeakReloads() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	most := e.peak
	e.peak = e.running
	return most
}
