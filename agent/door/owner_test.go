package door

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// stubEngine is an engine that is never dialed.
type stubEngine struct {
	Engine
	health peer.Health
	since  time.Time
	max    int
}

func (e *stubEngine) Name() string                     { return "app" }
func (e *stubEngine) Health() (peer.Health, time.Time) { return e.health, e.since }
func (e *stubEngine) Busy() bool                       { return false }
func (e *stubEngine) MaxSessions() int                 { return e.max }

// TestOver checks that Over is called for sessions that end, but not for sessions that move.
func TestOver(t *testing.T) {
	now := time.Now()
	e := &ownedEngine{Engine: &stubEngine{}, documents: map[string]*openDocument{}, reserved: map[SessionID]int64{}}
	var got []string
	tb := newTable(func(id SessionID, _ peer.EngineID, unused bool) { got = append(got, fmt.Sprint(id[0], unused)) })
	open := func(n byte) *row {
		r, _ := tb.open(&row{id: SessionID{n}, engine: e, created: now.UnixNano(), seen: now.UnixNano()}, new(claim), now.UnixNano())
		return r
	}
	tb.cancel(open(1), true)  // never began
	tb.cancel(open(2), false) // moved here, and continues elsewhere
	tb.leave(open(3), now.UnixNano(), true)
	tb.end(SessionID{3})
	tb.end(SessionID{3})
	tb.leave(open(4), now.UnixNano(), true)
	tb.drop(e)
	tb.leave(open(5), now.UnixNano(), true)
	old := open(6)
	set := SessionSettings{IdleTimeout: time.Minute, MaxLife: time.Hour}
	tb.sweep(now.Add(2*time.Minute).UnixNano(), set.limits())
	tb.sweep(now.Add(2*time.Hour).UnixNano(), set.limits()) // the session has a request in progress
	tb.leave(old, now.Add(2*time.Hour).UnixNano(), true)
	if want := []string{"1 true", "3 false", "5 false", "6 false"}; !slices.Equal(got, want) {
		t.Errorf("heard of %q, want %q", got, want)
	}
}

// The owner decides whether a session opens, regardless of what the placing door assumed.
func TestOwnerDecides(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	state := peer.StateActive
	stub := &stubEngine{health: peer.Healthy, since: now, max: 2}
	e := &ownedEngine{Engine: stub, reserved: map[SessionID]int64{}, documents: map[string]*openDocument{}}
	o := &owner{
		engines: map[string]*ownedEngine{"app": e}, table: newTable(nil), settings: DefaultSettings,
		choose: noChoice, state: func(peer.EngineID) peer.State { return state }, now: func() time.Time { return now },
	}
	begin := func(id byte, open opening) refusal {
		l, f := o.beginRequest(context.Background(), claim{session: SessionID{id}, engine: "app", open: open, client: netip.MustParseAddr("10.0.0.1")})
		if f != nil {
			return f.refused
		}
		l.end()
		return "served"
	}
	steps := []struct {
		name   string
		before func()
		id     byte
		open   opening
		want   refusal
	}{
		{"first", nil, 1, openNew, "served"},
		{"again", nil, 1, "", "served"},
		{"opened twice is opened once", nil, 1, openNew, "served"},
		{"second", nil, 2, openMove, "served"},
		{"third is too many, asked or not", nil, 3, openNew, refusedFull},
		{"of a client's key", nil, 4, openKey, refusedFull},
		{"what was open before a restart is taken all the same", nil, 5, "", "served"},
		{"draining: those who are in", func() { state = peer.StateDraining; stub.max = 0 }, 1, "", "served"},
		{"draining: a new one", nil, 6, openNew, refusedDraining},
		{"draining: one that moves", nil, 6, openMove, refusedDraining},
		{"draining: of a client's key that is in", nil, 2, openKey, "served"},
		{"standby", func() { state = peer.StateStandby }, 6, openNew, refusedDraining},
		{"unhealthy: those who are in", func() { state = peer.StateActive; stub.health = peer.Unhealthy }, 1, "", "served"},
		{"unhealthy: a new one", nil, 6, openNew, refusedUnhealthy},
		{"dead: those who are in", func() { stub.health = peer.Dead }, 1, "", refusedDead},
		{"back: those who are in", func() { stub.health = peer.Healthy }, 1, "", "served"},
		{"ended: its cookie", func() { o.table.end(SessionID{1}) }, 1, "", refusedEnded},
		{"ended: of a client's key", nil, 1, openKey, "served"},
	}
	for _, s := range steps {
		if s.before != nil {
			s.before()
		}
		if got := begin(s.id, s.open); got != s.want {
			t.Errorf("%s: %s, want %s", s.name, got, s.want)
		}
	}
	if _, f := o.beginRequest(context.Background(), claim{engine: "other"}); f == nil || f.refused != refusedNotHere {
		t.Errorf("another engine: %+v", f)
	}
	if len(e.reserved) != 0 || e.inFlight.Load() != 0 {
		t.Errorf("left: %d places kept, %d in flight", len(e.reserved), e.inFlight.Load())
	}
	if n := e.sessions; n != 3 {
		t.Errorf("%d sessions, want 1, 2 and 5", n)
	}
}

