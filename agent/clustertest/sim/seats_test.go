package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	seatOperations = 200_000 // the number of operations in the slow tier
	visitors       = 1_000
	// burst is how often all visitors do something at the same moment: the leader then packs
	// their commands into full entries.
	burst = 300 * time.Millisecond
	// seatsTime is an upper bound on the duration of a run, by the cluster's clock.
	seatsTime   = 12 * time.Hour
	seatsBudget = 1 << 20 // log bytes, which a restarted node must replay
	seatHashes  = 100     // observations between state hashes, which are expensive with many rows
	faultStride = 2       // only one in this many planned faults is injected, so that most operations proceed
	stepAfter   = 500     // revisions between two checks against the license
)

// TestSeats takes and releases seats while three stores suffer faults, licenses change and months pass. The license is never
// exceeded, no seat leaks, and every granted seat is honored.
func TestSeats(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	// Collect garbage less often, because the heap holds three states with their histories, and little of it is garbage.
	before := debug.SetGCPercent(400)
	t.Cleanup(func() { debug.SetGCPercent(before) })
	seeds(t, 1, func(t *testing.T, seed uint64) {
		s := newSeatRun(t, seed)
		defer s.close()
		s.open(3)
		s.admit()
		s.play()
		s.heal()
		s.empty()
		s.verify()
	})
}

// seatRun is the seat simulation of one seed.
type seatRun struct {
	*raftRun
	ledger   *ledger
	limits   limits
	left     atomic.Int64 // the number of operations that remain
	visitors []*visitor
}

func newSeatRun(t *testing.T, seed uint64) *seatRun {
	s := &seatRun{raftRun: newRaftRun(t, seed, "seats"), ledger: newLedger()}
	s.budget, s.raftRun.hashes = seatsBudget, seatHashes
	switch {
	case *operations > 0:
		s.left.Store(*operations)
	case testtier.Race:
		s.left.Store(seatOperations / 40)
	default:
		s.left.Store(testtier.Size[int64](seatOperations/10, seatOperations))
	}
	return s
}

// admit creates the visitors, adds the other nodes to the state, and applies a license.
func (s *seatRun) admit() {
	for i := range visitors {
		s.visitors = append(s.visitors, &visitor{run: s, i: i, rng: randomFor(s.seed, fmt.Sprintf("visitor %d", i))})
	}
	v := s.visitors[0]
	for _, n := range s.nodes[1:] {
		node := fsm.Node{
			ID: n.id, Name: n.name, Class: peer.ClassServer, Weight: 100, KeyHash: []byte(n.name), FeatureLevel: fsm.FeatureLevel,
		}
		if r := v.propose(&fsm.AdmitNode{TokenID: "jjjj", Node: node}); r.Code != "" {
			s.t.Fatalf("admit %s: %v, want success", n.name, r.Err())
		}
	}
	if r := v.propose(licenseOf(100)); r.Code != "" {
		s.t.Fatalf("apply the first license: %v, want success", r.Err())
	}
	s.reference.mu.Lock()
	defer s.reference.mu.Unlock()
	last := uint64(0)
	s.reference.each = func(v fsm.View) {
		if v.Revision() < last+stepAfter {
			return
		}
		last = v.Revision()
		if wrong := s.limits.step(v); wrong != "" {
			s.fail("revision %d: %s", v.Revision(), wrong)
		}
	}
}

// licenseOf returns a license with the given percentage of the standard seat counts.
func licenseOf(percent int) *fsm.ApplyLicense {
	c := &fsm.ApplyLicense{Text: "synthetic", KeyID: 1, Sealed: []byte("s")}
	for _, t := range []fsm.Term{
		{Kind: fsm.SeatNamed, Count: 150}, {Kind: fsm.SeatDocument, Count: 300}, {Kind: fsm.SeatSession, Count: 500},
		{Kind: fsm.SeatUsage, Count: 800}, {Kind: fsm.CountTokens, Count: 50},
	} {
		t.Count = t.Count * percent / 100
		c.Terms = append(c.Terms, t)
	}
	return c
}

// play runs the visitors while the plan's faults are injected, until all operations are done.
func (s *seatRun) play() {
	ctx, cancel := context.WithTimeout(s.ctx, seatsTime)
	defer cancel()
	s.begin()
	var work, around sync.WaitGroup
	for _, v := range s.visitors {
		work.Go(func() { v.work(ctx) })
	}
	around.Go(func() { s.licenses(ctx) })
	around.Go(func() { s.days(ctx) })
	around.Go(func() { s.audit(ctx) })
	around.Go(func() {
		var strikes sync.WaitGroup
		defer strikes.Wait()
		for i, one := range plan(randomFor(s.seed, "faults"), len(s.nodes), seatsTime, seatFaults()) {
			if i%faultStride != 0 {
				continue
			}
			if !pause(ctx, time.Until(s.began.Add(one.at))) {
				return
			}
			strikes.Go(func() { s.injectFault(ctx, one) })
		}
	})
	work.Wait()
	cancel()
	around.Wait()
	if left := s.left.Load(); left > 0 && !s.failed() {
		s.fail("%d operations are left after %v", left, seatsTime)
	}
}

