package builtin

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/engine"
)

func rowsOf(t *testing.T, s *Server, key string) int {
	t.Helper()
	w := get(s, "/doc/"+key+"/api/query?limit=0")
	if w.Code != 200 {
		t.Fatalf("query of %s = %d %s, want 200", key, w.Code, w.Body)
	}
	return decode[queryResponse](t, w.Body).Rows
}

func TestDocumentChangesOnlyWhenReloaded(t *testing.T) {
	s, dir := newServer(t, map[string]string{"a": "v\n1\n"}, nil)
	if n := rowsOf(t, s, "a"); n != 1 {
		t.Fatalf("the document has %d rows, want 1", n)
	}
	put(t, dir, "a", "v\n1\n2\n3\n")
	if n := rowsOf(t, s, "a"); n != 1 {
		t.Errorf("the document has %d rows before the reload, want still 1", n)
	}
	w := post(s, t.Context(), engine.ReloadRequest{Document: "a", Task: "t", Attempt: 1, Fence: 5})
	if res := decode[engine.ReloadResult](t, w.Body); w.Code != 200 || res.Rows != 3 {
		t.Fatalf("reload = %d %+v, want 200 and 3 rows", w.Code, res)
	}
	if n := rowsOf(t, s, "a"); n != 3 {
		t.Errorf("the document has %d rows after the reload, want 3", n)
	}
	wantProblem(t, post(s, t.Context(), engine.ReloadRequest{Document: "none"}), 404, engine.CodeUnknown)
	wantProblem(t, post(s, t.Context(), engine.ReloadRequest{}), 400, engine.CodeBadRequest)
}

func TestReloadOfHalfWrittenFileKeepsOldData(t *testing.T) {
	s, dir := newServer(t, map[string]string{"a": "k,v\nx,1\ny,2\n"}, nil)
	rowsOf(t, s, "a")
	for name, tc := range map[string]struct {
		content      string
		line, column int
	}{
		"within a line": {"k,v\nx,1\ny,2\nz", 4, 1},
		"empty":         {"", 1, 1},
	} {
		put(t, dir, "a", tc.content)
		p := wantProblem(t, post(s, t.Context(), engine.ReloadRequest{Document: "a"}), 422, engine.CodeMalformed)
		if p.Line != tc.line || p.Column != tc.column || p.Error == "" {
			t.Errorf("%s: reload = %+v, want an error at line %d, column %d", name, p, tc.line, tc.column)
		}
		if n := rowsOf(t, s, "a"); n != 2 {
			t.Errorf("%s: the document has %d rows, want the old 2", name, n)
		}
	}
	testkit.OK(t, os.Remove(filepath.Join(dir, "a.csv")))
	wantProblem(t, post(s, t.Context(), engine.ReloadRequest{Document: "a"}), 404, engine.CodeUnknown)
	if n := rowsOf(t, s, "a"); n != 2 {
		t.Errorf("%d rows after the file has gone, want the old 2", n)
	}
}

func TestReloadWithLowerFencingTokenIsRejected(t *testing.T) {
	s, _ := newServer(t, map[string]string{"a": "v\n1\n", "b": "v\n1\n"}, nil)
	for i, step := range []struct {
		doc   string
		fence uint64
		want  int
	}{
		{"a", 10, 200}, {"a", 9, 409}, {"a", 10, 200}, {"a", 0, 200}, {"a", 9, 409}, {"b", 9, 200}, {"a", 11, 200}, {"a", 10, 409},
	} {
		w := post(s, t.Context(), engine.ReloadRequest{Document: step.doc, Fence: step.fence})
		if w.Code != step.want {
			t.Errorf("step %d: reload of %s with token %d = %d, want %d", i, step.doc, step.fence, w.Code, step.want)
		}
		if step.want == 409 {
			wantProblem(t, w, 409, engine.CodeStaleFence)
		}
	}
}

func slow(o *Options) {
	o.ReloadDelay = func(string) time.Duration { return time.Minute }
}

