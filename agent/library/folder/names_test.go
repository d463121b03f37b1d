package folder

import (
	"math/rand/v2"
	"testing"

	"golang.org/x/text/unicode/norm"

	"github.com/ushercluster/usher/fsm"
)

func TestEscapedNamesArePortableDistinctAndReversible(t *testing.T) {
	parts := []string{"a", "A", "k", "K", "K", ".", " ", ":", `\`, "%", "%41", "%esc%", "con", "\x01", "\xff", "�", "é", "É", "é", "表", "+"}
	r, seen := rand.New(rand.NewPCG(1, 2)), map[string]string{}
	for range 20_000 {
		name := ""
		for range 1 + r.IntN(4) {
			name += parts[r.IntN(len(parts))]
		}
		if name == "." || name == ".." {
			continue
		}
		escaped := Escape(name)
		if err := fsm.CheckPath("app/" + escaped); err != nil || !norm.NFC.IsNormalString(escaped) || unescape(escaped) != name {
			t.Fatalf("Escape(%q) = %q, which reverses to %q, and for which CheckPath returns %v", name, escaped, unescape(escaped), err)
		}
		if other, ok := seen[fsm.FoldPath(escaped)]; ok && other != name {
			t.Fatalf("the escapes of %q and %q differ only in case", name, other)
		}
		seen[fsm.FoldPath(escaped)] = name
	}
}

func TestEscapedNameCannotLeaveItsDirectory(t *testing.T) {
	for _, path := range []string{
		"app/%esc%%2E%2E/x", "app/%esc%%2E", "app/%esc%a%2Fb", "app/%esc%", "app/%esc%%00", "%esc%.usher/%zz",
		"%esc%~.usher/index", "%esc%~%2E%2E", "%esc%~.%2E/x", "%esc%~a%2F%3A", "%esc%~", "%esc%~plain", "%esc%10%3A30",
	} {
		if got := onDisk(path); got != path {
			t.Errorf("onDisk(%q) = %q, want it unchanged", path, got)
		}
	}
}
