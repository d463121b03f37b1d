package qlik

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/engine/qlik/qliktest"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/memnet"
)

const (
	taskID      = "a1000000-0000-4000-8000-000000000001"
	executionID = "e1000000-0000-4000-8000-000000000001"
)

func bubble(t *testing.T, name string, f func(*testing.T)) {
	t.Run(name, func(t *testing.T) { synctest.Test(t, f) })
}

// mentions checks that got contains the parts of want, which are separated by "…", in order.
func mentions(t *testing.T, got, want string) {
	t.Helper()
	rest, ok := got, false
	for part := range strings.SplitSeq(want, "…") {
		if _, rest, ok = strings.Cut(rest, part); !ok {
			t.Errorf("got %.2000q, want it to contain %q", got, want)
			return
		}
	}
}

// record collects what a mock receives.
type record[T any] struct {
	mu    sync.Mutex
	items []T
}

func (r *record[T]) add(item T) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.items = append(r.items, item)
}

func (r *record[T]) all() []T {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.items)
}

// newSense returns the driver of a machine with a working proxy, on which h serves port.
func newSense(t *testing.T, port string, h http.Handler) *Sense {
	site, host := qliktest.NewSite(t), memnet.New().Host("n1", "10.0.0.1")
	qliktest.Serve(t, host, "127.0.0.1:80", nil, reply("hub"))
	qliktest.Serve(t, host, "127.0.0.1:"+port, site.TLS, h)
	return &Sense{Dial: host.DialContext, Host: "127.0.0.1", ServerName: qliktest.ServerName, Certificates: site.Dir}
}

// reply returns a handler that sends text as the body. If text is a number, it sends that status instead, and the texts "hang", "close"
// and "huge" make it misbehave.
func reply(text string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var status int
		switch _, _ = fmt.Sscan(text, &status); {
		case status > 0:
			w.Header().Set("Location", "/login")
			w.WriteHeader(status)
		case text == "hang":
			_ = http.NewResponseController(w).Flush()
			<-r.Context().Done()
			panic(http.ErrAbortHandler) // Returning would complete the response, which the closing client could still read.
		case text == "close":
			panic(http.ErrAbortHandler)
		case text == "huge":
			_, _ = w.Write(make([]byte, 2*maxResponse))
		default:
			_, _ = io.WriteString(w, text)
		}
	}
}

// reload returns the output and the outcome of a reload with a timeout of 400 s. If cancelAfter is not 0, it cancels the reload.
func reload(t *testing.T, d engine.Driver, document string, cancelAfter time.Duration) string {
	ctx, cancel := context.WithTimeout(t.Context(), cmp.Or(cancelAfter, time.Hour))
	defer cancel()
	var out strings.Builder
	res, err := d.Reload(ctx, engine.ReloadRequest{Document: document, TimeoutSeconds: 400, Progress: &out})
	if deadline, _ := ctx.Deadline(); time.Since(deadline) > stopTimeout {
		t.Errorf("Reload returned %v after its cancellation, want at most %v", time.Since(deadline), stopTimeout)
	}
	if err != nil {
		return fmt.Sprintf("%s%v permanent=%t", &out, err, err.Permanent)
	}
	return out.String() + "OK " + res.Message
}

// statusWith runs an engine with a driver for 15 s.
func statusWith(t *testing.T, name string, d engine.ProductDriver, o engine.Options) engine.Status {
	cfg, err := engine.ParseFlag("qlik=http://127.0.0.1:80")
	testkit.OK(t, err)
	o.Products = map[string]engine.ProductDriver{name: d}
	e, err := engine.New(cfg, o)
	testkit.OK(t, err)
	e.SetDriver(engine.DriverSettings{Driver: name})
	testkit.OK(t, e.SetProbe(""))
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Second)
	defer cancel()
	testkit.OK(t, e.Run(ctx))
	return e.Status()
}

