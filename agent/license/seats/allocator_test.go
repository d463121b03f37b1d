package seats

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	self  = peer.ID("aaaaaaaaaaaaaaaa")
	other = peer.ID("aaaaaaaaaaaaaaab")
)

// testCluster is a real state, without Raft, and nodes with lists of sessions.
type testCluster struct {
	t        *testing.T
	mu       sync.Mutex
	state    *fsm.FSM
	next     uint64
	cutOff   bool
	silent   bool // the cluster does not respond, but no node has noticed yet
	mute     bool // commands are applied, but the responses are lost
	commands int  // commands that arrived

	timeout time.Duration // how long a command waits for a response
	doors   map[peer.ID]*testNode
}

// testNode is a node with its allocator.
type testNode struct {
	*Allocator
	h    *testCluster
	open map[fsm.SessionID]Session
	stop context.CancelFunc
	old  atomic.Pointer[fsm.View] // an outdated view that the node uses while it lags behind
}

// runWithCluster runs a test in a bubble, with a cluster of two nodes.
func runWithCluster(t *testing.T, terms []fsm.Term, test func(h *testCluster, a, b *testNode)) {
	synctest.Test(t, func(t *testing.T) {
		h := &testCluster{t: t, state: fsm.New(fsm.Options{}), doors: map[peer.ID]*testNode{}}
		node := fsm.Node{
			ID: self, Name: "a", Class: peer.ClassServer, Weight: 100, FeatureLevel: fsm.FeatureLevel, Addr: "10.0.0.1:1",
			KeyHash: make([]byte, 32), Engines: []string{"e"},
		}
		h.mustApply(&fsm.InitCluster{
			UUID: "u", Name: "c", Root: []byte("ca"), Node: node,
			DataKey:   fsm.DataKey{ID: 1, Wraps: []fsm.Wrap{{Node: self, Sealed: []byte("w")}}},
			JoinToken: fsm.JoinToken{ID: "join", Uses: 2, Hash: make([]byte, 32)},
			Token:     fsm.Token{ID: "admin", Name: "admin", Role: fsm.RoleAdmin, Hash: make([]byte, 32)},
		})
		node.ID, node.Name, node.Addr, node.KeyHash = other, "b", "10.0.0.2:1", slices.Repeat([]byte{1}, 32)
		h.mustApply(&fsm.AdmitNode{TokenID: "join", Node: node})
		if terms != nil {
			h.license(append(terms, fsm.Term{Kind: fsm.CountNodes, Count: 2})...)
		}
		a, b := h.start(self), h.start(other)
		defer a.shutdown()
		defer b.shutdown()
		test(h, a, b)
	})
}

func (h *testCluster) license(terms ...fsm.Term) {
	h.t.Helper()
	h.mustApply(&fsm.ApplyLicense{Text: "synthetic", Terms: terms, KeyID: 1, Sealed: []byte("s")})
}

var errNoQuorum = errors.New("no quorum")

func (h *testCluster) apply(c fsm.Command) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.cutOff || h.silent {
		return errNoQuorum
	}
	b, err := fsm.Encode(c)
	if err != nil {
		return err
	}
	h.next++
	h.commands++
	it := fsm.Item{Known: h.state.View().Revision(), Actor: fsm.Actor{Kind: fsm.ActorNode, ID: string(self)}, Command: b}
	binary.BigEndian.PutUint64(it.ID[:], h.next)
	entry, err := fsm.EncodeEntry(fsm.Entry{Now: fsm.StampOf(time.Now()), Items: []fsm.Item{it}})
	if err != nil {
		return err
	}
	res, err := h.state.Apply(entry)
	if err != nil {
		return err
	}
	if h.mute {
		return errNoQuorum
	}
	return res[0].Err()
}

// wait simulates a request to a cluster that does not respond.
func (h *testCluster) wait(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, h.timeout)
	defer cancel()
	<-ctx.Done()
	return errNoQuorum
}

func (h *testCluster) mustApply(c fsm.Command) {
	h.t.Helper()
	if err := h.apply(c); err != nil {
		h.t.Fatalf("applying %s = %v, want no error", fsm.KindOf(c), err)
	}
}

func (h *testCluster) disconnect(away bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.cutOff = away
}

