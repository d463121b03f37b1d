package cluster

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/admin/internal/statetest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/fsm"
)

func TestAuditRowShowsNamesChangesAndResult(t *testing.T) {
	row := &fsm.Audit{
		Revision: 9, At: 1, Actor: "token:x", Via: statetest.N1, Action: "node.set", Target: string(statetest.N2), From: "192.0.2.7",
		Changes: []fsm.Change{{Field: "weight", Before: "100", After: "50"}},
	}
	tr := statetest.New()
	tr.Seed(t)
	want := api.Audit{
		Revision: 9, At: time.Unix(0, 1).UTC(), Actor: "token:x", Via: api.Ref{ID: statetest.N1, Name: "alpha"}, Action: "node.set",
		Target: string(statetest.N2), Name: "beta", From: "192.0.2.7",
		Changes: []api.AuditChange{{Field: "weight", Before: "100", After: "50"}}, Result: api.AuditDone,
	}
	if diff := cmp.Diff(want, auditOf(tr.FSM.View(), row)); diff != "" {
		t.Errorf("auditOf differs (-want +got):\n%s", diff)
	}
	row.Code = fsm.CodeInvalid
	if got := auditOf(tr.FSM.View(), row); got.Result != api.AuditRefused || got.Code != "invalid" {
		t.Errorf("auditOf a rejected command = %+v, want the result refused with the code invalid", got)
	}
}

func TestAuditCopiesAreComparedByMajority(t *testing.T) {
	sum := func(b byte) auditCopy {
		return auditCopy{AuditSum: rpc.AuditSum{AuditDigest: fsm.AuditDigest{Since: uint64(b), Sum: [32]byte{b &^ 0x80}}}}
	}
	away := auditCopy{err: errors.New("away")}
	const same, different, missing = api.AuditSame, api.AuditDifferent, api.AuditMissing
	for name, c := range map[string]struct {
		copies []auditCopy
		want   []string
		all    string
	}{
		"alike":                   {[]auditCopy{sum(1), sum(1), sum(1)}, []string{same, same, same}, same},
		"one that let rows go":    {[]auditCopy{sum(1), sum(0x81)}, []string{same, same}, same},
		"one of three":            {[]auditCopy{sum(1), sum(2), sum(1)}, []string{same, different, same}, different},
		"one of two":              {[]auditCopy{sum(1), sum(2)}, []string{different, different}, different},
		"two against two":         {[]auditCopy{sum(1), sum(2), sum(2), sum(1)}, []string{different, different, different, different}, different},
		"one away":                {[]auditCopy{sum(1), away, sum(1)}, []string{same, missing, same}, api.AuditIncomplete},
		"one away, one different": {[]auditCopy{sum(1), away, sum(2)}, []string{different, missing, different}, different},
		"all away":                {[]auditCopy{away}, []string{missing}, api.AuditIncomplete},
	} {
		got := compareAuditCopies(c.copies)
		if !slices.Equal(got, c.want) || auditResult(got) != c.all {
			t.Errorf("%s: compareAuditCopies = %v with the result %s, want %v and %s", name, got, auditResult(got), c.want, c.all)
		}
	}
}
