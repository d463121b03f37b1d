package main

import (
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/google/go-cmp/cmp"
)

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
		o := &printer{width: tt.width}
		o.table(head, rows())
		var got []string
		for line := range strings.Lines(o.String()) {
			got = append(got, strings.TrimRight(line, " \n"))
		}
		if diff := cmp.Diff(strings.TrimSpace(tt.want), strings.Join(got, "\n")); diff != "" {
			t.Errorf("width %d (-want +got):\n%s", tt.width, diff)
		}
	}
}

func TestFoldText(t *testing.T) {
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
			t.Errorf("%q in %d columns: %q, want %q", tt.text, tt.width, got, tt.want)
		}
	}
}

func TestSettingListCanBeRead(t *testing.T) {
	f, api := newFixture(t), newFakeAPI(t)
	api.fill()
	f.vars["USHER_ADDRESS"] = api.URL
	code, out, err := f.do("setting", "list", "--long")
	if code != 0 {
		t.Fatalf("exit %d: %s", code, err)
	}
	for line := range strings.Lines(out) {
		if utf8.RuneCountInString(line) > readableWidth+1 {
			t.Errorf("%d columns: %s", utf8.RuneCountInString(line), line)
		}
	}
}
