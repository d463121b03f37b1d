package affinity

import (
	"bytes"
	"encoding/binary"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// machine is a store with its file and clocks.
type machine struct {
	*Store
	cfg    Config
	now    time.Time
	ahead  time.Duration // of the wall clock
	notice string
}

func newMachine(t *testing.T) *machine {
	m := &machine{now: time.Unix(1e9, 0)}
	m.cfg = Config{
		File:  File{Path: filepath.Join(t.TempDir(), "affinity"), Key: [32]byte{1}, Notice: func(text string) { m.notice = text }},
		Lives: func(string) Lives { return Lives{Open: time.Minute, Expired: time.Hour, Link: 2 * time.Hour} },
		Now:   func() time.Time { return m.now }, Wall: func() time.Time { return m.now.Add(m.ahead) },
	}
	m.restart()
	return m
}

// restart starts the monotonic clock at the wall clock, as a new process does.
func (m *machine) restart() {
	m.now, m.ahead = m.now.Add(m.ahead), 0
	m.Store = Open(m.cfg)
}

func idOf(n int) (id [16]byte) {
	binary.BigEndian.PutUint64(id[:], uint64(n)+1)
	return id
}

func (m *machine) put(n int, open bool, w Worth) {
	m.Put(OfSession(idOf(n)), Trace{Engine: "app", Used: m.now, Open: open, Worth: w}, false)
}

func (m *machine) has(n int) bool { _, ok := m.Find(OfSession(idOf(n))); return ok }

func TestTraceExpiresAndLapsesWithItsLinks(t *testing.T) {
	m, ada := newMachine(t), OfUser("", "", "ada")
	m.put(0, true, Identified)
	m.Link(ada, idOf(0), "app", Identified)
	began := m.now
	for _, tt := range []struct {
		after       time.Duration
		found, open bool
	}{{time.Minute, true, true}, {time.Minute + 1, true, false}, {time.Hour, true, false}, {time.Hour + 1, false, false}} {
		m.now = began.Add(tt.after)
		if got, ok := m.Find(ada); ok != tt.found || got.Open != tt.open || ok && got.Session != idOf(0) {
			t.Errorf("after %v, Find = %+v, %t; want found %t and open %t", tt.after, got, ok, tt.found, tt.open)
		}
	}
	if m.Prune(); m.Len() != 0 {
		t.Errorf("%d entries are left after they have lapsed, want none", m.Len())
	}
}

func TestRestartedStoreHasWhatWasSaved(t *testing.T) {
	for seed := range uint64(10) {
		m, rng := newMachine(t), rand.New(rand.NewPCG(seed, 1))
		for range 3 * spareRecords {
			switch n := rng.IntN(100); rng.IntN(8) {
			case 0:
				m.Delete(OfSession(idOf(n)), "")
			case 1:
				m.Link(OfSession(idOf(n)), idOf(rng.IntN(100)), "other", Used)
			case 2:
				if m.now = m.now.Add(time.Millisecond); n < 5 {
					m.Save()
				}
			default:
				m.put(n, n%2 == 0, Worth(n%3))
			}
		}
		m.Save()
		want := m.entries
		if m.restart(); !maps.Equal(m.entries, want) {
			t.Errorf("seed %d: the restarted store has %d entries, want the same %d as before", seed, len(m.entries), len(want))
		}
		if info, err := os.Stat(m.cfg.Path); err != nil || info.Size() > (200+spareRecords)*64 {
			t.Errorf("seed %d: the file is %v, %v; want it compacted", seed, info, err)
		}
	}
}

func TestSettingTheClockDoesNotAgeTraces(t *testing.T) {
	m := newMachine(t)
	m.put(0, false, Used)
	m.ahead = 48 * time.Hour
	m.Save()
	if m.restart(); !m.has(0) {
		t.Error("the trace has lapsed because the clock was set ahead, want it kept")
	}
}

func TestDamagedFileKeepsTheRecordsBeforeTheDamage(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	m := newMachine(t)
	for n := range 3 {
		m.put(n, false, Used)
		m.Save()
	}
	good, err := os.ReadFile(m.cfg.Path)
	testkit.OK(t, err)
	record := (len(good) - len(fileHeader)) / 3
	for at := range good {
		flipped := bytes.Clone(good)
		flipped[at] ^= 0x40
		for _, damaged := range [][]byte{good[:at], flipped} {
			testkit.OK(t, os.WriteFile(m.cfg.Path, damaged, 0o600))
			m.restart()
			m.put(9, false, Used)
			m.Save()
			if m.restart(); m.Len() != max(at-len(fileHeader), 0)/record+1 || !m.has(9) {
				t.Fatalf("with damage at byte %d, the store has %d traces; want those before it, and a later one", at, m.Len())
			}
		}
	}
}

func TestFailedSaveWarnsAndIsRepeated(t *testing.T) {
	m := newMachine(t)
	testkit.OK(t, os.MkdirAll(filepath.Join(m.cfg.Path+".tmp", "in the way"), 0o700))
	m.put(0, false, Used)
	if m.Save(); !strings.Contains(m.notice, "free disk space") || !m.has(0) || m.Due() {
		t.Fatalf("after a failure, the notice is %q; want a warning, the trace in memory, and a pause", m.notice)
	}
	testkit.OK(t, os.RemoveAll(m.cfg.Path+".tmp"))
	if m.now = m.now.Add(retryAfter); !m.Due() || m.Due() {
		t.Fatal("want exactly one call of Save to be due after the pause")
	}
	m.Save()
	if m.restart(); m.notice != "" || !m.has(0) {
		t.Errorf("after the next attempt, the notice is %q and the trace is kept: %t; want no notice and the trace", m.notice, m.has(0))
	}
}

func TestFileDoesNotContainHashesOfKeys(t *testing.T) {
	m, id := newMachine(t), [16]byte([]byte("hash of password"))
	name := OfSession(id)
	m.Put(name, Trace{Engine: "app", Used: m.now}, true)
	m.Link(Name{1}, id, "app", Used)
	m.Save()
	if b, err := os.ReadFile(m.cfg.Path); err != nil || bytes.Contains(b, name[:]) || bytes.Contains(b, id[:]) {
		t.Errorf("the file is %q, %v; want neither the name nor the session in it", b, err)
	}
}

func TestFloodOfInventedKeysEvictsOnlyItsOwnTraces(t *testing.T) {
	m := newMachine(t)
	m.put(0, true, UsedOnce)
	m.put(1, false, Used)
	m.put(2, false, Identified)
	m.now = m.now.Add(time.Second)
	for n := range MaxTraces + 1000 {
		if m.put(3+n, false, UsedOnce); n%10_000 == 0 {
			m.Prune()
		}
	}
	if m.Prune(); m.Len() > MaxTraces+2 || !m.has(0) || !m.has(1) || !m.has(2) {
		t.Errorf("the store has %d traces, and the older ones: %t, %t, %t; want at most %d, with all three",
			m.Len(), m.has(0), m.has(1), m.has(2), MaxTraces+2)
	}
}
