package fsm

import (
	"testing"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// A wrong clock moves the state two hours ahead, and SetClock then corrects it.
func TestSettingClockBackRevivesNothingExpiredAndRewindsSchedules(t *testing.T) {
	r := newReplica(t).init()
	ok := func(all ...Command) (last Result) {
		for _, c := range all {
			last = r.must(c)
		}
		return last
	}
	v := r.f.View()
	node := v.Nodes()[0].ID
	begin := r.now
	in := func(d time.Duration) Stamp { return StampOf(begin.Add(d)) }
	task := func(name string) *PutTask {
		return &PutTask{Task: Task{
			Name: name, Document: "d", Every: time.Minute, Attempts: 2, Timeout: time.Minute, CatchUp: time.Minute, Start: in(0),
		}}
	}
	ok(
		&CreateJoinToken{ID: "jhour", Hash: make([]byte, 32), Uses: 1, Expires: in(time.Hour)},
		&CreateJoinToken{ID: "jday", Hash: make([]byte, 32), Uses: 1, Expires: in(24 * time.Hour)},
		&IssueToken{ID: "thour", Name: "a", Hash: make([]byte, 32), Role: RoleViewer, Expires: in(time.Hour)},
		&IssueToken{ID: "tday", Name: "b", Hash: make([]byte, 32), Role: RoleViewer, Expires: in(24 * time.Hour)},
		task("runs"), task("idle"),
	)
	r.now = begin.Add(time.Minute)
	due := OccurrenceID{"runs", in(time.Minute)}
	fence := ok(&ClaimOccurrence{OccurrenceID: due, Attempt: 1, Node: node}).Revision
	ok(&StartOccurrence{OccurrenceID: due, Fence: fence, Node: node})

	right := r.now
	r.now = begin.Add(2 * time.Hour) // The clock is now wrong, and stamps the following commands with a time in the future.
	ran, missed := OccurrenceID{"idle", in(90 * time.Minute)}, OccurrenceID{"idle", in(100 * time.Minute)}
	f := ok(&ClaimOccurrence{OccurrenceID: ran, Attempt: 1, Node: node}).Revision
	ok(
		&StartOccurrence{OccurrenceID: ran, Fence: f, Node: node},
		&FinishOccurrence{OccurrenceID: ran, Fence: f, Node: node, Succeeded: true},
		&SkipOccurrence{OccurrenceID: missed, State: OccurrenceMissed},
	)
	r.now = right
	ok(&SetClock{To: StampOf(right)})
	v = r.f.View()
	if !v.At().Equal(right) {
		t.Errorf("At() after SetClock = %v, want %v", v.At(), right)
	}
	for id, good := range map[string]bool{"thour": false, "tday": true} {
		if tok := v.Token(id); tok.usable(v.now) != good {
			t.Errorf("token %s, which expires at %v, is usable: %v, want %v", id, tok.Expires.Time(), !good, good)
		}
	}
	for id, good := range map[string]bool{"jhour": false, "jday": true} {
		if err := v.CheckJoinToken(id, peer.ID("aaaaaaaaaaaaaaaz"), []byte("k"), v.now); (err == nil) != good {
			t.Errorf("CheckJoinToken(%s) = %v, want valid: %v", id, err, good)
		}
	}
	r.refused(CodeState, &LoseOccurrence{OccurrenceID: due, Fence: fence}) // The run is still in progress, so it cannot be declared lost.
	if v.Occurrence(ran) == nil || v.Occurrence(missed) != nil {
		t.Error("SetClock kept the wrong runs, want the finished one kept and the missed one removed")
	}
	if at := v.Task("idle").Cursor; at > StampOf(right) {
		t.Errorf("the schedule continues at %v, want no later than %v", at.Time(), right)
	}
	r.now = right.Add(LeaseLost + time.Second)
	ok(&LoseOccurrence{OccurrenceID: due, Fence: fence})
}

func TestClockJumpDoesNotExpireTaskHistory(t *testing.T) {
	r := newReplica(t).init()
	r.must(&SetSetting{Key: "scheduler.history_age", Value: "24h"})
	r.must(&PutTask{Task: Task{Name: "t", Document: "d", Every: time.Minute, Attempts: 1, Timeout: time.Minute, CatchUp: time.Minute}})
	begin := r.now
	skip := func() OccurrenceID {
		id := OccurrenceID{"t", StampOf(r.now)}
		r.must(&SkipOccurrence{OccurrenceID: id, State: OccurrenceMissed})
		return id
	}
	r.now = r.now.Add(time.Minute)
	first := skip()
	r.now = begin.Add(time.Hour)
	r.must(&SetClock{To: StampOf(begin.Add(1000 * time.Hour))})
	for _, c := range []struct {
		after time.Duration
		there bool
	}{{time.Hour, true}, {22 * time.Hour, true}, {24 * time.Hour, false}} {
		r.now = begin.Add(1000*time.Hour + c.after)
		skip()
		if there := r.f.View().Occurrence(first) != nil; there != c.there {
			t.Errorf("%v after the jump, the run is in the history: %v, want %v", c.after, there, c.there)
		}
	}
}

// TestSeatsBecomeFreeOnTimeAfterAClockCorrection checks that seats taken while the clock was a year ahead become free on time after it is
// corrected.
func TestSeatsBecomeFreeOnTimeAfterAClockCorrection(t *testing.T) {
	r := newReplica(t).init()
	r.license(Term{Kind: SeatNamed, Count: 1}, Term{Kind: SeatSession, Count: 1}, Term{Kind: SeatUsage, Count: 2})
	right := r.now
	r.after(365 * 24 * time.Hour)
	r.wantSeat(SeatNamed, 1, "ann", "")
	r.wantSeat(SeatSession, 2, "", "")
	r.wantSeat(SeatUsage, 3, "", "")
	r.must(&LeaseSeats{Node: nodeID(1), Usage: 1, For: time.Hour})
	r.leaves(1, 2, 3)
	r.must(&ReleaseSeat{Kind: SeatNamed, User: "ann"})
	r.must(&SetClock{To: StampOf(right)})
	r.now = right
	r.after(sessionMinimum)
	r.wantSeat(SeatSession, 4, "cid", "")
	r.after(maxSeatLease)
	r.wantSeat(SeatNamed, 5, "ben", "")
	r.wantSeat(SeatUsage, 6, "", "") // the lease that reserved this pass has expired
	r.after(passWindow)
	r.wantSeat(SeatUsage, 7, "", "")
}

func TestClockCorrectionLeavesNoTimestampsInTheFuture(t *testing.T) {
	r := newReplica(t).init()
	r.put(task("a", "external"))
	r.put(task("b", "external"))
	r.put(task("c", "all-of a b within 1h"))
	right := r.now
	r.after(365 * 24 * time.Hour)
	r.must(&Acknowledge{Warning: "w"})
	r.must(&RequestRun{Task: "a"})
	r.work("a", true)
	r.must(&SetClock{To: StampOf(right)})
	r.now = right
	r.after(2 * time.Hour)
	if a := r.f.View().Acknowledged("w", StampOf(r.now)); a != nil {
		t.Error("a new warning counts as acknowledged, want the earlier acknowledgment not to apply")
	}
	r.must(&RequestRun{Task: "b"})
	r.work("b", true)
	if runs := r.records("c"); len(runs) > 0 {
		t.Errorf("c has the runs %v, want none, because a and b succeeded two hours apart", runs)
	}
}
