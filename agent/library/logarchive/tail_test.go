package logarchive

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestTailFollowsRotatedTruncatedAndEncodedLogs(t *testing.T) {
	type dir = map[string]string
	header := strings.Repeat("column\t", 300) + "\n"
	for name, c := range map[string]struct {
		rounds []dir
		want   string // the rounds' lines, separated by |
	}{
		"grows":                    {[]dir{{"a": "1\n"}, {"a": "1\n"}, {"a": "1\n2\n"}}, "1\n||2\n"},
		"appears later":            {[]dir{{}, {"a": ""}, {"a": "1\n"}}, "||1\n"},
		"rotated":                  {[]dir{{"a": "1\n"}, {"a.1": "1\n2\n", "a": "3\n"}, {"a.2": "1\n2\n", "a.1": "3\n"}}, "1\n|2\n3\n|"},
		"truncated":                {[]dir{{"a": "1\n2\n"}, {"a": "3\n"}}, "1\n2\n|3\n"},
		"truncated and outgrown":   {[]dir{{"a": "1\n"}, {"a": "2\n3\n"}}, "1\n|2\n3\n"},
		"truncated with a hole":    {[]dir{{"a": "1\n"}, {"a": "\x00\x002\n"}}, "1\n|2\n"},
		"same header":              {[]dir{{"a": header + "1\n"}, {"a": header + "2\n"}}, header + "1\n|" + header + "2\n"},
		"a second crash":           {[]dir{{"a.log": "1\n"}, {"a.log": "1\n", "b.log": "1\n"}}, "1\n|1\n"},
		"the first log is gone":    {[]dir{{"app-10.log": "1\n"}, {"app-11.log": "1\n2\n"}}, "1\n|1\n2\n"},
		"a log beside it":          {[]dir{{"a.log": "1\n"}, {"a.log": "1\n", "a-2.log": "1\n2\n"}}, "1\n|1\n2\n"},
		"written again":            {[]dir{{"a.log": "1\n"}, {"a.log": "!1\n"}}, "1\n|1\n"},
		"alike after a rotation":   {[]dir{{"a.log": "1\n"}, {"a.log.1": "1\n", "a.log": "2\n"}, {"a.log.2": "1\n", "a.log": "1\n3\n"}}, "1\n|2\n|1\n3\n"},
		"rotated with a date":      {[]dir{{"a.log": "1\n"}, {"a-2030.log": "1\n2\n", "a.log": ""}}, "1\n|2\n"},
		"copied before truncation": {[]dir{{"a.log": "1\n"}, {"a.log": "1\n", "a.log.1": "1\n"}}, "1\n|"},
		"renamed unchanged":        {[]dir{{"a.1.log": "1\n"}, {"a.2.log": "=1\n"}}, "1\n|"},
		"half a line":              {[]dir{{"a": "1\n2"}, {"a": "1\n23\n"}}, "1\n|23\n"},
		"last words":               {[]dir{{"a": "oops"}, {"a": "oops"}, {"a": "oops"}}, "|oops|"},
		"compressed":               {[]dir{{"a.1.gz": "1\n"}}, ""},
		"byte order mark and CRLF": {[]dir{{"a": "\uFEFF1\r\n"}}, "1\n"},
		"Windows-1252":             {[]dir{{"a": "gr\xfcn\n"}}, "grün\n"},
		"UTF-16LE":                 {[]dir{{"a": "\xff\xfe1\x00\n\x00\xfc"}, {"a": "\xff\xfe1\x00\n\x00\xfc\x00\n\x00"}}, "1\n|ü\n"},
		"UTF-16BE":                 {[]dir{{"a": "\xfe\xff\x001\x00\n"}}, "1\n"},
		"huge":                     {[]dir{{"a": "old\n" + strings.Repeat("\x00", maxBehind) + "new\n"}}, "new\n"},
	} {
		t.Run(name, func(t *testing.T) {
			root, got := filepath.Join(t.TempDir(), "logs"), make([]string, len(c.rounds))
			var known map[string]position
			for i, files := range c.rounds {
				testkit.OK(t, errors.Join(os.RemoveAll(root), os.Mkdir(root, 0o700)))
				for name, text := range files {
					// A file gets a new modification time if its text differs from the last round's. The prefix "!" forces a new time,
					// and "=" keeps the time of the first round.
					at := i
					for at > 0 && c.rounds[at-1][name] == text {
						at--
					}
					if strings.HasPrefix(text, "=") {
						at = 0
					}
					testkit.OK(t, os.WriteFile(filepath.Join(root, name), []byte(strings.TrimLeft(text, "!=")), 0o600))
					testkit.OK(t, os.Chtimes(filepath.Join(root, name), time.Time{}, time.Unix(1e9+int64(at), 0)))
				}
				names, err := filepath.Glob(filepath.Join(root, "*"))
				testkit.OK(t, err)
				known, err = tail(names, time.Time{}, known, func(_, text string) error { got[i] += text; return nil })
				testkit.OK(t, err)
			}
			if got := strings.Join(got, "|"); got != c.want {
				t.Errorf("tail emitted %q, want %q", got, c.want)
			}
		})
	}
}

func TestTailRepeatsUndeliveredLinesAndRejectsSymlinks(t *testing.T) {
	name, got := filepath.Join(t.TempDir(), "a"), ""
	testkit.OK(t, os.WriteFile(name, []byte("1\n"), 0o600))
	if err := os.Symlink(name, name+".link"); err != nil {
		t.Skip(err)
	}
	names := []string{name, name + ".link"}
	known, _ := tail(names, time.Time{}, nil, func(_, _ string) error { return errSpoolFull })
	if _, err := tail(names, time.Time{}, known, func(_, text string) error { got += text; return nil }); err == nil || got != "1\n" {
		t.Errorf("the second tail emitted %q, %v; want the line once, and an error for the link", got, err)
	}
}

func FuzzDecode(f *testing.F) {
	f.Add([]byte("\xff\xfe1\x00\n\x002"))
	f.Add([]byte("1\r\n2"))
	f.Fuzz(func(t *testing.T, raw []byte) {
		head := raw[:min(2, len(raw))]
		_, used := decode(head, raw, false)
		if text, more := decode(head, raw[used:], false); more != 0 {
			t.Errorf("a second decode returned %q, want no whole line left", text)
		}
	})
}
