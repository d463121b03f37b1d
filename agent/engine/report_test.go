package engine

import (
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestParseReportValidatesLoadAndDocuments(t *testing.T) {
	many := `{"version":1,"documents":[` + strings.Repeat(`{"key":"a"},`, MaxReportDocuments) + `{"key":"b"}]}`
	tests := map[string]struct {
		in       string
		permille int
		keys     []string
		wantErr  string
	}{
		"full":             {`{"version":1,"load_permille":250,"sessions":3,"documents":[{"key":"b","bytes":2},{"key":"a","bytes":1}]}`, 250, []string{"a", "b"}, ""},
		"least":            {`{"version":1}`, -1, []string{}, ""},
		"idle is not none": {`{"version":1,"load_permille":0}`, 0, []string{}, ""},
		"more members":     {`{"version":1,"gpu":{"free":1}}`, -1, []string{}, ""},
		"not json":         {`<html>`, 0, nil, "load report"},
		"no version":       {`{}`, 0, nil, "version 0"},
		"next version":     {`{"version":2}`, 0, nil, "version 2"},
		"over the top":     {`{"version":1,"load_permille":1001}`, 0, nil, "load_permille 1001"},
		"negative":         {`{"version":1,"sessions":-1}`, 0, nil, "sessions -1"},
		"twice":            {`{"version":1,"documents":[{"key":"a"},{"key":"a"}]}`, 0, nil, "twice"},
		"empty key":        {`{"version":1,"documents":[{"key":""}]}`, 0, nil, "empty"},
		"control key":      {`{"version":1,"documents":[{"key":"a\n"}]}`, 0, nil, "printable"},
		"long key":         {`{"version":1,"documents":[{"key":"` + strings.Repeat("k", 129) + `"}]}`, 0, nil, "longer"},
		"negative bytes":   {`{"version":1,"documents":[{"key":"a","bytes":-1}]}`, 0, nil, "bytes -1"},
		"too many":         {many, 0, nil, "documents"},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			r, err := ParseReport([]byte(tc.in))
			if tc.wantErr != "" {
				if err == nil || !strings.Contains(err.Error(), tc.wantErr) {
					t.Fatalf("ParseReport = %+v, %v; want an error with %q", r, err, tc.wantErr)
				}
				return
			}
			testkit.OK(t, err)
			if r.Permille() != tc.permille {
				t.Errorf("Permille = %d, want %d", r.Permille(), tc.permille)
			}
			if diff := cmp.Diff(tc.keys, r.Keys(peer.MaxDocuments)); diff != "" {
				t.Errorf("Keys (-want +got):\n%s", diff)
			}
		})
	}
}

func TestTruncatedListOfDocumentKeysKeepsTheLargestDocuments(t *testing.T) {
	r := &Report{Documents: []DocumentReport{{Key: "a", Bytes: 1}, {Key: "b", Bytes: 9}, {Key: "c", Bytes: 5}}}
	if diff := cmp.Diff([]string{"b", "c"}, r.Keys(2)); diff != "" {
		t.Errorf("Keys(2) (-want +got):\n%s", diff)
	}
	var none *Report
	if none.Keys(2) != nil || none.Permille() != -1 {
		t.Errorf("a nil report has the keys %q and the load %d, want nil and -1", none.Keys(2), none.Permille())
	}
}

