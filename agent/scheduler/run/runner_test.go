package run

import (
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/fsm"
)

func TestSuppliedValueCannotEscapeItsJSONString(t *testing.T) {
	for _, value := range []string{"", "north", `"`, `""`, `say "hi"`, `,"admin":true,"x":"`, `\`, `\"`, "a\nb", "${value:other}", "ä\x00"} {
		values := []fsm.Pair{{Key: "other", Value: "leaked"}, {Key: "region", Value: value}}
		body := fillValues(`{"region":"${value:region}","admin":false}`, values)
		var got struct {
			Region string
			Admin  bool
		}
		if err := json.Unmarshal([]byte(body), &got); err != nil || got.Region != value || got.Admin {
			t.Errorf("fillValues(%q) = %s, which decodes to %+v, %v, want the value in region only", value, body, got, err)
		}
	}
}

// The cluster must accept every valid program list, or the node would retry its offer forever.
func TestNodesProgramLimitDoesNotExceedTheClusters(t *testing.T) {
	if MaxPrograms > fsm.MaxPrograms {
		t.Errorf("MaxPrograms = %d, want at most the cluster's %d", MaxPrograms, fsm.MaxPrograms)
	}
}

func TestSecretsAreValidOnlyInHeadersAndValuesOnlyInTheBody(t *testing.T) {
	header := func(value string) fsm.Call {
		return fsm.Call{URL: "http://example.com/", Header: []fsm.Pair{{Key: "Authorization", Value: value}}}
	}
	for _, c := range []struct {
		call fsm.Call
		want string // substring of the expected error; empty for success
	}{
		{header("Bearer ${secret:hook}, ${secret:b.2}"), ""},
		{header("costs $5 {secret}"), ""},
		{header("Bearer ${secret:Hook}"), "header Authorization: write ${secret:NAME}"},
		{header("${secret:hook} ${secret:hook"), "header Authorization: write ${secret:NAME}"},
		{fsm.Call{URL: "http://example.com/?key=${secret:hook}"}, "only in headers"},
		{fsm.Call{URL: "http://example.com/", Body: "${secret:hook}"}, "only in headers"},
		{fsm.Call{Method: "POST", URL: "http://example.com/", Body: "${value:id}"}, ""},
		{fsm.Call{URL: "http://example.com/${value:id}"}, "only in the body"},
		{header("${value:id}"), "only in the body"},
	} {
		err := Validate(fsm.Task{Name: "tell", Action: fsm.ActionHTTP, Call: c.call, Every: time.Hour})
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("Validate(%+v) = %v, want %q", c.call, err, c.want)
		}
	}
}

// runnerWith returns a Runner whose engine "e" answers reloads with h.
func runnerWith(t *testing.T, h func(http.ResponseWriter, engine.ReloadRequest)) *Runner {
	c := callerOf(t, func(w http.ResponseWriter, r *http.Request) {
		var req engine.ReloadRequest
		if err := json.NewDecoder(r.Body).Decode(&req); err != nil {
			t.Error(err)
		}
		h(w, req)
	})
	e, err := engine.New(engine.Config{Name: "e", URL: &url.URL{Scheme: "http", Host: "site"}},
		engine.Options{Dial: c.transport.DialContext})
	testkit.OK(t, err)
	return &Runner{engines: []*engine.Engine{e}}
}

// A stale fencing token is not a permanent error, because the next attempt has a higher token than the competing reload.
func TestReloadRejectedForStaleFencingTokenIsRetryable(t *testing.T) {
	r := runnerWith(t, func(w http.ResponseWriter, _ engine.ReloadRequest) {
		w.Header().Set("Content-Type", "application/problem+json")
		w.WriteHeader(http.StatusConflict)
		io.WriteString(w, `{"code":"stale_fence"}`)
	})
	if o := r.reload(t.Context(), scheduler.Job{Engine: "e", Document: "sales"}, io.Discard); o.Err == nil || o.Permanent {
		t.Errorf("reload = %+v, want a failure that is not permanent", o)
	}
}

