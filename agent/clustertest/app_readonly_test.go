package clustertest

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine/apps"
)

func TestAppBecomesReadOnlyOnlyIfAllEnginesCanTryThat(t *testing.T) {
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
		time.Sleep(time.Minute)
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

func TestNewAppIsReadOnlyUnlessItIsMovedOrRestored(t *testing.T) {
	withAuthorCluster(t, func(t *testing.T, s *authorCluster) {
		ctx := t.Context()
		change := func(ctx context.Context, changes []api.FileChange) api.Published {
			done, err := s.admin.ChangeFiles(ctx, api.AppsLibrary, changes, nil)
			testkit.OK(t, err)
			return done
		}

		done := change(ctx, s.upload(s.admin, "new/app.R=one new/www/logo=two _shared/a.R=three notes=four"))
		s.equal("the files and bytes that the response counts", fmt.Sprint(done.Files, done.Bytes), "4 15")
		s.succeeds(s.Node(1).putFile(ctx, api.AppsLibrary, "single/app.R", "one"))

		change(api.Restoring(ctx), s.upload(s.admin, "old/app.R=one"))
		change(ctx, s.upload(s.admin, "old/app.R=two old/more.R=one"))
		change(ctx, []api.FileChange{{Path: "moved/more.R", From: "old/more.R"}, {Path: "old/more.R", Delete: true}})
		change(ctx, s.upload(s.admin, "downloaded/app.R=one downloaded/"+apps.ReadOnlyFile+"=earlier"))
		s.deploy(s.admin, "deployed", "app.R=one "+apps.ReadOnlyFile+"=earlier")
		time.Sleep(time.Minute)

		const strict = apps.ReadOnlyContent
		for app, want := range map[string]string{"new": strict, "single": strict, "deployed": strict, "downloaded": "earlier"} {
			s.equal("the mark of "+app, s.Node(2).file("apps/"+app+"/"+apps.ReadOnlyFile), want)
		}
		v := s.Node(1).Agent.View()
		for _, app := range []string{"old", "moved", "_shared", "notes"} {
			s.equal(app+" has a mark", v.File(v.Library(api.AppsLibrary).ID(), app+"/"+apps.ReadOnlyFile) != nil, false)
		}
	})
}
