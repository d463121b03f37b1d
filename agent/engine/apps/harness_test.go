package apps

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/supervise"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine"
	meter "github.com/ushercluster/usher/agent/engine/process"
	"github.com/ushercluster/usher/transport/memnet"
)

// testServer is a server whose processes are goroutines on an in-memory network. The text of an app's main file selects its behavior.
type testServer struct {
	*testing.T
	o      Options
	host   *memnet.Host
	client *http.Client
	stop   func()

	ports, starts, alive atomic.Int32
	broken               atomic.Bool   // if set, every process fails to start
	pagesFail            atomic.Bool   // if set, every process returns 500 for its page
	usedMemory           atomic.Uint64 // of the node's 16 GiB
	probes               atomic.Int32
	overlaps             atomic.Int32 // starts while another process was alive
	usage                sync.Map     // meter.Usage by process ID
	opened               sync.Map     // an *os.File by process ID
}

const fakeStart = 3 * time.Second

func withTestServer(t *testing.T, test func(w *testServer)) {
	synctest.Test(t, func(t *testing.T) {
		w := &testServer{T: t, host: memnet.New().Host("node", "10.0.0.1")}
		cfg, err := ParseConfig([]byte(`kinds: {fake: {file: main, command: "fake {port}"}, other: {command: "x {port}", user_header: Who},
  shiny-python: {command: "own {port}"}}`))
		testkit.OK(w, err)
		w.o = Options{Dir: filepath.Join(t.TempDir(), "apps"), StateDir: t.TempDir(), Config: cfg, system: w}
		w.client = &http.Client{
			Transport:     &http.Transport{DialContext: w.dial, DisableKeepAlives: true},
			CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		}
		w.open()
		defer func() { w.stop() }()
		test(w)
	})
}

func (w *testServer) open() {
	s, err := Open(w.o)
	testkit.OK(w, err)
	stop := w.serve("80", s)
	w.stop = func() {
		testkit.OK(w, s.Close())
		stop()
		left, _ := os.ReadDir(filepath.Join(w.o.StateDir, processesDir))
		w.equal("processes and copies after Close", fmt.Sprint(w.alive.Load(), len(left)), "0 0")
	}
}

func (w *testServer) serve(port string, h http.Handler) (stop func()) {
	ln, err := w.host.Listen(context.Background(), "tcp", "10.0.0.1:"+port)
	testkit.OK(w, err)
	srv := &http.Server{Handler: h}
	go srv.Serve(ln)
	return func() { srv.Close(); ln.Close() }
}

func (w *testServer) freeBytes(string) (uint64, error) { return 1 << 40, nil }

func (w *testServer) memory() (free, total uint64) { return 16<<30 - w.usedMemory.Load(), 16 << 30 }

func (w *testServer) landlock() (int, error) { return 9, nil }

func (w *testServer) userID() int { return 1000 }

func (w *testServer) hasCertificates() bool { return false }

func (w *testServer) freeAddress(int) (string, error) {
	return fmt.Sprint("10.0.0.1:", 1000+w.ports.Add(1)), nil
}

func (w *testServer) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	return w.host.DialContext(ctx, network, addr)
}

func (w *testServer) openFiles(_ context.Context, pid int) (paths []string) {
	if f, ok := w.opened.Load(pid); ok {
		path, _ := os.Readlink(fmt.Sprint("/proc/self/fd/", f.(*os.File).Fd()))
		paths = append(paths, path)
	}
	return paths
}

func (w *testServer) Measure(context.Context, []int) map[int]meter.Usage {
	all := map[int]meter.Usage{}
	for pid, u := range w.usage.Range {
		all[pid.(int)] = u.(meter.Usage)
	}
	return all
}

