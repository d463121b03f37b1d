package folder

import (
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestIndexKeepsOnlyRevisionsThatApplyInTheClustersHistory(t *testing.T) {
	for name, test := range map[string]struct {
		was                        uint64
		is                         History
		revision, complete, newest uint64
	}{
		"the same history":                 {1, History{1, 10, 100, 200}, 150, 150, 150},
		"another restore":                  {1, History{2, 10, 100, 200}, 99, 10, 200},
		"a cluster that was not restored":  {1, History{2, 0, 0, 20}, 0, 0, 20},
		"not recorded":                     {0, History{2, 10, 100, 200}, 150, 150, 150},
		"not recorded, ahead of a restore": {0, History{2, 10, 100, 120}, 99, 10, 120},
	} {
		t.Run(name, func(t *testing.T) {
			f, err := Open(Config{Dir: t.TempDir(), Library: 1})
			testkit.OK(t, err)
			defer f.Close()
			testkit.OK(t, f.idx.end(nil, []record{{File: File{Path: "a", Revision: 150}}}))
			testkit.OK(t, f.idx.setRevision(history, test.was))
			testkit.OK(t, f.SetComplete(150))
			testkit.OK(t, f.SawRevision(150))
			testkit.OK(t, f.Follow(test.is, f.Newest()))
			a, err := f.Installed("a")
			testkit.OK(t, err)
			got := [4]uint64{a.Revision, f.Complete(), f.Newest(), f.idx.revision(history)}
			if want := [4]uint64{test.revision, test.complete, test.newest, test.is.ID}; got != want {
				t.Errorf("the file's revision, Complete, Newest and the history = %d, want %d", got, want)
			}
		})
	}
}
