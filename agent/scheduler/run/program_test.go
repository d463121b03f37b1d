package run

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestParsePrograms(t *testing.T) {
	root := filepath.VolumeName(t.TempDir()) + "/" // makes paths absolute on every system
	tests := []struct {
		name string
		list []string
		want []Program
		err  string // substring of the expected error; empty for success
	}{
		{"none", nil, []Program{}, ""},
		{"two", []string{"nightly=" + root + "n  --full a=b ", "b.2=" + root + "b"},
			[]Program{{"nightly", []string{root + "n", "--full", "a=b"}}, {"b.2", []string{root + "b"}}}, ""},
		{"no name", []string{root + "n"}, nil, "write NAME=/PATH"},
		{"bad name", []string{"Nightly=" + root + "n"}, nil, "write NAME=/PATH"},
		{"relative", []string{"n=sh -c x"}, nil, "program n: the command must begin with an absolute path"},
		{"no command", []string{"n="}, nil, "absolute path"},
		{"blanks", []string{"n=  "}, nil, "absolute path"},
		{"twice", []string{"n=" + root + "a", "n=" + root + "b"}, nil, "listed twice"},
		{"quotes", []string{"n=" + root + `sh -c "a b"`}, nil, "quotes"},
		{"tab", []string{"n=" + root + "a\tb"}, nil, "control character"},
		{"long", []string{"n=" + root + strings.Repeat("a", MaxProgramBytes)}, nil, "write a script"},
		{"many", make([]string, MaxPrograms+1), nil, "at most 256"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			got, err := ParsePrograms(tt.list)
			if (err == nil) != (tt.err == "") || err != nil && !strings.Contains(err.Error(), tt.err) {
				t.Fatalf("got error %v, want %q", err, tt.err)
			}
			if diff := cmp.Diff(tt.want, got); diff != "" {
				t.Errorf("-want +got:\n%s", diff)
			}
		})
	}
}

// Formatting parsed programs and parsing them again gives the same result.
func FuzzParsePrograms(f *testing.F) {
	for _, s := range []string{"n=/bin/a b  c", "n=/a\nm=/b x", "n=sh", "n=/a 'b c'", "=/a", "n=/\x00"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, text string) {
		all, err := ParsePrograms(strings.Split(text, "\n"))
		if err != nil {
			return
		}
		var again []string
		for _, p := range all {
			if len(p.Argv) == 0 || !filepath.IsAbs(p.Argv[0]) {
				t.Fatalf("%q was taken: %q", text, p)
			}
			again = append(again, p.Name+"="+strings.Join(p.Argv, " "))
		}
		back, err := ParsePrograms(again)
		if diff := cmp.Diff(all, back); err != nil || diff != "" {
			t.Errorf("%q: %v\n%s", again, err, diff)
		}
	})
}
