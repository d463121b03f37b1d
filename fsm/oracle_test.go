package fsm

import (
	"encoding/binary"
	"flag"
	"fmt"
	"math/rand/v2"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-memdb"

	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm/internal/seatoracle"
)

var (
	histories = flag.Int("seats.histories", testtier.Size(500, 10_000),
		"how many histories of seats TestSeatsAgreeWithTheOracle compares; a tenth under the race detector")
	fromSeed = flag.Uint64("seats.from", 1, "seed of the first")
)

// TestSeatsAgreeWithTheOracle plays random histories to the replicated state and to the oracle, and
// compares them after every step.
func TestSeatsAgreeWithTheOracle(t *testing.T) {
	n := *histories
	if testtier.Race {
		n = (n + 9) / 10
	}
	defer debug.SetGCPercent(debug.SetGCPercent(1000)) // all allocations are short-lived, and collection would otherwise take half the time
	from, seen := newReplica(t).init(), map[string]int{}
	for seed := *fromSeed; seed < *fromSeed+uint64(n); seed++ {
		h := randomHistory(seed)
		if difference(from, h, seen) == "" {
			continue
		}
		h = shrink(from, h)
		t.Fatalf("seed %d: %s\nshortest history that fails:\n%s", seed, difference(from, h, nil), formatHistory(h))
	}
	for _, what := range []string{
		"take named", "take document", "take session", "take usage", "take needs none", "take refused", "renew usage", "renew refused",
		"assign done", "assign refused", "release done", "release refused", "delete done", "leave done", "unused done",
	} {
		if n > 100 && seen[what] < n/100 {
			t.Errorf("the outcome %q occurred %d times in %d histories, want at least once per 100", what, seen[what], n)
		}
	}
}

// difference replays a history and describes the first difference from the oracle, or returns "". It counts the outcomes in seen.
func difference(from *replica, h seatoracle.History, seen map[string]int) string {
	on := from.newHistoryPlayer()
	past := make(seatoracle.History, 0, len(h))
	before := map[string]int{}
	for i, e := range h {
		at := StampOf(on.began.Add(e.At))
		on.f.now = max(on.f.now, at)
		past = past.Tell(e)
		want, now := past[i], past[i].At
		if seen != nil {
			seen[want.Do+" "+want.Answer]++
		}
		if got := on.answer(e); got != want.Answer &&
			(e.Do != seatoracle.Renew || got != seatoracle.Done || want.Answer == seatoracle.Refused) {
			return fmt.Sprintf("step %d, %s: the state says %q, the oracle %q", i+1, line(e), got, want.Answer)
		}
		count := on.view().SeatCount(at)
		for _, k := range SeatKinds() {
			kind := string(k)
			n := past.Taken(kind, now)
			if got := count.Of(k); got != n {
				return fmt.Sprintf("step %d, %s: the state counts %d %s seats, the oracle %d", i+1, line(e), got, kind, n)
			}
			if n > before[kind] && past.Room(kind, now) < 0 {
				return fmt.Sprintf("step %d, %s: %d %s seats are taken, more than there are", i+1, line(e), n, kind)
			}
			before[kind] = n
		}
	}
	return ""
}

// historyPlayer is a private copy of a replica's state on which a history is replayed. It uses a single transaction, like the commands of
// one entry. Encoding, committing and publishing each command would take twice as long, and other tests cover that.
type historyPlayer struct {
	f     *FSM
	txn   *memdb.Txn
	next  uint64
	began time.Time
}

func (r *replica) newHistoryPlayer() *historyPlayer {
	f := &FSM{db: r.f.db.Snapshot(), mem: r.f.mem.clone(), rev: r.f.rev, now: r.f.now}
	f.mem.reindex(f.rev)
	return &historyPlayer{f: f, txn: f.db.Txn(true), next: r.next, began: r.now}
}

func (s *historyPlayer) view() View { return View{txn: s.txn, rev: s.f.rev, now: s.f.now} }

