package builtin

import (
	"bytes"
	"encoding/json"
	"fmt"
	"html"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/engine"
)

func TestDocumentKeyNormalizesOrRejectsFileNames(t *testing.T) {
	for file, want := range map[string]string{
		"sales.csv": "sales", "Sales 2026.CSV": "Sales 2026", "Umsätze.csv": "Umsätze", "Umsa\u0308tze.Csv": "Umsätze",
		"日本.csv": "日本", "a.b.csv": "a.b", "100 % (1).csv": "100 % (1)", "a&b#c?.csv": "a&b#c?",
	} {
		if got, err := DocumentKey(file); got != want || err != nil {
			t.Errorf("DocumentKey(%q) = %q, %v; want %q", file, got, err, want)
		}
	}
	for file, want := range map[string]string{
		"sales.txt": "does not end in .csv", "sales": "does not end", ".csv": "begins with a dot", ".a.csv": "begins with a dot",
		"a\nb.csv": "not printable", "a\xff.csv": "not printable", strings.Repeat("ä", 65) + ".csv": "longer than 128 bytes",
		"a;b.csv": "not allowed in a URL", `a\b.csv`: "not allowed in a URL", "a .csv": "not allowed in a URL",
	} {
		if got, err := DocumentKey(file); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("DocumentKey(%q) = %q, %v; want an error with %q", file, got, err, want)
		}
	}
}

// TestEveryListedDocumentOpens follows each link in the list, and requests the URLs that the page's script uses.
func TestEveryListedDocumentOpens(t *testing.T) {
	s, dir := newServer(t, map[string]string{"sales": "a\n1\n"}, nil)
	files := []string{"Sales 2026.CSV", "Umsa\u0308tze.csv", "100 % (1).csv", "a&b#c?.csv", "sales.CSV", "a+b.csv", "it's \"x\".csv"}
	for _, f := range files {
		putFile(t, dir, f, "a\n2\n3\n")
	}
	list := get(s, "/").Body.String()
	links := regexp.MustCompile(`href="(/doc/[^"]*)"`).FindAllStringSubmatch(list, -1)
	if len(links) != len(files) { // sales.csv and sales.CSV share one key
		t.Fatalf("the list has %d links, want %d:\n%s", len(links), len(files), list)
	}
	for _, link := range links {
		path := html.UnescapeString(link[1])
		page := get(s, path)
		if !strings.Contains(page.Body.String(), `data-path="`+link[1]+`"`) || page.Code != 200 {
			t.Errorf("GET %s = %d %s, want 200 and a page with that path", path, page.Code, page.Body)
		}
		rows := decode[queryResponse](t, get(s, path+"/api/query").Body).Rows
		if key, _ := url.PathUnescape(strings.TrimPrefix(path, "/doc/")); rows != 2 && key != "sales" {
			t.Errorf("a query of %s has %d rows, want 2", path, rows)
		}
	}
	for _, key := range []string{"Umsa\u0308tze", "Umsätze", "Sales 2026"} {
		if w := post(s, t.Context(), engine.ReloadRequest{Document: key}); w.Code != 200 {
			t.Errorf("reload of %q = %d %s, want 200", key, w.Code, w.Body)
		}
	}
	if loads := s.Counters().Loads; len(loads) != len(files) {
		t.Errorf("the loaded documents are %v, want one key for each of %d files", loads, len(files))
	}
}

func TestLongDocumentListIsTruncatedWithANote(t *testing.T) {
	s, dir := newServer(t, nil, nil)
	for i := range maxDocuments + 2 {
		putFile(t, dir, strings.Repeat("x", i%100+1)+string(rune('a'+i/100))+".csv", "")
	}
	keys, total, err := s.loader.list()
	if err != nil || len(keys) != maxDocuments || total != maxDocuments+2 || !slices.IsSorted(keys) {
		t.Errorf("list = %d keys of %d, %v; want %d sorted keys of %d", len(keys), total, err, maxDocuments, maxDocuments+2)
	}
	if list := get(s, "/").Body.String(); !strings.Contains(list, "and 2 more") {
		t.Error(`the page does not mention the omitted documents, want "and 2 more"`)
	}
}