// seatFaults returns crashes, partitions and changes of the leader.
func seatFaults() (out []faultKind) {
	for _, s := range raftFaults() {
		switch s.what {
		case "kill", "power", "power-all", "crash-loop", "restart", "reborn", "isolate", "mute", "split", "cut-one-way", "move", "snapshot":
			out = append(out, s)
		}
	}
	return out
}

// licenses replaces the license every few seconds, by a smaller or a larger one.
func (s *seatRun) licenses(ctx context.Context) {
	v := &visitor{run: s, rng: randomFor(s.seed, "licenses")}
	for pause(ctx, time.Duration(2+v.rng.IntN(8))*time.Second) {
		if r := v.propose(licenseOf(40 + v.rng.IntN(100))); r.Code != "" {
			s.fail("a license is refused: %v", r.Err())
		}
		s.ledger.count("licenses", 1)
	}
}

// days advances time, so that seats held for minutes, usage passes and quarantined seats are released. It sets all clocks forward,
// because sleeping would simulate a day of heartbeats.
func (s *seatRun) days(ctx context.Context) {
	rng := randomFor(s.seed, "days")
	for pause(ctx, time.Duration(1+rng.IntN(6))*time.Second) {
		steps := []time.Duration{16 * time.Minute, 61 * time.Minute, 25 * time.Hour, 8 * 24 * time.Hour}
		s.later.Add(int64(steps[rng.IntN(len(steps))]))
	}
}

const (
	auditEvery = 2 * time.Second
	logEvery   = 250_000 // a long run logs its progress after this many operations
)

// audit checks the seats in every node's state until ctx ends.
func (s *seatRun) audit(ctx context.Context) {
	for next := s.left.Load() - logEvery; pause(ctx, auditEvery); {
		if left := s.left.Load(); left <= next {
			s.t.Logf("%d operations are left", left)
			next = left - logEvery
		}
		for _, n := range s.nodes {
			if l := n.live.Load(); l != nil {
				s.check(n.name, l.fsm.View())
			}
		}
		s.checkResults()
	}
}

// check verifies a node's view for internal consistency, and against the visitors' responses.
func (s *seatRun) check(by string, v fsm.View) {
	if v.Cluster() == nil {
		return // the node restarted with an empty disk
	}
	for _, wrong := range append(miscounted(v), s.ledger.contradictions(v)...) {
		s.fail("%s at revision %d: %s", by, v.Revision(), wrong)
	}
}

// checkResults checks that the results that visitors received match the committed log.
func (s *seatRun) checkResults() {
	all := s.ledger.takeResults()
	s.reference.mu.Lock()
	defer s.reference.mu.Unlock()
	applied := s.reference.oracle.View().Revision()
	for _, a := range all {
		if a.revision > applied {
			s.ledger.addResult(a) // the oracle has not reached this revision, so check the result next time
			continue
		}
		if was := s.reference.commands[a.revision]; was != a.command {
			s.fail("revision %d was acknowledged as %x with %q, and is %x with %q", a.revision, a.id[:4], a.code, was.id[:4], was.code)
		}
	}
}

// empty ends all sessions and advances 29 days. Only permanently assigned seats may remain.
func (s *seatRun) empty() {
	if s.failed() {
		return
	}
	var work sync.WaitGroup
	for _, v := range s.visitors {
		work.Go(v.leaveAll)
	}
	work.Wait()
	s.later.Add(int64(29 * 24 * time.Hour))
	pause(s.ctx, 10*time.Second) // give the nodes time to agree on the new time
	s.visitors[0].propose(&fsm.LeaseSeats{Node: s.nodes[0].id})
	ctx, cancel := context.WithTimeout(s.ctx, equalWithin)
	defer cancel()
	if !s.awaitEqual(ctx) {
		return
	}
	v := s.nodes[0].live.Load().fsm.View()
	s.check("the last state", v)
	for _, what := range leaked(v) {
		s.fail("29 days after all sessions have ended: %s", what)
	}
}

// verify runs the final checks.
func (s *seatRun) verify() {
	if s.failed() {
		return
	}
	s.compare()
	s.checkResults()
	if left := len(s.ledger.takeResults()); left > 0 {
		s.fail("%d commands were acknowledged, and never committed", left)
	}
	n := s.ledger.counts
	s.log("%v; %d commands in %d entries; %d days; %d terms led; faults %v", n, s.reference.oracle.View().Revision(), s.reference.applied,
		s.later.Load()/int64(24*time.Hour), len(s.reference.leaders), s.faultCounts())
	if n["granted"] < n["refused"]/4 || n["refused"] < n["granted"]/200 {
		s.fail("%d seats granted and %d refused are too one-sided for a meaningful run", n["granted"], n["refused"])
	}
}

func pickOne[T any](rng *rand.Rand, all []T) T { return all[rng.IntN(len(all))] }