// applyAsAgent applies a command as an agent, so that it is not audited.
func (s *historyPlayer) applyAsAgent(c Command) Result {
	it := Item{Known: s.f.rev, Actor: Actor{Kind: ActorNode, ID: string(nodeID(1))}}
	s.next++
	binary.BigEndian.PutUint64(it.ID[:], s.next)
	res, _ := s.f.applyOne(s.txn, it, c, false)
	return res
}

// answer applies an event and returns its result in the oracle's terms.
func (s *historyPlayer) answer(e seatoracle.Event) string {
	var c Command
	session := sessionID(e.Session)
	switch e.Do {
	case seatoracle.Take:
		c = &TakeSeat{Session: session, Node: nodeID(1), Engine: "builtin", User: e.User, Document: e.Document, Machine: e.Machine}
	case seatoracle.Renew:
		c = &RenewPass{Session: session, Node: nodeID(1)}
	case seatoracle.Leave, seatoracle.Unused:
		c = &LeaveSeats{Node: nodeID(1), Sessions: []SessionID{session}, Unused: e.Do == seatoracle.Unused}
	case seatoracle.Assign:
		c = &AssignSeat{Kind: SeatKind(e.Kind), User: e.User, Document: e.Document}
	case seatoracle.Release:
		c = &ReleaseSeat{Kind: SeatKind(e.Kind), User: e.User, Document: e.Document}
	case seatoracle.Delete:
		c = &FreeDocument{Document: e.Document}
	case seatoracle.License:
		return s.applied(e)
	case seatoracle.Setting:
		return s.set(e)
	}
	if res := s.applyAsAgent(c); res.Code != "" {
		return seatoracle.Refused
	}
	if e.Do != seatoracle.Take {
		return seatoracle.Done
	}
	if seat := s.view().Seat(session); seat != nil {
		return string(seat.Kind)
	}
	return seatoracle.Needless
}

func (s *historyPlayer) set(e seatoracle.Event) string {
	for _, c := range []*SetSetting{
		{Key: "license.assign", Value: e.Bind},
		{Key: "license.one_machine", Value: fmt.Sprint(e.OneMachine)},
		{Key: "license.required", Value: fmt.Sprint(e.Required)},
	} {
		if res := s.applyAsAgent(c); res.Code != "" {
			return res.Message
		}
	}
	return seatoracle.Done
}

func (s *historyPlayer) applied(e seatoracle.Event) string {
	stamp := func(d time.Duration) Stamp {
		if d == 0 {
			return 0
		}
		return StampOf(s.began.Add(d))
	}
	c := &ApplyLicense{}
	if !e.None {
		c = &ApplyLicense{Text: "synthetic", KeyID: 1, Sealed: []byte("s"), Until: stamp(e.Until)}
	}
	for _, term := range e.Terms {
		c.Terms = append(c.Terms, Term{Kind: SeatKind(term.Kind), Count: term.Count, From: stamp(term.From), Until: stamp(term.Until)})
	}
	s.applyAsAgent(c) // removing a nonexistent license is rejected, which is harmless
	return seatoracle.Done
}

// shrink shrinks a failing history by removing steps for as long as it still fails.
func shrink(from *replica, h seatoracle.History) seatoracle.History {
	for again := true; again; {
		again = false
		for i := len(h) - 1; i >= 0; i-- {
			if less := slices.Delete(slices.Clone(h), i, i+1); difference(from, less, nil) != "" {
				h, again = less, true
			}
		}
	}
	return h
}

func formatHistory(h seatoracle.History) string {
	var b strings.Builder
	for i, e := range h {
		fmt.Fprintf(&b, "%3d  %s\n", i+1, line(e))
	}
	return b.String()
}

func line(e seatoracle.Event) string {
	switch e.Do {
	case seatoracle.License:
		return fmt.Sprintf("%v license %+v none=%v until=%v", e.At, e.Terms, e.None, e.Until)
	case seatoracle.Setting:
		return fmt.Sprintf("%v setting assign=%s one_machine=%v required=%v", e.At, e.Bind, e.OneMachine, e.Required)
	case seatoracle.Take:
		return fmt.Sprintf("%v take session=%d user=%q document=%q machine=%q", e.At, e.Session, e.User, e.Document, e.Machine)
	case seatoracle.Renew, seatoracle.Leave, seatoracle.Unused:
		return fmt.Sprintf("%v %s session=%d", e.At, e.Do, e.Session)
	}
	return fmt.Sprintf("%v %s %s user=%q document=%q", e.At, e.Do, e.Kind, e.User, e.Document)
}

