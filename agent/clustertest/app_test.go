package clustertest

import (
	"cmp"
	"crypto/tls"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/engine/presets"
)

// appsEngine imitates the engine for apps. A trial reports the text of the app's file main as the version.
type appsEngine struct {
	node   *Node
	folder string

	mu        sync.Mutex
	secrets   engine.Secrets
	isolation *engine.Isolation
	outdated  bool // it cannot drop versions, and does not confine secrets
	dropped   bool
	data      string // the folder for the apps' data
	silent    bool   // it does not report that it runs apps
}

func (e *appsEngine) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	e.mu.Lock()
	defer e.mu.Unlock()
	var out any
	w.Header().Set("Engine-Got", r.RequestURI)
	switch strings.TrimPrefix(r.URL.Path, engine.DefaultPrefix) {
	case "load":
		report := engine.Report{Version: 1, LoadPermille: new(int), ListTag: "1", Isolation: e.isolation}
		if !e.silent {
			report.Apps = &engine.AppsReport{Folder: "/elsewhere/" + e.folder, SecretsTag: e.secrets.Tag, DataFolder: cmp.Or(e.data, "/app-data")}
			report.Apps.ReadOnly = !e.outdated
			report.Apps.ConfinesSecrets = !e.outdated
		}
		out = report
	case "documents":
		out = engine.DocumentList{Documents: []engine.ListedDocument{{Key: "sales", Version: "v1"}, {Key: "hr", Version: "v2"}}}
	case "log":
		out = engine.DocumentLog{Lines: []engine.LogLine{{Time: time.Now(), Text: e.folder + "/" + r.FormValue("document")}}}
	case "trial":
		t := engine.Trial{State: api.TrialReady, Version: e.node.file("apps/sales/main")}
		if strings.HasPrefix(t.Version, "broken") || t.Version == "fails-on-"+e.node.Name {
			t.State = api.TrialFailed
		} else if t.Version == "tried-on-n1" {
			t.State = map[string]string{"n1": api.TrialFailed, "n2": api.TrialWaiting}[e.node.Name]
		}
		var req engine.TrialRequest
		if json.NewDecoder(r.Body).Decode(&req); req.Scan && !e.outdated {
			t.State, e.dropped = engine.TrialScanned, req.Drop
		}
		out = t
	case "secrets":
		e.secrets = engine.Secrets{}
		json.NewDecoder(r.Body).Decode(&e.secrets)
		w.WriteHeader(http.StatusNoContent)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	json.NewEncoder(w).Encode(out)
}

// authorCluster has engines for apps on n1, which has TLS, and on n2. The engine of n3 has TLS too, but serves another folder.
type authorCluster struct {
	*Cluster
	engines      []*appsEngine
	admin, sales *api.Client // sales has a token for that app
}

func withAuthorCluster(t *testing.T, test func(*testing.T, *authorCluster)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := new(authorCluster)
		s.Cluster = New(t, 3, func(n *Node) {
			e := &appsEngine{node: n, folder: "apps", isolation: &engine.Isolation{On: true, Rules: []string{engine.RuleFiles}}}
			if n.Name == "n3" {
				e.folder = "staging"
			}
			addr := n.Host.IP() + ":9000"
			s.engines, n.Config.API.Listen = append(s.engines, e), n.Host.IP()+":14748"
			if n.Config.Engines = []string{"apps=http://" + addr}; n.Name == "n2" {
				listen(t, n, addr, e)
				return
			}
			cert, _ := testkit.Certificate(t, time.Now().AddDate(1, 0, 0), n.Host.IP())
			n.Config.Engines, n.Config.Engine.CA = []string{"apps=https://" + addr}, filepath.Join(t.TempDir(), "ca.pem")
			ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Certificate[0]})
			testkit.OK(t, os.WriteFile(n.Config.Engine.CA, ca, 0o600))
			ln, err := n.Host.Listen(t.Context(), "tcp", addr)
			testkit.OK(t, err)
			server := &http.Server{Handler: e}
			go server.Serve(tls.NewListener(ln, &tls.Config{Certificates: []tls.Certificate{cert}}))
			t.Cleanup(func() { server.Close() })
		})
		s.admin = s.Node(1).API()
		s.withLibrary("apps")
		s.succeeds(s.admin.PutApplication(t.Context(), "apps", api.ApplicationSpec{
			Hosts: []string{"apps.example"}, Engines: []string{"apps"}, Settings: presets.All()["apps"],
		}))
		token, err := s.admin.CreateToken(t.Context(), api.TokenSpec{Name: "ci", Role: "author", Documents: []string{"apps/sales/*"}})
		testkit.OK(t, err)
		s.Settle()
		s.sales, err = api.NewClient(api.ClientConfig{
			Address: "http://" + s.Node(3).Config.API.Listen, Dial: s.User.DialContext, Token: token.Secret,
		})
		testkit.OK(t, err)
		defer s.sales.Close()
		s.Eventually(time.Minute, "two engines", func() bool { l, _ := s.admin.Apps(t.Context()); return len(l.Engines) == 2 })
		test(t, s)
	})
}

