package session

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/door/circuit"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// stubEngine is an engine that is never dialed.
type stubEngine struct {
	Engine
	name   string
	health peer.Health
	since  time.Time
	max    int
}

func (e *stubEngine) Name() string                     { return cmp.Or(e.name, "app") }
func (e *stubEngine) Health() (peer.Health, time.Time) { return e.health, e.since }
func (e *stubEngine) Busy() bool                       { return false }
func (e *stubEngine) MaxSessions() int                 { return e.max }

func newTestEngine(stub *stubEngine) *LocalEngine {
	return &LocalEngine{Engine: stub, reserved: map[ID]int64{}, documents: map[string]*openDocument{}}
}

// newTestOwner returns the owner of one active engine, named app.
func newTestOwner(e *LocalEngine, now func() time.Time) *Owner {
	o := NewOwner(Config{
		Limits:       func(string) Limits { return Limits{IdleTimeout: 30 * time.Minute, MaxLife: 24 * time.Hour} },
		Circuit:      func() circuit.Settings { return circuit.Settings{Failures: 5, Pause: 5 * time.Second} },
		State:        func(peer.EngineID) peer.State { return peer.StateActive },
		Alternatives: func(peer.EngineID, string) Choice { return Choice{} },
		Now:          now, Wall: now, Traces: newTestTraces(now),
	})
	o.Engines()["app"] = e
	return o
}

func TestEndCallbackIsCalledForEndedButNotMovedSessions(t *testing.T) {
	now := time.Now()
	e := newTestEngine(&stubEngine{})
	var got []string
	tb := newTestTable(func(id ID, _ peer.EngineID, unused bool) { got = append(got, fmt.Sprint(id[0], unused)) })
	open := func(n byte) *Session {
		r, _ := tb.open(&Session{ID: ID{n}, Engine: e, created: now.UnixNano(), seen: now.UnixNano()}, new(Claim), now.UnixNano())
		return r
	}
	tb.cancel(open(1), true)  // this session never began
	tb.cancel(open(2), false) // this session was moving here, and continues elsewhere
	tb.Leave(open(3), now.UnixNano(), true)
	tb.end(ID{3}, ending.Closed, 0)
	tb.end(ID{3}, ending.Closed, 0)
	tb.Leave(open(4), now.UnixNano(), true)
	tb.drop(e, ending.EngineDead, false)
	tb.Leave(open(5), now.UnixNano(), true)
	old := open(6)
	limitsOf := func(string) Limits { return Limits{IdleTimeout: time.Minute, MaxLife: time.Hour} }
	tb.sweep(now.Add(2*time.Minute).UnixNano(), limitsOf)
	tb.sweep(now.Add(2*time.Hour).UnixNano(), limitsOf) // past MaxLife, but session 6 stays until its request ends
	tb.Leave(old, now.Add(2*time.Hour).UnixNano(), true)
	if want := []string{"1 true", "3 false", "5 false", "6 false"}; !slices.Equal(got, want) {
		t.Errorf("Over was called for %q, want %q", got, want)
	}
}

// The owner decides whether a session opens, regardless of what the placing door assumed.
func TestOwnerAdmitsByCapacityStateAndHealth(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	state := peer.StateActive
	stub := &stubEngine{health: peer.Healthy, since: now, max: 2}
	e := newTestEngine(stub)
	o := newTestOwner(e, func() time.Time { return now })
	o.cfg.State = func(peer.EngineID) peer.State { return state }
	begin := func(id byte, open OpenMode) Refusal {
		claim := Claim{Session: ID{id}, Engine: "app", Open: open, Client: netip.MustParseAddr("10.0.0.1")}
		l, f := o.BeginRequest(context.Background(), claim)
		if f != nil {
			return f.Refusal
		}
		l.End()
		return "served"
	}
	steps := []struct {
		name   string
		before func()
		id     byte
		open   OpenMode
		want   Refusal
	}{
		{"first", nil, 1, OpenNew, "served"},
		{"again", nil, 1, "", "served"},
		{"opened twice is opened once", nil, 1, OpenNew, "served"},
		{"second", nil, 2, OpenMove, "served"},
		{"third exceeds the limit", nil, 3, OpenNew, RefusedFull},
		{"a keyed session exceeds the limit", nil, 4, OpenKey, RefusedFull},
		{"a session from before a restart is adopted anyway", nil, 5, "", "served"},
		{"draining: an open session", func() { state = peer.StateDraining; stub.max = 0 }, 1, "", "served"},
		{"draining: a new one", nil, 6, OpenNew, RefusedDraining},
		{"draining: one that moves", nil, 6, OpenMove, RefusedDraining},
		{"draining: an open keyed session", nil, 2, OpenKey, "served"},
		{"standby", func() { state = peer.StateStandby }, 6, OpenNew, RefusedDraining},
		{"unhealthy: an open session", func() { state = peer.StateActive; stub.health = peer.Unhealthy }, 1, "", "served"},
		{"unhealthy: a new one", nil, 6, OpenNew, RefusedUnhealthy},
		{"dead: an open session", func() { stub.health = peer.Dead }, 1, "", RefusedDead},
		{"recovered: an open session", func() { stub.health = peer.Healthy }, 1, "", "served"},
		{"ended: its cookie", func() { o.table.end(ID{1}, ending.Closed, 0) }, 1, "", RefusedEnded},
		{"ended: reopened by its key", nil, 1, OpenKey, "served"},
	}
	for _, s := range steps {
		if s.before != nil {
			s.before()
		}
		if got := begin(s.id, s.open); got != s.want {
			t.Errorf("%s: %s, want %s", s.name, got, s.want)
		}
	}
	if _, f := o.BeginRequest(context.Background(), Claim{Engine: "other"}); f == nil || f.Refusal != RefusedNotHere {
		t.Errorf("BeginRequest for an unknown engine = %+v, want RefusedNotHere", f)
	}
	if len(e.reserved) != 0 || e.inFlight.Load() != 0 {
		t.Errorf("%d reservations and %d requests remain, want none", len(e.reserved), e.inFlight.Load())
	}
	if n := e.sessions; n != 3 {
		t.Errorf("the engine has %d sessions, want 3 (those with the IDs 1, 2 and 5)", n)
	}
}

