package output

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestPrintableReplacesControlCharactersOnly(t *testing.T) {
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
		if got := Printable(in); got != want.text || columnsOf(got) != want.columns {
			t.Errorf("Printable(%q) = %q in %d columns, want %+v", in, got, columnsOf(got), want)
		}
	}
	if got := PrintableLines("a\tb\r\nc\x1b"); got != "a\tb\nc\uFFFD" {
		t.Errorf("PrintableLines() = %q, want the tab and line break kept, and the escape replaced", got)
	}
}

func TestTablesAreAligned(t *testing.T) {
	o := &Printer{}
	o.Table([]string{"USER", "SEAT"}, [][]string{{"山田 太郎", "named"}, {"Mu\u0308ller", "named"}, {"👩\u200d💻", "named"}})
	for line := range strings.Lines(o.String()) {
		if before, _, ok := strings.Cut(line, "named"); ok && columnsOf(before) != 11 {
			t.Errorf("Table printed %q, want the second column to start at 11", line)
		}
	}
}

func TestCSVCellsCannotBecomeFormulas(t *testing.T) {
	for in, want := range map[string]string{
		"": "", "ada": "ada", "ada-b": "ada-b", "1+1": "1+1", "a;b, c": "a;b, c", "mail@example.com": "mail@example.com",
		"=1+1": "'=1+1", "-1": "'-1", "@x": "'@x", "x;=1+1": "x;'=1+1", "x,=1": "x,'=1",
		"x;y;+1|-2": "x;y;'+1|'-2", "\n=1+1": "'\n'=1+1", "x\t=1": "x\t'=1",
		` =1`: `' =1`, `x;"=1"`: `x;'"=1"`, "＝1": "'＝1",
	} {
		if got := withoutFormulas(in); got != want {
			t.Errorf("withoutFormulas(%q) = %q, want %q", in, got, want)
		}
	}
}

func TestOnlyNonASCIICSVGetsAByteOrderMark(t *testing.T) {
	for user, mark := range map[string]bool{"ada": false, "Jörg": true} {
		var b strings.Builder
		if err := WriteSpreadsheet(&b, [][]string{{"user"}, {user}}); err != nil || strings.HasPrefix(b.String(), "\uFEFFuser\n") != mark {
			t.Errorf("WriteSpreadsheet wrote %q, %v; want a byte order mark: %v", b.String(), err, mark)
		}
	}
}

func TestTablesFitTheTerminal(t *testing.T) {
	head := []string{"KEY", "VALUE", "MEANING"}
	rows := func() [][]string {
		return [][]string{
			{"door.name", "", "the name by which users reach this door, and which its certificate has to hold"},
			{"log.level", "https://bi.example.com/a/very/long/path", "how much is logged"},
		}
	}
	for _, tt := range []struct {
		width int
		want  string
	}{
		{0, `
KEY        VALUE                                    MEANING
door.name  -                                        the name by which users reach this door, and which its certificate has to hold
log.level  https://bi.example.com/a/very/long/path  how much is logged
`},
		{80, `
KEY        VALUE                                    MEANING
door.name  -                                        the name by which users
                                                    reach this door, and which
                                                    its certificate has to hold
log.level  https://bi.example.com/a/very/long/path  how much is logged
`},
	} {
		o := &Printer{Width: tt.width}
		o.Table(head, rows())
		var got []string
		for line := range strings.Lines(o.String()) {
			got = append(got, strings.TrimRight(line, " \n"))
		}
		if diff := cmp.Diff(strings.TrimSpace(tt.want), strings.Join(got, "\n")); diff != "" {
			t.Errorf("Table of width %d (-want +got):\n%s", tt.width, diff)
		}
	}
}

func TestCellsWrapAtSpacesAndCommas(t *testing.T) {
	for _, tt := range []struct {
		text  string
		width int
		want  string
	}{
		{"", 5, ""},
		{"short", 5, "short"},
		{"two words", 5, "two|words"},
		{"access_token,api_key,code", 14, "access_token,|api_key,code"},
		{"a, b, c", 5, "a, b,|c"},
		{"https://bi.example.com/", 5, "https://bi.example.com/"},
	} {
		if got := strings.Join(wrapCell(tt.text, tt.width), "|"); got != tt.want {
			t.Errorf("wrapCell(%q, %d) = %q, want %q", tt.text, tt.width, got, tt.want)
		}
	}
}
