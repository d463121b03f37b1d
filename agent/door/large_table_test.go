package door

import (
	"context"
	"encoding/binary"
	"fmt"
	"net/netip"
	"runtime"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/testtier"
	"github.com/ushercluster/usher/fsm/peer"
)

// TestTwoHundredThousandSessions: an owner keeps as many as one node may have, exactly
// counted, in under 300 bytes each, and ends them all in one sweep.
func TestTwoHundredThousandSessions(t *testing.T) {
	testtier.SkipUnderRace(t, "the race detector's memory is not ours")
	const sessions, documents, users = 200_000, 500, 20_000
	now := time.Unix(1_800_000_000, 0)
	set := DefaultSettings()
	stub := &stubEngine{health: peer.Healthy, since: now}
	e := &ownedEngine{Engine: stub, reserved: map[SessionID]int64{}, documents: map[string]*openDocument{}}
	o := &owner{
		engines: map[string]*ownedEngine{"app": e}, table: newTable(nil), settings: func() *Settings { return set },
		choose: noChoice, state: func(peer.EngineID) peer.State { return peer.StateActive }, now: func() time.Time { return now },
	}
	ask := func(i int, open opening) *failure {
		var id SessionID
		binary.BigEndian.PutUint64(id[:], uint64(i)*0x9e3779b97f4a7c15) // spread as drawn ones are
		binary.BigEndian.PutUint64(id[8:], uint64(i))
		l, f := o.beginRequest(context.Background(), claim{
			session: id, engine: "app", open: open, document: fmt.Sprintf("document %d", i%documents),
			user: fmt.Sprintf("user-%d@example.com", i%users), client: netip.AddrFrom4([4]byte{10, byte(i >> 16), byte(i >> 8), byte(i)}),
		})
		if f == nil {
			l.end()
		}
		return f
	}
	heap := func() uint64 {
		runtime.GC()
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return m.HeapAlloc
	}
	before := heap()
	for i := range sessions {
		now = now.Add(time.Millisecond) // a thousand a second
		if f := ask(i, openNew); f != nil {
			t.Fatalf("session %d: %+v", i, f)
		}
	}
	each := float64(heap()-before) / sessions
	t.Logf("%.0f bytes each", each)
	if each >= 300 {
		t.Errorf("%.0f bytes each, want under 300", each)
	}
	count := func(want int, when string) {
		t.Helper()
		rows := 0
		o.table.each(func(*row) { rows++ })
		if got := e.count(); got != want || rows != want {
			t.Errorf("%s: %d sessions counted, %d rows, want %d", when, got, rows, want)
		}
	}
	count(sessions, "opened")
	for i := 0; i < sessions; i += 7 {
		if f := ask(i, ""); f != nil {
			t.Fatalf("session %d is gone: %+v", i, f)
		}
	}
	count(sessions, "asked again")
	now = now.Add(set.Session.IdleTimeout + time.Second)
	for i := 0; i < sessions; i += 1000 {
		ask(i, "")
	}
	began := time.Now()
	o.table.sweep(now.UnixNano(), set.Session.limits())
	t.Logf("the sweep took %s", time.Since(began).Round(time.Millisecond))
	count(sessions/1000, "after all others were idle for too long")
	runtime.KeepAlive(o)
}

func (e *ownedEngine) count() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.sessions
}
