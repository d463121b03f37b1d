package access

import (
	"fmt"
	"runtime"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
)

// stateWithGrants returns a state that has room for one more grant. Half of its grants are for documents, and half for paths.
func stateWithGrants(t *testing.T, documents, paths string) fsm.View {
	commands := []fsm.Command{
		&fsm.InitCluster{
			UUID: "1", Name: "prod",
			Node:      fsm.Node{ID: "aaaaaaaaaaaaaaaa", Name: "bi-1", Class: "server", Weight: 100, FeatureLevel: fsm.FeatureLevel},
			JoinToken: fsm.JoinToken{ID: "jjjjjjjj"}, Token: fsm.Token{ID: "tttttttt"}, DataKey: fsm.DataKey{ID: 1},
		},
		&fsm.SetSetting{Key: "user.source", Value: fsm.SourceSignIn},
		&fsm.SetSetting{Key: "door.document_patterns", Value: documents},
	}
	for i := range fsm.MaxGrants - 1 {
		g := fsm.Grant{Name: fmt.Sprint("g", i), Document: fmt.Sprint("d", i), To: []string{fmt.Sprint("group:g", i)}}
		if i%2 == 1 {
			g.Document = ""
			g.Path = fmt.Sprintf(paths, i-1)
		}
		commands = append(commands, &fsm.PutGrant{Grant: g})
	}

	v, err := fsm.New(fsm.Options{}).View().Preview(commands...)
	testkit.OK(t, err)
	return v
}

// Every decision allocates, and so does every search for an overlap. So the allocations limit both, on a machine of any speed.
func TestSummaryDoesNotDecideEveryPairOfGrants(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	const limit = 3000 * fsm.MaxGrants
	for _, test := range []struct {
		name, documents, paths string
		added                  fsm.Grant
	}{
		{"all documents, with a path in each", "/{document}", "/d%d/api/*", fsm.Grant{Document: "*"}},
		{"all paths, with a path in each document", "/{document}", "/d%d/api/*", fsm.Grant{Path: "/*"}},
		{"all documents, at every path", "?doc={document}", "/p%d/*", fsm.Grant{Document: "*"}},
		{"all paths, in every document", "/{document}", "/*/p%d/*", fsm.Grant{Path: "/*"}},
	} {
		t.Run(test.name, func(t *testing.T) {
			before := stateWithGrants(t, test.documents, test.paths)
			test.added.Name = "all"
			test.added.To = []string{fsm.ToSignedIn}
			after, err := before.Preview(&fsm.PutGrant{Grant: test.added})
			testkit.OK(t, err)

			var start, end runtime.MemStats
			runtime.ReadMemStats(&start)
			changes := Changes(before, after, fsm.DefaultApplication)
			runtime.ReadMemStats(&end)
			if allocations := end.Mallocs - start.Mallocs; allocations > limit {
				t.Errorf("Changes made %d allocations, want at most %d", allocations, limit)
			}

			opened := map[string]bool{}
			for _, change := range changes {
				opened[change.ReservedBy] = true
			}
			if len(opened) < fsm.MaxGrants/2 {
				t.Errorf("Changes named %d grants, want all of one kind", len(opened))
			}
		})
	}
}
