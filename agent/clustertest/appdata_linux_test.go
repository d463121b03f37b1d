package clustertest

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/doclock"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine"
)

// savingEngine imitates the engine for apps. Its app sales adds a letter to its list at each request, and saves the list at its exit.
type savingEngine struct {
	data string

	mu       sync.Mutex
	lock     *os.File // nil unless the app runs
	list     string
	exits    int
	retiring string
	until    time.Time // the app does not exit before this time

	unfit   bool   // the app does not start
	failure string // the error of its last start

	written []string // the folders in which the app has saved files beside its code

	needsData bool   // see engine.Trial
	refused   string // see engine.ListedDocument
}

func (e *savingEngine) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	e.mu.Lock()
	defer e.mu.Unlock()
	w.Header().Set("Content-Type", "application/json")
	switch file := filepath.Join(e.data, "sales", "list"); strings.TrimPrefix(r.URL.Path, engine.DefaultPrefix) {
	case "load":
		json.NewEncoder(w).Encode(engine.Report{
			Version: 1, ListTag: "1" + e.failure + e.refused,
			Apps: &engine.AppsReport{Folder: "/apps", DataFolder: e.data, Retiring: e.retiring, ConfinesSecrets: true},
		})
	case "documents":
		d := engine.ListedDocument{Key: "sales", Discards: true, Error: e.failure + e.refused, Refused: e.refused}
		json.NewEncoder(w).Encode(engine.DocumentList{Documents: []engine.ListedDocument{d}})
	case "trial":
		json.NewEncoder(w).Encode(engine.Trial{State: engine.TrialScanned, Written: e.written, NeedsData: e.needsData})
	case "/doc/sales":
		if e.failure = ""; e.unfit {
			e.failure = "failed"
			w.WriteHeader(http.StatusBadGateway)
			return
		}
		if e.lock == nil {
			e.lock, _ = os.Open(doclock.Path(e.data))
			doclock.Share(e.lock, "SALES")
			text, _ := os.ReadFile(file)
			e.list = string(text)
		}
		e.list += "x"
		w.Header().Set("List", e.list)
	case "/doc/sales/websocket/":
		serveLink(w, r)
	case "retire":
		e.retiring = "v1"
		w.WriteHeader(http.StatusNoContent)
	case "unload":
		if e.lock != nil && !time.Now().Before(e.until) {
			os.WriteFile(file, []byte(e.list), 0o600)
			e.lock.Close()
			e.lock, e.exits = nil, e.exits+1
		}
	}
}

// appDataCluster has the app sales, which its author has deployed with data: true.
type appDataCluster struct {
	*authorCluster
	savers map[*Node]*savingEngine
	user   browser
}

func withSavingApp(t *testing.T, test func(*testing.T, *appDataCluster)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &appDataCluster{authorCluster: new(authorCluster), savers: map[*Node]*savingEngine{}}
		s.Cluster = New(t, 3, func(n *Node) {
			s.savers[n] = &savingEngine{data: filepath.Join(n.Config.Library.Dir, api.AppDataLibrary)}
			n.Config.Engines, n.Config.API.Listen = []string{"http://" + n.Host.IP() + ":9000"}, n.Host.IP()+":14748"
			n.Binary = new(fakeBinary)
			listen(t, n, n.Host.IP()+":9000", s.savers[n])
		})
		s.admin = s.Node(1).API()
		s.withLibrary("apps")
		s.succeeds(s.admin.SetSetting(t.Context(), "session.scope", "document"))
		s.succeeds(s.admin.SetSetting(t.Context(), "door.document_patterns", "/doc/{document}"))
		token, err := s.admin.CreateToken(t.Context(), api.TokenSpec{Name: "ci", Role: "author", Documents: []string{"apps/sales/*"}})
		testkit.OK(t, err)
		s.Settle()
		s.sales, err = api.NewClient(api.ClientConfig{
			Address: "http://" + s.besides(s.WaitCentral()).Config.API.Listen, Dial: s.User.DialContext, Token: token.Secret,
		})
		testkit.OK(t, err)
		defer s.sales.Close()
		s.deploy(s.sales, "sales", `main=one usher-app.yaml={"data":true}`)
		s.Settle()
		s.user = s.NewBrowser(nil)
		s.user.client.Timeout = time.Minute
		test(t, s)
	})
}

func (s *appDataCluster) besides(n *Node) *Node {
	if s.Up()[0] == n {
		return s.Up()[1]
	}
	return s.Up()[0]
}