// startReload starts a reload and returns a channel that receives its response.
func startReload(s *Server, ctx context.Context, req engine.ReloadRequest) <-chan *httptest.ResponseRecorder {
	c := make(chan *httptest.ResponseRecorder, 1)
	go func() { c <- post(s, ctx, req) }()
	synctest.Wait()
	return c
}

func TestFencingTokenDecidesBetweenConcurrentReloads(t *testing.T) {
	tests := map[string]struct {
		first, second uint64
		wantFirst     string // "" is success
		wantSecond    string
	}{
		"the same token is refused":    {7, 7, "", engine.CodeRunning},
		"a lower token is stale":       {7, 6, "", engine.CodeStaleFence},
		"a higher token takes over":    {7, 8, engine.CodeStaleFence, ""},
		"no token is refused":          {7, 0, "", engine.CodeRunning},
		"neither has a token":          {0, 0, "", engine.CodeRunning},
		"a token takes over from none": {0, 7, engine.CodeStaleFence, ""},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, dir := newServer(t, map[string]string{"a": "v\n1\n"}, slow)
				first := startReload(s, t.Context(), engine.ReloadRequest{Document: "a", Fence: tc.first})
				time.Sleep(30 * time.Second)
				put(t, dir, "a", "v\n1\n2\n")
				second := startReload(s, t.Context(), engine.ReloadRequest{Document: "a", Fence: tc.second})
				for i, c := range []struct {
					got  *httptest.ResponseRecorder
					want string
				}{{<-first, tc.wantFirst}, {<-second, tc.wantSecond}} {
					switch {
					case c.want != "":
						wantProblem(t, c.got, 409, c.want)
					case c.got.Code != 200:
						t.Errorf("reload %d = %d %s, want 200", i, c.got.Code, c.got.Body)
					}
				}
			})
		})
	}
}

// A superseded reload must not publish, however late it finishes.
func TestSupersededReloadPublishesNothing(t *testing.T) {
	s, _ := newServer(t, map[string]string{"a": "v\n1\n"}, nil)
	d, err := s.loader.document("a")
	testkit.OK(t, err)
	ctx, cancel := context.WithCancelCause(t.Context())
	old := &runningReload{fence: 1, cancel: cancel, done: make(chan struct{})}
	testkit.OK(t, d.claim(ctx, old))
	younger := &runningReload{fence: 2, cancel: func(error) {}, done: make(chan struct{})}
	if wait, err := d.tryClaim(younger); wait != old || err != nil {
		t.Fatalf("tryClaim with a higher token = %v, %v; want the older reload to wait for", wait, err)
	}
	for _, c := range []context.Context{ctx, t.Context()} { // first with the canceled context, then relying only on the fencing token
		if err := d.publish(c, old, &Table{}); errorCode(err) != engine.CodeStaleFence {
			t.Errorf("publish of the superseded reload = %v, want a stale fence", err)
		}
	}
	aborted, abort := context.WithCancel(t.Context())
	abort()
	if err := d.publish(aborted, &runningReload{}, &Table{}); errorCode(err) != engine.CodeAborted {
		t.Errorf("publish of an aborted reload without a token = %v, want an abort", err)
	}
	if d.current() != nil {
		t.Error("the document has data, want none published")
	}
}

func TestAbortedOrTimedOutReloadKeepsOldData(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, dir := newServer(t, map[string]string{"a": "v\n1\n"}, slow)
		rowsOf(t, s, "a")
		put(t, dir, "a", "v\n1\n2\n")

		ctx, cancel := context.WithCancel(t.Context())
		aborted := startReload(s, ctx, engine.ReloadRequest{Document: "a", Task: "t", Attempt: 1})
		cancel()
		wantProblem(t, <-aborted, 503, engine.CodeAborted)

		start := time.Now()
		limited := engine.ReloadRequest{Document: "a", Task: "t", Attempt: 2, TimeoutSeconds: 30}
		wantProblem(t, post(s, t.Context(), limited), 504, engine.CodeTimeout)
		if d := time.Since(start); d != 30*time.Second {
			t.Errorf("the reload timed out after %v, want 30s", d)
		}

		last := startReload(s, t.Context(), engine.ReloadRequest{Document: "a", Task: "t", Attempt: 3})
		testkit.OK(t, s.Close())
		if w := <-last; w.Code != 503 {
			t.Errorf("a reload that Close interrupted = %d, want 503", w.Code)
		}
		d, _ := s.loader.document("a")
		if n := d.current().Rows; n != 1 {
			t.Errorf("the document has %d rows after reloads that ended early, want still 1", n)
		}
		if w := get(s, "/"); w.Code != 503 {
			t.Errorf("GET / after Close = %d, want 503", w.Code)
		}
		c := s.Counters()
		if got := c.Documents["a"]; got != (Reloads{Started: 3, Failed: 3}) {
			t.Errorf("the counters are %+v, want 3 started and 3 failed", got)
		}
	})
}

