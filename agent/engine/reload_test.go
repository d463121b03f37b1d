package engine

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

func TestReloadResponseMapsToResultOrErrorCode(t *testing.T) {
	tests := map[string]struct {
		status int
		ctype  string
		body   string
		want   ReloadResult
		err    *ReloadError
	}{
		"done":         {200, "application/json", `{"rows":5,"duration_ms":12,"message":"ok\nfine"}`, ReloadResult{5, 12, "ok fine"}, nil},
		"no content":   {204, "", "", ReloadResult{}, nil},
		"start page":   {200, "text/html", "<h1>", ReloadResult{}, &ReloadError{Code: CodeNotOffered, Message: "the engine returned status 200 without JSON", Permanent: true}},
		"bad json":     {200, "application/json", "{", ReloadResult{}, &ReloadError{Code: CodeBadAnswer, Message: "unexpected end of JSON input"}},
		"stale":        {409, "application/problem+json", `{"code":"stale_fence","detail":"12 is known"}`, ReloadResult{}, &ReloadError{Code: CodeStaleFence, Message: "12 is known", Permanent: true}},
		"running":      {409, "application/problem+json", `{"code":"reload_running"}`, ReloadResult{}, &ReloadError{Code: CodeRunning, Message: "the engine returned status 409"}},
		"unknown":      {404, "application/problem+json", `{"code":"unknown_document","title":"Not Found"}`, ReloadResult{}, &ReloadError{Code: CodeUnknown, Message: "Not Found", Permanent: true}},
		"no such path": {404, "text/plain", "404 page not found", ReloadResult{}, &ReloadError{Code: CodeNotOffered, Message: "the engine returned status 404", Permanent: true}},
		"no body":      {404, "", "", ReloadResult{}, &ReloadError{Code: CodeNotOffered, Message: "the engine returned status 404", Permanent: true}},
		"501":          {501, "", "", ReloadResult{}, &ReloadError{Code: CodeNotOffered, Message: "the engine returned status 501", Permanent: true}},
		"login":        {302, "", "", ReloadResult{}, &ReloadError{Code: CodeNotOffered, Message: "the engine returned status 302", Permanent: true}},
		"malformed":    {422, "application/json", `{"error":"3 fields","line":7,"column":2}`, ReloadResult{}, &ReloadError{Code: CodeMalformed, Message: "3 fields", Line: 7, Column: 2}},
		"denied":       {401, "", "", ReloadResult{}, &ReloadError{Code: CodeDenied, Message: "the engine returned status 401", Permanent: true}},
		"bad request":  {400, "application/problem+json", `{"code":"bad_request"}`, ReloadResult{}, &ReloadError{Code: CodeBadRequest, Message: "the engine returned status 400", Permanent: true}},
		"timeout":      {504, "application/problem+json", `{"code":"timeout","detail":"took too long"}`, ReloadResult{}, &ReloadError{Code: CodeTimeout, Message: "took too long"}},
		"server error": {500, "text/html", "<h1>oops", ReloadResult{}, &ReloadError{Code: CodeFailed, Message: "the engine returned status 500"}},
		"wild numbers": {422, "application/json", `{"line":-7,"column":-1}`, ReloadResult{}, &ReloadError{Code: CodeMalformed, Message: "the engine returned status 422"}},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			header := http.Header{"Content-Type": {tc.ctype}}
			res, err := parseReloadResponse(response{status: tc.status, header: header, body: []byte(tc.body)})
			if diff := cmp.Diff(tc.err, err, cmpopts.IgnoreFields(ReloadError{}, "Err")); diff != "" {
				t.Errorf("error of parseReloadResponse (-want +got):\n%s", diff)
			}
			if diff := cmp.Diff(tc.want, res); diff != "" {
				t.Errorf("result of parseReloadResponse (-want +got):\n%s", diff)
			}
		})
	}
}

