package fsm

import (
	"path/filepath"
	"testing"
)

// TestLevel10CommandsGiveTheirRecordedResults compares the results with testdata/level-10/log.golden. It starts from the final
// snapshot of level 9.
func TestLevel10CommandsGiveTheirRecordedResults(t *testing.T) {
	r := newRecorder(t, filepath.Join("testdata", "level-10"))
	r.next = 1 << 36 // Start above the command IDs that level 9 has used.
	r.restore("../level-9/end.snapshot.gz")
	r.now = r.f.View().At()
	r.laterSettings(10)
	r.no(&ReadLog{Node: r.f.View().RemovedNodes()[0].ID})
	r.toLevel(10)
	r.laterSettings(10)
	r.archivedLogs()
	r.transactions()
	r.alerts()
	r.certificates()
	r.homes()
	r.snapshot("end.snapshot.gz")
	r.compare()
}
