package logs

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// writeDigits opens a file that holds two bytes, writes each digit, and returns the contents of all files, newest first.
func writeDigits(t *testing.T, path, digits string) string {
	t.Helper()
	f := &File{path: path, limit: 2}
	testkit.OK(t, f.open())
	defer f.Close()
	for _, d := range []byte(digits) {
		_, err := f.Write([]byte{d})
		testkit.OK(t, err)
	}
	names, _ := filepath.Glob(path + "*")
	for i, name := range names {
		b, _ := os.ReadFile(name)
		names[i] = string(b)
	}
	return strings.Join(names, " ")
}

func TestLogFileRotatesAtItsSizeLimitAndKeepsFiveOldFiles(t *testing.T) {
	path := filepath.Join(t.TempDir(), "new", "usher.log")
	for _, step := range [][2]string{{"012", "2 01"}, {"34", "4 23 01"}, {"56789abcde", "e cd ab 89 67 45"}} {
		if got := writeDigits(t, path, step[0]); got != step[1] {
			t.Errorf("the files contain %q, want %q", got, step[1])
		}
	}
	if _, err := OpenFile(filepath.Dir(path)); err == nil {
		t.Error("OpenFile of a directory succeeded, want an error")
	}
}
