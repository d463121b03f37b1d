//go:build unix

package load

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// The writer task runs twice, with different fencing tokens. After each run, every file must hold that run's token.
func TestWriterTaskFilesCarryTheFencingToken(t *testing.T) {
	dir := t.TempDir()
	for _, fence := range []string{"7", "12"} {
		t.Setenv("USHER_FENCE", fence)
		testkit.OK(t, WriteRun(dir))
		for _, path := range written() {
			is, err := os.ReadFile(filepath.Join(dir, Library, path))
			if err != nil || valueOf(path, string(is)) != "run-"+fence {
				t.Errorf("value of %s = %q, %v, want run-%s", path, valueOf(path, string(is)), err, fence)
			}
		}
	}
}

func TestValueOfRecognizesOnlyIntactFiles(t *testing.T) {
	whole := text("a/b", "17")
	for _, tc := range []struct {
		name, path, text string
		whole            bool
	}{
		{"whole", "a/b", whole, true},
		{"another file's", "a/c", whole, false},
		{"half", "a/b", whole[:len(whole)/2], false},
		{"empty", "a/b", "", false},
		{"one byte more", "a/b", whole + "\n", false},
		{"with the end of another", "a/b", whole[:len(whole)/2] + text("a/b", "18"), false},
	} {
		if got := valueOf(tc.path, tc.text); (got == "17") != tc.whole {
			t.Errorf("valueOf(%s) = %q, want recognized as 17: %t", tc.name, got, tc.whole)
		}
	}
}