func FuzzParseReloadResponse(f *testing.F) {
	f.Add(200, []byte(`{"rows":1}`))
	f.Add(422, []byte(`{"error":"x","line":1,"column":2}`))
	f.Fuzz(func(t *testing.T, status int, b []byte) {
		_, err := parseReloadResponse(response{status: status, header: http.Header{"Content-Type": {"application/problem+json"}}, body: b})
		if (err == nil) != (status == 200 && json.Valid(b) || status == 204) && !(err != nil && err.Code == CodeBadAnswer) {
			t.Errorf("parseReloadResponse(%d, %q) = %v, want success exactly for 200 with JSON and for 204", status, b, err)
		}
		if err == nil {
			return
		}
		badMessage := len(err.Message) > maxMessage || strings.ContainsAny(err.Message, "\r\n\x00")
		if err.Code == "" || err.Line < 0 || err.Column < 0 || badMessage {
			t.Errorf("parseReloadResponse(%d, %q) = %+v, want a code, a valid position and one short line", status, b, err)
		}
	})
}

func TestReloadSendsAllRequestFields(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var got map[string]any
		f := newFakeEngine(t)
		f.serve(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method != http.MethodPost || r.URL.Path != DefaultPrefix+"reload" {
				w.WriteHeader(404)
				return
			}
			b, _ := io.ReadAll(r.Body)
			_ = json.Unmarshal(b, &got)
			time.Sleep(3 * time.Minute) // The reload takes longer than the timeout of any probe.
			w.Header().Set("Content-Type", "application/json")
			_, _ = io.WriteString(w, `{"rows":42}`)
		}))
		defer f.stop()
		res, err := f.engine(nil).Reload(context.Background(), ReloadRequest{
			Document: "sales", Task: "nightly", Occurrence: start, Attempt: 2, Fence: 77, TimeoutSeconds: 600,
		})
		if err != nil || res.Rows != 42 {
			t.Fatalf("Reload = %+v, %v; want 42 rows", res, err)
		}
		want := map[string]any{
			"document": "sales", "task": "nightly", "occurrence": "2000-01-01T00:00:00Z",
			"attempt": 2.0, "fence": 77.0, "timeout_seconds": 600.0,
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("body of the request (-want +got):\n%s", diff)
		}
	})
}

func TestReloadAbortClosesTheConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		seen := make(chan struct{})
		f := newFakeEngine(t)
		f.serve(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			<-r.Context().Done()
			close(seen)
		}))
		defer f.stop()
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		_, err := f.engine(nil).Reload(ctx, ReloadRequest{Document: "sales"})
		<-seen
		if re, ok := errors.AsType[*ReloadError](err); !ok || re.Code != CodeAborted || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Reload = %v, want CodeAborted with the context's error", err)
		}
		if d := time.Since(start); d != time.Minute {
			t.Errorf("Reload returned after %v, want one minute", d)
		}
	})
}

func TestReloadTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeEngine(t)
		f.serve(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			<-r.Context().Done()
		}))
		defer f.stop()
		_, err := f.engine(nil).Reload(context.Background(), ReloadRequest{Document: "sales", TimeoutSeconds: 30})
		if re, ok := errors.AsType[*ReloadError](err); !ok || re.Code != CodeTimeout || re.Permanent {
			t.Errorf("Reload = %v, want a CodeTimeout that is not permanent", err)
		}
		if d := time.Since(start); d != 30*time.Second+reloadGrace {
			t.Errorf("Reload returned after %v, want %v", d, 30*time.Second+reloadGrace)
		}
	})
}

func TestReloadDistinguishesDeadEngineFromDisabledAPI(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newFakeEngine(t).engine(nil)
		_, err := e.Reload(context.Background(), ReloadRequest{Document: "sales"})
		var re *ReloadError
		if !errors.As(err, &re) || re.Code != CodeUnreachable || !Refused(err) || re.Permanent {
			t.Errorf("Reload on a dead engine = %v, want a CodeUnreachable that is not permanent", err)
		}
		off := newFakeEngine(t).engine(func(c *Config) { c.API.Off = true })
		if _, err := off.Reload(context.Background(), ReloadRequest{Document: "sales"}); !errors.As(err, &re) || re.Code != CodeNotOffered {
			t.Errorf("Reload with the API off = %v, want CodeNotOffered", err)
		}
		if _, err := e.Reload(context.Background(), ReloadRequest{}); err == nil || errors.As(err, &re) && re.Code == CodeUnreachable {
			t.Errorf("Reload without a document = %v, want a validation error", err)
		}
	})
}

