package builtin

import (
	"bytes"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine"
)

// counting is a source of "random" bytes that is the same in every run.
type counting struct{ n byte }

func (c *counting) Read(p []byte) (int, error) {
	for i := range p {
		c.n++
		p[i] = c.n
	}
	return len(p), nil
}

const people = "name,team,age\nAda,red,36\nBob,blue,40\n\"<b>Eve</b>\",red,\n"

func fixedOptions(o *Options) {
	o.Rand = &counting{}
	o.Now = func() time.Time { return time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC) }
}

// stable removes the inlined style sheet and script from a page.
func stable(page string) string {
	for _, tag := range []string{"style", "script"} {
		a, b := strings.Index(page, "<"+tag), strings.Index(page, "</"+tag+">")
		if a >= 0 && b >= 0 {
			a += strings.Index(page[a:], ">") + 1
			page = page[:a] + "..." + page[b:]
		}
	}
	return page
}

func TestPagesShowDocumentListAndFilteredPaginatedRows(t *testing.T) {
	many := "n,odd\n" + strings.Repeat("1,yes\n2,no\n", 60)
	tests := map[string]struct {
		target string
		header []string
	}{
		"list.html":     {"/", nil},
		"document.html": {"/doc/people", []string{"X-Usher-Door", "door-b", "X-Usher-Session", "s7f3", "X-Forwarded-User", "ada@example.com"}},
		"filtered.html": {"/doc/people?filter=team:red&filter=", []string{"X-Usher-Moved-From", "node-c"}},
		"second.html":   {"/doc/many?filter=odd:yes&offset=50&limit=5", nil},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			s, _ := newServer(t, map[string]string{"people": people, "many": many}, fixedOptions)
			w := get(s, tc.target, tc.header...)
			if w.Code != 200 {
				t.Fatalf("GET %s = %d %s, want 200", tc.target, w.Code, w.Body)
			}
			testkit.Golden(t, filepath.Join("testdata", name), stable(w.Body.String()))
		})
	}
}

func TestPageHasStrictCSPAndProtectedCookie(t *testing.T) {
	s, _ := newServer(t, map[string]string{"people": people}, nil)
	a, b := get(s, "/doc/people"), get(s, "/doc/people")
	csp := a.Header().Get("Content-Security-Policy")
	if !strings.HasPrefix(csp, "default-src 'none';") || strings.Contains(csp, "unsafe") {
		t.Errorf("Content-Security-Policy = %q, want default-src 'none' and nothing unsafe", csp)
	}
	if csp == b.Header().Get("Content-Security-Policy") {
		t.Error("two pages share a nonce, want a new one for each")
	}
	page := a.Body.String()
	if strings.Contains(page, "http://") || strings.Contains(page, "https://") || strings.Contains(page, "src=") {
		t.Error("the page refers to another resource, want it self-contained")
	}
	if strings.Contains(page, "<b>Eve") {
		t.Error("the page contains a field's raw HTML, want it escaped")
	}
	for _, inline := range []string{" style=", " onclick="} {
		if strings.Contains(page, inline) {
			t.Errorf("the page contains %q, want nothing that its policy blocks", inline)
		}
	}
	c := a.Result().Cookies()
	if len(c) != 1 || c[0].Name != cookieName || !c[0].HttpOnly || c[0].SameSite != http.SameSiteLaxMode || c[0].Secure {
		t.Fatalf("the page sets the cookies %v, want one that is HttpOnly, SameSite=Lax and not Secure", c)
	}
	if strings.Contains(page, c[0].Value) {
		t.Error("the page shows the whole session cookie, want at most a part")
	}
	if c := get(s, "/", "X-Forwarded-Proto", "https").Result().Cookies(); !c[0].Secure {
		t.Error("behind TLS the cookie is not Secure, want it to be")
	}
}

