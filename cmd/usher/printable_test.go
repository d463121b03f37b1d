package main

import (
	"strings"
	"testing"
)

func TestPrintable(t *testing.T) {
	for in, want := range map[string]struct {
		text    string
		columns int
	}{
		"Ada":                      {"Ada", 3},
		"Müller":                   {"Müller", 6},
		"Mu\u0308ller":             {"Mu\u0308ller", 6},
		"no\u00a0break":            {"no\u00a0break", 8},
		"山田\u3000太郎":               {"山田\u3000太郎", 10},
		"می\u200cخواهم":            {"می\u200cخواهم", 7},
		"👩\u200d💻 ok":              {"👩\u200d💻 ok", 5},
		"\x1b[2J":                  {"\uFFFD[2J", 4},
		"a\u202egnp.exe":           {"a\uFFFDgnp.exe", 9},
		"a\u2066b\u200fc\ufeffd\n": {"a\uFFFDb\uFFFDc\uFFFDd\uFFFD", 8},
	} {
		if got := printable(in); got != want.text || columnsOf(got) != want.columns {
			t.Errorf("%q: %q in %d columns, want %+v", in, got, columnsOf(got), want)
		}
	}
	if got := printableLines("a\tb\r\nc\x1b"); got != "a\tb\nc\uFFFD" {
		t.Errorf("%q", got)
	}
}

func TestTablesAreAligned(t *testing.T) {
	o := &printer{}
	o.table([]string{"USER", "SEAT"}, [][]string{{"山田 太郎", "named"}, {"Mu\u0308ller", "named"}, {"👩\u200d💻", "named"}})
	for line := range strings.Lines(o.String()) {
		if at := strings.Index(line, "named"); at >= 0 && columnsOf(line[:at]) != 11 {
			t.Errorf("%q", line)
		}
	}
}

func TestWithoutFormulas(t *testing.T) {
	for in, want := range map[string]string{
		"": "", "ada": "ada", "ada-b": "ada-b", "1+1": "1+1", "a;b, c": "a;b, c", "mail@example.com": "mail@example.com",
		"=1+1": "'=1+1", "-1": "'-1", "@x": "'@x", "x;=1+1": "x;'=1+1", "x,=1": "x,'=1", "x;y;+1|-2": "x;y;'+1|'-2", "\n=1+1": "'\n'=1+1", "x\t=1": "x\t'=1",
		` =1`: `' =1`, `x;"=1"`: `x;'"=1"`, "＝1": "'＝1",
	} {
		if got := withoutFormulas(in); got != want {
			t.Errorf("%q: %q, want %q", in, got, want)
		}
	}
}

func TestByteOrderMarkForExcel(t *testing.T) {
	for user, mark := range map[string]bool{"ada": false, "Jörg": true} {
		var b strings.Builder
		if err := writeSpreadsheet(&b, [][]string{{"user"}, {user}}); err != nil || strings.HasPrefix(b.String(), "\uFEFFuser\n") != mark {
			t.Errorf("%q, %v", b.String(), err)
		}
	}
}
