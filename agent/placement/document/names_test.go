package document

import (
	"testing"

	"github.com/ushercluster/usher/agent/base/testtier"
)

func TestKeyFoldsCaseAndSeparatorsOnlyIfConfigured(t *testing.T) {
	for _, c := range []struct{ name, key string }{
		{"Sales/Opp.qvw", "sales/opp.qvw"},
		{`Sales\Opp.qvw`, "sales/opp.qvw"},
		{`SALES\\OPP.QVW`, "sales/opp.qvw"},
		{`Sales\/Opp.qvw`, "sales/opp.qvw"},
		{"/Sales", "/sales"},
		{"", ""},
		{"Umsätze ÖSTERREICH.qvw", "umsätze österreich.qvw"},
		{"ПРОДАЖИ", "продажи"},
		{"Finance*?", "finance*?"},
		{"\u212aelvin", "\u212aelvin"},     // the Kelvin sign
		{"\u0130stanbul", "\u0130stanbul"}, // the Turkish dotted I
		{"A\xff\xc3", "a\xff\xc3"},         // invalid UTF-8
		{"\ufffdA", "\ufffda"},             // the replacement character
	} {
		if got := (Names{IgnoreCase: true}).Key(c.name); got != c.key {
			t.Errorf("Key(%q) = %q, want %q", c.name, got, c.key)
		}
		if got := (Names{}).Key(c.name); got != c.name {
			t.Errorf("case-sensitive Key(%q) = %q, want it unchanged", c.name, got)
		}
	}
}

// FuzzFold checks that Fold is idempotent and leaves the bytes before begin unchanged.
func FuzzFold(f *testing.F) {
	for _, s := range []string{`Sales\\Opp.qvw`, "Ⱥ//ẞA", "A\xff\xc3/"} {
		f.Add(s)
	}
	names := Names{IgnoreCase: true}
	f.Fuzz(func(t *testing.T, name string) {
		key := names.Key(name)
		if again := names.Key(key); again != key {
			t.Errorf("Key(%q) = %q, whose key is %q; want the same", name, key, again)
		}
		if got := string(names.Fold([]byte("Ab/"+name), 3)); got != "Ab/"+key {
			t.Errorf("Fold of %q after a prefix = %q, want %q", name, got, "Ab/"+key)
		}
	})
}

func TestFoldAllocatesNothing(t *testing.T) {
	testtier.SkipUnderRace(t, "the race detector allocates")
	name := []byte(`Finanzen\Übersicht 2026.qvw`)
	b := make([]byte, 0, 64)
	if n := testing.AllocsPerRun(100, func() { b = Names{IgnoreCase: true}.Fold(append(b[:0], name...), 0) }); n != 0 {
		t.Errorf("Fold allocates %v times, want 0", n)
	}
}