// For an unknown session, the owner trusts the age in the claim.
func TestUnknownSessionBeyondItsLifetimeIsRefused(t *testing.T) {
	for _, c := range []struct {
		name string
		open OpenMode
		age  time.Duration
		life time.Duration
		want Refusal
	}{
		{"young", "", time.Minute, time.Hour, "served"},
		{"as old as it may be", "", time.Hour, time.Hour, "served"},
		{"too old", "", time.Hour + time.Second, time.Hour, RefusedEnded},
		{"too old to move", OpenMove, time.Hour + time.Second, time.Hour, RefusedEnded},
		{"old, and there is no limit", "", 1000 * time.Hour, 0, "served"},
		{"new", OpenNew, 2 * time.Hour, time.Hour, "served"},
	} {
		t.Run(c.name, func(t *testing.T) {
			e := newTestEngine(&stubEngine{health: peer.Healthy})
			o := newTestOwner(e, time.Now)
			o.cfg.Limits = func(string) Limits { return Limits{MaxLife: c.life} }
			got := Refusal("served")
			if _, f := o.BeginRequest(context.Background(), Claim{Session: ID{1}, Engine: "app", Open: c.open, Age: c.age}); f != nil {
				got = f.Refusal
			}
			if got != c.want {
				t.Errorf("BeginRequest = %s, want %s", got, c.want)
			}
		})
	}
}

func TestSessionIsDiscardedIfFirstRequestIsCanceled(t *testing.T) {
	e := newTestEngine(&stubEngine{health: peer.Healthy})
	o := newTestOwner(e, time.Now)
	c := Claim{Session: ID{1}, Engine: "app", Open: OpenNew, Document: "sales"}
	first, _ := o.BeginRequest(context.Background(), c)
	second, _ := o.BeginRequest(context.Background(), c)
	first.cancel()
	if l := e.load(peer.Healthy, 0); l.Sessions != 1 || l.InFlight != 1 || len(l.Documents) != 1 {
		t.Errorf("load after one of two requests was canceled = %+v, want one session, request and document", l)
	}
	second.End()
	if l := e.load(peer.Healthy, 0); l.Sessions != 1 || l.InFlight != 0 {
		t.Errorf("load after the other request ended = %+v, want one session and no request", l)
	}
	c.Session = ID{2}
	third, _ := o.BeginRequest(context.Background(), c)
	third.cancel()
	if l := e.load(peer.Healthy, 0); l.Sessions != 1 || l.InFlight != 0 {
		t.Errorf("load after a second session's only request was canceled = %+v, want one session and no request", l)
	}
}

func TestDocumentsPerSessionAreLimitedAndForgottenWithTheSession(t *testing.T) {
	e := newTestEngine(&stubEngine{})
	tb := newTestTable(nil)
	for s := range byte(3) {
		r, _ := tb.open(&Session{ID: ID{s}, Engine: e}, new(Claim), 1)
		for d := range 40 {
			tb.Note(r, string(rune('a'+s))+"-"+string(rune('a'+d)), netip.Addr{})
			tb.Note(r, "shared", netip.Addr{})
		}
	}
	l := e.load(peer.Healthy, 0)
	if len(l.Documents) != peer.MaxDocuments || len(e.documents) != 3*(maxRowDocuments-1)+1 {
		t.Errorf("%d documents are reported and %d held, want %d and %d",
			len(l.Documents), len(e.documents), peer.MaxDocuments, 3*(maxRowDocuments-1)+1)
	}
	if e.documents["shared"] == nil || e.documents["shared"].sessions != 3 {
		t.Errorf("the shared document is %+v, want 3 sessions", e.documents["shared"])
	}
	tb.drop(e, ending.EngineDead, false)
	if len(e.documents) != 0 || e.sessions != 0 {
		t.Errorf("after Drop, %d documents and %d sessions remain, want none", len(e.documents), e.sessions)
	}
}

