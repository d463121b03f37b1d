package files

import (
	"testing"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

func TestLibrariesWarnBeforeTheFileLimit(t *testing.T) {
	const clean = " deleted ones; delete the past versions of deleted files: usher library clean b --older AGE"
	for deleted, want := range map[int]string{
		9_999:  "",
		10_000: "warning library_quota: the libraries have 80000 of at most 100000 files, including 10000" + clean,
		25_000: "critical library_quota: the libraries have 95000 of at most 100000 files, including 25000" + clean,
	} {
		got := ""
		for _, w := range fileLimitWarnings([]*fsm.Library{{Name: "a", Rows: 70_000, Files: 70_000}, {Name: "b", Rows: deleted}}) {
			got += w.Severity + " " + w.ID + ": " + w.String()
		}
		if got != want {
			t.Errorf("fileLimitWarnings with %d deleted files = %q, want %q", deleted, got, want)
		}
	}
}

func TestLibraryHasOneWarningAboutItsLatestMassDeletion(t *testing.T) {
	var replicas []*fsm.Carrier
	for _, text := range []string{"after 2030-01-02", "after 2030-01-03", "after 2030-01-01"} {
		replicas = append(replicas, &fsm.Carrier{WarningList: []fsm.CarrierWarning{{Code: api.WarnLibraryEmptied, Text: text}}})
	}

	got := emptiedWarning(&fsm.Library{Name: "inbox"}, replicas)
	if want := "library inbox: after 2030-01-03"; len(got) != 1 || got[0].Text != want {
		t.Errorf("emptiedWarning = %+v, want only %q", got, want)
	}
}