func TestSenseHealthCheckDecidesHealthAndLoad(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for body, want := range map[string]string{
		`{"cpu":{"total":37.5},"apps":{"in_memory_docs":["a","b","z"],"loaded_docs":["b"],` +
			`"active_docs":["SessionApp_1","z"]}}`: "=healthy 375 [b z]",

		`{"cpu":{"total":1},"apps":{},"saturated":true}`:         "=healthy 1000 []",
		`{"cpu":{"total":1e308},"apps":{},"mem":{"comitted":1}}`: "=healthy 999 []",
		`{"cpu":{"total":-1},"apps":{}}`:                         "=unhealthy -1 …cpu.total",
		`{"version":"99","cpu":{"percent":3},"apps":{}}`:         `=unhealthy -1 …version "99"`,
		`{"cpu":{"total":1},"apps":{},"saturated":"yes"}`:        "=unhealthy -1 …unexpected response",
		`{"cpu":{"total":1},"apps":{`:                            "=unhealthy -1 …unexpected response",
		"null":                                                   "=unhealthy -1 …unexpected response",
		"<html>Sign in":                                          "=unhealthy -1 …unexpected response",
		"huge":                                                   "=unhealthy -1 …longer than 1 MiB",
		"hang":                                                   "=unhealthy -1 …timed out…blocked=true",
		"close":                                                  "=unhealthy -1 …no response from 127.0.0.1:4747…blocked=false",
		"302":                                                    "=unhealthy -1 …status 302",
		"404":                                                    "=unhealthy -1 …status 404",
		"503":                                                    "=unhealthy -1 …status 503",
		"403":                                                    "=healthy -1 …export the certificates again",
	} {
		bubble(t, body, func(t *testing.T) {
			d := newSense(t, enginePort, reply(body))
			s := statusWith(t, engine.DriverQlikSense, d, engine.Options{Dial: d.Dial})
			got := fmt.Sprintf("=%s %d %v %s blocked=%t", s.Health, s.Report.Permille(), s.Report.Keys(2), s.ReportErr, s.Blocked)
			mentions(t, got, want)
		})
	}
}

// Users do not depend on the credentials, so the engine stays healthy whatever is wrong with them.
func TestBadSenseCredentialsLeaveEngineHealthy(t *testing.T) {
	write := func(name, text string) func(*testing.T, *Sense) {
		return func(t *testing.T, d *Sense) {
			testkit.OK(t, os.WriteFile(filepath.Join(d.Certificates, name), []byte(text), 0o600))
		}
	}
	for want, spoil := range map[string]func(*testing.T, *Sense){
		"; set engine.qlik_certificates":                        func(_ *testing.T, d *Sense) { d.Certificates = "" },
		"client.pem…; check engine.qlik_certificates":           func(t *testing.T, d *Sense) { d.Certificates = t.TempDir() },
		"valid for sense.example, not sense; …qlik_server_name": func(_ *testing.T, d *Sense) { d.ServerName = "sense" },
		"unknown authority":                                     func(t *testing.T, d *Sense) { d.Certificates = qliktest.NewSite(t).Dir },
		"expired":                                               func(*testing.T, *Sense) { time.Sleep(400 * 24 * time.Hour) },
		"without a password":                                    write("client_key.pem", "encrypted"),
		"contains no certificate":                               write("root.pem", "text"),
		"at most 65536 bytes":                                   write("root.pem", strings.Repeat("x", maxCredential+1)),
		"rejected the connection": func(t *testing.T, d *Sense) {
			other := qliktest.NewSite(t).Dir
			testkit.OK(t, os.Rename(filepath.Join(d.Certificates, "root.pem"), filepath.Join(other, "root.pem")))
			d.Certificates = other
		},
	} {
		bubble(t, want, func(t *testing.T) {
			d := newSense(t, enginePort, &qliktest.Engine{})
			spoil(t, d)
			_, err := d.Check(t.Context())
			mentions(t, fmt.Sprint(err), want)
			mentions(t, reload(t, d, "sales", 0), want)
			if s := statusWith(t, engine.DriverQlikSense, d, engine.Options{Dial: d.Dial}); s.Health != peer.Healthy || s.Report != nil {
				t.Errorf("Status = %+v, want healthy without a report", s)
			}
		})
	}
}

