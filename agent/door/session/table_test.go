package session

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/affinity"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// largeTable is an owner with one engine and a clock that the test sets.
type largeTable struct {
	owner  *Owner
	engine *LocalEngine
	now    time.Time
}

func newLargeTable() *largeTable {
	s := &largeTable{now: time.Unix(1_800_000_000, 0)}
	stub := &stubEngine{health: peer.Healthy, since: s.now}
	s.engine = newTestEngine(stub)
	s.owner = newTestOwner(s.engine, func() time.Time { return s.now })
	return s
}

// request begins and ends one request of session i.
func (s *largeTable) request(i int, open OpenMode) *Failure {
	const documents, users = 500, 20_000
	var id ID
	binary.BigEndian.PutUint64(id[:], uint64(i)*0x9e3779b97f4a7c15) // spread over the shards like random IDs
	binary.BigEndian.PutUint64(id[8:], uint64(i))
	l, f := s.owner.BeginRequest(context.Background(), Claim{
		Session: id, Engine: "app", Open: open, Document: fmt.Sprintf("document %d", i%documents),
		User: fmt.Sprintf("user-%d@example.com", i%users), Client: netip.AddrFrom4([4]byte{10, byte(i >> 16), byte(i >> 8), byte(i)}),
	})
	if f == nil {
		l.End()
	}
	return f
}

// fill opens n sessions, a thousand per second.
func (s *largeTable) fill(tb testing.TB, n int) {
	for i := range n {
		s.now = s.now.Add(time.Millisecond)
		if f := s.request(i, OpenNew); f != nil {
			tb.Fatalf("opening session %d = %+v, want no failure", i, f)
		}
	}
}

func TestLargeTableCountsAndSweepsSessionsExactly(t *testing.T) {
	sessions := testtier.Size(5_000, 200_000)
	s := newLargeTable()
	count := func(want int, when string) {
		t.Helper()
		rows := 0
		s.owner.table.each(func(*Session) { rows++ })
		if got := s.engine.count(); got != want || rows != want {
			t.Errorf("%s: %d sessions counted, %d rows, want %d", when, got, rows, want)
		}
	}
	s.fill(t, sessions)
	count(sessions, "opened")
	for i := 0; i < sessions; i += 7 {
		if f := s.request(i, ""); f != nil {
			t.Fatalf("request of session %d = %+v, want no failure", i, f)
		}
	}
	count(sessions, "asked again")
	set := s.owner.cfg.Limits("app")
	s.now = s.now.Add(set.IdleTimeout + time.Second)
	for i := 0; i < sessions; i += 1000 {
		s.request(i, "")
	}
	s.owner.table.sweep(s.now.UnixNano(), s.owner.cfg.Limits)
	count(sessions/1000, "after all others were idle for too long")
}

// BenchmarkGoalSessionTable checks that 200,000 sessions, the limit of one node, take less than 300 bytes of heap each.
// It also reports how long the sweep takes that ends them all.
func BenchmarkGoalSessionTable(b *testing.B) {
	const sessions, goal = 200_000, 300
	s := newLargeTable()
	before := heapInUse()
	s.fill(b, sessions)
	each := float64(heapInUse()-before) / sessions
	set, began := s.owner.cfg.Limits("app"), time.Now()
	s.owner.table.sweep(s.now.Add(set.IdleTimeout+time.Second).UnixNano(), s.owner.cfg.Limits)
	b.ReportMetric(time.Since(began).Seconds()*1000, "ms/sweep")
	b.ReportMetric(each, "B/session")
	b.ReportMetric(0, "ns/op")
	if each >= goal {
		b.Errorf("a session takes %.0f bytes; the goal is less than %d", each, goal)
	}
}

func newTestTraces(now func() time.Time) *affinity.Store {
	lives := func(string) affinity.Lives { return affinity.Lives{} }
	return affinity.Open(affinity.Config{Lives: lives, Now: now, Wall: now})
}

func newTestTable(over Over) *table { return newTable(over, newTestTraces(time.Now)) }