func TestCountersRecordRecentReloadAttempts(t *testing.T) {
	s, dir := newServer(t, map[string]string{"a": "v\n1\n"}, nil)
	due := time.Date(2026, 1, 1, 2, 0, 0, 0, time.UTC)
	req := engine.ReloadRequest{Document: "a", Task: "nightly", Occurrence: due, Attempt: 1, Fence: 5}
	post(s, t.Context(), req)
	req.Occurrence = due.In(time.FixedZone("", 3600)) // The same instant in another zone must count as the same occurrence.
	post(s, t.Context(), req)
	req.Fence = 4
	post(s, t.Context(), req)
	put(t, dir, "a", "v,w\n1\n")
	req.Attempt, req.Fence = 2, 6
	post(s, t.Context(), req)
	want := []AttemptCount{
		{Attempt{"a", "nightly", due, 1}, Reloads{Started: 2, Finished: 2, Refused: 1}, 4, engine.CodeStaleFence},
		{Attempt{"a", "nightly", due, 2}, Reloads{Started: 1, Failed: 1}, 6, engine.CodeMalformed},
	}
	c := decode[Counters](t, get(s, "/counters").Body)
	if diff := cmp.Diff(want, c.Attempts); diff != "" {
		t.Errorf("counters by attempt (-want +got):\n%s", diff)
	}
	if diff := cmp.Diff(map[string]Reloads{"a": {Started: 3, Finished: 2, Failed: 1, Refused: 1}}, c.Documents); diff != "" {
		t.Errorf("counters by document (-want +got):\n%s", diff)
	}
	for i := range maxAttempts + 10 {
		s.reloads.record(Attempt{Document: "a", Attempt: i + 100}, 0, reloadStarted, "running")
	}
	_, attempts := s.reloads.snapshot()
	if len(attempts) != maxAttempts || attempts[0].Attempt.Attempt != 110 || len(s.reloads.attempts) != maxAttempts {
		t.Errorf("snapshot has %d attempts from %+v, want the last %d, from number 110", len(attempts), attempts[0], maxAttempts)
	}
}

// Queries see all of one version or all of another, while reloads swap them.
func TestReloadIsAtomic(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	version := func(n int) string {
		return "k,v\n" + strings.Repeat(fmt.Sprintf("k%d,%d\n", n, n), 500*n)
	}
	s, dir := newServer(t, map[string]string{"a": version(1)}, nil)
	rowsOf(t, s, "a")
	stop := make(chan struct{})
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() {
			for seen := 0; ; seen++ {
				select {
				case <-stop:
					if seen == 0 {
						t.Error("no query ran during the reloads, want at least one")
					}
					return
				default:
				}
				ans := decode[queryResponse](t, get(s, "/doc/a/api/query?sum=v&limit=1").Body)
				n := ans.Rows / 500
				if want := fmt.Sprint(500 * n * n); ans.Sums["v"].String() != want || ans.Data[0][1] != fmt.Sprint(n) {
					t.Errorf("%d rows sum to %s, want %s; first %v", ans.Rows, ans.Sums["v"], want, ans.Data[0])
					return
				}
			}
		})
	}
	for i := range 40 {
		content := version(1 + i%3)
		if i%4 == 3 {
			content = content[:len(content)-4]
		}
		put(t, dir, "a", content)
		if w := post(s, t.Context(), engine.ReloadRequest{Document: "a", Fence: uint64(i + 1)}); (w.Code == 200) == (i%4 == 3) {
			t.Errorf("reload %d = %d %s, want a failure only for a truncated file", i, w.Code, w.Body)
		}
	}
	close(stop)
	wg.Wait()
}