func TestSenseSavesAppOnlyAfterSuccessfulReload(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for name, c := range map[string]struct {
		app, method, reply string
		cancel             time.Duration
		want, last         string // last is the last call, apart from polls
	}{
		"success":                {want: "orders.qvd\nLines fetched: 5,000\nSaving the app\nOK", last: "DoSave"},
		"script error":           {app: "broken", want: "reload_failed at line 12: Field 'Amount' not found…LOAD Amount  FROM x…not saved permanent=false"},
		"unknown app":            {app: "missing", want: "unknown_document…app's ID…permanent=true", last: "OpenDoc"},
		"section access":         {app: "secret", want: "denied…permanent=true", last: "OpenDoc"},
		"already running":        {app: "busy", want: "reload_running…permanent=false"},
		"canceled":               {app: "endless", cancel: 5 * time.Second, want: "aborted…not saved", last: "CancelReload"},
		"cancellation ignored":   {app: "endless", method: "CancelReload", cancel: time.Second, want: "aborted", last: "CancelReload"},
		"canceled during a poll": {method: "GetProgress", cancel: time.Minute, want: "aborted…not saved", last: "CancelReload"},
		"timeout":                {app: "endless", want: "timeout: not finished within 6m40s", last: "CancelReload"},
		"engine hangs":           {app: "endless", method: "GetProgress", want: "unreachable…within 5m", last: "CancelReload"},
		"engine crashes":         {method: "GetProgress", reply: "close", want: "unreachable…was lost"},
		"no progress":            {method: "GetProgress", reply: `"error":{"code":15}`, want: "OK", last: "DoSave"},
		"row counts":             {method: "GetProgress", reply: `"result":{"qProgressData":{"qTransientProgress":"17"}}`, want: "sales\n17\nSaving", last: "DoSave"},
		"no qSuccess":            {method: "DoReloadEx", reply: `"result":{"qResult":{}}`, want: "reload_failed: the load script failed"},
		"out of memory":          {method: "DoReloadEx", reply: `"result":{"qResult":{"qEndedWithMemoryConstraint":true}}`, want: "out of memory"},
		"other result":           {method: "DoReloadEx", reply: `"result":{"qReturn":true}`, want: "bad_answer…qResult"},
		"old engine":             {method: "DoReloadEx", reply: `"error":{"code":-32601,"message":"Method not found"}`, want: "DoReloadEx…not found"},
		"no handle":              {method: "OpenDoc", reply: `"result":{"qReturn":{"qHandle":null}}`, want: "bad_answer…handle", last: "OpenDoc"},
		"malformed":              {method: "OpenDoc", reply: `"`, want: "bad_answer", last: "OpenDoc"},
		"huge":                   {method: "OpenDoc", reply: strings.Repeat(" ", maxMessage), want: "bad_answer…16 MiB", last: "OpenDoc"},
		"disk full":              {method: "DoSave", reply: `"error":{"code":1008,"message":"Disk full"}`, want: "reload_failed…Disk full", last: "DoSave"},
		"unconfirmed save":       {method: "DoSave", reply: `"result":null`, want: "bad_answer…did not confirm", last: "DoSave"},
	} {
		bubble(t, name, func(t *testing.T) {
			var calls record[string]
			d := newSense(t, enginePort, &qliktest.Engine{
				Takes: 3500 * time.Millisecond, Replies: map[string]string{c.method: c.reply},
				OnCall: func(c qliktest.Call) { calls.add(c.Method) },
			})
			began := time.Now()
			mentions(t, reload(t, d, cmp.Or(c.app, "sales"), c.cancel), c.want)
			synctest.Wait()
			others := slices.DeleteFunc(calls.all(), func(m string) bool { return m == "GetProgress" })
			if others[len(others)-1] != cmp.Or(c.last, "DoReloadEx") || slices.Contains(others, "DoSave") != (c.last == "DoSave") {
				t.Errorf("the engine received %v, want %s last and no other DoSave", others, cmp.Or(c.last, "DoReloadEx"))
			}
			if polls := len(calls.all()) - len(others); polls > int(time.Since(began).Seconds())+1 {
				t.Errorf("the driver polled %d times in %v, want at most once a second", polls, time.Since(began))
			}
		})
	}
}

func TestSenseDoesNotSaveAfterLateCancellation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newSense(t, enginePort, &qliktest.Engine{Replies: map[string]string{"GetProgress": ""}, OnCall: func(c qliktest.Call) {
			if c.Method == "DoSave" {
				t.Error("the engine received DoSave, want no save after a cancellation")
			}
		}})
		mentions(t, reload(t, d, "sales", time.Minute), "aborted…not saved")
	})
}

func TestSenseReloadsHaveTheirOwnSessions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var sessions record[string]
		d := newSense(t, enginePort, &qliktest.Engine{OnCall: func(c qliktest.Call) { sessions.add(c.Session) }})
		mentions(t, reload(t, d, "a", 0)+reload(t, d, "b", 0), "OK…OK")
		if got := slices.Compact(sessions.all()); len(got) != 2 || !strings.Contains(got[0], "UserId=sa_scheduler") {
			t.Errorf("two reloads used the sessions %q, want two of the user sa_scheduler", got)
		}
	})
}

