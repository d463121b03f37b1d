package builtin

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/engine"
)

// A library's documents always reflect the current contents of its folder.
func TestLibraryDocuments(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "documents")
	s, _ := newServer(t, nil, func(o *Options) { o.Dir, o.Library = dir, true })
	rows := func() string {
		t.Helper()
		w := get(s, "/doc/a/api/query")
		var is struct {
			Rows int
			Code string
		}
		if err := json.Unmarshal(w.Body.Bytes(), &is); err != nil {
			t.Fatal(err)
		}
		return fmt.Sprint(w.Code, " ", is.Rows, " ", is.Code)
	}
	page := func(path, text string) {
		t.Helper()
		if w := get(s, path); !strings.Contains(w.Body.String(), text) {
			t.Errorf("%s does not say %q:\n%s", path, text, w.Body)
		}
	}
	is := func(when, want string) {
		t.Helper()
		if got := rows(); got != want {
			t.Errorf("%s: got %s, want %s", when, got, want)
		}
	}
	is("before there is a folder", "404 0 unknown_document")
	page("/", "There is no *.csv file")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	is("in an empty folder", "404 0 unknown_document")
	put(t, dir, "a", "x\n1\n2") // in a library, a missing final line break causes no wait
	is("after it was put", "200 2 ")
	page("/", "/doc/a")
	put(t, dir, "a", "x\n1\n3")
	page("/doc/a", ">4<")
	put(t, dir, "a", "x\na,b\n")
	is("after it was replaced by what is no document", "200 2 ")
	page("/doc/a", "the new file cannot be read: line 2")
	if err := os.Remove(filepath.Join(dir, "a.csv")); err != nil {
		t.Fatal(err)
	}
	is("after it was deleted", "404 0 unknown_document")
	put(t, dir, "a", "x\n1\n2\n3\n")
	is("after it was restored", "200 3 ")
	if err := os.Rename(dir, dir+".unmounted"); err != nil {
		t.Fatal(err)
	}
	is("without its disk", "404 0 unknown_document")
	if err := os.Rename(dir+".unmounted", dir); err != nil {
		t.Fatal(err)
	}
	is("with its disk again", "200 3 ")
}

// A selected value stays selected if the new data still contains it.
func TestSelectionsInNewData(t *testing.T) {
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
			t.Errorf("got %+v", got)
		}
		put(t, dir, "people", "name,team\nEve,red\n")
		if got := b.send(`{}`); got.Rows != 1 || !cmp.Equal(got.Selections, Selections{"team": {"red"}}) {
			t.Errorf("got %+v", got)
		}
	})
}

// After a notification of changed files, the engine rereads the documents that it has loaded.
func TestChangedCall(t *testing.T) {
	for name, library := range map[string]bool{"library": true, "directory": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, dir := newServer(t, map[string]string{"a": "x\n1\n", "b": "x\n1\n"}, func(o *Options) { o.Library = library })
				get(s, "/doc/a")
				put(t, dir, "a", "x\n1\n2\n")
				tell := func(folder string, rows int) {
					t.Helper()
					body, _ := json.Marshal(engine.FilesChanged{Library: "documents", Folder: folder, Paths: []string{"a.csv", "b.csv"}})
					w := do(s, httptest.NewRequest(http.MethodPost, engine.DefaultPrefix+"changed", bytes.NewReader(body)))
					synctest.Wait()
					if is := s.Counters().Loads; w.Code != http.StatusNoContent || len(is) != 1 || is["a"].Rows != rows {
						t.Errorf("status %d, in memory are %v, want a with %d rows", w.Code, is, rows)
					}
				}
				tell(dir+"/other", 1)
				tell(dir, 2)
				if w := do(s, httptest.NewRequest(http.MethodPost, engine.DefaultPrefix+"changed", strings.NewReader("["))); w.Code != http.StatusBadRequest {
					t.Errorf("nonsense got %d", w.Code)
				}
			})
		})
	}
}
