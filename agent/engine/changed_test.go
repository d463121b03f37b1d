package engine

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
)

// TestFilesChanged checks that notifications are retried after failures, and stop once the engine reports that it does not support
// them.
func TestFilesChanged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeEngine(t)
		status := http.StatusNoContent
		var calls []FilesChanged
		serve := func() {
			f.serve(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				var c FilesChanged
				if r.Method != http.MethodPost || r.URL.Path != "/.well-known/usher/changed" || json.NewDecoder(r.Body).Decode(&c) != nil {
					t.Errorf("%s %s", r.Method, r.URL.Path)
				}
				calls = append(calls, c)
				w.WriteHeader(status)
			}))
		}
		serve()
		defer func() { f.stop() }()
		e := f.engine(nil)
		go func() { _ = e.RunChanges(t.Context()) }()
		change := func(paths ...string) {
			t.Helper()
			e.FilesChanged(FilesChanged{Library: "documents", Folder: "/srv/usher/documents", Paths: paths})
		}
		want := func(paths ...[]string) {
			t.Helper()
			synctest.Wait()
			var got [][]string
			for _, c := range calls {
				got = append(got, c.Paths)
			}
			if diff := cmp.Diff(paths, got); diff != "" {
				t.Errorf("paths (-want +got):\n%s", diff)
			}
			calls = nil
		}
		change("a")
		want([]string{"a"})
		change(strings.Repeat("long", 100_000))
		want(nil) // one notification without paths

		status = http.StatusInternalServerError
		change("b")
		want([]string{"b"})
		status = http.StatusNoContent
		change("c", "b")
		want([]string{"b", "c"})

		status = http.StatusNotFound
		change("d")
		want([]string{"d"})
		change("e")
		want()
		f.stop()
		e.probe(t.Context())
		status = http.StatusNoContent
		serve()
		change("f")
		want([]string{"f"})

		f.stop()
		change("g")
		time.Sleep(time.Second)
		change("h")
		time.Sleep(time.Second)
		serve()
		time.Sleep(changedMaxPause)
		want([]string{"g", "h"})
	})
}