func (h *testCluster) start(id peer.ID) *testNode {
	f := &testNode{h: h, open: map[fsm.SessionID]Session{}}
	f.Allocator = New(Config{
		Self: id,
		View: func() fsm.View {
			if v := f.old.Load(); v != nil {
				return *v
			}
			return h.state.View()
		},
		Current: func() bool { h.mu.Lock(); defer h.mu.Unlock(); return !h.cutOff },
		Read: func(ctx context.Context) (fsm.View, error) {
			h.mu.Lock()
			away := h.cutOff || h.silent
			h.mu.Unlock()
			if away {
				return fsm.View{}, h.wait(ctx)
			}
			return h.state.View(), nil
		},
		Apply: func(ctx context.Context, c fsm.Command) error {
			if err := h.apply(c); !errors.Is(err, errNoQuorum) {
				return err
			}
			return h.wait(ctx)
		},
		Sessions: func([]Session) []Session {
			h.mu.Lock()
			defer h.mu.Unlock()
			v := h.state.View()
			return slices.DeleteFunc(slices.Collect(maps.Values(f.open)), func(s Session) bool { return !v.TakesSeats(s.Engine) })
		},
		Open: func(id fsm.SessionID) bool { h.mu.Lock(); defer h.mu.Unlock(); _, ok := f.open[id]; return ok },
		End:  func(id fsm.SessionID) { f.end(id) },
		Now:  time.Now, Log: zerolog.Nop(),
	})
	ctx, cancel := context.WithCancel(h.t.Context())
	done := make(chan error, 1)
	go func() { done <- f.Run(ctx) }()
	f.stop = func() { cancel(); <-done }
	h.doors[id] = f
	return f
}

// shutdown stops the agent; a second time it does nothing.
func (f *testNode) shutdown() {
	f.stop()
	f.stop = func() {}
}

func id(n int) fsm.SessionID { return fsm.SessionID{byte(n >> 8), byte(n)} }

// openSession opens a session, or returns the refusal.
func (f *testNode) openSession(n int, user string, known bool) error {
	s := Session{ID: id(n), Engine: "e", User: user, Machine: "10.0.0.9", Seen: time.Now()}
	if err := f.Admit(f.h.t.Context(), s, known); err != nil {
		return err
	}
	f.h.mu.Lock()
	defer f.h.mu.Unlock()
	f.open[s.ID] = s
	return nil
}

func (f *testNode) mustOpen(n int, user string) {
	f.h.t.Helper()
	if err := f.openSession(n, user, false); err != nil {
		f.h.t.Fatalf("Admit of session %d = %v, want a seat", n, err)
	}
}

func (f *testNode) mustRefuse(n int, user string) *Refusal {
	f.h.t.Helper()
	var r *Refusal
	if err := f.openSession(n, user, false); !errors.As(err, &r) {
		f.h.t.Fatalf("Admit of session %d = %v, want a refusal", n, err)
	}
	return r
}

// end ends a session and reports that to the allocator. In contrast, lose drops it without a report, as a restarted door does.
func (f *testNode) end(id fsm.SessionID) {
	f.lose(id)
	f.SessionEnded(id, false)
}

func (f *testNode) lose(id fsm.SessionID) {
	f.h.mu.Lock()
	defer f.h.mu.Unlock()
	delete(f.open, id)
}

// keepActive keeps sessions in use for a while.
func (f *testNode) keepActive(d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(30 * time.Second) {
		f.h.mu.Lock()
		for id, s := range f.open {
			s.Seen = time.Now()
			f.open[id] = s
		}
		f.h.mu.Unlock()
	}
}

// seats says at which node the seats are, such as "a:1,2 b:3".
func (h *testCluster) seats() string {
	var at [2][]string
	for s := range h.state.View().Seats() {
		i := 0
		if s.Node == other {
			i = 1
		}
		at[i] = append(at[i], fmt.Sprint(int(s.Session[0])<<8|int(s.Session[1])))
	}
	return "a:" + strings.Join(at[0], ",") + " b:" + strings.Join(at[1], ",")
}

func (h *testCluster) wantSeats(seats, why string) {
	h.t.Helper()
	if got := h.seats(); got != seats {
		h.t.Fatalf("%s: the seats are at %s, want %s", why, got, seats)
	}
}

func sessionSeats(n int) []fsm.Term { return []fsm.Term{{Kind: fsm.SeatSession, Count: n}} }