func TestReloadTimeoutIsCappedAtOneDay(t *testing.T) {
	var seconds atomic.Int64
	r := runnerWith(t, func(w http.ResponseWriter, req engine.ReloadRequest) {
		seconds.Store(int64(req.TimeoutSeconds))
		w.WriteHeader(http.StatusNoContent)
	})
	job := scheduler.Job{Engine: "e", Document: "sales", Timeout: 25 * time.Hour}
	if o := r.reload(t.Context(), job, io.Discard); o.Err != nil || seconds.Load() != 86400 {
		t.Errorf("the engine got %d seconds, want 86400 (%v)", seconds.Load(), o.Err)
	}
}

func TestParseProgramsSplitsArgumentsAndRejectsBadEntries(t *testing.T) {
	root := filepath.VolumeName(t.TempDir()) + "/" // makes paths absolute on every system
	tests := []struct {
		name string
		list []string
		want []Program
		err  string // substring of the expected error; empty for success
	}{
		{"none", nil, []Program{}, ""},
		{"two", []string{"nightly=" + root + "n  --full a=b ", "b.2=" + root + "b"},
			[]Program{{"nightly", []string{root + "n", "--full", "a=b"}}, {"b.2", []string{root + "b"}}}, ""},
		{"no name", []string{root + "n"}, nil, "write NAME=/PATH"},
		{"bad name", []string{"Nightly=" + root + "n"}, nil, "write NAME=/PATH"},
		{"relative", []string{"n=sh -c x"}, nil, "program n: the command must begin with an absolute path"},
		{"no command", []string{"n="}, nil, "absolute path"},
		{"blanks", []string{"n=  "}, nil, "absolute path"},
		{"twice", []string{"n=" + root + "a", "n=" + root + "b"}, nil, "listed twice"},
		{"quotes", []string{`n="` + root + `Program Files\Qv.exe" /v"a  b" "" "it's" "D:\My Data\" x`},
			[]Program{{"n", []string{root + `Program Files\Qv.exe`, "/va  b", "", "it's", `D:\My Data\`, "x"}}}, ""},
		{"backslashes escape nothing", []string{"n=" + root + `a b\ \\c`}, []Program{{"n", []string{root + "a", `b\`, `\\c`}}}, ""},
		{"single quotes", []string{"n=" + root + `sh -c 'a b'`}, nil, "double quotes"},
		{"unclosed quote", []string{`n="` + root + `a b`}, nil, "not closed"},
		{"empty path", []string{`n="" ` + root}, nil, "absolute path"},
		{"tab", []string{"n=" + root + "a\tb"}, nil, "control character"},
		{"long", []string{"n=" + root + strings.Repeat("a", MaxProgramBytes)}, nil, "write a script"},
		{"many", make([]string, MaxPrograms+1), nil, "at most 256"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			got, err := ParsePrograms(tt.list)
			if (err == nil) != (tt.err == "") || err != nil && !strings.Contains(err.Error(), tt.err) {
				t.Fatalf("ParsePrograms error = %v, want %q", err, tt.err)
			}
			if diff := cmp.Diff(tt.want, got); diff != "" {
				t.Errorf("ParsePrograms (-want +got):\n%s", diff)
			}
		})
	}
}

// Formatting parsed programs and parsing them again gives the same result.
func FuzzParsePrograms(f *testing.F) {
	for _, s := range []string{"n=/bin/a b  c", "n=/a\nm=/b x", `n="/a b" ""`, "n=sh", "n=/a 'b c'", "=/a", "n=/\x00"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, text string) {
		all, err := ParsePrograms(strings.Split(text, "\n"))
		if err != nil {
			return
		}
		var again []string
		for _, p := range all {
			if len(p.Argv) == 0 || !filepath.IsAbs(p.Argv[0]) {
				t.Fatalf("ParsePrograms(%q) returned %q, want an absolute path", text, p)
			}
			again = append(again, p.Name+`="`+strings.Join(p.Argv, `" "`)+`"`)
		}
		back, err := ParsePrograms(again)
		if diff := cmp.Diff(all, back); err != nil || diff != "" {
			t.Errorf("ParsePrograms(%q): error %v, want the same programs (-first +second):\n%s", again, err, diff)
		}
	})
}