func FuzzParseReport(f *testing.F) {
	f.Add([]byte(`{"version":1,"load_permille":250,"sessions":3,"documents":[{"key":"a","bytes":1}]}`))
	f.Add([]byte(`{"version":1,"documents":null}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		r, err := ParseReport(b)
		if err != nil {
			return
		}
		if p := r.Permille(); p < -1 || p > 1000 {
			t.Errorf("Permille = %d, want -1 to 1000", p)
		}
		if len(r.Documents) > MaxReportDocuments || r.Sessions < 0 {
			t.Errorf("ParseReport = %+v, want a report within the limits", r)
		}
		for i := 1; i < len(r.Documents); i++ {
			if r.Documents[i-1].Key >= r.Documents[i].Key {
				t.Errorf("the key %q follows %q, want sorted keys without duplicates", r.Documents[i].Key, r.Documents[i-1].Key)
			}
		}
	})
}

// countLoads serves GET load with h and counts the requests.
func countLoads(n *atomic.Int64, h http.Handler) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/", status(200))
	mux.HandleFunc(DefaultPrefix+"load", func(w http.ResponseWriter, r *http.Request) {
		n.Add(1)
		h.ServeHTTP(w, r)
	})
	return mux
}

func body(contentType, text string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", contentType)
		_, _ = io.WriteString(w, text)
	})
}

func TestLoadReportRequestsBackOffIfUnsupportedOrFailing(t *testing.T) {
	good := body("application/json; charset=utf-8", `{"version":1,"sessions":7}`)
	tests := map[string]struct {
		handler   http.Handler
		least     int64 // minimum number of requests in ten minutes
		most      int64
		offered   bool
		reportErr string
	}{
		"offered":         {good, 250, 340, true, ""},
		"not found":       {status(404), 2, 2, false, ""},
		"not implemented": {status(501), 2, 2, false, ""},
		"login redirect":  {status(302), 2, 2, false, ""},
		"no secret":       {status(401), 2, 2, false, ""},
		"start page":      {body("text/html", "<h1>Hello</h1>"), 2, 2, false, ""},
		"broken":          {status(500), 18, 20, false, "returned status 500"},
		"cut off":         {http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }), 18, 20, false, "EOF"},
		"bad json":        {body("application/json", "{"), 18, 20, false, "load report"},
		"too long":        {body("application/json", strings.Repeat(" ", maxBody+1)), 18, 20, false, "longer than"},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var n atomic.Int64
				f := newFakeEngine(t)
				f.serve(countLoads(&n, tc.handler))
				defer f.stop()
				e := f.engine(nil)
				defer run(t, e)()
				time.Sleep(10*time.Minute - 10*time.Second)
				wantHealth(t, e, peer.Healthy) // the engine API does not affect health
				s := e.Status()
				if (s.Report != nil) != tc.offered || !mentions(s.ReportErr, tc.reportErr) {
					t.Errorf("the report is %+v with the error %q, want a report: %t, and the error %q",
						s.Report, s.ReportErr, tc.offered, tc.reportErr)
				}
				if got := n.Load(); got < tc.least || got > tc.most {
					t.Errorf("the engine got %d load calls in ten minutes, want %d to %d", got, tc.least, tc.most)
				}
			})
		})
	}
}

func TestStatusChangeIsSignaledOnlyIfLoadReportDiffersOrDisappears(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var gone atomic.Bool
		var n atomic.Int64
		f := newFakeEngine(t)
		f.serve(countLoads(&n, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if gone.Load() {
				w.WriteHeader(404)
				return
			}
			body("application/json", `{"version":1,"sessions":7}`).ServeHTTP(w, r)
		})))
		defer f.stop()
		e := f.engine(nil)
		defer run(t, e)()
		synctest.Wait()
		if s := e.Status(); s.Report == nil || s.Report.Sessions != 7 || !s.Report.Received.Equal(start) {
			t.Fatalf("the first report is %+v, want 7 sessions, received at the start", s.Report)
		}
		<-e.Changed()
		time.Sleep(5 * time.Second)
		select {
		case <-e.Changed():
			t.Error("Changed signaled an identical report, want no signal")
		default:
		}
		gone.Store(true)
		<-e.Changed()
		if s := e.Status(); s.Report != nil {
			t.Errorf("after the engine stopped offering reports, the report is %+v, want nil", s.Report)
		}
	})
}

func TestSecretIsSentToTheAPIOnly(t *testing.T) {
	file := filepath.Join(t.TempDir(), "secret")
	testkit.OK(t, os.WriteFile(file, []byte("correct-horse-battery\n"), 0o600))
	synctest.Test(t, func(t *testing.T) {
		var probe, load atomic.Value
		mux := http.NewServeMux()
		mux.HandleFunc("/", func(_ http.ResponseWriter, r *http.Request) { probe.Store(r.Header.Get("Authorization")) })
		mux.HandleFunc(DefaultPrefix+"load", func(w http.ResponseWriter, r *http.Request) {
			load.Store(r.Header.Get("Authorization"))
			w.WriteHeader(403)
		})
		f := newFakeEngine(t)
		f.serve(mux)
		defer f.stop()
		e := f.engine(func(c *Config) { c.API.SecretFile = file })
		defer run(t, e)()
		synctest.Wait()
		if got := probe.Load(); got != "" {
			t.Errorf("the health probe has Authorization %q, want none", got)
		}
		if got := load.Load(); got != "Bearer correct-horse-battery" {
			t.Errorf("the load call has Authorization %q, want the secret as a bearer token", got)
		}
		if s := e.Status(); !strings.Contains(s.ReportErr, "rejected the shared secret with status 403") {
			t.Errorf("ReportErr = %q, want it to say that the secret was rejected", s.ReportErr)
		}
	})
}