// TestSeatMovesToNodeWhereSessionIsUsed covers move reports that arrive out of order, and stale reports from a node that was cut off.
func TestSeatMovesToNodeWhereSessionIsUsed(t *testing.T) {
	runWithCluster(t, sessionSeats(1), func(h *testCluster, a, b *testNode) {
		b.mustOpen(1, "ann")
		testkit.OK(t, a.openSession(1, "ann", true))
		before := h.state.View().Revision()
		time.Sleep(20 * time.Second)
		h.wantSeats("a:1 b:", "it is used nowhere")
		b.keepActive(2 * time.Minute)
		h.wantSeats("a: b:1", "it is used on b")
		if n := h.state.View().Revision() - before; n > 2 {
			t.Errorf("the seat was changed %d times, want at most 2", n)
		}
		a.end(id(1))
		synctest.Wait()
		a.mustRefuse(2, "ben")
	})
}

func TestSeatFollowsMovedSessionAndStaysReservedAfterItEnds(t *testing.T) {
	runWithCluster(t, sessionSeats(3), func(h *testCluster, a, b *testNode) {
		a.mustOpen(1, "ann")
		a.mustOpen(2, "ben")
		b.mustOpen(3, "cat")
		if r := b.mustRefuse(4, "dan"); r.Free != 0 || !strings.Contains(r.Text, "3 session seats") {
			t.Errorf("the refusal is %+v, want one that names 3 session seats and no waiting time", r)
		}
		a.lose(id(1)) // The session is lost, as when its engine dies or the agent restarts.
		time.Sleep(time.Minute)
		testkit.OK(t, b.openSession(1, "ann", true))
		time.Sleep(time.Second)
		h.wantSeats("a:2 b:1,3", "after a move")
		a.SessionEnded(id(1), false) // This report must have no effect, because the session has moved.
		time.Sleep(time.Second)
		h.wantSeats("a:2 b:1,3", "after the old node gave it up")
		b.end(id(1))
		time.Sleep(time.Second)
		h.wantSeats("a:2 b:3", "after the session")
		if r := a.mustRefuse(4, "dan"); r.Free < 13*time.Minute || r.Free > 14*time.Minute {
			t.Errorf("the refusal says that the held seat is free in %v, want 13 to 14 minutes", r.Free)
		}
		time.Sleep(14 * time.Minute)
		a.mustOpen(4, "dan")
	})
}

// TestMovedSessionIsAdmittedDespiteStaleView moves a session that has a seat to a node whose stale view shows all seats taken by others.
func TestMovedSessionIsAdmittedDespiteStaleView(t *testing.T) {
	runWithCluster(t, sessionSeats(1), func(h *testCluster, a, b *testNode) {
		a.mustOpen(1, "ann")
		a.keepActive(time.Hour)
		v := h.state.View()
		b.old.Store(&v)
		a.end(id(1))
		time.Sleep(time.Second)
		a.mustOpen(2, "ben")
		if err := b.openSession(2, "ben", true); err != nil {
			t.Errorf("Admit of the moved session = %v, want no error", err)
		}
		b.old.Store(nil)
	})
}

// TestMovedSessionIsAdmittedWhileClusterIsUnreachable moves a session to a node that has not yet noticed that the cluster is unreachable.
func TestMovedSessionIsAdmittedWhileClusterIsUnreachable(t *testing.T) {
	runWithCluster(t, sessionSeats(3), func(h *testCluster, a, b *testNode) {
		h.mu.Lock()
		h.silent = true
		h.mu.Unlock()
		if err := b.openSession(1, "ann", true); err != nil {
			t.Errorf("Admit of the moved session = %v, want no error", err)
		}
		b.mustRefuse(2, "ben")
	})
}

