package fsm

import (
	"path/filepath"
	"testing"
)

// TestLevel12CommandsGiveTheirRecordedResults continues from the end of the log of level 11.
func TestLevel12CommandsGiveTheirRecordedResults(t *testing.T) {
	r := newRecorder(t, filepath.Join("testdata", "level-12"))
	r.next = 1 << 44 // Start above the command IDs that level 11 has used.
	r.restore("../level-11/end.snapshot.gz")
	r.now = r.f.View().At()
	r.laterSettings(12)
	checkAffinities := r.applicationsFromPresets()
	r.libraryHistory(false)
	r.pausedHome(false)
	r.pendingHTTPS(false)
	r.deployments(false)
	r.toLevel(12)
	checkAffinities()
	r.libraryHistory(true)
	r.laterSettings(12)
	r.deployments(true)
	r.ownPassword()
	r.pendingHTTPS(true)
	r.restarts(t)
	r.pausedHome(true)
	r.snapshot("end.snapshot.gz")
	r.compare()
}

func (r *recorder) ownPassword() {
	if all := r.f.View().Users(); len(all) == MaxUsers {
		r.ok(&RemoveUser{Name: all[0].Name})
	}
	r.ok(&PutUser{User: User{Name: "kim", Groups: []string{"staff"}, Hash: "$argon2id$old"}})
	change := &ChangePassword{User: "kim", Hash: "$argon2id$new", If: Match(r.f.View().User("kim").Modified)}
	r.no(&ChangePassword{User: "kim"}, &ChangePassword{User: "kim", Hash: "plain"}, &ChangePassword{User: "nobody", Hash: change.Hash})
	r.ok(change)
	r.no(change)
	if u := r.f.View().User("kim"); u.Hash != change.Hash || len(u.Groups) != 1 {
		r.t.Errorf("after ChangePassword, the user is %+v, want the new hash and the same groups", u)
	}
}
