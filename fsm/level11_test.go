package fsm

import (
	"bytes"
	"path/filepath"
	"slices"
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
	r.engineURLs(false)
	r.no(&SetSetting{Key: "session.idle_timeout", Value: "1d"})
	r.toLevel(11)
	r.engineURLs(true)
	r.ok(&SetSetting{Key: "session.idle_timeout", Value: "1d"})
	r.laterSettings(11)
	r.replaceCA(false)
	r.recoveryKeys()
	r.appSecrets()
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

func (r *recorder) engineURLs(supported bool) {
	put := func(name string, urls ...string) *PutApplication {
		return &PutApplication{Application: Application{Name: name, Hosts: []string{name + ".example"}, EngineURLs: urls}}
	}
	if !supported {
		r.no(put("notes", "a"))
		return
	}
	for _, step := range []struct{ urls, want []string }{
		{[]string{"a", "b", "c"}, []string{"notes", "notes-2", "notes-3"}},
		{[]string{"c", "d"}, []string{"notes-3", "notes"}},
	} {
		r.ok(put("notes", step.urls...))
		if a := r.f.View().Application("notes"); !slices.Equal(a.EngineNames, step.want) || OwnerOf([]*Application{a}, "notes-3") != a {
			r.t.Errorf("URLs %v have the names %v and the patterns %v, want %v among both", step.urls, a.EngineNames, a.Engines, step.want)
		}
	}
	pattern := func(name, engines string) *PutApplication {
		c := put(name)
		c.Application.Engines = []string{engines}
		return c
	}
	r.ok(pattern("pads", "pad*"))
	onlyTags, badNode := pattern("tagged", "tagged"), put("named", "a")
	onlyTags.Application.EngineTags, badNode.Application.EngineNodes = []string{"t"}, []string{"N 1"}
	for _, c := range []Command{
		put("pad", "a"), pattern("greedy", "note*"), put("notes-3", "a"), put("twice", "a", "a"), onlyTags, badNode,
		put("many", make([]string, MaxEngines+1)...),
	} {
		r.no(c)
	}
}