// Open sessions release their seats if their engine moves to an application that needs none. Seats without a session are kept for their
// application's idle timeout.
func TestSeatsAreReleasedWhenApplicationNeedsNone(t *testing.T) {
	runWithCluster(t, sessionSeats(3), func(h *testCluster, a, _ *testNode) {
		a.mustOpen(1, "ann")
		a.mustOpen(2, "ben")
		engine := h.state.View().Seat(id(1)).Engine
		bi := fsm.Application{
			Name: "bi", Hosts: []string{"bi.example"}, Engines: []string{engine}, Seats: true,
			Settings: []fsm.Pair{{Key: "session.idle_timeout", Value: "2h"}},
		}
		h.mustApply(&fsm.PutApplication{Application: bi})
		a.lose(id(2))
		a.keepActive(time.Hour)
		h.wantSeats("a:1,2 b:", "with an idle timeout of two hours")
		bi.Seats = false
		h.mustApply(&fsm.PutApplication{Application: bi})
		a.keepActive(time.Minute)
		h.wantSeats("a: b:", "of an application without seats")
	})
}

func TestOrphanedSeatIsReleasedAfterIdleTimeout(t *testing.T) {
	runWithCluster(t, sessionSeats(3), func(h *testCluster, a, b *testNode) {
		a.mustOpen(1, "ann")
		a.mustOpen(2, "ben")
		b.mustOpen(3, "cat")
		a.lose(id(1))
		a.lose(id(2))
		a.keepActive(10 * time.Minute)
		if err := a.openSession(2, "ben", true); err != nil { // The session returns to the restarted node.
			t.Fatal(err)
		}
		a.keepActive(19 * time.Minute)
		h.wantSeats("a:1,2 b:3", "before session.idle_timeout")
		a.keepActive(2 * time.Minute)
		h.wantSeats("a:2 b:3", "after it")
		// A session that never reached an engine does not hold its seat for the usual 15 minutes.
		a.mustOpen(4, "dan")
		a.lose(id(4))
		a.SessionEnded(id(4), true)
		time.Sleep(time.Second)
		b.mustOpen(5, "eve")
	})
}

// A session gets a seat. A second request for the same session ID then fails, because the node is cut off from the cluster. That failure
// must not release the session's seat.
func TestFailedDuplicateAdmissionKeepsTheSessionsSeat(t *testing.T) {
	runWithCluster(t, sessionSeats(1), func(h *testCluster, a, b *testNode) {
		a.mustOpen(1, "ann")
		time.Sleep(checkInterval / 2)
		h.disconnect(true) // While the node is cut off, a second request for the same session fails with an unknown outcome.
		a.mustRefuse(1, "ann")
		h.disconnect(false)
		time.Sleep(checkInterval / 4)
		h.wantSeats("a:1 b:", "after the second one")
		b.mustRefuse(2, "ben")
	})
}

func TestSeatsOfLostNodeAreReclaimedAfterFiveMinutes(t *testing.T) {
	runWithCluster(t, sessionSeats(3), func(h *testCluster, a, b *testNode) {
		a.mustOpen(1, "ann")
		b.mustOpen(2, "ben")
		b.mustOpen(3, "cat")
		since := time.Now()
		ctx, stop := context.WithCancel(h.t.Context())
		defer stop()
		go a.Reclaim(ctx, func(id peer.ID) (time.Time, bool) { return since, id == other })
		b.shutdown()
		time.Sleep(time.Minute)
		testkit.OK(t, a.openSession(2, "ben", true))
		time.Sleep(4*time.Minute - 2*time.Second)
		h.wantSeats("a:1,2 b:3", "before five minutes")
		time.Sleep(reconcileInterval + 3*time.Second)
		h.wantSeats("a:1,2 b:", "after five minutes")
	})
}

func TestSessionEndsWhenUsagePassesRunOut(t *testing.T) {
	runWithCluster(t, []fsm.Term{{Kind: fsm.SeatUsage, Count: 2}}, func(h *testCluster, a, b *testNode) {
		a.mustOpen(1, "ann")
		a.keepActive(119 * time.Minute)
		if n := h.state.View().SeatCount(0).Usage; n != 2 || len(a.open) != 1 {
			t.Errorf("after 119 minutes there are %d used passes and %d sessions, want 2 and 1", n, len(a.open))
		}
		a.keepActive(2 * time.Minute)
		h.wantSeats("a: b:", "after two hours")
		if len(a.open) != 0 {
			t.Error("the session continues without a pass, want it ended")
		}
	})
}