func TestLibraryDocumentsAreRereadWhenTheirFilesChange(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "documents")
	s, _ := newServer(t, nil, func(o *Options) { o.Dir, o.Library = dir, true })
	rows := func() string {
		t.Helper()
		w := get(s, "/doc/a/api/query")
		var is struct {
			Rows int
			Code string
		}
		testkit.OK(t, json.Unmarshal(w.Body.Bytes(), &is))
		return fmt.Sprint(w.Code, " ", is.Rows, " ", is.Code)
	}
	page := func(path, text string) {
		t.Helper()
		if w := get(s, path); !strings.Contains(w.Body.String(), text) {
			t.Errorf("GET %s = %s\nwant it to contain %q", path, w.Body, text)
		}
	}
	is := func(when, want string) {
		t.Helper()
		if got := rows(); got != want {
			t.Errorf("%s: status, rows and code of the query = %s, want %s", when, got, want)
		}
	}
	is("before there is a folder", "404 0 unknown_document")
	page("/", "There is no *.csv file")
	testkit.OK(t, os.Mkdir(dir, 0o700))
	is("in an empty folder", "404 0 unknown_document")
	put(t, dir, "a", "x\n1\n2") // In a library, a file without a final line break loads at once.
	is("after it was put", "200 2 ")
	page("/", "/doc/a")
	put(t, dir, "a", "x\n1\n3")
	page("/doc/a", ">4<")
	put(t, dir, "a", "x\na,b\n")
	is("after it was replaced with a malformed file", "200 2 ")
	page("/doc/a", "the new file cannot be read: line 2")
	testkit.OK(t, os.Remove(filepath.Join(dir, "a.csv")))
	is("after it was deleted", "404 0 unknown_document")
	put(t, dir, "a", "x\n1\n2\n3\n")
	is("after it was restored", "200 3 ")
	testkit.OK(t, os.Rename(dir, dir+".unmounted"))
	is("without its disk", "404 0 unknown_document")
	testkit.OK(t, os.Rename(dir+".unmounted", dir))
	is("with its disk again", "200 3 ")
}

func TestSelectedValuesAreDroppedIfNewDataLacksThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, dir := newServer(t, map[string]string{"people": people}, func(o *Options) { o.Library = true })
		client, _, stop := listen(t, s)
		defer stop()
		b := &browser{t: t, client: client}
		b.connect("people")
		defer func() { _ = b.ws.CloseNow() }()
		b.send(`{"select":{"team":["red"],"name":["Ada","Bob"],"age":["36"]}}`)
		put(t, dir, "people", "name,team\nAda,red\nEve,red\n")
		want := Selections{"team": {"red"}, "name": {"Ada"}}
		if got := b.send(`{}`); got.Rows != 1 || !cmp.Equal(got.Selections, want) {
			t.Errorf("after the first change the state is %+v, want 1 row and the selections %v", got, want)
		}
		put(t, dir, "people", "name,team\nEve,red\n")
		if got := b.send(`{}`); got.Rows != 1 || !cmp.Equal(got.Selections, Selections{"team": {"red"}}) {
			t.Errorf("after the second change the state is %+v, want 1 row and only the team selected", got)
		}
	})
}