// streaming returns a handler that writes and flushes the parts one second apart.
func streaming(parts ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		w.Header().Set("Content-Type", ProgressType+"; charset=utf-8")
		for _, p := range parts {
			_, _ = io.WriteString(w, p)
			_ = http.NewResponseController(w).Flush()
			select {
			case <-time.After(time.Second):
			case <-r.Context().Done():
			}
		}
	}
}

func TestReloadParsesProgressStream(t *testing.T) {
	long := strings.Repeat("x", MaxProgressLine-len(`{"progress":""}`))
	lines := func(s ...string) string { return strings.Join(s, "\n") + "\n" }
	tests := map[string]struct {
		stream []string
		said   string
		want   ReloadResult
		err    *ReloadError
		says   string // part of the error's message
	}{
		"a result": {
			stream: []string{lines(`{"progress":"reading"}`), lines(`{"progress":"50 %","rows":1}`, `{"rows":5,"duration_ms":12,"message":"fine"}`)},
			said:   "reading\n50 %\n", want: ReloadResult{5, 12, "fine"},
		},
		"only a result":                 {stream: []string{lines(`{"rows":5}`)}, want: ReloadResult{Rows: 5}},
		"nulls are as if left out":      {stream: []string{lines(`{"progress":null,"error":null,"status":null,"rows":5}`)}, want: ReloadResult{Rows: 5}},
		"no last line break":            {stream: []string{`{"progress":"a"}` + "\n" + `{"rows":5}`}, said: "a\n", want: ReloadResult{Rows: 5}},
		"in pieces":                     {stream: []string{`{"prog`, `ress":"a"}`, "\r\n", `{"ro`, `ws":5}`, "\n"}, said: "a\n", want: ReloadResult{Rows: 5}},
		"empty lines and texts":         {stream: []string{lines("", `{"progress":""}`, " ", `{"progress":"\n"}`, `{}`, "")}},
		"control characters":            {stream: []string{lines(`{"progress":"a\u001b[2J\nb\u0000\u009bc"}`, `{}`)}, said: "a [2J b  c\n"},
		"the longest line":              {stream: []string{lines(`{"progress":"`+long+`"}`, `{}`)}, said: long[:maxMessage] + "\n"},
		"no content":                    {stream: []string{lines(`{"status":204}`)}},
		"a line too long":               {stream: []string{lines(`{"progress":"`+long+`x"}`, `{}`)}, err: &ReloadError{Code: CodeBadAnswer}, says: "line 1 is longer than 4096 bytes"},
		"no JSON":                       {stream: []string{lines(`{"progress":"a"}`, "panic: oh", `{}`)}, said: "a\n", err: &ReloadError{Code: CodeBadAnswer}, says: `line 2 is not a JSON object: "panic: oh"`},
		"no JSON at the end":            {stream: []string{"panic: oh"}, err: &ReloadError{Code: CodeBadAnswer}, says: "line 1 is not a JSON object"},
		"half an object":                {stream: []string{lines(`{"progress":`, `"a"}`)}, err: &ReloadError{Code: CodeBadAnswer}, says: "line 1 is not a JSON object"},
		"no object":                     {stream: []string{lines("null")}, err: &ReloadError{Code: CodeBadAnswer}, says: "line 1 is not a JSON object"},
		"progress that is no text":      {stream: []string{lines(`{"progress":50}`, `{}`)}, err: &ReloadError{Code: CodeBadAnswer}, says: "line 1 cannot be read"},
		"more after the result":         {stream: []string{lines(`{"progres":"a"}`, `{"rows":5}`)}, err: &ReloadError{Code: CodeBadAnswer}, says: "line 2 follows the result"},
		"nothing":                       {err: &ReloadError{Code: CodeUnreachable}, says: "ended before the result"},
		"no last line":                  {stream: []string{lines(`{"progress":"a"}`)}, said: "a\n", err: &ReloadError{Code: CodeUnreachable}, says: "ended before the result"},
		"half a last line":              {stream: []string{lines(`{"progress":"a"}`), `{"rows":5`}, said: "a\n", err: &ReloadError{Code: CodeUnreachable}, says: "ended before the result"},
		"a malformed document":          {stream: []string{lines(`{"status":422,"code":"malformed_document","error":"3 fields","line":7,"column":2}`)}, err: &ReloadError{Code: CodeMalformed, Line: 7, Column: 2}, says: "3 fields"},
		"taken over":                    {stream: []string{lines(`{"progress":"a"}`, `{"status":409,"code":"stale_fence","detail":"12 is known"}`)}, said: "a\n", err: &ReloadError{Code: CodeStaleFence, Permanent: true}, says: "12 is known"},
		"a status alone":                {stream: []string{lines(`{"status":500}`)}, err: &ReloadError{Code: CodeFailed}, says: "returned status 500"},
		"a problem without a status":    {stream: []string{lines(`{"error":{"text":"oh"}}`)}, err: &ReloadError{Code: CodeBadAnswer}, says: "without a status"},
		"a status that cannot be":       {stream: []string{lines(`{"status":7}`)}, err: &ReloadError{Code: CodeBadAnswer}, says: "status 7"},
		"a status that is not a number": {stream: []string{lines(`{"status":"422"}`)}, err: &ReloadError{Code: CodeBadAnswer}, says: "cannot be read"},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFakeEngine(t)
				f.serve(streaming(tc.stream...))
				defer f.stop()
				var said bytes.Buffer
				res, err := f.engine(nil).Reload(t.Context(), ReloadRequest{Document: "sales", Progress: &said})
				var got *ReloadError
				if errors.As(err, &got) && !strings.Contains(got.Message, tc.says) {
					t.Errorf("Reload failed with %q, want it to contain %q", got.Message, tc.says)
				}
				if diff := cmp.Diff(tc.err, got, cmpopts.IgnoreFields(ReloadError{}, "Message", "Err")); diff != "" {
					t.Errorf("error of Reload (-want +got):\n%s", diff)
				}
				if diff := cmp.Diff(tc.want, res); diff != "" {
					t.Errorf("result of Reload (-want +got):\n%s", diff)
				}
				if diff := cmp.Diff(tc.said, said.String()); diff != "" {
					t.Errorf("progress of Reload (-want +got):\n%s", diff)
				}
			})
		})
	}
}