func TestUsageSessionContinuesAfterLicenseRemoval(t *testing.T) {
	runWithCluster(t, []fsm.Term{{Kind: fsm.SeatUsage, Count: 2}}, func(h *testCluster, a, b *testNode) {
		a.mustOpen(1, "ann")
		time.Sleep(checkInterval / 2) // Remove the license midway between two periodic checks.
		h.mustApply(&fsm.ApplyLicense{})
		before := h.commands
		a.keepActive(2 * time.Hour)
		if len(a.open) != 1 || h.commands != before {
			t.Errorf("two hours without a license left %d sessions and sent %d commands, want 1 and 0", len(a.open), h.commands-before)
		}
	})
}

// TestNewLicenseEndsNoSession checks that applying a license ends no open session, and that active sessions get seats.
func TestNewLicenseEndsNoSession(t *testing.T) {
	runWithCluster(t, nil, func(h *testCluster, a, b *testNode) {
		for i := range 5 {
			a.mustOpen(1+i, "")
		}
		h.license(fsm.Term{Kind: fsm.SeatSession, Count: 3}, fsm.Term{Kind: fsm.CountNodes, Count: 2})
		a.keepActive(time.Minute)
		if n := h.state.View().SeatCount(0).Session; n != 3 || len(a.open) != 5 {
			t.Errorf("the new license gives %d seats to %d sessions, want 3 to 5", n, len(a.open))
		}
		b.mustRefuse(9, "")
		h.mustApply(&fsm.ApplyLicense{})
		b.mustOpen(9, "")
		// Map order decides which three sessions got the seats, so end one that has a seat.
		seated := slices.Collect(h.state.View().Seats())
		if len(seated) != 3 {
			t.Fatalf("after the license was removed, the seats are at %s, want 3 seats", h.seats())
		}
		ended := seated[0].Session
		a.end(ended)
		a.keepActive(time.Minute)
		if h.state.View().Seat(ended) != nil {
			t.Errorf("after session %x ended without a license, the seats are at %s, want its seat released", ended, h.seats())
		}
	})
}

func TestRefusingASessionSendsNoCommandToTheCluster(t *testing.T) {
	runWithCluster(t, sessionSeats(1), func(h *testCluster, a, b *testNode) {
		a.mustOpen(1, "ann")
		before := h.commands
		for i := range 100 {
			b.mustRefuse(2+i, "ben")
			if err := b.openSession(2+i, "ben", true); err == nil { // Ben also tries with the cookie of a session that ended long ago.
				t.Error("Admit of an ended session succeeded without a free seat, want a refusal")
			}
		}
		if h.commands != before {
			t.Errorf("200 refusals sent %d commands, want 0", h.commands-before)
		}
	})
}

func TestCheckPredictsAdmissionWithoutTakingASeat(t *testing.T) {
	runWithCluster(t, sessionSeats(1), func(h *testCluster, a, b *testNode) {
		s := Session{ID: id(1), Engine: "e", User: "ann", Machine: "10.0.0.9"}
		before := h.commands
		for range 3 {
			if err := a.Check(t.Context(), s); err != nil {
				t.Errorf("Check with a free seat = %v, want no error", err)
			}
		}
		if h.commands != before {
			t.Errorf("Check sent %d commands, want 0", h.commands-before)
		}
		a.mustOpen(1, "ann")
		var r *Refusal
		if err := b.Check(t.Context(), Session{ID: id(2), Engine: "e", User: "ben", Machine: "10.0.0.8"}); !errors.As(err, &r) {
			t.Errorf("Check without a free seat = %v, want a refusal", err)
		}
	})
}

// An expired license blocks new sessions even if it does not limit seats. Open sessions can still move.
func TestExpiredLicenseBlocksOnlyNewSessions(t *testing.T) {
	runWithCluster(t, []fsm.Term{}, func(h *testCluster, a, b *testNode) {
		h.mustApply(&fsm.ApplyLicense{
			Text: "synthetic", Terms: []fsm.Term{{Kind: fsm.CountNodes, Count: 2}}, KeyID: 1, Sealed: []byte("s"),
			Until: fsm.StampOf(time.Now().Add(10 * time.Minute)),
		})
		a.mustOpen(1, "ann")
		time.Sleep(10 * time.Minute)
		if r := a.mustRefuse(2, "ben"); !strings.Contains(r.Text, "has expired") {
			t.Errorf("the refusal is %q, want it to say that the license has expired", r.Text)
		}
		if err := b.openSession(1, "ann", true); err != nil {
			t.Error(err)
		}
	})
}