func TestReportListsTheDocumentsWithTheMostSessions(t *testing.T) {
	documents := map[string]*openDocument{}
	for key, sessions := range map[string]int{"a": 1, "b": 2, "c": 2, "d": 9, "e": 1, "f": 2} {
		documents[key] = &openDocument{key: key, sessions: sessions}
	}

	for n, want := range map[int]string{1: "[d]", 3: "[b c d]", 5: "[a b c d f]", 9: "[a b c d e f]"} {
		if got := fmt.Sprint(mostUsed(documents, n)); got != want {
			t.Errorf("the %d most used are %s, want %s", n, got, want)
		}
	}
}

func TestPlacementOfferReportsAverageRatherThanMomentaryLoad(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	e := newTestEngine(&stubEngine{health: peer.Healthy})
	o := newTestOwner(e, func() time.Time { return now })
	e.Work.Read(now.UnixNano())
	for range 40 {
		e.Work.Begin(now.UnixNano())
	}
	if a := o.Offer(ID{1}, "app", placement.Load{CPUPermille: 7}, Querier{}); !a.OK || a.Load.Usage.Busy != 0 || a.Load.CPUPermille != 7 {
		t.Errorf("Offer as 40 requests begin = %+v, want OK, Busy 0 and CPUPermille 7", a)
	}
	now = now.Add(time.Minute)
	if a := o.Offer(ID{1}, "app", placement.Load{}, Querier{}); (a.Load.Usage.Busy+a.Load.Usage.Queue+500)/1000 != 40 {
		t.Errorf("Offer a minute later = %+v, want 40 requests in Busy and Queue", a)
	}
}

// A session opens two documents. The owner must report which one came first, because a per-document seat is taken for that document.
func TestSessionReportsItsFirstDocument(t *testing.T) {
	e := newTestEngine(&stubEngine{})
	o := newTestOwner(e, time.Now)
	r, _ := o.table.open(&Session{ID: ID{1}, Engine: e}, new(Claim), 1)
	for _, document := range []string{"stock", "sales"} {
		o.table.Note(r, document, netip.Addr{})
	}
	if s := o.List(nil); len(s) != 1 || s[0].First != "stock" || !o.Has(s[0].ID) || o.Has(ID{2}) {
		t.Errorf("List = %+v, want one open session whose first document is stock", s)
	}
}

func TestConcurrentlyOpenedSessionRefusesAnotherUser(t *testing.T) {
	e := newTestEngine(&stubEngine{health: peer.Healthy})
	o := newTestOwner(e, time.Now)
	begin := func(user string, pass uint64) Refusal {
		l, f := o.BeginRequest(context.Background(), Claim{Session: ID{1}, Engine: "app", User: user, SignIn: SignIn{ID: pass}})
		if f != nil {
			return f.Refusal
		}
		l.End()
		return "served"
	}
	for _, c := range []struct {
		user string
		pass uint64
		want Refusal
	}{{"ada", 1, "served"}, {"bob", 2, RefusedOtherUser}, {"", 0, RefusedOtherUser}} {
		o.table = newTestTable(nil) // empty the table, as a restart of the agent does
		o.cfg.Admit = func(context.Context, Opening) error {
			o.cfg.Admit = nil
			if got := begin("ada", 1); got != "served" {
				t.Errorf("ada's concurrent request = %s, want served", got)
			}
			return nil
		}
		if got := begin(c.user, c.pass); got != c.want {
			t.Errorf("BeginRequest of %q = %s, want %s", c.user, got, c.want)
		}
	}
	if n := e.inFlight.Load(); n != 0 {
		t.Errorf("%d requests in flight, want 0", n)
	}
}

func TestRefusedMoveBetweenLocalEnginesKeepsSession(t *testing.T) {
	o := newTestOwner(nil, time.Now)
	for name, health := range map[string]peer.Health{"y": peer.Healthy, "z": peer.Dead} {
		o.Engines()[name] = &LocalEngine{
			ID: peer.MakeEngineID("a", name), Engine: &stubEngine{health: health},
			reserved: map[ID]int64{}, documents: map[string]*openDocument{},
		}
	}
	move := func(from, to string, attempt MoveAttempt) *Failure {
		left := Move{peer.MakeEngineID("a", from), MovedOnRequest}
		return o.Take(context.Background(), Claim{Session: ID{1}, Engine: to, Open: OpenMove, Left: left, Attempt: attempt})
	}
	if f, refused := move("x", "y", 1), move("y", "z", 2); f != nil || refused == nil {
		t.Fatalf("Take on a healthy engine = %v, and on a dead one %v; want nil and a failure", f, refused)
	}
	if !o.table.IsOn(ID{1}, o.Engines()["y"]) {
		t.Error("the session is gone after the refused move, want it on engine y")
	}
}