// failingWriter cannot be written to.
type failingWriter struct{}

func (failingWriter) Write([]byte) (int, error) { return 0, io.ErrClosedPipe }

// Progress is requested only through Accept, so an engine may ignore it.
func TestProgressStreamIsAcceptedOnlyIfRequested(t *testing.T) {
	for name, tc := range map[string]struct {
		progress io.Writer
		accept   string
		ctype    string
		code     string // "" is success
	}{
		"asked, one answer":     {failingWriter{}, "application/json, application/x-ndjson, */*;q=0.1", "application/json", ""},
		"asked, a stream":       {failingWriter{}, "application/json, application/x-ndjson, */*;q=0.1", ProgressType, ""},
		"not asked, one answer": {nil, "application/json, */*;q=0.1", "application/json", ""},
		"not asked, a stream":   {nil, "application/json, */*;q=0.1", ProgressType, CodeNotOffered},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFakeEngine(t)
				f.serve(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					if got := r.Header.Get("Accept"); got != tc.accept {
						t.Errorf("the request has Accept: %s, want %s", got, tc.accept)
					}
					w.Header().Set("Content-Type", tc.ctype)
					if tc.ctype == ProgressType {
						_, _ = io.WriteString(w, `{"progress":"a"}`+"\n")
					}
					_, _ = io.WriteString(w, `{"rows":5}`)
				}))
				defer f.stop()
				res, err := f.engine(nil).Reload(t.Context(), ReloadRequest{Document: "sales", Progress: tc.progress})
				var re *ReloadError
				if errors.As(err, &re) != (tc.code != "") || re != nil && re.Code != tc.code || re == nil && res.Rows != 5 {
					t.Errorf("Reload = %+v, %v; want the error code %q, or else 5 rows", res, err, tc.code)
				}
			})
		})
	}
}