func TestIsolatedNodeGivesNoSeatsAfterLicenseExpires(t *testing.T) {
	runWithCluster(t, sessionSeats(12), func(h *testCluster, a, b *testNode) {
		h.mustApply(&fsm.ApplyLicense{
			Text: "synthetic", Terms: append(sessionSeats(12), fsm.Term{Kind: fsm.CountNodes, Count: 2}), KeyID: 1, Sealed: []byte("s"),
			Until: fsm.StampOf(time.Now().Add(10 * time.Minute)),
		})
		h.mustApply(&fsm.SetSetting{Key: "license.grace", Value: "1h"})
		a.keepActive(5 * time.Minute)
		h.disconnect(true)
		time.Sleep(time.Minute)
		a.mustOpen(1, "")
		time.Sleep(5 * time.Minute)
		if r := a.mustRefuse(2, ""); !strings.Contains(r.Text, "has expired") {
			t.Errorf("the refusal is %q, want it to say that the license has expired", r.Text)
		}
	})
}

// TestLeasedSeatsStayWithTheirSessions checks that leased seats handed out during a partition stay reserved until their sessions
// get regular seats or end. Idle sessions do not request regular seats.
func TestLeasedSeatsStayWithTheirSessions(t *testing.T) {
	runWithCluster(t, sessionSeats(12), func(h *testCluster, a, b *testNode) {
		h.mustApply(&fsm.SetSetting{Key: "license.grace", Value: "1h"})
		a.keepActive(5 * time.Minute)
		h.disconnect(true)
		time.Sleep(10 * time.Second)
		for i := range h.state.View().SeatLease(self).Session {
			a.mustOpen(1+i, "")
		}
		time.Sleep(3 * time.Minute)
		h.disconnect(false)
		for i := range 50 {
			_ = b.openSession(100+i, "", false) // Refusals are expected once all seats are taken.
			time.Sleep(5 * time.Second)
		}
		if n := len(a.open) + len(b.open); n != 12 {
			t.Errorf("%d sessions are open, want one for each of 12 seats", n)
		}
		a.keepActive(time.Minute) // the idle sessions become active again
		if n := strings.Count(h.seats(), ","); n != 10 {
			t.Errorf("the seats are at %s, want 12", h.seats())
		}
	})
}

// A node does not wait for one timeout per session if the cluster becomes unreachable while many usage passes are due for renewal.
func TestUnreachableClusterCostsOneTimeoutForAllPassRenewals(t *testing.T) {
	runWithCluster(t, []fsm.Term{{Kind: fsm.SeatUsage, Count: 900}}, func(h *testCluster, a, b *testNode) {
		for i := range 100 {
			a.mustOpen(1+i, "")
		}
		a.shutdown()
		time.Sleep(fsm.PassLife)
		h.timeout = 3 * time.Second
		h.disconnect(true)
		began := time.Now()
		a.reconcile(h.t.Context())
		if took := time.Since(began); took > sendTimeout {
			t.Errorf("reconcile took %v, want at most %v", took, sendTimeout)
		}
	})
}

// The test covers a node that gives back leased seats and is cut off before the response, so that its view still shows them.
func TestNodeStopsUsingSeatsItGaveBackEvenIfResponseIsLost(t *testing.T) {
	runWithCluster(t, sessionSeats(12), func(h *testCluster, a, b *testNode) {
		set := func(what *bool, to bool) { h.mu.Lock(); defer h.mu.Unlock(); *what = to }
		fill := func(f *testNode, from int) {
			for n := from; f.openSession(n, "", false) == nil; n++ {
			}
		}
		h.mustApply(&fsm.SetSetting{Key: "license.grace", Value: "1h"})
		a.keepActive(5 * time.Minute)
		time.Sleep(checkInterval / 2)
		fill(b, 100)
		v := h.state.View()
		a.old.Store(&v)
		set(&h.mute, true)
		time.Sleep(checkInterval)
		set(&h.mute, false)
		fill(b, 200)
		h.disconnect(true)
		time.Sleep(time.Minute)
		fill(a, 1)
		if n := len(a.open) + len(b.open); n > 12 {
			t.Errorf("%d sessions are open, want at most one for each of 12 seats", n)
		}
		a.old.Store(nil)
	})
}