// upload uploads files that are given as PATH=TEXT.
func (s *authorCluster) upload(c *api.Client, files string) (out []api.FileChange) {
	for f := range strings.FieldsSeq(files) {
		path, text, _ := strings.Cut(f, "=")
		up, err := c.Upload(s.T.Context(), "apps", strings.NewReader(text), int64(len(text)))
		testkit.OK(s.T, err)
		out = append(out, api.FileChange{Path: path, Content: up.Content, Size: up.Size})
	}
	return out
}

func (s *authorCluster) deploy(c *api.Client, app, files string) uint64 {
	s.T.Helper()
	done, err := c.DeployApp(s.T.Context(), app, s.upload(c, files), nil)
	testkit.OK(s.T, err)
	return done.At
}

// folder returns an app's files on n2 in the form that upload takes, without the one that each deployment adds.
func (s *authorCluster) folder(app string) string {
	time.Sleep(5 * time.Second)
	var all []string
	dir := os.DirFS(filepath.Join(s.Node(2).Config.Library.Dir, "apps", app))
	fs.WalkDir(dir, ".", func(path string, _ fs.DirEntry, _ error) error {
		if b, err := fs.ReadFile(dir, path); err == nil && path != ".app-read-only" {
			all = append(all, path+"="+string(b))
		}
		return nil
	})
	return strings.Join(all, " ")
}

func (s *authorCluster) equal(what string, got, want any) {
	if s.T.Helper(); fmt.Sprint(got) != fmt.Sprint(want) {
		s.T.Errorf("%s = %v, want %v", what, got, want)
	}
}

// try returns the first state of a trial in which no node is waiting, or else the state after a minute.
func (s *authorCluster) try(revision uint64) (out string) {
	for range 60 {
		l, err := s.sales.TryApp(s.T.Context(), "sales", api.TrialSpec{ID: "a", Revision: revision})
		out = problemCode(err)
		for _, t := range l.Items {
			out += fmt.Sprintf("%s %s %s;", t.Node.Name, t.State, t.Version)
		}
		if !strings.Contains(out, api.TrialWaiting) {
			break
		}
		time.Sleep(time.Second)
	}
	return out
}

func TestIdleAppWithDataIsTriedOnOneNode(t *testing.T) {
	withAuthorCluster(t, func(t *testing.T, s *authorCluster) {
		s.withLibrary("app-data")
		s.succeeds(s.admin.PutLibrary(t.Context(), "app-data", api.LibrarySpec{Mode: "folder", OneWriter: []string{"*"}}))
		s.succeeds(s.Node(1).putFile(t.Context(), "app-data", "sales/count", "1"))
		s.deploy(s.sales, "sales", "main=one")
		s.deploy(s.sales, "sales", "main=fails-on-n1")
		s.equal("the folder", s.folder("sales"), "main=fails-on-n1")
		s.equal("undoing a deployment that has worked on another home", s.sales.UndoFailedDeployment(t.Context(), "sales"), false)
		s.deploy(s.sales, "sales", "main=tried-on-n1")
		s.equal("the folder", s.folder("sales"), "main=tried-on-n1")
		s.equal("undoing a failure that only its last home knows", s.sales.UndoFailedDeployment(t.Context(), "sales"), true)
		l, err := s.admin.Library(t.Context(), "app-data")
		testkit.OK(t, err)
		s.equal("homes before a trial", len(l.Homes), 0)

		revision := s.deploy(s.sales, "sales", "main=one new=n")
		s.equal("the folder", s.folder("sales"), "main=one new=n")
		if got := s.try(revision); got != "n1 ready one;n2 skipped ;" && got != "n1 skipped ;n2 ready one;" {
			t.Errorf("the trial = %q, want it ready on one node and skipped on the other", got)
		}
	})
}