func TestAgentInteroperatesWithBuiltinEngine(t *testing.T) {
	secret := filepath.Join(t.TempDir(), "secret")
	testkit.OK(t, os.WriteFile(secret, []byte("0123456789abcdef\n"), 0o600))
	synctest.Test(t, func(t *testing.T) {
		s, dir := newServer(t, map[string]string{"a": "v\n1\n"}, func(o *Options) { slow(o); o.SecretFile = secret })
		rowsOf(t, s, "a")
		_, host, stop := listen(t, s)
		defer stop()
		client := func(secret string) *engine.Engine {
			cfg, err := engine.ParseFlag("demo=http://" + listenAddr)
			testkit.OK(t, err)
			cfg.Health.Path, cfg.API.SecretFile = "/healthz", secret
			e, err := engine.New(cfg, engine.Options{Dial: host.DialContext})
			testkit.OK(t, err)
			return e
		}
		e := client(secret)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error)
		go func() { done <- e.Run(ctx) }()
		synctest.Wait()
		st := e.Status()
		if st.Health != "healthy" || st.Report == nil || !cmp.Equal(st.Report.Keys(9), []string{"a"}) {
			t.Errorf("Status = %+v with the report %+v, want healthy with document a", st, st.Report)
		}
		// A minute is longer than the server's timeouts.
		res, err := e.Reload(ctx, engine.ReloadRequest{Document: "a", Fence: 3})
		if err != nil || res.Rows != 1 || res.DurationMS != 60_000 {
			t.Errorf("Reload = %+v, %v; want 1 row after a minute", res, err)
		}
		put(t, dir, "a", "v,w\n1,2\n3\n")
		for _, c := range []struct {
			e    *engine.Engine
			req  engine.ReloadRequest
			want engine.ReloadError
		}{
			{e, engine.ReloadRequest{Document: "a", Fence: 2}, engine.ReloadError{Code: engine.CodeStaleFence, Permanent: true}},
			{e, engine.ReloadRequest{Document: "a", Fence: 4}, engine.ReloadError{Code: engine.CodeMalformed, Line: 3, Column: 1}},
			{e, engine.ReloadRequest{Document: "x"}, engine.ReloadError{Code: engine.CodeUnknown, Permanent: true}},
			{e, engine.ReloadRequest{Document: "a", TimeoutSeconds: 9}, engine.ReloadError{Code: engine.CodeTimeout}},
			{client(""), engine.ReloadRequest{Document: "a"}, engine.ReloadError{Code: engine.CodeDenied, Permanent: true}},
		} {
			_, err := c.e.Reload(ctx, c.req)
			if diff := cmp.Diff(&c.want, err, cmpopts.IgnoreFields(engine.ReloadError{}, "Message", "Err")); diff != "" {
				t.Errorf("error of Reload(%+v) (-want +got):\n%s", c.req, diff)
			}
			if c.want.Code == engine.CodeUnknown && err.Error() != "reload: unknown_document: no such document: x" {
				t.Errorf("Reload = %v, want an error that names the document", err)
			}
		}
		// An abort at the client is an abort at the engine.
		actx, abort := context.WithTimeout(ctx, 10*time.Second)
		defer abort()
		if _, err := e.Reload(actx, engine.ReloadRequest{Document: "a", Task: "gone"}); err == nil {
			t.Error("an aborted Reload succeeded, want an error")
		}
		synctest.Wait()
		attempts := s.Counters().Attempts
		if last := attempts[len(attempts)-1]; last.Task != "gone" || last.Result != engine.CodeAborted {
			t.Errorf("the engine's last attempt is %+v, want task gone, aborted", last)
		}
		cancel()
		<-done
	})
}

func TestConcurrentFirstUsersShareOneLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var clockReads atomic.Int64
		s, dir := newServer(t, map[string]string{"a": "v\n" + strings.Repeat("1\n", 5000), "bad": "v,w\n1\n"}, func(o *Options) {
			o.Now = func() time.Time { clockReads.Add(1); return time.Now() } // each load reads the clock once
		})
		clockReads.Store(0)
		tables := make([]*Table, 16)
		var wg sync.WaitGroup
		for i := range tables {
			wg.Go(func() { tables[i], _ = s.loader.open(t.Context(), "a") })
		}
		wg.Wait()
		for _, tab := range tables {
			if tab == nil || tab != tables[0] {
				t.Fatal("open returned no table or different tables, want the same one for all users")
			}
		}
		if n := clockReads.Load(); n != 1 {
			t.Errorf("16 users caused %d loads, want 1", n)
		}
		_, first := s.loader.open(t.Context(), "bad")
		_, second := s.loader.open(t.Context(), "bad")
		if first == nil || first != second {
			t.Errorf("opening an unchanged malformed file twice = %v, %v; want the same cached error", first, second)
		}
		put(t, dir, "bad", "v,w\n1,2\n")
		if n := rowsOf(t, s, "bad"); n != 1 {
			t.Errorf("the document has %d rows after its file was fixed, want 1", n)
		}
	})
}

// A file without a final line break may be half written, so it is loaded only after it has been unchanged for a few seconds.
func TestFileWithoutFinalLineBreakLoadsOnceStable(t *testing.T) {
	const file = "k,v\nx,1\ny,2"
	for _, tt := range []struct {
		name   string
		age    time.Duration // the file's age when the reload starts
		change time.Duration // delay until the writer continues; 0 means never
		waits  time.Duration
		code   int
	}{
		{"old", time.Hour, 0, 0, 200},
		{"new and complete", 0, 0, settleTime, 200},
		{"from a clock ahead", -time.Hour, 0, settleTime, 200},
		{"still being written", 0, 2 * time.Second, settleTime, 422},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, dir := newServer(t, map[string]string{"a": file}, nil)
				path, begin := filepath.Join(dir, "a.csv"), time.Now()
				testkit.OK(t, os.Chtimes(path, time.Time{}, begin.Add(-tt.age)))
				result := startReload(s, t.Context(), engine.ReloadRequest{Document: "a"})
				if tt.change > 0 {
					time.Sleep(tt.change)
					testkit.OK(t, os.WriteFile(path, []byte(file+"34\n"), 0o600))
				}
				w := <-result
				if w.Code != tt.code || time.Since(begin) != tt.waits {
					t.Errorf("reload = %d %s after %s, want %d after %s", w.Code, w.Body, time.Since(begin), tt.code, tt.waits)
				}
				if tt.code == 422 && !strings.Contains(w.Body.String(), "half written") {
					t.Errorf("reload = %s, want it to say that the file may be half written", w.Body)
				}
				if err := s.Close(); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

// hookContext calls fn at the nth call of Err. It simulates a program that changes the file between two checks of the context.
type hookContext struct {
	context.Context
	n  int
	fn func()
}

func (s *hookContext) Err() error {
	if s.n--; s.n == 0 {
		s.fn()
	}
	return nil
}

func TestFileThatChangesDuringReadIsRejected(t *testing.T) {
	for name, n := range map[string]int{"in the first pass": 1, "in the second pass": 2, "not at all": 99} {
		s, dir := newServer(t, map[string]string{"a": "v\n1\n"}, nil)
		ctx := &hookContext{t.Context(), n, func() {
			f, err := os.OpenFile(filepath.Join(dir, "a.csv"), os.O_APPEND|os.O_WRONLY, 0)
			if err == nil {
				_, err = f.WriteString("2\n")
			}
			if err != nil || f.Close() != nil {
				t.Errorf("appending to the file and closing it failed: %v, want no error", err)
			}
		}}
		_, _, err := s.loader.read(ctx, "a", nil)
		if changed := n < 99; errors.Is(err, errChanged) != changed {
			t.Errorf("a change %s: read = %v, want errChanged: %t", name, err, changed)
		}
	}
}

func TestReloadProgressIsStreamedOnlyIfAcceptHeaderAsksForIt(t *testing.T) {
	s, _ := newServer(t, map[string]string{"a": "v\n1\n"}, nil)
	for accept, want := range map[string]bool{
		"": false, "*/*": false, "application/json, */*;q=0.1": false, "application/x-ndjson-2": false,
		"application/x-ndjson": true, "application/json, Application/X-NDJSON;q=0.5, */*;q=0.1": true,
	} {
		w := do(s, reloadOf("a", 0), "Accept", accept)
		ctype := w.Result().Header.Get("Content-Type") // as it was sent
		if (ctype == engine.ProgressType) != want || w.Code != 200 {
			t.Errorf("reload with Accept: %s = %d %s; want 200, and a stream: %t", accept, w.Code, ctype, want)
		}
		first, last, _ := strings.Cut(w.Body.String(), "\n")
		if want && first != `{"progress":"reading a.csv, 1 kB"}` {
			t.Errorf("the stream begins with %s, want the file's name and size", first)
		}
		if !want {
			last = w.Body.String()
		}
		if res := decode[engine.ReloadResult](t, strings.NewReader(last)); res.Rows != 1 {
			t.Errorf("reload with Accept: %s = %s, want a result with 1 row", accept, w.Body)
		}
	}
}

func reloadOf(key string, fence uint64) *http.Request {
	b, _ := json.Marshal(engine.ReloadRequest{Document: key, Fence: fence})
	return httptest.NewRequest(http.MethodPost, engine.DefaultPrefix+"reload", bytes.NewReader(b))
}

// Errors before the reload starts are plain responses with their status, whether progress was
// requested or not.
func TestErrorsBeforeReloadStartsAreNotStreamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := newServer(t, map[string]string{"a": "v\n1\n"}, slow)
		first := startReload(s, t.Context(), engine.ReloadRequest{Document: "a", Fence: 7})
		for _, tc := range []struct {
			key    string
			fence  uint64
			status int
			code   string
		}{
			{"", 0, 400, engine.CodeBadRequest}, {"none", 0, 404, engine.CodeUnknown},
			{"a", 7, 409, engine.CodeRunning}, {"a", 6, 409, engine.CodeStaleFence},
		} {
			wantProblem(t, do(s, reloadOf(tc.key, tc.fence), "Accept", engine.ProgressType), tc.status, tc.code)
		}
		<-first
	})
}

