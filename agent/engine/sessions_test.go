package engine

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
)

func TestSessionListIsParsedAndErrorsNeverQuoteItsContent(t *testing.T) {
	const ok = "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\n\r\n"
	for response, want := range map[string]string{
		ok + `{"cursor":"c","sessions":[{"id":"a","state":[1e400]},{"id":"b","state":null,"problem":"failed"}]}`: "a=[1e400] b=failed c <nil>",
		ok + `{"cursor":"c","more":true,"sessions":[]}`:                                                          "does not end",
		ok + `{"cursor":5,"sessions":"private"}`:                                                                 "not valid JSON",
		ok + `{"cursor":"` + strings.Repeat("c", MaxCursor+1) + `"}`:                                             "cursor is longer",
		ok + strings.Repeat(" ", MaxSessionsPage+1):                                                              "list fewer sessions",
		ok + `{"hello":"world"}`:                                                                                 "unsupported",
		"HTTP/1.1 200 OK\r\nContent-Type: text/html\r\n\r\n<p>":                                                  "unsupported",
		"HTTP/1.1 404 Not Found\r\n\r\n":                                                                         "unsupported",
		"HTTP/1.1 500 Error\r\n\r\nprivate":                                                                      "status 500",
		`{"state":"private"}` + "\r\n":                                                                           "not valid HTTP",
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newFakeEngine(t)
			defer f.raw(func(c net.Conn) {
				defer c.Close()
				r, err := http.ReadRequest(bufio.NewReader(c))
				if err != nil || r.FormValue("since") != "a&b +" && r.FormValue("since") != "c" {
					t.Errorf("the engine read the request %v, %v; want the last cursor in since", r, err)
				}
				_, _ = io.WriteString(c, response)
			})()
			got := ""
			next, err := f.engine(nil).SessionStates(t.Context(), "a&b +", func(id string, state []byte, problem string) {
				got += id + "=" + string(state) + problem + " "
			})
			if got += fmt.Sprint(next, " ", err); !strings.Contains(got, want) || strings.Contains(got, "private") {
				t.Errorf("SessionStates for the response %.100q = %q, want %q and nothing private", response, got, want)
			}
		})
	}
}

func TestRestoreSessionSendsStateAndReportsAcceptance(t *testing.T) {
	for status, want := range map[int]string{
		204: "true <nil>", 200: "false <nil>", 422: "false <nil>", 500: "false the engine returned status 500",
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newFakeEngine(t)
			defer f.stop()
			f.serve(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				body, _ := io.ReadAll(r.Body)
				got := fmt.Sprint(r.Method, r.URL, r.Header["X-Usher-Session"], r.Header["X-User"], r.Header["Authorization"], string(body))
				if want := `PUT/.well-known/usher/sessions/ab [ab] [ada] []{"id":"ab","state":"<"}`; got != want {
					t.Errorf("the engine received %s, want %s", got, want)
				}
				w.WriteHeader(status)
				_, _ = io.WriteString(w, "<html>")
			}))
			h := http.Header{"X-User": {"ada"}, "Authorization": {"Bearer of the user"}}
			if got := fmt.Sprint(f.engine(nil).RestoreSession(t.Context(), "ab", []byte(`"<"`), h)); got != want {
				t.Errorf("RestoreSession with status %d = %s, want %s", status, got, want)
			}
		})
	}
}

func FuzzSessionsResponse(f *testing.F) {
	f.Add(`{"cursor":"c","more":true,"sessions":[{"id":"a","state":{"private":1}}]}`)
	f.Fuzz(func(t *testing.T, body string) {
		header := http.Header{"Content-Type": {"application/json"}}
		page, err := parseSessionsResponse(response{status: 200, header: header, body: []byte(body)}, false)
		if err == nil && len(page.Cursor) > MaxCursor || err != nil && strings.Contains(err.Error(), "private") {
			t.Errorf("parseSessionsResponse = %+v, %v; want a cursor within the limit, or an error that quotes nothing", page, err)
		}
	})
}