// heapInUse returns the number of bytes on the heap that cannot be freed.
func heapInUse() int64 {
	runtime.GC()
	runtime.GC() // The second collection empties the pools.
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

func TestOnlyNewestEndedSessionsAreRemembered(t *testing.T) {
	tb := newTestTable(nil)
	for i := range 3 * maxEnded {
		tb.end(ID{0, byte(i), byte(i >> 8)}, ending.Closed, 0)
	}
	s := tb.shard(ID{})
	if len(s.ended) != maxEnded || len(s.order) != maxEnded {
		t.Errorf("%d ended sessions are kept and %d ordered, want %d", len(s.ended), len(s.order), maxEnded)
	}
	last := 3*maxEnded - 1
	if _, ended, _ := tb.enter(ID{0, byte(last), byte(last >> 8)}, nil, "", SignIn{}, 1); !ended {
		t.Error("the newest ended session is forgotten, want it remembered")
	}
}

func TestSetOfOpenedDocumentsIsBounded(t *testing.T) {
	r := &Session{ID: ID{1}, Engine: &LocalEngine{}}
	all := newTestTable(nil)
	opened := 0
	for i := range 3 * maxMoreOpened {
		if _, _, first := all.MarkOpened(r, fmt.Sprint(i)); first {
			opened++
		}
	}
	if opened != 3*maxMoreOpened || len(r.opened.more) > maxMoreOpened {
		t.Errorf("%d documents were new and %d are remembered, want %d and at most %d",
			opened, len(r.opened.more), 3*maxMoreOpened, maxMoreOpened)
	}
	r.documents = slices.Repeat([]string{"x"}, maxRowDocuments)
	if _, _, first := all.MarkOpened(r, "x"); !first {
		t.Error("MarkOpened of a listed document reports a repetition, want the first time")
	}
}

// An owner reports the sessions that were open a moment ago, without those that the querying door counts itself.
func TestReportedCountLeavesOutRecentSessions(t *testing.T) {
	e := newTestEngine(&stubEngine{})
	tb := newTestTable(nil)
	const sec = int64(time.Second)
	lag := int64(CountLag)
	open := func(id byte, door peer.ID, decided Stamp, at int64) {
		r, _ := tb.open(&Session{ID: ID{id}, Engine: e, door: door, decided: decided}, new(Claim), at)
		tb.Leave(r, at, true)
	}
	open(1, "a", 1000, 1*sec)
	open(2, "b", 77, 99*sec)
	open(3, "a", 2000, 100*sec+lag/2)
	open(4, "a", 3000, 100*sec+lag/2)
	open(5, "b", 0, 100*sec+lag/2)
	open(6, "", 0, 100*sec+lag/2) // a session derived from a client key
	cases := []struct {
		name  string
		door  peer.ID
		since Stamp
		at    int64
		want  int
	}{
		{"another door, at once", "c", 0, 100*sec + lag/2, 2},
		{"another door, a row is just as old as it must be", "c", 0, 100*sec + lag + lag/2 - 1, 2},
		{"another door, later", "c", 0, 100*sec + lag + lag/2, 6},
		{"the door that decided, before", "a", 1999, 100*sec + lag/2, 2},
		{"the door that decided, between", "a", 2000, 100*sec + lag/2, 3},
		{"the door that decided, after", "a", 3000, 100*sec + lag/2, 4},
		{"the door that decided, with a slow response", "a", 1999, 100*sec + 2*lag, 4},
		{"stamps of other doors mean nothing", "b", 2500, 100*sec + lag/2, 2},
		{"the clock of the owner was read before another one's", "c", 0, 100*sec + lag/4, 2},
	}
	for _, c := range cases {
		if got, _ := e.settled(c.door, c.since, c.at); got != c.want {
			t.Errorf("%s: settled = %d, want %d", c.name, got, c.want)
		}
	}
	tb.end(ID{4}, ending.Closed, 0)
	if got, _ := e.settled("a", 1999, 100*sec+lag/2); got != 2 {
		t.Errorf("after one of them ended: %d, want 2", got)
	}
	if got, _ := e.settled("a", 0, 100*sec+lag/2+int64(freshLife)); got != 5 || len(e.fresh) != 0 {
		t.Errorf("much later: settled = %d with %d fresh sessions, want 5 and none", got, len(e.fresh))
	}
	open(7, "a", 4000, 500*sec)
	if got, _ := e.settled("c", 0, 100*sec); got != 6 {
		t.Errorf("after the clock was set back: %d, want 6", got)
	}
}

func TestSessionGetsLongestTimeoutOfItsDocuments(t *testing.T) {
	begins := func(prefix string) func(string) bool {
		return func(s string) bool { return strings.HasPrefix(s, prefix) }
	}
	set := &Limits{
		IdleTimeout: 30 * time.Minute, MaxLife: 24 * time.Hour,
		IdleByDocument: []DocumentLimit{{begins("kiosk"), 5 * time.Minute}, {begins("k"), time.Hour}},
		LifeByDocument: []DocumentLimit{{begins("kiosk"), time.Hour}},
	}
	for _, c := range []struct {
		documents  string
		idle, life time.Duration
	}{
		{"", 30 * time.Minute, 24 * time.Hour},
		{"sales", 30 * time.Minute, 24 * time.Hour},
		{"kiosk1", 5 * time.Minute, time.Hour},
		{"kitchen", time.Hour, 24 * time.Hour},
		{"kiosk1 kiosk2", 5 * time.Minute, time.Hour},
		{"kiosk1 sales", 30 * time.Minute, 24 * time.Hour},
		{"sales kiosk1 kitchen", time.Hour, 24 * time.Hour},
	} {
		for range 2 { // first computed, then cached
			if got := set.cached().of(strings.Fields(c.documents)); got != (sessionLimit{c.idle, c.life, c.life}) {
				t.Errorf("%q: %v, want %v and %v", c.documents, got, c.idle, c.life)
			}
		}
	}
	never := &Limits{LifeByDocument: []DocumentLimit{{begins("a"), time.Hour}}}
	if got := never.cached().of([]string{"a1", "b"}); got.life != 0 {
		t.Errorf("limits if one document has no lifetime = %v, want no lifetime", got)
	}
	if got := never.cached().of([]string{"a1"}); got.life != time.Hour {
		t.Errorf("limits of the document alone = %v, want a lifetime of 1h", got)
	}
}

func TestLifetimeOfADocumentDoesNotShortenOtherPages(t *testing.T) {
	const month = 720 * time.Hour
	isKiosk := func(document string) bool { return document == "kiosk" }
	set := &Limits{MaxLife: 24 * time.Hour, SocketLife: month, LifeByDocument: []DocumentLimit{{isKiosk, time.Hour}}}
	for documents, want := range map[string]time.Duration{"": month, "sales": month, "kiosk": time.Hour, "kiosk sales": month} {
		if got := set.cached().of(strings.Fields(documents)).socketLife; got != want {
			t.Errorf("a session with a WebSocket and the documents %q lasts %v, want %v", documents, got, want)
		}
	}
}

func TestTimeoutLookupAllocatesNothingWithoutDocumentOverrides(t *testing.T) {
	l := (&Limits{IdleTimeout: time.Minute}).cached()
	documents := []string{"a", "b"}
	if n := testing.AllocsPerRun(100, func() { l.of(documents) }); n > 0 || len(l.known) > 0 {
		t.Errorf("%v allocations, %d documents remembered, want none", n, len(l.known))
	}
}

func TestOutdatedRequestsAreSentToMovedSessionsNewEngine(t *testing.T) {
	e := &LocalEngine{ID: "a/x"}
	var s successors
	s.add(location{ID{1}, e}, successor{"b/x", 2})
	for _, c := range []struct {
		name string
		Claim
		want peer.EngineID
	}{
		{"by a cookie", Claim{}, "b/x"},
		{"another door had moved it here", Claim{Open: OpenMove, Moves: 2}, "b/x"},
		{"it comes back from another engine that is lost", Claim{Open: OpenMove, Moves: 4}, ""},
		{"an operator moves it back", Claim{Open: OpenMove, Moves: 1, Attempt: 1}, ""},
		{"a client's key leads here", Claim{Open: OpenKey}, ""},
	} {
		if got := s.of(location{ID{1}, e}, c.arrival()); got != c.want {
			t.Errorf("%s: to %q, want %q", c.name, got, c.want)
		}
	}
	if got := s.of(location{ID{1}, &LocalEngine{ID: "a/y"}}, 0); got != "" {
		t.Errorf("successor for another local engine = %q, want none", got)
	}
	for i := range maxEnded + 5 {
		s.add(location{ID{2, byte(i), byte(i >> 8)}, e}, successor{"b/x", 0})
		s.add(location{ID{3}, e}, successor{"b/x", 0}) // keep this entry the newest
	}
	if len(s.to) != maxEnded || len(s.order) != maxEnded || s.of(location{ID{1}, e}, 0) != "" || s.of(location{ID{3}, e}, 0) == "" {
		t.Errorf("%d moves are kept and %d ordered, want the newest %d", len(s.to), len(s.order), maxEnded)
	}
}

func TestParseMoveRoundTripsAndIgnoresInvalidText(t *testing.T) {
	engine := peer.MakeEngineID("aaaaaaaaaaaaaaaa", "app")
	for _, l := range []Move{{}, {engine, placement.NodeLost}, {engine, EngineGone}} {
		if got := ParseMove(l.String()); got != l {
			t.Errorf("ParseMove(%q) = %+v, want the same move", l, got)
		}
	}
	for _, s := range []string{
		"app node-lost", string(engine), string(engine) + " ", string(engine) + " a b", string(engine) + " \x1b[1m",
	} {
		if got := ParseMove(s); got != (Move{}) {
			t.Errorf("ParseMove(%q) = %+v, want the zero value", s, got)
		}
	}
}

func TestOutdatedMoveLeavesSessionOnItsEngine(t *testing.T) {
	here := newTestEngine(&stubEngine{})
	here.ID = "a/app"
	o := newTestOwner(here, time.Now)
	lost := Move{peer.MakeEngineID("b", "lost"), MovedOnRequest}
	id, now := ID{1}, time.Now().UnixNano()
	current, _ := o.table.open(&Session{ID: id, Engine: here, moves: 1}, &Claim{Session: id, Open: OpenMove, Moves: 1}, now)
	o.table.Leave(current, now, true)

	late := Claim{Session: id, Open: OpenMove, Moves: 1, Left: lost, Attempt: 1}
	o.table.beginAttempt(&late)
	other := &LocalEngine{ID: peer.MakeEngineID(here.ID.Node(), "other")}
	if r, to := o.table.open(&Session{ID: id, Engine: other, moves: 1}, &late, now); r != nil || to != here.ID {
		t.Errorf("open of the outdated attempt = %v, %q; want nil, %q", r, to, here.ID)
	}
	if !o.table.IsOn(id, here) {
		t.Error("the session has left its engine, want it to stay")
	}
}

func TestSweepUsesTheLimitsOfEachEngine(t *testing.T) {
	tb, idle := newTestTable(nil), map[string]time.Duration{"short": time.Second, "long": time.Hour}
	short, long := newTestEngine(&stubEngine{name: "short"}), newTestEngine(&stubEngine{name: "long"})
	for i, e := range []*LocalEngine{short, long} {
		r, _ := tb.open(&Session{ID: ID{byte(i)}, Engine: e}, new(Claim), 0)
		tb.Leave(r, 0, true)
	}
	tb.sweep(int64(time.Minute), func(engine string) Limits { return Limits{IdleTimeout: idle[engine]} })
	if short.count() != 0 || long.count() != 1 {
		t.Errorf("%d and %d sessions remain, want 0 and 1", short.count(), long.count())
	}
}

// Sessions arrive out of the order of their stamps, and settled stops early.
func TestReportedCountEqualsThatOfAFullScan(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	e, doors := newTestEngine(&stubEngine{}), []peer.ID{"a", "a", "b", ""}
	now := int64(time.Hour)
	for i := range 2000 {
		now += random.Int64N(int64(CountLag) / 4)
		past := func() Stamp { return Stamp(now - random.Int64N(4*int64(CountLag))) }
		e.opened(&Session{ID: ID{byte(i), byte(i >> 8)}, door: doors[random.IntN(len(doors))], decided: past()}, now)

		door, since, want := doors[random.IntN(len(doors))], past(), 0
		for _, f := range e.fresh {
			if f.door == door && f.stamp > since || f.door != door && f.at > now-int64(CountLag) {
				want++
			}
		}
		if _, got := e.settled(door, since, now); got != want {
			t.Fatalf("after %d sessions, settled leaves out %d, want %d", i, got, want)
		}
	}
}
