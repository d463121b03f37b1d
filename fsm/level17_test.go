package fsm

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// TestLevel17CommandsGiveTheirRecordedResults continues from the end of the log of level 16.
func TestLevel17CommandsGiveTheirRecordedResults(t *testing.T) {
	r := newRecorder(t, filepath.Join("testdata", "level-17"))
	r.next = 1 << 58 // Start above the command IDs that level 16 has used.
	r.restore("../level-16/end.snapshot.gz")
	r.now = r.f.View().At()
	r.laterSettings(17)
	r.order("before", false)
	r.anyHost(false)
	r.holders("before", false)
	r.overlapField("before", false)
	r.warningList("before", false)
	checkAttempts := r.formerDefaults()

	r.toLevel(17)

	checkAttempts()
	r.order("after", true)
	r.anyHost(true)
	r.holders("after", true)
	r.overlapField("after", true)
	r.warningList("after", true)
	r.laterSettings(17)
	r.snapshot("end.snapshot.gz")
	r.keep()
	r.compare()
}

// overlapField skips a run for an overlap.
func (r *recorder) overlapField(when string, raised bool) {
	task := programTask("overlap-"+when, "").Task
	r.ok(&PutTask{Task: task})
	r.now = r.now.Add(time.Minute)

	id := OccurrenceID{Task: task.Name, Due: StampOf(r.now)}
	r.ok(&SkipOccurrence{OccurrenceID: id, State: OccurrenceSkipped, Reason: "any words", Overlapped: true})
	if got := restored(r.t, r.f).View().Occurrence(id).Overlapped; got != raised {
		r.t.Errorf("%s level 17, Overlapped = %t, want %t", when, got, raised)
	}
}

// warningList reports a replica's warnings, first in the form for the cluster's level, and then as a list that is too long.
func (r *recorder) warningList(when string, raised bool) {
	name, want := "replica-warnings-"+when, []CarrierWarning{{"first", "one text"}, {"second", "another"}}
	library := r.ok(&PutLibrary{Name: name, Copies: 1, Least: 1}).Revision
	report := &ReportCarrier{Node: r.f.View().Nodes()[0].ID, Library: library, Disk: []byte(name[len(name)-16:]), Folder: "/" + name}
	if raised {
		report.SetWarnings(want)
	} else {
		report.Problem = warningsHeader + "first one text\nsecond another\n"
	}
	r.ok(report)

	row := restored(r.t, r.f).View().Carrier(library, report.Node)
	if !slices.Equal(row.Warnings(), want) || row.Stopped() != "" || (row.Problem == "") != raised {
		r.t.Errorf("%s level 17, the replica is %+v, want the warnings %v, and in Problem only below that level", when, row, want)
	}

	report.WarningList = []CarrierWarning{{"long", strings.Repeat("x", maxProblemBytes)}}
	if res := r.try(report); (res.Code == CodeInvalid) != raised {
		r.t.Errorf("%s level 17, a list that is too long gives %+v, want it ignored below that level, and rejected from it", when, res)
	}
}