// The agent requests progress during a slow reload. It must receive one line a second, and then the reload's success or error.
func TestAgentReceivesReloadProgressEverySecond(t *testing.T) {
	wide := strings.Repeat("<", maxColumnName) // produces the longest error message, which must still fit in one line
	tests := map[string]struct {
		content string
		timeout int
		fence   uint64 // fencing token of a second reload after 10 s; 0 means none
		said    int    // lines of progress
		want    *engine.ReloadError
	}{
		"done":       {"v\n1\n", 0, 0, 60, nil},
		"malformed":  {"v,w\n1,2\n3\n", 0, 0, 60, &engine.ReloadError{Code: engine.CodeMalformed, Line: 3, Column: 1}},
		"long names": {wide + "," + wide + "\n", 0, 0, 60, &engine.ReloadError{Code: engine.CodeMalformed, Line: 1, Column: 258}},
		"too late":   {"v\n1\n", 30, 0, 30, &engine.ReloadError{Code: engine.CodeTimeout}},
		"taken over": {"v\n1\n", 0, 8, 10, &engine.ReloadError{Code: engine.CodeStaleFence, Permanent: true}},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, _ := newServer(t, map[string]string{"a": tc.content}, slow)
				_, host, stop := listen(t, s)
				defer stop()
				cfg, err := engine.ParseFlag("demo=http://" + listenAddr)
				testkit.OK(t, err)
				e, err := engine.New(cfg, engine.Options{Dial: host.DialContext})
				testkit.OK(t, err)
				if tc.fence > 0 {
					time.AfterFunc(10*time.Second, func() { do(s, reloadOf("a", tc.fence)) })
				}
				var said bytes.Buffer
				_, err = e.Reload(t.Context(), engine.ReloadRequest{Document: "a", Fence: 7, TimeoutSeconds: tc.timeout, Progress: &said})
				var got *engine.ReloadError
				errors.As(err, &got)
				if diff := cmp.Diff(tc.want, got, cmpopts.IgnoreFields(engine.ReloadError{}, "Message", "Err")); diff != "" {
					t.Errorf("Reload = %v (-want +got):\n%s", err, diff)
				}
				want := "reading a.csv, 1 kB\n" + strings.Repeat("waiting: 0 rows, 0 % of the file\n", tc.said-1)
				rest, ok := strings.CutPrefix(said.String(), want)
				if !ok || strings.Count(rest, "\n") > 1 { // one more line may arrive at the very end
					t.Errorf("the progress is %s\nwant %s", said.String(), want)
				}
				d, _ := s.loader.document("a")
				for d.busy() {
					time.Sleep(time.Second)
				}
			})
		})
	}
}