func TestMissingMalformedOrEscapingDocumentsAreNotServed(t *testing.T) {
	s, dir := newServer(t, map[string]string{"bad": "a,b\n1\n"}, nil)
	testkit.OK(t, os.Mkdir(filepath.Join(dir, "folder.csv"), 0o700))
	outside := filepath.Join(t.TempDir(), "secret.csv")
	testkit.OK(t, os.WriteFile(outside, []byte("a\n1\n"), 0o600))
	if err := os.Symlink(outside, filepath.Join(dir, "link.csv")); err != nil && !errors.Is(err, errors.ErrUnsupported) {
		t.Fatalf("Symlink = %v, want no error", err)
	}
	for _, key := range []string{"none", "folder", "..%2fx", ".tmp-bad", "a%20b", strings.Repeat("k", 65)} {
		for _, path := range []string{"", "/api/query", "/ws"} {
			wantProblem(t, get(s, "/doc/"+key+path), 404, engine.CodeUnknown)
		}
	}
	if w := get(s, "/doc/link"); w.Code == 200 {
		t.Error("GET of a link out of the directory = 200, want an error")
	}
	p := wantProblem(t, get(s, "/doc/bad"), 422, engine.CodeMalformed)
	if p.Line != 2 || p.Column != 1 || p.Error == "" {
		t.Errorf("GET of a malformed document = %+v, want an error at line 2, column 1", p)
	}
	if w := get(s, "/"); strings.Contains(w.Body.String(), "folder") {
		t.Error("the list includes a directory, want only files")
	}
}

func TestCountersIncludeOnlyUserRequests(t *testing.T) {
	s, _ := newServer(t, map[string]string{"people": people}, nil)
	if len(s.Counters().Loads) != 0 {
		t.Error("a document is loaded before its first use, want none")
	}
	w := get(s, "/doc/people")
	cookie := cookieName + "=" + w.Result().Cookies()[0].Value
	for range 3 {
		w = get(s, "/doc/people", "Cookie", cookie)
		if len(w.Result().Cookies()) != 0 {
			t.Error("a known session got a new cookie, want none")
		}
	}
	get(s, "/doc/people/api/query", "Cookie", cookie)
	w = get(s, "/doc/people", "Cookie", cookie)
	if !bytes.Contains(w.Body.Bytes(), []byte(`<dd id="requests">6</dd>`)) {
		t.Errorf("the sixth request got %s\nwant a count of 6", stable(w.Body.String()))
	}
	get(s, "/healthz")
	get(s, engine.DefaultPrefix+"load")
	c := decode[Counters](t, get(s, "/counters").Body)
	if c.Requests != 6 || c.Sessions != 1 || c.SessionsCreated != 1 || c.Loads["people"].Rows != 3 {
		t.Errorf("the counters are %+v, want 6 requests, 1 session and 3 rows", c)
	}
}

func TestQueryAPIReturnsJSONWithoutCreatingSession(t *testing.T) {
	s, _ := newServer(t, map[string]string{"people": people}, fixedOptions)
	w := get(s, "/doc/people/api/query?filter=team:red&sum=age&limit=1")
	testkit.Golden(t, "testdata/query.json", w.Body.String())
	wantProblem(t, get(s, "/doc/people/api/query?sum=team"), 400, engine.CodeBadRequest)
	if len(w.Result().Cookies()) != 0 {
		t.Error("a query set a cookie, want no session")
	}
}

func TestNewRejectsInvalidOptions(t *testing.T) {
	if _, err := New(Options{Dir: filepath.Join(t.TempDir(), "none")}); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("New with a missing directory = %v, want ErrNotExist", err)
	}
	if _, err := New(Options{Dir: t.TempDir(), SessionIdle: -1}); err == nil {
		t.Error("New with a negative idle time succeeded, want an error")
	}
	if _, err := New(Options{Dir: t.TempDir(), SecretFile: filepath.Join(t.TempDir(), "none")}); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("New with a missing secret file = %v, want ErrNotExist", err)
	}
}