func TestChangeNotificationRereadsLoadedDocuments(t *testing.T) {
	for name, library := range map[string]bool{"library": true, "directory": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, dir := newServer(t, map[string]string{"a": "x\n1\n", "b": "x\n1\n"}, func(o *Options) { o.Library = library })
				get(s, "/doc/a")
				put(t, dir, "a", "x\n1\n2\n")
				notify := func(folder string, rows int) {
					t.Helper()
					body, _ := json.Marshal(engine.FilesChanged{Library: "documents", Folder: folder, Paths: []string{"a.csv", "b.csv"}})
					w := do(s, httptest.NewRequest(http.MethodPost, engine.DefaultPrefix+"changed", bytes.NewReader(body)))
					synctest.Wait()
					if is := s.Counters().Loads; w.Code != http.StatusNoContent || len(is) != 1 || is["a"].Rows != rows {
						t.Errorf("POST changed = %d, and %v is loaded; want 204, and only a with %d rows", w.Code, is, rows)
					}
				}
				notify(dir+"/other", 1)
				notify(dir, 2)
				malformed := httptest.NewRequest(http.MethodPost, engine.DefaultPrefix+"changed", strings.NewReader("["))
				if w := do(s, malformed); w.Code != http.StatusBadRequest {
					t.Errorf("POST changed with malformed JSON = %d, want 400", w.Code)
				}
			})
		})
	}
}

func TestDemoDocumentsAreDeterministicAndOverwriteNothing(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	dirs := []string{filepath.Join(t.TempDir(), "new"), t.TempDir(), t.TempDir()}
	for i, seed := range []uint64{1, 1, 2} {
		testkit.OK(t, WriteDemoDocuments(dirs[i], seed))
	}
	s, err := New(Options{Dir: dirs[0], Name: "demo"})
	testkit.OK(t, err)
	defer func() { _ = s.Close() }()
	total := 0
	for key, numeric := range map[string]int{"sales": 2, "inventory": 3, "flights": 2, "people": 2} {
		var b [3][]byte
		for i, dir := range dirs {
			b[i], err = os.ReadFile(filepath.Join(dir, key+suffix))
			testkit.OK(t, err)
		}
		total += len(b[0])
		if !bytes.Equal(b[0], b[1]) || bytes.Equal(b[0], b[2]) {
			t.Errorf("the bytes of %s do not depend on the seed alone, want them equal exactly for equal seeds", key)
		}
		tab, err := s.loader.open(t.Context(), key)
		testkit.OK(t, err)
		if n := len(tab.numeric()); n != numeric || tab.Rows < 2000 || tab.Rows > 20_000 {
			t.Errorf("%s has %d numeric columns and %d rows, want %d and 2,000 to 20,000", key, n, tab.Rows, numeric)
		}
		if tab.Bytes > int64(3*len(b[0])) {
			t.Errorf("%s uses %d bytes of memory for %d of text, want at most three times as many", key, tab.Bytes, len(b[0]))
		}
	}
	if total > 3_000_000 {
		t.Errorf("the documents have %d bytes together, want at most 3 MB", total)
	}
	left, err := filepath.Glob(filepath.Join(dirs[0], ".demo-*"))
	if err != nil || len(left) != 0 {
		t.Errorf("the temporary files %v are left, %v; want none", left, err)
	}
	mine := filepath.Join(dirs[0], "sales.csv")
	testkit.OK(t, os.WriteFile(mine, []byte("mine\n"), 0o600))
	testkit.OK(t, WriteDemoDocuments(dirs[0], 1))
	if b, _ := os.ReadFile(mine); string(b) != "mine\n" {
		t.Error("WriteDemoDocuments overwrote a user's file, want it unchanged")
	}
}

func TestDeletedLibraryDocumentsLeaveNothingBehind(t *testing.T) {
	s, dir := newServer(t, map[string]string{"gone": people, "kept": people, "broken": "x\na,b\n"}, func(o *Options) { o.Library = true })
	for _, key := range []string{"gone", "kept", "broken"} {
		post(s, t.Context(), engine.ReloadRequest{Document: key, Fence: 1})
	}
	testkit.OK(t, os.Remove(filepath.Join(dir, "gone.csv")))
	testkit.OK(t, os.Remove(filepath.Join(dir, "broken.csv")))
	s.refresh(t.Context())
	if counted, _ := s.reloads.snapshot(); len(s.loader.docs) != 1 || len(counted) != 1 || counted["kept"].Finished != 1 {
		t.Errorf("the engine knows %d documents and has the counts %v, want only the document kept", len(s.loader.docs), counted)
	}
}