func (w *testServer) run(ctx context.Context, cmd *exec.Cmd, out io.Writer, o supervise.Options) error {
	code, _ := os.ReadFile(filepath.Join(cmd.Dir, "main"))
	f := &fakeApp{cmd: cmd, out: out, code: string(code), pid: int(w.starts.Add(1)), probes: &w.probes, pagesFail: &w.pagesFail}
	f.ctx, f.exit = context.WithCancelCause(ctx)
	defer f.exit(nil)
	o.Started(f.pid)
	if w.alive.Add(1) > 1 {
		w.overlaps.Add(1)
	}
	defer w.alive.Add(-1)
	closePort := func() {}
	switch _ = cadence.Sleep(ctx, fakeStart); {
	case f.code == "exits" || w.broken.Load():
		io.WriteString(out, "Error in library(x) : \n  there is no package\nExecution halted")
		return errors.New("exit status 1")
	case f.code == "writes at its start":
		io.WriteString(out, "PermissionError: [Errno 13] Permission denied: 'instance'")
		return errors.New("exit status 1")
	case f.code != "hangs":
		io.WriteString(out, "KeyError: harmless\n")
		closePort = w.serve(cmd.Args[1], f)
		defer closePort()
	}
	<-f.ctx.Done()
	if done := time.Unix(0, f.busy.Load()); f.code == "like R" && done.After(time.Now()) {
		io.WriteString(out, "the computation was cut\n")
	}
	switch f.code {
	case "stops slowly":
		time.Sleep(time.Minute)
	case "waits for a thread":
		closePort()
		if time.Sleep(o.Grace); o.Overdue(context.Cause(f.ctx)) > time.Minute {
			time.Sleep(time.Minute)
			io.WriteString(out, "saved\n")
		}
	case "finishes its work", "ignores the signal":
		time.Sleep(o.Grace)
		more := o.Overdue(context.Cause(f.ctx))
		killAt := time.Now().Add(more)
		if done := time.Unix(0, f.busy.Load()); f.code == "finishes its work" && done.Before(killAt) {
			killAt = done
			io.WriteString(out, "saved\n")
		}
		time.Sleep(time.Until(killAt))
	}
	return context.Cause(f.ctx)
}

type fakeApp struct {
	cmd    *exec.Cmd
	out    io.Writer
	code   string
	pid    int
	ctx    context.Context
	exit   context.CancelCauseFunc
	busy   atomic.Int64 // Unix time in nanoseconds until which the app responds to no request
	calls  atomic.Int32
	probes *atomic.Int32
	states sync.Map
	listed sync.Map
	list   atomic.Value // see sendChosenList

	pagesFail *atomic.Bool
}

// sendChosenList responds to GET sessions as an earlier request to /list has specified, and reports whether there was such a request.
func (f *fakeApp) sendChosenList(w http.ResponseWriter) bool {
	as, _ := f.list.Load().(string)
	switch mebibytes, err := strconv.Atoi(as); {
	case as == "error":
		w.WriteHeader(500)
	case err == nil:
		fmt.Fprintf(w, `{"cursor":"c","sessions":[{"id":"bob","state":"%s"},{"id":"ada","state":2}]}`, strings.Repeat("x", mebibytes<<20))
	default:
		io.WriteString(w, as)
	}
	return as != ""
}