func TestAuthorDeploysTriesAndRollsBackOnlyHerApp(t *testing.T) {
	withAuthorCluster(t, func(t *testing.T, s *authorCluster) {
		ctx := t.Context()
		rollBack := func(app string, revision uint64) (uint64, string) {
			done, err := s.sales.RollBackApp(ctx, app, revision, nil)
			return done.At, problemCode(err)
		}
		hr := s.deploy(s.admin, "hr", "main=hr")
		const one, two = "WWW/a=a gone=g main=one", "main=two new=n www/a=a"
		first := s.deploy(s.sales, "sales", one)
		_, code := rollBack("sales", first)
		s.equal("rolling back the first deployment", code, api.CodeConflict)
		s.equal("the revision after deploying the same files", s.deploy(s.sales, "sales", one), first)

		second := s.deploy(s.sales, "sales", two)
		s.equal("the trial", s.try(second), "n1 ready two;n2 ready two;")
		s.equal("the trial of a replaced deployment", s.try(first), api.CodeConflict)
		s.equal("the folder", s.folder("sales"), two)
		third, code := rollBack("sales", second)
		s.equal("the folder after a rollback", s.folder("sales")+code, "gone=g main=one www/a=a")
		_, code = rollBack("sales", second)
		s.equal("repeating the rollback", code, api.CodeConflict)

		l, err := s.sales.Apps(ctx)
		testkit.OK(t, err)
		a := l.Items[0]
		s.equal("the list", fmt.Sprintln(len(l.Items), a.Document, a.URL, a.Nodes[1].Version, a.Nodes[1].Isolation, l.Without[0].Name),
			"1 apps:sales http://apps.example:8080/sales/ v1 files n3\n")
		log, err := s.sales.AppLog(ctx, "sales")
		s.equal("the log", fmt.Sprintln(len(log.Items), log.Items[1].Text, err), "2 apps/sales <nil>\n")

		for _, app := range []string{"hr", "SALES", "sales/../hr"} {
			_, shown := s.sales.App(ctx, app)
			_, read := s.sales.AppLog(ctx, app)
			_, tried := s.sales.TryApp(ctx, app, api.TrialSpec{ID: "a", Revision: hr})
			_, deployed := s.sales.DeployApp(ctx, app, s.upload(s.sales, "main=x"), nil)
			_, undone := s.sales.RollBackApp(ctx, app, hr, nil)
			if shown == nil || read == nil || tried == nil || deployed == nil || undone == nil {
				t.Errorf("the token for sales on %s: %v, want five errors", app, []error{shown, read, tried, deployed, undone})
			}
		}
		_, err = s.sales.DeployApp(ctx, "sales", s.upload(s.sales, "../hr/main=x"), nil)
		s.equal("deploying a path outside the app", problemCode(err), api.CodeInvalid)
		s.equal("the other app", s.folder("hr"), "main=hr")

		s.succeeds(s.admin.CleanLibrary(ctx, "apps", api.CleanSpec{}))
		_, code = rollBack("sales", third)
		s.equal("rolling back after a clean", code, api.CodeConflict)

		s.Node(2).Crash()
		s.equal("the trial without n2", s.try(third), "n1 ready one;n2 skipped ;")
	})
}

func TestRollbackSkipsDeploymentsThatFailedOnAllNodes(t *testing.T) {
	withAuthorCluster(t, func(t *testing.T, s *authorCluster) {
		rollBackAfter := func(all ...string) string {
			var revision uint64
			for _, files := range all {
				content := s.upload(s.sales, files)
				s.sales.UndoFailedDeployment(t.Context(), "sales")
				done, err := s.sales.DeployApp(t.Context(), "sales", content, nil)
				testkit.OK(t, err)
				revision = done.At
				s.try(revision)
			}
			s.succeeds(s.sales.RollBackApp(t.Context(), "sales", revision, nil))
			return s.folder("sales")
		}
		// These are more failures than a file has past versions.
		s.equal("the folder after four failures", rollBackAfter("a=1 main=good", "b=1 main=broken1", "a=2 main=broken2", "main=broken3",
			"main=broken3"), "a=1 main=good")
		s.equal("the folder after a failure on one node", rollBackAfter("main=fails-on-n1", "main=broken"), "main=fails-on-n1")
		s.Node(2).Crash()
		s.Eventually(time.Minute, "the failure on the only running engine to be undone", func() bool {
			return s.sales.UndoFailedDeployment(t.Context(), "sales")
		})
	})
}