func (d *document) busy() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.running != nil
}

// blockingWriter is a client that reads nothing until it is released.
type blockingWriter struct {
	*httptest.ResponseRecorder
	let chan struct{}
}

func (s *blockingWriter) Write(b []byte) (int, error) {
	<-s.let
	return s.ResponseRecorder.Write(b)
}

func TestSlowClientDoesNotDelayTheReload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := newServer(t, map[string]string{"a": "v\n1\n"}, nil)
		w := &blockingWriter{httptest.NewRecorder(), make(chan struct{})}
		r := reloadOf("a", 0)
		r.Header.Set("Accept", engine.ProgressType)
		done := make(chan struct{})
		go func() { defer close(done); s.ServeHTTP(w, r) }()
		synctest.Wait()
		if d, _ := s.loader.document("a"); d.current() == nil || d.busy() {
			t.Error("the reload waits for the client to read, want it finished")
		}
		close(w.let)
		<-done
		if !strings.HasSuffix(w.Body.String(), "columns\"}\n") {
			t.Errorf("the stream is %s, want it to end with the result", w.Body)
		}
	})
}

// progressReader records the progress text at every read.
type progressReader struct {
	io.ReadSeeker
	p    *progress
	said []string
}

func (s *progressReader) Read(b []byte) (int, error) {
	if text := s.p.text(); len(s.said) == 0 || s.said[len(s.said)-1] != text {
		s.said = append(s.said, text)
	}
	return s.ReadSeeker.Read(b)
}

func TestProgressReportsStepRowsAndPercentage(t *testing.T) {
	in := "v\n" + strings.Repeat(strings.Repeat("x", 199)+"\n", 1000)
	p := &progress{step: "waiting", size: int64(len(in))}
	r := &progressReader{ReadSeeker: strings.NewReader(in), p: p}
	_, err := load(t.Context(), r, mib, p)
	testkit.OK(t, err)
	want := []string{
		"waiting: 0 rows, 0 % of the file",
		"checking: 0 rows, 32 % of the file", "checking: 512 rows, 65 % of the file",
		"loading: 0 rows, 32 % of the file", "loading: 512 rows, 65 % of the file",
	}
	if diff := cmp.Diff(want, r.said); diff != "" {
		t.Errorf("progress texts (-want +got):\n%s", diff)
	}
}

func TestSizeTextRoundsUp(t *testing.T) {
	for n, want := range map[int64]string{
		0: "0 kB", 1: "1 kB", 1000: "1 kB", 1001: "2 kB", 999_999: "1000 kB", 1_000_000: "1 MB", 11_200_000: "12 MB",
	} {
		if got := sizeText(n); got != want {
			t.Errorf("sizeText(%d) = %s, want %s", n, got, want)
		}
	}
}

// BenchmarkReload measures the cost of progress. Both results should be the same except for noise.
func BenchmarkReload(b *testing.B) {
	dir := b.TempDir()
	testkit.OK(b, WriteDemoDocuments(dir, 1))
	s, err := New(Options{Dir: dir})
	testkit.OK(b, err)
	defer s.Close()
	for name, accept := range map[string]string{"plain": "application/json", "progress": engine.ProgressType} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				if w := do(s, reloadOf("sales", 0), "Accept", accept); w.Code != 200 {
					b.Fatalf("reload = %d %s, want 200", w.Code, w.Body)
				}
			}
		})
	}
}
