package clustertest

import (
	"testing"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine/apps"
)

func TestOnlyADeploymentOrANewAppBecomesReadOnly(t *testing.T) {
	withAuthorCluster(t, func(t *testing.T, s *authorCluster) {
		ctx := t.Context()
		isReadOnly := func(app string) bool {
			s.Settle()
			v := s.Node(1).Agent.View()
			_, isMarked := v.File(v.Library(api.AppsLibrary).ID(), app+"/"+apps.ReadOnlyFile).Present()
			return isMarked
		}
		put := func(files string) {
			_, err := s.admin.ChangeFiles(ctx, api.AppsLibrary, s.upload(s.admin, files), nil)
			testkit.OK(t, err)
		}

		put("sales/app.R=one budget/2030.qvf=x")
		s.equal("an uploaded app is read-only", isReadOnly("sales"), true)
		s.equal("a folder that is no app is read-only", isReadOnly("budget"), false)

		// This leaves the app as a deployment below level 16 does.
		_, err := s.admin.ChangeFiles(ctx, api.AppsLibrary, []api.FileChange{{Path: "sales/" + apps.ReadOnlyFile, Delete: true}}, nil)
		testkit.OK(t, err)
		put("sales/app.R=two sales/prices.csv=1")
		s.equal("an earlier app is read-only after an upload", isReadOnly("sales"), false)

		revision := s.deploy(s.sales, "sales", "app.R=two prices.csv=1")
		s.equal("it is read-only after a deployment of the same files", isReadOnly("sales"), true)

		_, err = s.sales.RollBackApp(ctx, "sales", revision, nil)
		testkit.OK(t, err)
		s.equal("it is read-only after a rollback", isReadOnly("sales"), false)
	})
}