// inTurn returns a function that returns the "|"-separated parts of text in turn, and then repeats the last.
func inTurn(text string) func() string {
	var calls record[bool]
	parts := strings.Split(text, "|")
	return func() string {
		calls.add(true)
		return parts[min(len(calls.all()), len(parts))-1]
	}
}

func TestSenseTaskIsStartedFollowedAndStopped(t *testing.T) {
	const running = `{"executionResult":{"status":2,` +
		`"details":[{"detailCreatedDate":"2","message":"two"},{"detailCreatedDate":"1","message":"one"}]}}`
	for name, c := range map[string]struct {
		id, start, session, results, stop, want string
		cancel                                  time.Duration
	}{
		"success":                 {want: executionID + "\none\ntwo\nOK"},
		"retried":                 {results: `[{"status":8,"startTime":"1"},{"status":7,"startTime":"3"},{"status":8,"startTime":"2"}]`, want: "OK"},
		"failed":                  {results: `[{"status":8,"scriptLogLocation":"a.log"}]`, want: "reload_failed…failed (log: a.log)"},
		"aborted in Qlik":         {results: `[{"status":6}]`, want: "reload_failed…was aborted"},
		"skipped":                 {results: `[{"status":9}]`, want: "reload_failed…was skipped"},
		"late result":             {results: `[]|[{"status":2}]|[{"status":7}]`, want: "OK"},
		"unknown status":          {results: `[{"status":70}]`, want: "bad_answer…may still be running…status 70"},
		"repository restarts":     {session: "503|close|hang|404", want: "Waiting…503…OK"},
		"a name":                  {id: "../app", want: "bad_request…permanent=true"},
		"unknown task":            {start: "404", want: "unknown_document…permanent=true"},
		"not started":             {start: `{"value":"` + zeroID + `"}`, want: "reload_running…running…disabled…scheduler…app"},
		"no execution":            {start: `{}`, want: "bad_answer"},
		"canceled":                {session: running, cancel: 5 * time.Second, want: "aborted…asked to stop"},
		"canceled while starting": {cancel: time.Millisecond, want: "aborted…asked to stop"},
		"cannot stop":             {session: running, stop: "hang", cancel: 5 * time.Second, want: "aborted…could not be stopped"},
	} {
		bubble(t, name, func(t *testing.T) {
			mux := http.NewServeMux()
			for pattern, replies := range map[string]string{
				"POST /qrs/task/" + taskID + "/start/synchronous": cmp.Or(c.start, `{"value":"`+executionID+`"}`),
				"POST /qrs/task/" + taskID + "/stop":              cmp.Or(c.stop, "204"),
				"GET /qrs/executionsession/" + executionID:        cmp.Or(c.session, running+"|"+running+"|404"),
				"GET /qrs/executionresult":                        cmp.Or(c.results, `[{"status":7}]`),
			} {
				next := inTurn(replies)
				mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
					key := r.FormValue("xrfkey")
					if len(key) != 16 || key != r.Header.Get("X-Qlik-Xrfkey") || r.Header.Get("X-Qlik-User") == "" ||
						strings.HasSuffix(pattern, "result") && r.FormValue("filter") != "ExecutionId eq "+executionID {
						t.Errorf("the repository received %s with %v, want matching keys, a user, and a filter for results",
							r.URL, r.Header)
					}
					time.Sleep(10 * time.Millisecond)
					reply(next())(w, r)
				})
			}
			mentions(t, reload(t, newSense(t, repositoryPort, mux), "task:"+cmp.Or(c.id, taskID), c.cancel), c.want)
		})
	}
}

// Every accepted health check must become a report that the engine package would accept too.
func FuzzHealth(f *testing.F) {
	f.Add(`{"cpu":{"total":5},"session":{"total":-1},"apps":{"active_docs":["a","","\n","a"]}}`)
	many := make([]string, 600)
	for i := range many {
		many[i] = fmt.Sprintf(`"%d"`, i)
	}
	f.Add(`{"cpu":{"total":500},"apps":{"loaded_docs":[` + strings.Join(many, ",") + `]}}`)
	f.Fuzz(func(t *testing.T, body string) {
		var h health
		if json.Unmarshal([]byte(body), &h) != nil || h.validate() != nil {
			return
		}
		b, err := json.Marshal(h.report())
		testkit.OK(t, err)
		_, err = engine.ParseReport(b)
		testkit.OK(t, err)
	})
}