// For an unknown session, the owner trusts the age in the claim.
func TestTooOld(t *testing.T) {
	for _, c := range []struct {
		name string
		open opening
		age  time.Duration
		life time.Duration
		want refusal
	}{
		{"young", "", time.Minute, time.Hour, "served"},
		{"as old as it may be", "", time.Hour, time.Hour, "served"},
		{"too old", "", time.Hour + time.Second, time.Hour, refusedEnded},
		{"too old to move", openMove, time.Hour + time.Second, time.Hour, refusedEnded},
		{"old, and there is no limit", "", 1000 * time.Hour, 0, "served"},
		{"new", openNew, 2 * time.Hour, time.Hour, "served"},
	} {
		t.Run(c.name, func(t *testing.T) {
			e := &ownedEngine{Engine: &stubEngine{health: peer.Healthy}, reserved: map[SessionID]int64{}, documents: map[string]*openDocument{}}
			set := DefaultSettings()
			set.Session.MaxLife = c.life
			o := &owner{
				engines: map[string]*ownedEngine{"app": e}, table: newTable(nil), settings: func() *Settings { return set },
				choose: noChoice, state: func(peer.EngineID) peer.State { return peer.StateActive }, now: time.Now,
			}
			got := refusal("served")
			if _, f := o.beginRequest(context.Background(), claim{session: SessionID{1}, engine: "app", open: c.open, age: c.age}); f != nil {
				got = f.refused
			}
			if got != c.want {
				t.Errorf("%s, want %s", got, c.want)
			}
		})
	}
}

// A session is discarded if the request that opened it never reached the engine.
func TestCancelledOpening(t *testing.T) {
	e := &ownedEngine{Engine: &stubEngine{health: peer.Healthy}, reserved: map[SessionID]int64{}, documents: map[string]*openDocument{}}
	o := &owner{
		engines: map[string]*ownedEngine{"app": e}, table: newTable(nil), settings: DefaultSettings,
		choose: noChoice, state: func(peer.EngineID) peer.State { return peer.StateActive }, now: time.Now,
	}
	c := claim{session: SessionID{1}, engine: "app", open: openNew, document: "sales"}
	first, _ := o.beginRequest(context.Background(), c)
	second, _ := o.beginRequest(context.Background(), c)
	first.cancel()
	if l := e.load(peer.Healthy, 0); l.Sessions != 1 || l.InFlight != 1 || len(l.Documents) != 1 {
		t.Errorf("another request uses it: %+v", l)
	}
	second.end()
	if l := e.load(peer.Healthy, 0); l.Sessions != 1 || l.InFlight != 0 {
		t.Errorf("after it: %+v", l)
	}
	c.session = SessionID{2}
	third, _ := o.beginRequest(context.Background(), c)
	third.cancel()
	if l := e.load(peer.Healthy, 0); l.Sessions != 1 || l.InFlight != 0 {
		t.Errorf("after one that was cancelled: %+v", l)
	}
}