// An endless progress stream ends with the deadline, the caller's context or an invalid line; then
// the connection is closed.
func TestEndlessProgressStreamIsCutOff(t *testing.T) {
	for name, tc := range map[string]struct {
		abort time.Duration // 0 is never
		line  string        // sent after 10 s
		code  string
		took  time.Duration
	}{
		"the deadline": {0, `{"progress":"a"}`, CodeTimeout, 30*time.Second + reloadGrace},
		"an abort":     {20 * time.Second, `{"progress":"a"}`, CodeAborted, 20 * time.Second},
		"a bad line":   {0, `oh`, CodeBadAnswer, 10 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFakeEngine(t)
				gone := make(chan struct{})
				f.serve(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					defer close(gone)
					_, _ = io.Copy(io.Discard, r.Body)
					w.Header().Set("Content-Type", ProgressType)
					for i := 0; r.Context().Err() == nil; i++ {
						line := `{"progress":"a"}`
						if i == 10 {
							line = tc.line
						}
						_, _ = io.WriteString(w, line+"\n")
						_ = http.NewResponseController(w).Flush()
						time.Sleep(time.Second)
					}
				}))
				defer f.stop()
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				if tc.abort > 0 {
					time.AfterFunc(tc.abort, cancel)
				}
				_, err := f.engine(nil).Reload(ctx, ReloadRequest{Document: "sales", TimeoutSeconds: 30, Progress: io.Discard})
				if re, ok := errors.AsType[*ReloadError](err); !ok || re.Code != tc.code || re.Permanent {
					t.Errorf("Reload = %v, want %s", err, tc.code)
				}
				if d := time.Since(start); d != tc.took {
					t.Errorf("Reload returned after %v, want %v", d, tc.took)
				}
				<-gone
			})
		})
	}
}

// endless repeats a line n times.
type endless struct {
	line string
	n    int
	rest string
}

func (e *endless) Read(p []byte) (int, error) {
	if e.rest == "" {
		if e.n == 0 {
			return 0, io.EOF
		}
		e.n--
		e.rest = e.line
	}
	n := copy(p, e.rest)
	e.rest = e.rest[n:]
	return n, nil
}

// A stream may be longer than any other response. A connection that breaks after the result is an
// error, with and without a stream.
func TestProgressStreamMayBeLongButNotTruncated(t *testing.T) {
	const head = "HTTP/1.1 200 OK\r\nContent-Type: application/x-ndjson\r\n"
	c := request{method: http.MethodPost, progress: io.Discard}
	lines := &endless{line: `{"progress":"` + strings.Repeat("x", 1000) + "\"}\n", n: 1000}
	long := io.MultiReader(strings.NewReader(head+"\r\n"), lines, strings.NewReader("{}"))
	if resp, err := readResponse(long, c); err != nil || string(resp.body) != "{}" {
		t.Errorf("readResponse of a megabyte of progress = %+v, %v; want the last line", resp, err)
	}
	cut := strings.NewReader(head + "Transfer-Encoding: chunked\r\n\r\n3\r\n{}\n\r\n")
	if _, err := readResponse(cut, c); !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("readResponse without the last chunk = %v, want io.ErrUnexpectedEOF", err)
	}
}

func FuzzReadStream(f *testing.F) {
	f.Add([]byte("{\"progress\":\"a\"}\n{\"rows\":1}\n"))
	f.Add([]byte("{\"progress\":\"\\u001b\"}\r\n\n{\"status\":422,\"line\":1}"))
	f.Add([]byte("{\"progress\":\"a\"}\n{\"rows\":"))
	f.Fuzz(func(t *testing.T, b []byte) {
		var said bytes.Buffer
		resp, err := readStream(bytes.NewReader(b), &said)
		var again bytes.Buffer
		ans2, err2 := readStream(iotest.OneByteReader(bytes.NewReader(b)), &again)
		if fmt.Sprint(err) != fmt.Sprint(err2) || !cmp.Equal(resp.body, ans2.body) || said.String() != again.String() {
			t.Errorf("readStream(%q) byte by byte = %v, want the same body, progress and error (%v) as at once", b, err2, err)
		}
		for line := range strings.Lines(said.String()) {
			if text := strings.TrimSuffix(line, "\n"); text == "" || text == line || SingleLine(text) != text {
				t.Errorf("readStream(%q) wrote %q, want one clean line that is not empty", b, line)
			}
		}
		var bad *lineError
		switch {
		case err == nil && (resp.status < 200 || resp.status > 599 || len(resp.body) > MaxProgressLine || !bytes.Contains(b, resp.body)):
			t.Errorf("readStream(%q) = %+v, want a valid status and a line of the input", b, resp)
		case err != nil && !errors.As(err, &bad) && !errors.Is(err, errNoResult):
			t.Errorf("readStream(%q) = %v, want a lineError or errNoResult", b, err)
		}
	})
}