func (f *fakeApp) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path == engine.DefaultPrefix+"health" {
		f.probes.Add(1)
	}
	if f.code == "finishes its work" {
		_ = cadence.Sleep(r.Context(), time.Until(time.Unix(0, f.busy.Load())))
	}
	_ = cadence.Sleep(f.ctx, time.Until(time.Unix(0, f.busy.Load())))
	switch path, stateful := r.URL.Path, strings.HasPrefix(f.code, "stateful"); {
	case f.sessionPage(w, r):
	case f.code == "500":
		w.WriteHeader(500)
	case f.code == "slow page" && path != "/calls":
		f.calls.Add(1)
		_ = cadence.Sleep(f.ctx, 3*time.Second)
		io.WriteString(w, "<html>")
	case path == "/count":
		fmt.Fprintf(w, "call %d in process %d.", f.calls.Add(1), f.pid)
	case path == "/calls":
		fmt.Fprint(w, f.calls.Load())
	case strings.Contains(path, "/only/"): // The path ends with the number of the only process that knows it.
		if body, _ := io.ReadAll(r.Body); strings.HasSuffix(path, fmt.Sprint("/", f.pid)) {
			fmt.Fprintf(w, "process %d got %q", f.pid, body)
		} else {
			w.WriteHeader(map[bool]int{true: 400, false: 404}[r.Method == http.MethodPut])
		}
	case path == "/www":
		http.ServeFile(w, r, filepath.Join(f.cmd.Dir, "main"))
	case path == "/unchanged": // like Shiny
		w.WriteHeader(http.StatusNotModified)
	case path == "/asset":
		serveAsset(w, r)
	case path == "/ws", path == "/websocket/":
		if c, err := websocket.Accept(w, r, nil); err == nil {
			// Echo each message. One that is a duration also blocks the app for that long.
			for kind, text, err := c.Read(f.ctx); err == nil; kind, text, err = c.Read(f.ctx) {
				if d, err := time.ParseDuration(string(text)); err == nil {
					f.busy.Store(time.Now().Add(d).UnixNano())
				}
				c.Write(f.ctx, kind, text)
			}
			c.CloseNow()
		}
	case path == "/save": // Like Flask, it goes on without its client, and drops the request at a signal.
		d, _ := time.ParseDuration(r.FormValue("for"))
		if cadence.Sleep(f.ctx, d) == nil {
			io.WriteString(f.out, "saved\n")
		}
	case path == "/stream":
		w.Header().Set("Content-Type", "text/event-stream")
		http.NewResponseController(w).Flush()
		_ = cadence.Sleep(f.ctx, time.Hour)
	case path == "/progress":
		if r.URL.Query().Has("length") {
			w.Header().Set("Content-Length", "18")
		}
		http.NewResponseController(w).Flush()
		if cadence.Sleep(f.ctx, time.Minute) == nil {
			io.WriteString(w, "all rows are saved")
		}
	case path == "/block":
		f.busy.Store(time.Now().Add(time.Hour).UnixNano())
	case path == "/crash":
		f.exit(errors.New("signal: segmentation fault"))
		<-r.Context().Done()
	case path == "/redirect":
		w.Header().Set("Location", r.FormValue("to"))
	case path == "/write":
		os.WriteFile(filepath.Join(f.cmd.Dir, r.FormValue("name")), []byte("written"), 0o600)
	case path == "/print":
		fmt.Fprintln(f.out, strings.ReplaceAll(r.FormValue("line"), "$PWD", realPath(f.cmd.Dir)))
	case path == "/file":
		b, _ := os.ReadFile(filepath.Join(f.cmd.Dir, r.FormValue("name")))
		w.Write(b)
	case strings.HasPrefix(path, "/echo"):
		fmt.Fprintln(w, r.RequestURI, r.Host, r.Header, f.cmd.Env)
	case path == "/state":
		if to := r.FormValue("set"); to != "" {
			f.states.Store(r.FormValue("id"), to)
		}
		state, _ := f.states.Load(r.Header.Get(headerSession))
		fmt.Fprint(w, state)
	case stateful && strings.HasPrefix(path, engine.DefaultPrefix) &&
		!slices.Contains(f.cmd.Env, "USHER_APP_SECRET="+strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")):
		w.WriteHeader(http.StatusUnauthorized)
	case path == "/list":
		f.list.Store(r.FormValue("as"))
	case stateful && path == engine.DefaultPrefix+"sessions" && f.sendChosenList(w):
	case stateful && path == engine.DefaultPrefix+"sessions":
		page := engine.SessionsPage{Cursor: "c"}
		for id, state := range f.states.Range {
			if was, _ := f.listed.Swap(id, state); was != state {
				page.Sessions = append(page.Sessions, engine.SessionState{ID: id.(string), State: json.RawMessage(state.(string))})
			}
		}
		respond(w, page)
	case stateful && r.Method == http.MethodPut:
		var s engine.SessionState
		json.NewDecoder(r.Body).Decode(&s)
		_ = cadence.Sleep(f.ctx, time.Second)
		f.states.Store(s.ID, string(s.State))
	default:
		w.Header().Set("Content-Type", "text/html")
		fmt.Fprintf(w, "%s in process %d.", f.code, f.pid)
	}
}

func (w *testServer) equal(what string, got, want any) {
	if w.Helper(); fmt.Sprint(got) != fmt.Sprint(want) {
		w.Errorf("%s = %v, want %v", what, got, want)
	}
}

// contains checks that got contains each part.
func (w *testServer) contains(got string, parts ...string) checkedText {
	w.Helper()
	for _, part := range parts {
		w.containsIf(true, got, part)
	}
	return checkedText{w, got}
}

// checkedText allows further checks of the text that contains has checked.
type checkedText struct {
	w    *testServer
	text string
}

