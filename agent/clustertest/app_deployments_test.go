package clustertest

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine/presets"
)

// deployments returns the number and the result of each of the deployments of sales, and the revision of the newest.
func (s *authorCluster) deployments() (list string, newest uint64) {
	a, err := s.sales.App(s.T.Context(), "sales")
	testkit.OK(s.T, err)
	for _, d := range a.Deployments {
		list += fmt.Sprintf("%d %s;", d.Number, d.Result)
	}
	return list, a.Deployments[0].Revision
}

func (s *authorCluster) rollBackTo(number int, data bool) string {
	_, newest := s.deployments()
	_, err := s.sales.RollBackAppTo(s.T.Context(), "sales", api.RollbackSpec{Revision: newest, To: number, Data: data}, nil)
	return problemCode(err)
}

func TestRollbackReachesEachRecordedDeployment(t *testing.T) {
	withAuthorCluster(t, func(t *testing.T, s *authorCluster) {
		s.succeeds(s.Node(1).putFile(t.Context(), "apps", "sales/main", "before"))
		for _, files := range []string{"a=1 main=two", "main=three", "main=broken1", "main=broken2"} {
			s.try(s.deploy(s.sales, "sales", files))
		}
		list, _ := s.deployments()
		s.equal("the deployments", list, "5 failed;4 failed;3 started;2 started;1 ;")
		s.equal("the folder after a rollback to 1", s.rollBackTo(1, false)+s.folder("sales"), "main=before")
		s.equal("the folder after a rollback to 2", s.rollBackTo(2, false)+s.folder("sales"), "a=1 main=two")
		s.equal("a rollback to a dropped deployment", s.rollBackTo(1, false), api.CodeNotFound)

		// An upload is a deployment too. Its result is recorded before the next one.
		s.succeeds(s.Node(1).putFile(t.Context(), "apps", "sales/main", "broken3"))
		s.folder("sales")
		s.equal("whether SettleDeployment undid anything", s.sales.SettleDeployment(t.Context(), "sales"), false)
		s.deploy(s.sales, "sales", "main=four")
		s.equal("the folder after a plain rollback", s.rollBackTo(0, false)+s.folder("sales"), "a=1 main=two")

		s.succeeds(s.admin.CleanLibrary(t.Context(), "apps", api.CleanSpec{}))
		s.equal("a rollback after a clean", s.rollBackTo(9, false), api.CodeConflict)
	})
}

func TestAuthorRestoresTheDataOfADeploymentAndRemovesHerApp(t *testing.T) {
	withAuthorCluster(t, func(t *testing.T, s *authorCluster) {
		ctx := t.Context()
		s.withLibrary("app-data")
		s.succeeds(s.admin.PutLibrary(ctx, "app-data", api.LibrarySpec{Mode: "folder", OneWriter: []string{"*"}}))
		save := func(path string, texts ...string) {
			for _, text := range texts {
				s.succeeds(s.Node(1).putFile(ctx, "app-data", path, text))
			}
		}
		data := func() string {
			time.Sleep(5 * time.Second)
			return fmt.Sprint([]string{s.Node(2).file("app-data/sales/db"), s.Node(2).file("app-data/sales/new"), s.Node(2).file("app-data/hr/db")})
		}
		s.deploy(s.sales, "sales", "main=one")
		save("hr/db", "hr")
		save("sales/db", "full")
		s.deploy(s.sales, "sales", "main=two")
		save("sales/db", "empty", "a", "b", "c", "d") // These are more versions than a history keeps.
		save("sales/new", "new")
		outdate := func(is bool) {
			s.engines[1].mu.Lock()
			defer s.engines[1].mu.Unlock()
			s.engines[1].outdated = is
		}
		outdate(true)
		s.equal("a rollback while an engine could start the replaced code", s.rollBackTo(1, true)+data(), "conflict[d new hr]")
		outdate(false)
		s.equal("the app after a rollback with data", s.rollBackTo(1, true)+s.folder("sales")+data(), "main=one[full  hr]")
		s.equal("the app after undoing that", s.rollBackTo(2, true)+s.folder("sales")+data(), "main=two[d new hr]")
		s.try(s.deploy(s.sales, "sales", "main=broken"))
		save("sales/db", "damaged")
		s.equal("the app after a plain rollback", s.rollBackTo(0, false)+s.folder("sales")+data(), "main=two[damaged new hr]")
		a, err := s.sales.App(ctx, "sales")
		testkit.OK(t, err)
		s.equal("the app as before the failure", s.rollBackTo(a.Deployments[1].Number, true)+s.folder("sales")+data(), "main=two[d new hr]")

		_, err = s.sales.RemoveApp(ctx, "hr", api.AppRemoval{}, nil)
		s.equal("removing another app", problemCode(err), api.CodeDenied)
		s.succeeds(s.sales.RemoveApp(ctx, "sales", api.AppRemoval{KeepData: true}, nil))
		s.equal("the app after a removal that keeps its data", s.folder("sales")+data(), "[d new hr]")
		s.succeeds(s.sales.RemoveApp(ctx, "sales", api.AppRemoval{}, nil))
		s.equal("the data after a removal", data(), "[  hr]")
		_, err = s.sales.RemoveApp(ctx, "sales", api.AppRemoval{}, nil)
		s.equal("removing it again", problemCode(err), api.CodeNotFound)
	})
}