func TestIsolatedNodeAdmitsOnlyAssignedAndLeasedSeats(t *testing.T) {
	terms := []fsm.Term{{Kind: fsm.SeatNamed, Count: 2}, {Kind: fsm.SeatSession, Count: 12}}
	runWithCluster(t, terms, func(h *testCluster, a, b *testNode) {
		h.mustApply(&fsm.SetSetting{Key: "license.assign", Value: "none"})
		h.mustApply(&fsm.AssignSeat{Kind: fsm.SeatNamed, User: "ann"})
		a.mustOpen(1, "")
		// Without a lease, only assigned users and moved sessions are admitted.
		h.disconnect(true)
		time.Sleep(time.Minute)
		a.mustOpen(2, "ann")
		a.mustRefuse(3, "ben")
		if err := a.openSession(4, "cat", true); err != nil { // Cat's session has moved here from another node, so it is admitted.
			t.Error(err)
		}
		h.disconnect(false)
		a.keepActive(time.Minute)
		h.wantSeats("a:1,2,4 b:", "when the cluster is back")

		// With license.grace, the node also hands out its leased seats until the lease ends.
		h.mustApply(&fsm.SetSetting{Key: "license.grace", Value: "10m"})
		a.keepActive(5 * time.Minute)
		h.disconnect(true)
		time.Sleep(10 * time.Second)
		leased := h.state.View().SeatLease(self).Session
		if leased < 2 || leased > 4 {
			t.Fatalf("one of two nodes has leased %d of 10 free seats, want 2 to 4", leased)
		}
		for i := range leased {
			a.mustOpen(10+i, "")
		}
		a.mustRefuse(20, "")
		time.Sleep(10 * time.Minute)
		b.mustRefuse(21, "") // Node b's lease has ended, so it admits no more sessions.
		h.disconnect(false)
		a.keepActive(time.Minute)
		if n := strings.Count(h.seats(), ","); n != 2+leased {
			t.Errorf("the seats are at %s, want a new one for each of the %d admitted sessions", h.seats(), leased)
		}
	})
}

func TestAddressesInOneIPv6PrefixCountAsOneMachine(t *testing.T) {
	for pair, want := range map[[2]string]bool{
		{"192.0.2.1", "192.0.2.1"}: true, {"192.0.2.1", "192.0.2.2"}: false,
		{"2001:db8::1", "192.0.2.1"}: false, {"2001:db8::1", ""}: false,
		{"2001:db8::1", "2001:db8::a:b:c:d"}: true, {"2001:db8::1", "2001:db8:0:1::1"}: false,
		{"64:ff9b::c000:201", "64:ff9b::c000:202"}: false, {"64:ff9b:1::c000:201", "64:ff9b:1::c000:202"}: false,
	} {
		if got := sameMachine(pair[0], pair[1]); got != want {
			t.Errorf("sameMachine(%q) = %t, want %t", pair, got, want)
		}
	}
}

func TestSeatSettlesOnOneNodeIfSessionHasOpenSocketsOnTwo(t *testing.T) {
	runWithCluster(t, []fsm.Term{{Kind: fsm.SeatSession, Count: 1}}, func(h *testCluster, a, b *testNode) {
		a.mustOpen(1, "ann")
		h.mu.Lock()
		s := a.open[id(1)]
		s.Busy = true
		a.open[s.ID], b.open[s.ID] = s, s
		h.mu.Unlock()
		before := h.state.View().Seat(s.ID).Modified
		time.Sleep(time.Minute)
		settled := h.state.View().Seat(s.ID).Modified
		time.Sleep(10 * time.Minute)
		if now := h.state.View().Seat(s.ID).Modified; settled == before || now != settled {
			t.Errorf("the seat's revision was %d, then %d, then %d; want changes only in the first minute", before, settled, now)
		}
	})
}

func TestReconcilePausesLongerForManySessionsUnlessPassesAreInUse(t *testing.T) {
	for _, c := range []struct {
		sessions, passes int
		want             time.Duration
	}{{0, 0, 5 * time.Second}, {20_000, 0, 20 * time.Second}, {200_000, 0, 30 * time.Second}, {20_000, 1, 5 * time.Second}} {
		if got := reconcilePause(c.sessions, c.passes); got != c.want {
			t.Errorf("reconcilePause(%d, %d) = %v, want %v", c.sessions, c.passes, got, c.want)
		}
	}
}
