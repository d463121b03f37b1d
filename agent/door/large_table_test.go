package door

import (
	"context"
	"encoding/binary"
	"fmt"
	"net/netip"
	"runtime"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm/peer"
)

// largeTable is an owner with one engine and a clock that the test sets.
type largeTable struct {
	owner  *owner
	engine *ownedEngine
	now    time.Time
}

func newLargeTable() *largeTable {
	s := &largeTable{now: time.Unix(1_800_000_000, 0)}
	set := DefaultSettings()
	stub := &stubEngine{health: peer.Healthy, since: s.now}
	s.engine = &ownedEngine{Engine: stub, reserved: map[SessionID]int64{}, documents: map[string]*openDocument{}}
	s.owner = &owner{
		engines: map[string]*ownedEngine{"app": s.engine}, table: newTable(nil), settings: func() *Settings { return set },
		choose: noChoice, state: func(peer.EngineID) peer.State { return peer.StateActive }, now: func() time.Time { return s.now },
	}
	return s
}

// request begins and ends one request of session i.
func (s *largeTable) request(i int, open opening) *failure {
	const documents, users = 500, 20_000
	var id SessionID
	binary.BigEndian.PutUint64(id[:], uint64(i)*0x9e3779b97f4a7c15) // spread over the shards like random IDs
	binary.BigEndian.PutUint64(id[8:], uint64(i))
	l, f := s.owner.beginRequest(context.Background(), claim{
		session: id, engine: "app", open: open, document: fmt.Sprintf("document %d", i%documents),
		user: fmt.Sprintf("user-%d@example.com", i%users), client: netip.AddrFrom4([4]byte{10, byte(i >> 16), byte(i >> 8), byte(i)}),
	})
	if f == nil {
		l.end()
	}
	return f
}

// fill opens n sessions, a thousand per second.
func (s *largeTable) fill(tb testing.TB, n int) {
	for i := range n {
		s.now = s.now.Add(time.Millisecond)
		if f := s.request(i, openNew); f != nil {
			tb.Fatalf("session %d: %+v", i, f)
		}
	}
}

// TestLargeSessionTable checks that an owner counts many sessions exactly, and ends all idle ones in one sweep.
func TestLargeSessionTable(t *testing.T) {
	sessions := testtier.Size(5_000, 200_000)
	s := newLargeTable()
	count := func(want int, when string) {
		t.Helper()
		rows := 0
		s.owner.table.each(func(*row) { rows++ })
		if got := s.engine.count(); got != want || rows != want {
			t.Errorf("%s: %d sessions counted, %d rows, want %d", when, got, rows, want)
		}
	}
	s.fill(t, sessions)
	count(sessions, "opened")
	for i := 0; i < sessions; i += 7 {
		if f := s.request(i, ""); f != nil {
			t.Fatalf("session %d is gone: %+v", i, f)
		}
	}
	count(sessions, "asked again")
	set := s.owner.settings()
	s.now = s.now.Add(set.Session.IdleTimeout + time.Second)
	for i := 0; i < sessions; i += 1000 {
		s.request(i, "")
	}
	s.owner.table.sweep(s.now.UnixNano(), set.Session.limits())
	count(sessions/1000, "after all others were idle for too long")
}

// BenchmarkGoalSessionTable checks that 200,000 sessions, the limit of one node, take less than 300 bytes of heap each.
// It also reports how long the sweep takes that ends them all.
func BenchmarkGoalSessionTable(b *testing.B) {
	const sessions, goal = 200_000, 300
	s := newLargeTable()
	before := liveHeap()
	s.fill(b, sessions)
	each := float64(liveHeap()-before) / sessions
	set, began := s.owner.settings(), time.Now()
	s.owner.table.sweep(s.now.Add(set.Session.IdleTimeout+time.Second).UnixNano(), set.Session.limits())
	b.ReportMetric(time.Since(began).Seconds()*1000, "ms/sweep")
	b.ReportMetric(each, "B/session")
	b.ReportMetric(0, "ns/op")
	if each >= goal {
		b.Errorf("a session takes %.0f bytes; the goal is less than %d", each, goal)
	}
}

// liveHeap returns the number of bytes on the heap that cannot be freed.
func liveHeap() int64 {
	runtime.GC()
	runtime.GC() // The second collection empties the pools.
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

func (e *ownedEngine) count() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.sessions
}