func (c checkedText) lacks(parts ...string) {
	c.w.Helper()
	c.w.lacks(c.text, parts...)
}

// lacks checks that got contains none of the parts.
func (w *testServer) lacks(got string, parts ...string) {
	w.Helper()
	for _, part := range parts {
		w.containsIf(false, got, part)
	}
}

// containsIf checks that got contains part if want is true, and otherwise that it does not.
func (w *testServer) containsIf(want bool, got, part string) {
	w.Helper()
	if strings.Contains(got, part) != want {
		w.Errorf("got %.1500q, want it to contain %q: %t", got, part, want)
	}
}

// write replaces files, given as names and texts. They all get the same modification time.
func (w *testServer) write(pairs ...string) {
	for i := 0; i < len(pairs); i += 2 {
		name := filepath.Join(w.o.Dir, pairs[i])
		testkit.OK(w, os.MkdirAll(filepath.Dir(name), 0o700))
		testkit.OK(w, os.WriteFile(name+"~", []byte(pairs[i+1]), 0o600))
		testkit.OK(w, os.Chtimes(name+"~", time.Unix(1e9, 0), time.Unix(1e9, 0)))
		testkit.OK(w, os.Rename(name+"~", name))
	}
}

func (w *testServer) deploy(pairs ...string) {
	synctest.Wait()
	w.write(pairs...)
	w.api("POST", "changed", "{}")
	w.wait(2500 * time.Millisecond)
}

func (w *testServer) wait(d time.Duration) {
	synctest.Sleep(d)
}

// do returns the status, the Location header and the body.
func (w *testServer) do(method, path, body string, headers ...string) string {
	text, _ := w.exchange(method, path, body, headers...)
	return text
}

// exchange is like do, but also returns the response's headers.
func (w *testServer) exchange(method, path, body string, headers ...string) (string, http.Header) {
	req, _ := http.NewRequest(method, "http://10.0.0.1:80"+path, strings.NewReader(body))
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	req.Host = "apps.example:8443"
	resp, err := w.client.Do(req)
	if err != nil {
		return err.Error(), nil
	}
	defer resp.Body.Close()
	b, _ := io.ReadAll(resp.Body)
	return fmt.Sprintf("%d %s%s", resp.StatusCode, resp.Header.Get("Location"), b), resp.Header
}

func (w *testServer) get(user, path string, headers ...string) string {
	defer time.Sleep(time.Millisecond) // Let the handler finish, which it does only after it has sent the response.
	return w.do("GET", path, "", append(headers, headerSession, user)...)
}

// returning makes two requests, as a client with cookies does, and returns the second response.
func (w *testServer) returning(user, path string) string {
	w.get(user, path)
	return w.get(user, path)
}

// visit loads the page of app a, and returns the response to a further request of that page.
func (w *testServer) visit(user string) string {
	w.page(user, "/a/")
	return w.get(user, "/a/")
}

func (w *testServer) page(user, path string, headers ...string) string {
	return w.get(user, path, append(headers, "Accept", "text/html")...)
}

func (w *testServer) api(method, call, body string, headers ...string) string {
	return w.do(method, engine.DefaultPrefix+call, body, append(headers, "User-Agent", "usher")...)
}

func (w *testServer) socket(user, app string) *websocket.Conn {
	c, _, err := websocket.Dial(w.Context(), "ws://10.0.0.1:80/"+app+"/ws", &websocket.DialOptions{
		HTTPClient: w.client, Host: "apps.example:8443",
		HTTPHeader: http.Header{headerSession: {user}, "Origin": {"https://apps.example:8443"}, "Accept": {"text/html"}},
	})
	testkit.OK(w, err)
	w.Cleanup(func() { c.CloseNow() })
	return c
}

func (w *testServer) echo(c *websocket.Conn) {
	w.Helper()
	testkit.OK(w, c.Write(w.Context(), websocket.MessageText, []byte("hello")))
	_, got, err := c.Read(w.Context())
	testkit.OK(w, err)
	w.equal("echo", string(got), "hello")
}

// together runs n requests at once, and counts the responses.
func together(n int, request func(user string) string) map[string]int {
	responses, counts := make(chan string), map[string]int{}
	for i := range n {
		go func() { responses <- request(fmt.Sprint(i)) }()
	}
	for range n {
		counts[<-responses]++
	}
	return counts
}
