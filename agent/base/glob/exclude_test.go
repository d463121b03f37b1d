package glob

import (
	"strings"
	"testing"
	"testing/fstest"
)

func TestIgnoreFilesFollowTheSyntaxOfGitignore(t *testing.T) {
	for _, tt := range []struct {
		top, below, name string // the ignore files of . and app; a name that ends with a slash is a directory
		want             Exclusion
	}{
		{"", "", "app/a.R", Included},
		{"# a.R\n\n", "", "# a.R", Included},
		{"\ufeff*.py[cod] \r\n", "", "app/x/a.pyc", Listed},
		{"*.py[!c]", "", "a.pyc", Included},
		{"data/", "", "app/data/", Listed},
		{"data/", "", "app/data", Included},
		{"/data", "", "app/data", Included},
		{"", "/data", "app/data", Listed},
		{"", "data", "data", Included},
		{"app/*.csv", "", "app/x/a.csv", Included},
		{"app/**/*.csv", "", "app/x/y/a.csv", Listed},
		{"app/**/*.csv", "", "app/a.csv", Listed},
		{"app/**", "", "app/", Included},
		{"app/**", "", "app/x/a", Listed},
		{"*.csv\n!a.csv", "", "a.csv", Included},
		{"*.csv", "!a.csv", "app/a.csv", Included},
		{".*", "", "./", Included},
		{"", "", "app/.git/", Local},
		{"", "", ".Rproj.user/", Local},
		{"", "", "app/env/", Local},
		{"", "", "venv/", Included},
		{"!.git", "", ".git/", Included},
		{".git", "", ".git/", Listed},
	} {
		tree := fstest.MapFS{IgnoreFile: {Data: []byte(tt.top)}, "app/" + IgnoreFile: {Data: []byte(tt.below)}, "app/env/pyvenv.cfg": {}}
		got, err := NewExcluder(tree).Check(strings.CutSuffix(tt.name, "/"))
		if got != tt.want || err != nil {
			t.Errorf("Check(%q) with the files %q and %q = %d, %v; want %d", tt.name, tt.top, tt.below, got, err, tt.want)
		}
	}
}

func TestIgnoreFileMayHaveAnyEncodingThatWindowsWrites(t *testing.T) {
	for _, file := range []string{"\ufeffa\r\n", "\xff\xfea\x00\r\x00\n\x00", "\xfe\xff\x00a", "# M\xfcller\r\na"} {
		e := NewExcluder(fstest.MapFS{IgnoreFile: {Data: []byte(file)}})
		ignored, err := e.Check("a", false)
		if other, _ := e.Check("b", false); err != nil || ignored == other {
			t.Errorf("with the file %q, Check gives %v for both a and b, and %v; want only a to be ignored", file, ignored, err)
		}
	}
}

func TestInvalidIgnoreFileIsAnError(t *testing.T) {
	for text, want := range map[string]string{
		"a\n[b": "app/.usherignore: line 2", `data\`: "line 1", "ab\x00": "UTF-8", "\xff\xfea": "truncated", strings.Repeat("a", maxIgnoreFile+1): "64 KiB",
	} {
		_, err := NewExcluder(fstest.MapFS{"app/" + IgnoreFile: {Data: []byte(text)}}).Check("app/a", false)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Check with the file %.20q returned %v, want an error with %q", text, err, want)
		}
	}
}
