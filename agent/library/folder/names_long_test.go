package folder

import (
	"math/rand/v2"
	"strings"
	"testing"

	"golang.org/x/text/unicode/norm"

	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
)

func TestLongNamesAreEscapedReversiblyAndStayApart(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	rng := rand.New(rand.NewPCG(1, 2))
	odd := []string{":", "%", "~", " ", ".", "\\", "\n", "\xff", "́", "Å", "가", "ß", "A", "%41"}
	seen := map[string]string{}

	for range 2000 {
		name := strings.Repeat("я", 45) + ":"
		for range rng.IntN(5) {
			name += odd[rng.IntN(len(odd))]
		}

		for _, name := range []string{name, "Я" + name[len("я"):]} {
			for _, dir := range []string{".", "d"} {
				path := EscapeIn(dir, name)
				isValid := fsm.CheckPath(path) == nil && norm.NFC.IsNormalString(path)
				if got := strings.TrimPrefix(Original(path), "d/"); !isValid || got != name {
					t.Fatalf("%q is escaped as %q, which stands for %q; want a valid name for the original", name, path, got)
				}
				if other, ok := seen[fsm.FoldPath(path)]; ok && other != name {
					t.Fatalf("%q and %q are escaped alike, want different names", name, other)
				}
				seen[fsm.FoldPath(path)] = name
			}
			if got, want := Escape(name+"-wal"), Escape(name)+"-wal"; got != want {
				t.Fatalf("the log of the database %q is escaped as %q, want %q", name, got, want)
			}
		}
	}
}

func TestNameThatFitsKeepsItsEscapedForm(t *testing.T) {
	name := strings.Repeat("я", 41) + ":a"
	if got, want := Escape(name), "%esc%"+strings.Repeat("%D1%8F", 41)+"%3Aa"; got != want || len(got) != maxName {
		t.Errorf("Escape(%q) = %q, want %q", name, got, want)
	}
}
