package folder

import (
	"errors"
	"testing"

	"github.com/ushercluster/usher/agent/library/content"
)

const hotJournal = "\xd9\xd5\x05\xf9\x20\xa1\x63\xd7 pages"

func TestIncompleteDatabaseIsNotCopiedForPublishing(t *testing.T) {
	for name, c := range map[string]struct {
		path, text, suffix, side string
		refused                  bool
	}{
		"hot journal":        {"a.db", "one", "-journal", hotJournal, true},
		"truncated journal":  {"a.db", "one", "-journal", "", false},
		"persisted journal":  {"a.db", "one", "-journal", "\x00\x00\x00\x00\x00\x00\x00\x00 pages", false},
		"log":                {"a.db", "one", "-wal", "frames", true},
		"truncated log":      {"a.db", "one", "-wal", "", false},
		"reader":             {"a.db", "one", "-shm", "index", false},
		"log of DuckDB":      {"a.ddb", "checksumDUCK", ".wal", "frames", true},
		"no extension":       {"History", "SQLite format 3\x00", "-wal", "frames", true},
		"encrypted, journal": {"vault", "noise", "-journal", hotJournal, true},
		"encrypted, log":     {"vault", "noise", "-wal", "\x37\x7f\x06\x82 frames", true},
		"no database":        {"travel.txt", "plans", "-journal", "day 1", false},
	} {
		t.Run(name, func(t *testing.T) {
			b := open(t, t.TempDir())
			b.writeDirectly(c.path, c.text)
			b.writeDirectly(c.path+c.suffix, c.side)
			_, err := b.Take(t.Context(), c.path, func(content.ID) {})
			if errors.Is(err, ErrJournal) != c.refused || (err != nil) != c.refused {
				t.Errorf("Take: %v, want refused = %t", err, c.refused)
			}
		})
	}
}

func TestCopyIsDeletedIfFileChangedWhileItWasCopied(t *testing.T) {
	for _, c := range []struct{ path, written, text string }{
		{"a.qvw", "a.qvw", "longer"},
		{"a.db", "a.db", "two"},
		{"a.db", "a.db-journal", hotJournal},
	} {
		b := open(t, t.TempDir())
		b.writeDirectly(c.path, "one")
		b.share(c.path) // This takes steps too, which are not part of the copy.
		b.cfg.step = func() { b.writeDirectly(c.written, c.text) }
		_, err := b.Take(t.Context(), c.path, func(content.ID) { t.Errorf("a write to %s: Take called keep, want no call", c.written) })
		if left := b.stored(); !errors.Is(err, content.ErrChanged) || len(left) > 0 {
			t.Errorf("a write to %s: Take returned %v and left %q, want ErrChanged and nothing", c.written, err, left)
		}
	}
}