// add makes a request, and checks the list with which the app responds.
func (s *appDataCluster) add(door *Node, want string) (home *Node) {
	s.T.Helper()
	if r := s.user.At(door).Get("/doc/sales"); r.header.Get("List") != want {
		s.T.Fatalf("the app has the list %q (%v), want %q", r.header.Get("List"), r, want)
	}
	l, err := door.API().Library(s.T.Context(), api.AppDataLibrary)
	testkit.OK(s.T, err)
	for _, n := range s.Up() {
		if n.Name == l.Homes[0].Node.Name {
			home = n
		}
	}
	time.Sleep(2 * time.Second)
	return home
}

func TestHomeOfAnAppDoesNotBindAnotherApplicationsDocumentOfThatName(t *testing.T) {
	withSavingApp(t, func(t *testing.T, s *appDataCluster) {
		other := s.besides(s.add(s.Node(1), "x"))
		listen(t, other, other.Host.IP()+":8888", http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
		s.succeeds(s.admin.PutApplication(t.Context(), "lab", api.ApplicationSpec{
			Hosts: []string{"lab.test"}, EngineURLs: []string{"http://" + other.Host.IP() + ":8888"}, EngineNodes: []string{other.Name},
			Settings: map[string]string{"session.scope": "browser"},
		}))
		s.Settle()
		time.Sleep(5 * time.Second)
		s.equal("status on the only engine", s.NewBrowser(other).OnHost("lab.test").Get("/doc/sales").status, http.StatusOK)
	})
}

func TestRestartOfAnAppsHomeKeepsTheSessionsOfOtherEngines(t *testing.T) {
	withSavingApp(t, func(t *testing.T, s *appDataCluster) {
		home := s.add(s.Node(1), "x")
		other := s.besides(home)
		listen(t, home, home.Host.IP()+":8888", http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
		s.succeeds(s.admin.PutApplication(t.Context(), "lab", api.ApplicationSpec{
			Hosts: []string{"lab.test"}, EngineURLs: []string{"http://" + home.Host.IP() + ":8888"}, EngineNodes: []string{home.Name},
		}))
		s.Settle()
		time.Sleep(5 * time.Second)
		user := s.NewBrowser(other).OnHost("lab.test")
		s.equal("status", user.Get("/").status, http.StatusOK)
		s.savers[home].mu.Lock()
		s.savers[home].until = time.Now().Add(20 * time.Second)
		s.savers[home].mu.Unlock()
		s.succeeds(other.API().Restart(t.Context(), home.Name, api.RestartSpec{Deadline: api.Duration(5 * time.Second)}))
		time.Sleep(10 * time.Second)
		s.equal("status after the deadline, on the only engine", user.Get("/").status, http.StatusOK)
		testkit.OK(t, home.Ended())
	})
}

func TestDataOfARunningAppCanBeReplacedAndRemoved(t *testing.T) {
	withSavingApp(t, func(t *testing.T, s *appDataCluster) {
		other := s.besides(s.add(s.Node(1), "x"))
		up, err := other.API().Upload(t.Context(), api.AppDataLibrary, strings.NewReader("restored"), 8)
		testkit.OK(t, err)
		// The condition held before the app saved its list.
		restore := api.FileChange{Path: "sales/list", Content: up.Content, Size: up.Size, Etag: "*"}
		s.succeeds(other.API().ChangeFiles(t.Context(), api.AppDataLibrary, []api.FileChange{restore}, nil))
		versions, err := other.API().FileVersions(t.Context(), api.AppDataLibrary, "sales/list")
		s.equal("versions, including the one saved at the exit", len(versions.Items), 2)
		testkit.OK(t, err)
		home := s.add(other, "restoredx")

		removal := []api.FileChange{{Path: "sales/list", Delete: true}, {Path: "sales/.usher-directory", Delete: true}}
		s.succeeds(home.API().ChangeFiles(t.Context(), api.AppDataLibrary, removal, nil))
		s.add(other, "x")
		_, err = os.Stat(filepath.Join(s.savers[home].data, "sales"))
		testkit.OK(t, err)
		warnings, err := other.API().Warnings(t.Context())
		testkit.OK(t, err)
		text, _ := json.Marshal(warnings)
		if !strings.Contains(string(text), "data: true") || strings.Contains(string(text), api.WarnLibrarySetAside) {
			t.Errorf("the warnings are %s, want the engine's about written files, and nothing set aside", text)
		}
	})
}

func TestDeploymentRecordsAllThatTheAppHasSaved(t *testing.T) {
	withSavingApp(t, func(t *testing.T, s *appDataCluster) {
		s.add(s.Node(1), "x")
		s.deploy(s.sales, "sales", `main=two usher-app.yaml={"data":true}`)
		s.add(s.Node(1), "xx")
		s.equal("a rollback with data", s.rollBackTo(1, true), "")
		s.add(s.Node(1), "xx")
	})
}

func TestAppLosesItsDataFolderOnlyOnRequest(t *testing.T) {
	withSavingApp(t, func(t *testing.T, s *appDataCluster) {
		for _, files := range []string{"main=two", `main=two usher-app.yaml={"title":"a"}`} {
			_, err := s.sales.DeployApp(t.Context(), "sales", s.upload(s.sales, files), nil)
			s.equal("deploying "+files, problemCode(err), api.CodeDetachesData)
		}
		for _, files := range []string{`main=two usher-app.yaml={"data":false}`, "main=three", `main=four usher-app.yaml={"data":true}`} {
			s.deploy(s.sales, "sales", files)
		}
		s.equal("a rollback to a version with data: false", s.rollBackTo(2, false), api.CodeDetachesData)
		s.equal("a rollback to a version without the line", s.rollBackTo(0, false), api.CodeDetachesData)
		_, newest := s.deployments()
		s.succeeds(s.sales.RollBackApp(api.WithConsent(t.Context(), api.Consent{api.CodeDetachesData}), "sales", newest, nil))
	})
}

func TestDeploymentSaysWhatHappensToFilesThatAnAppHasSaved(t *testing.T) {
	withSavingApp(t, func(t *testing.T, s *appDataCluster) {
		s.deploy(s.sales, "sales", `main=two usher-app.yaml={"data":false}`)
		s.Settle()
		saver := s.savers[s.Node(2)]
		saver.mu.Lock()
		saver.written = []string{"/written"}
		saver.mu.Unlock()

		for _, tt := range []struct{ files, want string }{
			{`main=three usher-app.yaml={"data":true}`, "when the app stops: n2: /written"},
			{`main=three usher-app.yaml={"data":false}`, "[]"},
			{"main=four", "for which it needs the key data"},
		} {
			done, err := s.sales.DeployApp(api.WithConsent(t.Context(), nil), "sales", s.upload(s.sales, tt.files), nil)
			cautions := api.CautionsOf(err)
			if done.Cautions != nil {
				cautions = *done.Cautions
			}
			mustAsk := strings.Contains(tt.files, "true")
			if !strings.Contains(fmt.Sprint(cautions), tt.want) || (err != nil) != mustAsk || mustAsk && cautions[0].Ask != api.AskAlways {
				t.Errorf("deploying %s: %v with the cautions %v, want %q, and a question: %t", tt.files, err, cautions, tt.want, mustAsk)
			}
			s.Settle()
		}
	})
}

func TestDeploymentThatWouldEndAnAppsSavesIsRefusedUntilItHasTheKeyData(t *testing.T) {
	withSavingApp(t, func(t *testing.T, s *appDataCluster) {
		s.deploy(s.sales, "sales", `main=two usher-app.yaml={"data":false}`)
		s.Settle()
		saver := s.savers[s.Node(2)]
		saver.mu.Lock()
		saver.needsData = true
		saver.mu.Unlock()

		ctx := api.WithConsent(t.Context(), api.Consent{api.CodeNeedsConsent, api.CodeDetachesData})
		_, err := s.sales.DeployApp(ctx, "sales", s.upload(s.sales, "main=three"), nil)
		s.equal("deploying without the key", problemCode(err), api.CodeDetachesData)
		s.equal("the refusal has its own reason", strings.Contains(fmt.Sprint(err), "would be read-only"), true)
		s.equal("the app's code", s.Node(2).file("apps/sales/main"), "two")

		s.deploy(s.sales, "sales", `main=three usher-app.yaml={"data":false}`)
		s.deploy(s.sales, "sales", `main=three usher-app.yaml={"data":true}`)
	})
}

func TestRefusedWriteRaisesOnlyAppWritesWithItsPathOnEveryNode(t *testing.T) {
	withSavingApp(t, func(t *testing.T, s *appDataCluster) {
		saver := s.savers[s.Node(2)]
		saver.mu.Lock()
		saver.refused = "refused a write to rows.csv"
		saver.mu.Unlock()
		time.Sleep(time.Minute)

		for _, n := range s.Up() {
			l, err := n.API().Warnings(t.Context())
			testkit.OK(t, err)
			var got []string
			for _, w := range l.Items {
				if w.Code == api.WarnAppWrites || w.Code == api.WarnDocumentFailed {
					got = append(got, w.Code+": "+w.Text)
				}
			}
			s.equal("the warnings on "+n.Name, strings.Join(got, "\n"), "app_writes: app sales cannot save on node n2: refused a write to rows.csv")
		}
	})
}

func TestDeploymentAfterARemovalStillNeedsTheLineForTheKeptData(t *testing.T) {
	withSavingApp(t, func(t *testing.T, s *appDataCluster) {
		s.succeeds(s.Node(1).putFile(t.Context(), api.AppDataLibrary, "sales/.deployed-by-usher", "{}"))
		s.succeeds(s.sales.RemoveApp(t.Context(), "sales", api.AppRemoval{KeepData: true}, nil))
		_, err := s.sales.DeployApp(t.Context(), "sales", s.upload(s.sales, "main=two"), nil)
		s.equal("deploying without the line", problemCode(err), api.CodeDetachesData)
	})
}

func TestDeploymentReportsProgressWhileItsAppExitsAndWarnsIfItDoesNot(t *testing.T) {
	withSavingApp(t, func(t *testing.T, s *appDataCluster) {
		home := s.add(s.Node(1), "x")
		s.savers[home].mu.Lock()
		s.savers[home].until = time.Now().Add(7 * time.Minute)
		s.savers[home].mu.Unlock()
		last, longest := time.Now(), time.Duration(0)
		done, err := s.sales.DeployApp(t.Context(), "sales", s.upload(s.sales, `main=two usher-app.yaml={"data":true}`), func(api.FileProgress) {
			last, longest = time.Now(), max(longest, time.Since(last))
		})
		if longest = max(longest, time.Since(last)); err != nil || longest > 20*time.Second || !strings.Contains(done.Warning, "could not be stopped") {
			t.Errorf("DeployApp = %+v, %v after a silence of %s; want a warning, and progress at least every 20 s", done, err, longest)
		}
	})
}

func TestStoppingAgentHandsOverWhatItsAppSavesAtExit(t *testing.T) {
	withSavingApp(t, func(_ *testing.T, s *appDataCluster) {
		home := s.add(s.Node(1), "x")
		s.savers[home].mu.Lock()
		s.savers[home].until = time.Now().Add(time.Minute) // longer than stop.timeout
		s.savers[home].mu.Unlock()
		home.Stop()
		time.Sleep(3 * time.Second)
		s.add(s.besides(home), "xx")
	})
}

func TestStoppingAgentPublishesTheSaveDespiteAFileThatCannotBePublished(t *testing.T) {
	withSavingApp(t, func(t *testing.T, s *appDataCluster) {
		home := s.add(s.Node(1), "x")
		testkit.OK(t, os.WriteFile(filepath.Join(s.savers[home].data, "sales", strings.Repeat(":", 200)), []byte("x"), 0o600))
		time.Sleep(20 * time.Second)
		home.Stop()
		s.equal("the list on another node", s.besides(home).file("app-data/sales/list"), "x")
	})
}

func TestDrainKeepsServingAnAppWhoseDataCannotBePublished(t *testing.T) {
	withSavingApp(t, func(t *testing.T, s *appDataCluster) {
		home := s.add(s.Node(1), "x")
		s.succeeds(s.admin.PutLibrary(t.Context(), api.AppDataLibrary, api.LibrarySpec{Mode: "folder", OneWriter: []string{"*"}, Quota: 9}))
		large := filepath.Join(s.savers[home].data, "sales", "large")
		testkit.OK(t, os.WriteFile(large, []byte("more than the quota"), 0o600))
		time.Sleep(20 * time.Second)
		s.succeeds(s.admin.Drain(t.Context(), home.Name, api.StateChange{Deadline: api.Duration(time.Second)}))
		time.Sleep(5 * time.Second)
		n, err := s.besides(home).API().Node(t.Context(), home.Name, api.Counted())
		if err != nil || !strings.Contains(n.Count.Obstacle, `app sales cannot move, because "sales/large" is not published`) {
			t.Errorf("the node has the count %+v, %v; want an obstacle that names the app and the file", n.Count, err)
		}
		if _, err := s.besides(home).putFile(t.Context(), api.AppDataLibrary, "sales/list", "y"); err == nil || !strings.Contains(err.Error(), "sales/large") {
			t.Errorf("replacing a file: %v, want an error that names the unpublished one", err)
		}
		s.user = s.NewBrowser(nil)
		s.add(s.besides(home), "xx")

		testkit.OK(t, os.Remove(large))
		time.Sleep(15 * time.Second)
		if s.add(s.besides(home), "xxx") == home || s.savers[home].exits != 1 {
			t.Errorf("the app is still on %s, or has exited %d times there; want it to move after one exit", home.Name, s.savers[home].exits)
		}
	})
}