// randomHistory generates the random history for a seed.
func randomHistory(seed uint64) seatoracle.History {
	d := generator{Rand: rand.New(rand.NewPCG(seed, 0)), past: make(seatoracle.History, 0, 60)}
	d.add(d.license())
	for range 19 + d.IntN(41) {
		d.add(d.event())
	}
	return d.past
}

type generator struct {
	*rand.Rand
	past seatoracle.History
	now  time.Duration
}

func (d *generator) add(e seatoracle.Event) { d.past = append(d.past, e) }

func pick[T any](d *generator, of ...T) T { return of[d.IntN(len(of))] }

// edge returns a time near a boundary of the seat rules, measured from an earlier event.
func (d *generator) edge() time.Duration {
	const day = 24 * time.Hour
	var from time.Duration
	if n := len(d.past); n > 0 {
		from = d.past[n-1-d.IntN(min(n, 4))].At
	}
	rule := pick(d, 15*time.Minute, 15*time.Minute, 59*time.Minute, time.Hour, time.Hour, day, day, 7*day, 28*day)
	return from + rule + pick(d, -time.Second, -1, 0, 0, 1, time.Second)
}

// step returns the time of the next event: either soon, or near a boundary.
func (d *generator) step() time.Duration {
	switch d.IntN(8) {
	case 0, 1, 2:
	case 3, 4:
		d.now += time.Duration(d.IntN(int(10 * time.Minute)))
	default:
		d.now = max(d.now, d.edge())
	}
	if d.IntN(50) == 0 { // a new leader whose clock is behind
		return max(d.now-time.Hour, 0)
	}
	return d.now
}

func (d *generator) license() seatoracle.Event {
	e := seatoracle.Event{At: d.step(), Do: seatoracle.License}
	if d.IntN(12) == 0 {
		e.None = true
		return e
	}
	for range 1 + d.IntN(4) {
		term := seatoracle.Term{
			Count: d.IntN(4),
			Kind:  pick(d, seatoracle.Named, seatoracle.Document, seatoracle.Session, seatoracle.Usage, seatoracle.Token, seatoracle.Nodes),
		}
		if d.IntN(6) == 0 {
			term.From = d.edge()
		}
		if d.IntN(6) == 0 {
			term.Until = max(term.From, d.edge()) + 1
		}
		e.Terms = append(e.Terms, term)
	}
	if d.IntN(12) == 0 {
		e.Until = d.edge()
	}
	return e
}

func (d *generator) event() seatoracle.Event {
	e := seatoracle.Event{At: d.step(), Session: 1 + d.IntN(8), User: pick(d, "ann", "ben", "cat")}
	switch n := d.IntN(100); {
	case n < 45:
		e.Do, e.Machine = seatoracle.Take, pick(d, "here", "here", "there")
		e.User, e.Document = pick(d, e.User, e.User, ""), pick(d, "", "sales", "stock")
	case n < 55:
		e.Do = seatoracle.Renew
	case n < 75:
		e.Do = pick(d, seatoracle.Leave, seatoracle.Leave, seatoracle.Leave, seatoracle.Unused)
	case n < 90:
		e.Do, e.Kind = pick(d, seatoracle.Assign, seatoracle.Release, seatoracle.Release), pick(d, seatoracle.Named, seatoracle.Document)
		if e.Kind == seatoracle.Document {
			e.Document = pick(d, "sales", "stock")
		}
	case n < 92:
		e.Do, e.Document = seatoracle.Delete, pick(d, "sales", "stock")
	case n < 96:
		return d.license()
	default:
		return seatoracle.Event{
			At: e.At, Do: seatoracle.Setting, Bind: pick(d, "both", "document", "named", "none"),
			OneMachine: d.IntN(2) == 0, Required: d.IntN(2) == 0,
		}
	}
	return e
}