func TestRemovalStopsAnAppWithoutData(t *testing.T) {
	withAuthorCluster(t, func(t *testing.T, s *authorCluster) {
		s.deploy(s.sales, "sales", "main=one")
		s.succeeds(s.sales.RemoveApp(t.Context(), "sales", api.AppRemoval{}, nil))
		for _, e := range s.engines[:2] {
			e.mu.Lock()
			s.equal("whether the engine on "+e.node.Name+" was told to stop the app", e.dropped, true)
			e.mu.Unlock()
		}
		s.try(s.deploy(s.sales, "sales", "main=two"))
		list, _ := s.deployments()
		s.equal("the deployments of a later app of that name", list, "1 started;")
	})
}

func TestRemovalFindsACustomDataLibraryFromANodeWithoutAnEngine(t *testing.T) {
	withAuthorCluster(t, func(t *testing.T, s *authorCluster) {
		for _, e := range s.engines {
			e.mu.Lock()
			e.data, e.silent = "/srv/saved", e.node.Name == "n3"
			e.mu.Unlock()
		}
		s.withLibrary("saved")
		s.deploy(s.sales, "sales", "main=one")
		s.succeeds(s.Node(1).putFile(t.Context(), "saved", "sales/db", "full"))
		time.Sleep(time.Minute)
		s.succeeds(s.Node(3).API().RemoveApp(t.Context(), "sales", api.AppRemoval{}, nil))
		s.equal("the code and the data", s.folder("sales")+s.Node(2).file("saved/sales/db"), "")
	})
}

func TestNameCannotBeUploadedBesideItsEscapedForm(t *testing.T) {
	withAuthorCluster(t, func(t *testing.T, s *authorCluster) {
		s.withLibrary("app-data")
		s.succeeds(s.admin.PutLibrary(t.Context(), "app-data", api.LibrarySpec{Mode: "folder", OneWriter: []string{"*"}}))
		for _, tt := range [][2]string{
			{"%esc%photo.jpg", ""}, {"photo.jpg", "conflict"}, {"Photo.jpg", ""}, {"%esc%photo.jpg", ""}, {"up/a", ""}, {"%esc%up/b", "conflict"},
		} {
			_, err := s.Node(1).putFile(t.Context(), "app-data", "sales/"+tt[0], "x")
			s.equal("uploading "+tt[0], problemCode(err), tt[1])
		}
	})
}

