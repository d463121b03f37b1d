package clustertest

import (
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine/apps"
)

func TestOnlyADeploymentThatAllEnginesCanTryMakesAnAppReadOnly(t *testing.T) {
	withAuthorCluster(t, func(t *testing.T, s *authorCluster) {
		ctx := t.Context()
		isReadOnly := func() bool {
			time.Sleep(time.Minute) // The agents also read their engines' reports meanwhile.
			v := s.Node(1).Agent.View()
			_, isMarked := v.File(v.Library(api.AppsLibrary).ID(), "sales/"+apps.ReadOnlyFile).Present()
			return isMarked
		}
		setOutdated := func(is bool) {
			s.engines[1].mu.Lock()
			defer s.engines[1].mu.Unlock()
			s.engines[1].outdated = is
		}

		setOutdated(true)
		_, err := s.admin.ChangeFiles(ctx, api.AppsLibrary, s.upload(s.admin, "sales/app.R=one"), nil)
		testkit.OK(t, err)
		s.equal("the app is read-only after an upload", isReadOnly(), false)

		s.deploy(s.sales, "sales", "app.R=two")
		setOutdated(false)
		s.equal("it is read-only after a deployment beside an old engine", isReadOnly(), false)

		revision := s.deploy(s.sales, "sales", "app.R=two")
		s.equal("it is read-only after a deployment of the same files", isReadOnly(), true)

		_, err = s.sales.RollBackApp(ctx, "sales", revision, nil)
		testkit.OK(t, err)
		s.equal("it is read-only after a rollback", isReadOnly(), false)
	})
}
