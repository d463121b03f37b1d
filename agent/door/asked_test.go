package door

import (
	"bytes"
	"testing"

	"golang.org/x/text/unicode/norm"

	"github.com/ushercluster/usher/agent/placement/document"
)

// FuzzPlainPaths checks that a path that satisfies isPlain would also pass the full checks, with the same meaning.
func FuzzPlainPaths(f *testing.F) {
	for _, s := range []string{"/doc/sales", "/a//b", "/a/../b", "/a./b", "/a.", "/.a", "/a%2fb", "/ä", "/a;b", `/a\b`, "/a b", "/..", "a", ""} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, path []byte) {
		if !isPlain(path) {
			return
		}
		r := &request{set: &Settings{}}
		r.set.Session.Names = document.Names{IgnoreCase: true}
		if !readsOneWay(path) || hidesSlash(path) || !r.readsPlainly(path) || !norm.NFC.IsNormal(path) || !bytes.Equal(appendUnescaped(nil, path, false), path) || bytes.IndexByte(path, '\\') >= 0 {
			t.Errorf("%q is not plain", path)
		}
	})
}

func TestPlainPaths(t *testing.T) {
	for path, want := range map[string]bool{"/QvAJAXZfc/QvsViewClient.aspx": true, "/": true, "/app/lib-1.2_min.js": true, "/a/../b": false, "/a%20b": false, "/ä": false} {
		if got := isPlain([]byte(path)); got != want {
			t.Errorf("%s: %v", path, got)
		}
	}
}