// A session records a limited number of documents and releases them all when it ends.
func TestDocumentsOfSessions(t *testing.T) {
	e := &ownedEngine{Engine: &stubEngine{}, reserved: map[SessionID]int64{}, documents: map[string]*openDocument{}}
	tb := newTable(nil)
	for s := range byte(3) {
		r, _ := tb.open(&row{id: SessionID{s}, engine: e}, new(claim), 1)
		for d := range 40 {
			tb.note(r, string(rune('a'+s))+"-"+string(rune('a'+d)), netip.Addr{})
			tb.note(r, "shared", netip.Addr{})
		}
	}
	l := e.load(peer.Healthy, 0)
	if len(l.Documents) != peer.MaxDocuments || len(e.documents) != 3*(maxRowDocuments-1)+1 {
		t.Errorf("%d documents reported, %d held", len(l.Documents), len(e.documents))
	}
	if e.documents["shared"] == nil || e.documents["shared"].sessions != 3 {
		t.Errorf("shared: %+v", e.documents["shared"])
	}
	tb.drop(e)
	if len(e.documents) != 0 || e.sessions != 0 {
		t.Errorf("left: %d documents, %d sessions", len(e.documents), e.sessions)
	}
}

// An offer reports the average load, not the requests at that instant.
func TestOfferTellsAverages(t *testing.T) {
	now := testTime
	e := &ownedEngine{Engine: &stubEngine{health: peer.Healthy}, reserved: map[SessionID]int64{}, documents: map[string]*openDocument{}}
	o := &owner{
		engines: map[string]*ownedEngine{"app": e}, table: newTable(nil), settings: DefaultSettings,
		choose: noChoice, state: func(peer.EngineID) peer.State { return peer.StateActive }, now: func() time.Time { return now },
	}
	e.work.Read(now.UnixNano())
	for range 40 {
		e.work.Begin(now.UnixNano())
	}
	if a := o.offer(SessionID{1}, "app", placement.Load{CPUPermille: 7}, asking{}); !a.OK || a.Load.Usage.Busy != 0 || a.Load.CPUPermille != 7 {
		t.Errorf("at once: %+v", a)
	}
	now = now.Add(time.Minute)
	if a := o.offer(SessionID{1}, "app", placement.Load{}, asking{}); a.Load.Usage.Busy != 1000 || offerOf("app", a).InFlight != 40 {
		t.Errorf("after a minute: %+v", a)
	}
}

// TestFirstDocument checks that a session reports the document that it began with, which a per-document seat is for.
func TestFirstDocument(t *testing.T) {
	e := &ownedEngine{Engine: &stubEngine{}, reserved: map[SessionID]int64{}, documents: map[string]*openDocument{}}
	d := &Door{cfg: Config{Now: time.Now}, wall: time.Now, owner: &owner{table: newTable(nil)}}
	r, _ := d.owner.table.open(&row{id: SessionID{1}, engine: e}, new(claim), 1)
	for _, document := range []string{"stock", "sales"} {
		d.owner.table.note(r, document, netip.Addr{})
	}
	if s := d.Sessions(nil); len(s) != 1 || s[0].First != "stock" || !d.HasSession(s[0].ID) || d.HasSession(SessionID{2}) {
		t.Errorf("sessions %+v", s)
	}
}

// TestOpenedMeanwhile checks that if two users' requests concurrently open the same session, the second does not join it.
func TestOpenedMeanwhile(t *testing.T) {
	e := &ownedEngine{Engine: &stubEngine{health: peer.Healthy}, reserved: map[SessionID]int64{}, documents: map[string]*openDocument{}}
	o := &owner{
		engines: map[string]*ownedEngine{"app": e}, table: newTable(nil), settings: DefaultSettings,
		choose: noChoice, state: func(peer.EngineID) peer.State { return peer.StateActive }, now: time.Now,
	}
	begin := func(user string, pass uint64) refusal {
		l, f := o.beginRequest(context.Background(), claim{session: SessionID{1}, engine: "app", user: user, pass: passMark{id: pass}})
		if f != nil {
			return f.refused
		}
		l.end()
		return "served"
	}
	for _, c := range []struct {
		user string
		pass uint64
		want refusal
	}{{"ada", 1, "served"}, {"bob", 2, refusedOtherUser}, {"", 0, refusedOtherUser}} {
		o.table = newTable(nil) // as after a restart
		o.admit = func(context.Context, Opening) error {
			o.admit = nil
			if got := begin("ada", 1); got != "served" {
				t.Errorf("ada: %s", got)
			}
			return nil
		}
		if got := begin(c.user, c.pass); got != c.want {
			t.Errorf("%q: %s, want %s", c.user, got, c.want)
		}
	}
	if n := e.inFlight.Load(); n != 0 {
		t.Errorf("%d requests in flight", n)
	}
}
