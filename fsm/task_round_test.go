package fsm

import (
	"reflect"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// finish runs the first open occurrence of a task to its end.
func (r *recorder) finish(name string, succeeded bool) {
	id, n := r.f.View().OpenOf(name)[0].ID(), r.f.View().Nodes()[0].ID
	fence := r.ok(&ClaimOccurrence{OccurrenceID: id, Attempt: 1, Node: n}).Revision
	r.ok(&StartOccurrence{id, fence, n}, &FinishOccurrence{OccurrenceID: id, Fence: fence, Node: n, Succeeded: succeeded})
}

// rounds completes an all-of trigger in time and too late. Its tasks have the given prefix.
func (r *recorder) rounds(prefix string) {
	a, b, sum := prefix+"-a", prefix+"-b", prefix+"-sum"
	trigger := "all-of " + a + " " + b + " within 1h"
	r.ok(&PutTask{Task: task(a, "external")}, &PutTask{Task: task(b, "after "+a)}, &PutTask{Task: task(sum, trigger)})

	for _, delay := range []time.Duration{0, 2 * time.Hour} {
		r.ok(&RequestRun{Task: a})
		r.finish(a, true)
		r.now = r.now.Add(delay)
		r.finish(b, true)

		round := r.f.View().Task(sum).Triggers[0].Round
		r.no(&EndRound{Task: sum, Trigger: trigger, Complete: round.Complete + 1}, &EndRound{Task: "none"})
		if round.Waits() {
			r.ok(&EndRound{Task: sum, Trigger: trigger, Complete: round.Complete})
		}
		r.no(&EndRound{Task: sum, Trigger: trigger, Complete: round.Complete})
	}
	r.want(sum, "pending all-of", "missed all-of")
}

func TestOriginOfARunSurvivesEncoding(t *testing.T) {
	for _, origin := range []Stamp{0, 7, 8} {
		want := Occurrence{Meta: Meta{Modified: 2}, Task: "t", Created: 3, Asked: 4, Origin: origin, ByHand: origin == 8}
		b, err := pack(&want)
		testkit.OK(t, err)

		got := Occurrence{Origin: 9, ByHand: true}
		testkit.OK(t, unpack(b, &got))
		if d := cmp.Diff(want, got); d != "" {
			t.Errorf("the decoded occurrence differs (-want +got):\n%s", d)
		}
	}
}

// A node that starts from a snapshot must record the same failure as one that has applied the whole log.
func TestNodesAgreeOnAFailureOfARunThatWasOpenInASnapshot(t *testing.T) {
	r := newRecorder(t, "testdata/level-16")
	r.next = 1 << 58
	r.restore("end.snapshot.gz")
	r.now = r.f.View().At()
	r.ok(&PutTask{Task: task("open", "external")}, &RequestRun{Task: "open"})

	twin := *r.replica
	twin.f = restored(t, r.f)
	r.finish("open", false)
	(&recorder{replica: &twin, actor: r.actor, large: true}).finish("open", false)
	checkSameState(t, r.f, twin.f)
}

// The encoding leaves out a field of an embedded struct if the row has its own field of that name.
func TestNoOtherRowHidesAFieldFromSnapshots(t *testing.T) {
	for _, table := range tables() {
		row := reflect.TypeOf(table.make()).Elem()
		for field := range row.Fields() {
			if !field.Anonymous {
				continue
			}
			for inner := range field.Type.Fields() {
				visible, _ := row.FieldByName(inner.Name)
				isKnown := table.name == tableOccurrences && inner.Name == "Created" // see failureOf
				if len(visible.Index) < 2 && !isKnown {
					t.Errorf("%s.%s hides a field of %s, want another name", row.Name(), inner.Name, field.Name)
				}
			}
		}
	}
}