func TestOwnHostServesOneAppAtItsRootUnderItsGrants(t *testing.T) {
	withAuthorCluster(t, func(t *testing.T, s *authorCluster) {
		ctx := t.Context()
		setHosts := func(value string) string {
			spec := api.ApplicationSpec{Hosts: []string{"apps.example"}, Engines: []string{"apps"}, Settings: presets.All()["apps"]}
			spec.Settings["door.document_hosts"] = value
			_, err := s.admin.PutApplication(ctx, "apps", spec)
			return problemCode(err)
		}
		s.equal("taking the shared host", setHosts("apps.example=sales"), "exists")
		s.equal("naming a path", setHosts("a.example=sales/../hr"), api.CodeInvalid)
		s.equal("giving two apps a host", setHosts("Sales.example=sales,hr.example=hr"), "")
		_, err := s.admin.PutApplication(ctx, "other", api.ApplicationSpec{Hosts: []string{"hr.example"}, Engines: []string{"other"}})
		s.equal("another application at an app's host", problemCode(err), "exists")
		s.deploy(s.sales, "sales", "main=one")
		s.succeeds(s.admin.PutGrant(ctx, "sales", api.GrantSpec{Application: "apps", Document: "sales", To: []string{"anyone"}}))
		s.Settle()

		ada := s.NewBrowser(s.Node(3)).OnHost("sales.example")
		for path, want := range map[string]string{"/": "/sales/", "/hr/a?b=c": "/sales/hr/a?b=c", "/favicon.ico": "/sales/favicon.ico"} {
			for range 2 { // A session's later requests take the fast path.
				s.equal("the engine's path for "+path, ada.Navigate(path).header.Get("Engine-Got"), want)
			}
		}
		s.equal("the status of a path that leaves the app", ada.Get("/%2e%2e/hr/").status, http.StatusBadRequest)
		s.equal("the status at the host of an app without a grant", ada.OnHost("hr.example").Get("/sales/").status, http.StatusForbidden)
		a, err := s.sales.App(ctx, "sales")
		s.equal("the address", fmt.Sprint(a.URL, err), "http://sales.example:8080/<nil>")
		time.Sleep(5 * time.Second)
		s.engines[1].mu.Lock()
		defer s.engines[1].mu.Unlock()
		s.equal("the hosts that the engine knows", s.engines[1].secrets.Hosts, "map[hr:hr.example sales:sales.example]")
	})
}

func TestDeploymentThatLooksLikeAnotherProjectNeedsConsent(t *testing.T) {
	withAuthorCluster(t, func(t *testing.T, s *authorCluster) {
		const first = "app.py=import\tstreamlit usher-app.yaml=title:\tSales"
		upload := func(files string) (out []api.FileChange) {
			for f := range strings.SplitSeq(files, " ") {
				path, text, _ := strings.Cut(strings.ReplaceAll(f, "\t", " "), "=")
				up, err := s.admin.Upload(t.Context(), "apps", strings.NewReader(text), int64(len(text)))
				testkit.OK(t, err)
				out = append(out, api.FileChange{Path: path, Content: up.Content, Size: up.Size})
			}
			return out
		}

		for i, tt := range []struct{ files, want string }{
			{first + " more.py=1", ""},
			{"app.py=import\tstreamlit usher-app.yaml=title:\tSalaries", `its title changes from "Sales" to "Salaries"`},
			{"app.py=import\tshiny usher-app.yaml=title:\tSales", `its kind changes from "streamlit" to "shiny-python"`},
			{"pay.py=import\tstreamlit usher-app.yaml={title:\tSales,\tfile:\tpay.py}", `its main file changes from "app.py" to "pay.py"`},
		} {
			app := fmt.Sprint("app", i)
			s.succeeds(s.admin.DeployAppWith(t.Context(), app, upload(first), nil, api.WithQuestions()))
			before := s.folder(app)

			_, err := s.admin.DeployAppWith(t.Context(), app, upload(tt.files), nil, api.WithQuestions())
			if tt.want == "" {
				testkit.OK(t, err)
				continue
			}
			if problemCode(err) != string(api.CodeNeedsConsent) || !strings.Contains(err.Error(), "but "+tt.want+";") || s.folder(app) != before {
				t.Errorf("deploying %s: %v, want no change, and the question %s", tt.files, err, tt.want)
			}

			done, err := s.admin.DeployApp(t.Context(), app, upload(tt.files), nil)
			if err != nil || done.Cautions == nil || s.folder(app) == before {
				t.Errorf("deploying %s without questions: %+v, %v; want success with a caution", tt.files, done, err)
			}
		}

		s.deploy(s.sales, "sales", "main=one")
		_, err := s.sales.DeployAppWith(t.Context(), "sales", s.upload(s.sales, "main=two"), nil, api.WithQuestions())
		testkit.OK(t, err)
		s.Settle()
		_, err = s.admin.DeployAppWith(t.Context(), "sales", upload("main=three usher-app.yaml=data:\ttrue"), nil, api.WithQuestions())
		if problemCode(err) != string(api.CodeNeedsConsent) || !strings.Contains(err.Error(), "last deployed by ci") {
			t.Errorf("deploying another author's app: %v, want a question that names the author", err)
		}
		_, err = s.admin.Library(t.Context(), api.AppDataLibrary)
		s.equal("the library for the data of the refused deployment", problemCode(err), api.CodeNotFound)
	})
}
