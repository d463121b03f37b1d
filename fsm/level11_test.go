package fsm

import (
	"bytes"
	"path/filepath"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// TestLevel11CommandsGiveTheirRecordedResults continues from the end of the log of level 10. Level 11 is not released, so -update
// rewrites its files.
//
// For each change of a decision, send the command before toLevel, where the result must be that of level 10, and again
// after it.
func TestLevel11CommandsGiveTheirRecordedResults(t *testing.T) {
	r := newRecorder(t, filepath.Join("testdata", "level-11"))
	r.next = 1 << 40 // Start above the command IDs that level 10 has used.
	r.restore("../level-10/end.snapshot.gz")
	r.now = r.f.View().At()
	r.laterSettings(11)
	r.replaceCA(true)
	r.toLevel(11)
	r.laterSettings(11)
	r.replaceCA(false)
	r.recoveryKeys()
	r.snapshot("end.snapshot.gz")
	if testkit.Updating() {
		r.keep()
	}
	r.compare()
}

// replaceCA begins a replacement of the CA, and checks whether the cluster secret is still accepted.
func (r *recorder) replaceCA(accepted bool) {
	if a := r.f.View().Authority(); a != nil && a.Phase != CADone {
		r.ok(&PutAuthority{Phase: CADone, Roots: r.f.View().Cluster().Roots})
	}
	r.ok(&ReplaceCA{})
	if got := ClusterAcceptSecret.In(r.f.View()); got != accepted {
		r.t.Errorf("after ReplaceCA, cluster.accept_secret is %v, want %v", got, accepted)
	}
}

func (r *recorder) recoveryKeys() {
	change := &ReplaceRecoveryKey{Public: bytes.Repeat([]byte{9}, 32), Replaces: RecoveryKeyID(r.f.View().Cluster().RecoveryPublic)}
	r.no(&ReplaceRecoveryKey{Public: []byte{9}, Replaces: change.Replaces})
	r.ok(change)
	r.no(change)
}