func TestRollbackIsRefusedIfCleaningHasRemovedADeletedFile(t *testing.T) {
	withAuthorCluster(t, func(t *testing.T, s *authorCluster) {
		s.deploy(s.sales, "sales", "main=one old=o")
		done, err := s.sales.ChangeFiles(t.Context(), "apps",
			append(s.upload(s.sales, "sales/new=n"), api.FileChange{Path: "sales/old", Delete: true}), nil)
		testkit.OK(t, err)
		time.Sleep(time.Minute)
		s.succeeds(s.admin.CleanLibrary(t.Context(), "apps", api.CleanSpec{}))
		_, err = s.sales.RollBackApp(t.Context(), "sales", done.At, nil)
		s.equal("RollBackApp", problemCode(err), api.CodeConflict)
	})
}

func TestSimultaneousDeploymentsNeverMix(t *testing.T) {
	withAuthorCluster(t, func(t *testing.T, s *authorCluster) {
		for range 5 {
			s.deploy(s.admin, "sales", "a=1 b=1 c=")
			// The deployments of sales change different files.
			apps, files := []string{"sales", "sales", "hr"}, []string{"a=2 b=1 c=", "a=1 b=2 c=", "main=" + time.Now().Format("150405")}
			codes := make([]string, 3)
			var all sync.WaitGroup
			for i := range apps {
				c := s.Node(i + 1).API()
				content := s.upload(c, files[i])
				all.Go(func() {
					time.Sleep(time.Until(time.Now().Truncate(time.Minute).Add(time.Minute)))
					_, err := c.DeployApp(t.Context(), apps[i], content, nil)
					codes[i] = problemCode(err)
				})
			}
			all.Wait()
			got := s.folder("sales")
			won := codes[0] == "" && got == files[0] || codes[1] == "" && got == files[1]
			if !won || strings.ReplaceAll(codes[0]+codes[1], string(api.CodeConflict), "")+codes[2] != "" {
				t.Fatalf("the results are %q and the folder is %q, want that of a successful deployment, and at most a conflict", codes, got)
			}
		}
	})
}

func TestSecretsReachOnlyAuthenticatedEnginesThatIsolateTheseApps(t *testing.T) {
	withAuthorCluster(t, func(t *testing.T, s *authorCluster) {
		ctx := t.Context()
		delivered := func(node int) string {
			time.Sleep(10 * time.Second)
			e := s.engines[node-1]
			e.mu.Lock()
			defer e.mu.Unlock()
			return string(e.secrets.Apps["sales"].Variables["PASSWORD"]) + e.secrets.Apps["sales"].Withheld
		}
		s.succeeds(s.admin.PutAppSecret(ctx, "sales", "PASSWORD", "hunter2"))
		s.equal("the secret on n1", delivered(1), "hunter2")
		s.equal("the secret without TLS or a local socket", delivered(2), engine.NotAuthenticated)
		s.equal("the secret on an engine for another folder", delivered(3), "")
		s.succeeds(s.admin.PutAppSecret(ctx, "sales", "PASSWORD", "two\nlines"))
		s.equal("the changed secret", delivered(1), "two\nlines")

		tasks, err := s.admin.Secrets(ctx)
		s.equal("the secrets for tasks", fmt.Sprint(tasks.Items, err), "[] <nil>")
		file, err := s.admin.ExportCluster(ctx)
		s.equal("the export names the secret", fmt.Sprint(strings.Contains(file.YAML, "PASSWORD"), err), "false <nil>")

		// The engine restarts without isolation.
		e := s.engines[0]
		e.mu.Lock()
		e.secrets, e.isolation = engine.Secrets{}, &engine.Isolation{On: true}
		e.mu.Unlock()
		s.equal("the secret without isolation", delivered(1), engine.NotIsolated)
		testkit.OK(t, s.admin.RemoveAppSecret(ctx, "sales", "PASSWORD"))
		s.equal("the deleted secret", delivered(1), "")
	})
}
