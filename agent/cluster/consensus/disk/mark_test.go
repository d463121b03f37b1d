package disk

import (
	"errors"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/rs/zerolog"
)

// TestMarkIsWokenByManyEntries checks that a burst of entries updates the mark without waiting for the timer.
func TestMarkIsWokenByManyEntries(t *testing.T) {
	s := reopened(t, filepath.Join(t.TempDir(), "raft"))
	defer s.Close()
	w := NewLog(s, func([]*raft.Log) {}, zerolog.Nop(), func(err error) { t.Error(err) })
	var burst []*raft.Log
	for i := range uint64(markEntries) {
		burst = append(burst, &raft.Log{Index: 1 + i, Term: 1})
	}
	must(t, w.StoreLogs(burst[:markEntries-1]))
	if len(s.marker.wake) != 0 {
		t.Fatal("woken too early")
	}
	for range 2 {
		must(t, w.StoreLogs(burst[markEntries-1:]))
		if len(s.marker.wake) != 1 {
			t.Fatal("not woken")
		}
		burst[markEntries-1].Index++
	}
	must(t, s.marker.update())
	if <-s.marker.wake; s.marker.now.Index != markEntries+1 {
		t.Fatalf("mark %+v", s.marker.now)
	}
	must(t, w.StoreLogs(burst[markEntries-1:]))
	if len(s.marker.wake) != 0 {
		t.Fatal("woken again at once")
	}
}

// TestTruncationTakesTheMarkBackFirst covers a follower that deletes entries that a new leader lacks. If it were killed just then
// without moving the mark first, its log would end before the mark.
func TestTruncationTakesTheMarkBackFirst(t *testing.T) {
	for _, c := range []struct {
		name     string
		from, to uint64
		want     uint64
	}{
		{"the end", 50, lastEntry, 49},
		{"the end, as far as the mark", lastEntry, lastEntry, lastEntry - 1},
		{"the beginning", 2, 30, lastEntry},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := written(t)
			s := reopened(t, dir)
			w := NewLog(s, func([]*raft.Log) {}, zerolog.Nop(), func(err error) { t.Error(err) })
			err := s.marker.truncate(c.from, c.to, func() error {
				if got := mustMark(t, dir).Index; got != c.want {
					t.Errorf("mark at %d before the entries go, want %d", got, c.want)
				}
				return errors.New("killed")
			})
			if err == nil {
				t.Fatal("the truncation's error was lost")
			}
			must(t, errors.Join(w.DeleteRange(c.from, c.to), s.Close()))
			if c.from > 2 {
				s = reopened(t, dir)
				must(t, s.Close())
			}
		})
	}
}

// mustMark calls MarkIn and fails the test on an error.
func mustMark(t *testing.T, dir string) Position {
	t.Helper()
	at, err := MarkIn(dir)
	must(t, err)
	return at
}
