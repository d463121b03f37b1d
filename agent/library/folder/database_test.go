package folder

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/library/content"
)

func TestIsCommitted(t *testing.T) {
	for name, c := range map[string]struct {
		suffix, text string
		want         bool
	}{
		"hot journal":       {"-journal", "\xd9\xd5\x05\xf9\x20\xa1\x63\xd7 pages", false},
		"truncated journal": {"-journal", "", true},
		"persisted journal": {"-journal", "\x00\x00\x00\x00\x00\x00\x00\x00 pages", true},
		"log":               {"-wal", "frames", false},
		"truncated log":     {"-wal", "", true},
		"log of DuckDB":     {".wal", "frames", false},
		"reader":            {"-shm", "index", true},
		"later write":       {"", "two", false},
	} {
		t.Run(name, func(t *testing.T) {
			check := func(err error) {
				if err != nil {
					t.Fatal(err)
				}
			}
			dir := t.TempDir()
			f, err := Open(Config{Dir: dir, Library: 1, Name: "data", Now: time.Now})
			check(err)
			defer f.Close()
			check(os.WriteFile(filepath.Join(dir, "a.db"), []byte("one"), 0o600))
			taken, err := f.Take(t.Context(), "a.db", func(content.ID) {})
			check(err)
			check(os.WriteFile(filepath.Join(dir, "a.db"+c.suffix), []byte(c.text), 0o600))
			if got := f.IsCommitted(taken); got != c.want {
				t.Errorf("got %t", got)
			}
		})
	}
}
