package clustertest

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/engine/apps"
	"github.com/ushercluster/usher/agent/engine/presets"
	"github.com/ushercluster/usher/transport/memnet"
)

const (
	salesTask  = "refresh-sales"
	scriptTime = 4 * time.Second // between the two files of an output
)

// refreshCluster has the real engine for apps on three nodes. Their programs are imitated: the script writes its code and the time at which
// it began into two files, and the app responds with that text.
type refreshCluster struct {
	*authorCluster
	hosts map[*Node]*appsHost
	users atomic.Int32

	scriptFails, outputBreaks atomic.Bool
	complete                  sync.Map // the texts of the runs whose script has exited with 0
	starts                    atomic.Int32

	options string // further keys of refresh; set before the first deployment
}

// appsHost is one node's engine, which may be down, or imitate a release that does not confine secrets.
type appsHost struct {
	options apps.Options
	engine  atomic.Pointer[apps.Server]
	isOld   atomic.Bool
}

func (h *appsHost) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	e, call := h.engine.Load(), strings.TrimPrefix(r.URL.Path, engine.DefaultPrefix)
	without := func(key string) {
		report := httptest.NewRecorder()
		e.ServeHTTP(report, r)
		maps.Copy(w.Header(), report.Header())
		w.Write(bytes.ReplaceAll(report.Body.Bytes(), []byte(key), []byte(`"unknown"`)))
	}

	switch {
	case e == nil:
		panic(http.ErrAbortHandler)
	case h.isOld.Load() && call == "load":
		without(`"confines_secrets"`)
	default:
		e.ServeHTTP(w, r)
	}
}

func (h *appsHost) start(t *testing.T) {
	if h.engine.Load() == nil {
		e, err := apps.Open(h.options)
		testkit.OK(t, err)
		h.engine.Store(e)
	}
}

func (h *appsHost) stop() {
	if e := h.engine.Swap(nil); e != nil {
		e.Close()
	}
}

func withRefreshCluster(t *testing.T, test func(*testing.T, *refreshCluster)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &refreshCluster{authorCluster: new(authorCluster), hosts: map[*Node]*appsHost{}}
		config, err := apps.ParseConfig([]byte(`kinds: {fake: {file: main, command: "fake {port}"}}`))
		testkit.OK(t, err)
		s.Cluster = New(t, 3, func(n *Node) {
			inside := memnetHost()
			run := func(ctx context.Context, cmd *exec.Cmd, out io.Writer) error {
				return s.program(ctx, t, inside, cmd, out)
			}
			h := &appsHost{options: apps.Options{
				Dir: filepath.Join(n.Config.Library.Dir, "apps"), StateDir: t.TempDir(), Config: config,
				Simulation: &apps.Simulation{IP: inside.IP(), Dial: inside.DialContext, Run: run},
			}}
			h.start(t)
			t.Cleanup(h.stop)
			s.hosts[n] = h
			n.Config.Engines = []string{"apps=http://" + n.Host.IP() + ":9000"}
			n.Config.API.Listen = n.Host.IP() + ":14748"
			listen(t, n, n.Host.IP()+":9000", h)
		})

		s.admin = s.Node(1).API()
		s.withLibrary("apps")
		s.succeeds(s.admin.PutApplication(t.Context(), "apps", api.ApplicationSpec{
			Hosts: []string{"apps.example"}, Engines: []string{"apps"}, Settings: presets.All()["apps"],
		}))
		s.sales = s.client("author", "sales")
		s.Eventually(time.Minute, "three engines", func() bool { l, _ := s.admin.Apps(t.Context()); return len(l.Engines) == 3 })
		test(t, s)
	})
}

// client returns a client of n1 with a new token, which is limited to an app unless that is "".
func (s *refreshCluster) client(role, app string) *api.Client {
	return s.clientOf(s.Node(1), role, app)
}

func (s *refreshCluster) clientOf(n *Node, role, app string) *api.Client {
	spec := api.TokenSpec{Name: fmt.Sprint(role, s.users.Add(1)), Role: role}
	if app != "" {
		spec.LimitToApp(app)
	}
	token, err := s.admin.CreateToken(s.T.Context(), spec)
	testkit.OK(s.T, err)
	s.WaitSame()

	c, err := api.NewClient(api.ClientConfig{Address: "http://" + n.Config.API.Listen, Dial: s.User.DialContext, Token: token.Secret})
	testkit.OK(s.T, err)
	s.T.Cleanup(c.Close)
	return c
}

func memnetHost() *memnet.Host { return memnet.New().Host("machine", "10.0.0.1") }

// program imitates both the script and the app. Every process of the app checks the files that it has been given.
func (s *refreshCluster) program(ctx context.Context, t *testing.T, host *memnet.Host, cmd *exec.Cmd, out io.Writer) error {
	read := func(name string) string { text, _ := os.ReadFile(filepath.Join(cmd.Dir, name)); return string(text) }
	code := read("main")
	if cmd.Args[1] == "r.py" {
		return s.script(ctx, t, cmd.Dir, code, out)
	}

	text := read("output/first")
	_, isComplete := s.complete.Load(text)
	if s.starts.Add(1); code != "plain" && (!isComplete || read("output/more/second") != text || !strings.HasPrefix(text, code+" ")) {
		t.Errorf("a process of the code %s got %q and %q, want one complete run of that code", code, text, read("output/more/second"))
	}
	if read("output/breaks") != "" {
		return errors.New("exit status 1")
	}

	ln, err := host.Listen(ctx, "tcp", host.IP()+":"+cmd.Args[1])
	if err != nil {
		return err
	}
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		now := cmp.Or(read("output/first"), code)
		if !strings.HasPrefix(now+" ", code+" ") || now != text && text != "" && !strings.Contains(s.options, "live") {
			t.Errorf("a process of the code %s that began with %q now has %q, want it unchanged or live", code, text, now)
		}
		io.WriteString(w, now)
		if code == "saving" {
			io.WriteString(out, "PermissionError: [Errno 13] Permission denied: 'rows.csv'\n")
		}
		if r.URL.Path == "/stream" {
			http.NewResponseController(w).Flush()
			<-r.Context().Done()
		}
	})}
	go server.Serve(ln)
	<-ctx.Done()
	server.Close()
	ln.Close()
	return context.Cause(ctx)
}

func (s *refreshCluster) script(ctx context.Context, t *testing.T, dir, code string, out io.Writer) error {
	if left, err := os.ReadDir(filepath.Join(dir, "output")); len(left) > 0 && s.options == "" || err != nil {
		t.Errorf("the script found %v in output/ (%v), want an empty folder", left, err)
	}
	text := dataText(code, time.Now())
	write := func(name string) {
		name = filepath.Join(dir, "output", name)
		testkit.OK(t, errors.Join(os.MkdirAll(filepath.Dir(name), 0o700), os.WriteFile(name, []byte(text), 0o600)))
	}

	io.WriteString(out, "a confidential line\n")
	write("first")
	os.Remove(filepath.Join(dir, "output", "breaks"))
	history := filepath.Join(dir, "output", "history")
	rows, _ := os.ReadFile(history)
	testkit.OK(t, os.WriteFile(history, append(rows, text+"\n"...), 0o600))
	if err := cadence.Sleep(ctx, scriptTime); err != nil {
		return err
	}
	if s.scriptFails.Load() || strings.HasPrefix(code, "failing") {
		return errors.New("exit status 1")
	}
	write("more/second")
	if s.outputBreaks.Load() {
		write("breaks")
	}
	s.complete.Store(text, true)
	return nil
}

func dataText(code string, began time.Time) string { return fmt.Sprint(code, " ", began.UnixMilli()) }

// filesOf returns an app with some code and interval in the form that upload takes.
func filesOf(code, every string) string {
	return "main=" + code + ` r.py=script usher-app.yaml={"refresh":{"script":"r.py","every":"` + every + `"}}`
}

// filesOf is like the function filesOf, but adds the cluster's options.
func (s *refreshCluster) filesOf(code, every string) string {
	return strings.TrimSuffix(filesOf(code, every), "}}") + s.options + "}}"
}

// served returns what a new user gets from a node's engine, or "" after an error.
func (s *refreshCluster) served(n *Node) string {
	r := httptest.NewRequestWithContext(s.T.Context(), http.MethodGet, "/sales/", nil)
	r.Header.Set("X-Usher-Session", fmt.Sprint("user", s.users.Add(1)))
	w := httptest.NewRecorder()
	if e := s.hosts[n].engine.Load(); e != nil {
		e.ServeHTTP(w, r)
	}
	if w.Code != http.StatusOK {
		return ""
	}
	return w.Body.String()
}

func (s *refreshCluster) app() api.App {
	s.T.Helper()
	a, err := s.sales.App(s.T.Context(), "sales")
	testkit.OK(s.T, err)
	return a
}

// rest waits until the task has no run, and its output has had time to spread.
func (s *refreshCluster) rest() {
	s.T.Helper()
	s.Eventually(10*time.Minute, "the end of the runs", func() bool { return len(s.Node(1).Agent.View().OpenOf(salesTask)) == 0 })
	time.Sleep(10 * time.Second)
}

// allServe checks that all nodes serve the newest output, that some code has made it, and that this is what the API reports.
func (s *refreshCluster) allServe(code string) (text string) {
	s.T.Helper()
	s.rest()
	r := s.app().Refresh
	text = dataText(code, r.Newest)
	for _, n := range s.Up() {
		s.equal("what "+n.Name+" serves", s.served(n), text)
	}
	s.equal("the reported time and warning", fmt.Sprint(r.Served.Equal(r.Newest), r.Warning), true)
	return text
}

func (s *refreshCluster) hasWarning(code string) bool {
	l, err := s.admin.Warnings(s.T.Context())
	testkit.OK(s.T, err)
	return slices.ContainsFunc(l.Items, func(w api.Warning) bool { return w.Code == code })
}

func TestRefusedWriteDoesNotMakeAnAppStale(t *testing.T) {
	withRefreshCluster(t, func(t *testing.T, s *refreshCluster) {
		s.deploy(s.sales, "sales", filesOf("saving", "24h"))
		s.allServe("saving")
		time.Sleep(time.Minute)
		s.equal("app_writes", s.hasWarning(api.WarnAppWrites), true)

		// A failure would raise the warning in the seconds before the nodes serve the new output.
		s.succeeds(s.sales.RunTask(t.Context(), salesTask))
		for range 100 {
			time.Sleep(200 * time.Millisecond)
			s.equal("app_stale", s.hasWarning(api.WarnAppStale), false)
		}
		s.allServe("saving")
	})
}

func TestFailedScriptKeepsThePreviousVersionAndRollbackRestoresItsOutput(t *testing.T) {
	withRefreshCluster(t, func(t *testing.T, s *refreshCluster) {
		ctx := t.Context()
		s.deploy(s.sales, "sales", filesOf("one", "24h"))
		s.allServe("one")
		s.succeeds(s.sales.RunTask(ctx, salesTask))
		one := s.allServe("one")
		s.equal("deployments after two runs", len(s.app().Deployments), 1)

		failing := s.deploy(s.sales, "sales", filesOf("failing", "24h"))
		s.rest()
		s.equal("the trial", s.try(failing), "n1 failed ;n2 failed ;n3 failed ;")
		a := s.app()
		s.equal("what users get", s.served(s.Node(2)), one)
		s.equal("the report", fmt.Sprintln(dataText("one", a.Refresh.Served), a.Refresh.Last.State, a.Deployments[0].Result), one+" failed failed\n")
		s.equal("the warning", s.hasWarning(api.WarnAppStale), true)

		two := s.deploy(s.sales, "sales", filesOf("two", "12h"))
		s.allServe("two")
		s.equal("the warning after a success", s.hasWarning(api.WarnAppStale), false)

		s.scriptFails.Store(true) // The rollback must not depend on a run.
		s.succeeds(s.sales.RollBackApp(ctx, "sales", two, nil))
		s.equal("the output after a rollback", s.allServe("one"), one)
		task, err := s.sales.Task(ctx, salesTask)
		s.equal("the schedule after a rollback", fmt.Sprint(task.Every.D(), err), "24h0m0s <nil>")

		s.deploy(s.sales, "sales", "main=plain")
		s.equal("the folder without a script", s.folder("sales"), "main=plain")
		_, err = s.admin.Task(ctx, salesTask)
		s.equal("the task without a script", problemCode(err), api.CodeNotFound)
	})
}

func TestWarningNamesANodeThatJoinedAfterAFailedScript(t *testing.T) {
	withRefreshCluster(t, func(t *testing.T, s *refreshCluster) {
		s.deploy(s.sales, "sales", filesOf("one", "24h"))
		s.allServe("one")
		s.deploy(s.sales, "sales", filesOf("failing", "24h"))
		s.rest()

		s.JoinNode(s.Add())
		s.Eventually(5*time.Minute, "the app on four nodes", func() bool { return len(s.app().Nodes) == 4 })

		r := s.app().Refresh
		want := "the script of app sales has not succeeded since the last deployment, so users get the data of " +
			r.Newest.UTC().Format(time.RFC3339) + ", and no data on n4"
		s.equal("the warning", r.Warning, want)
	})
}

func TestDeploymentSkipsANodeWithoutTheLibrarysTag(t *testing.T) {
	withRefreshCluster(t, func(t *testing.T, s *refreshCluster) {
		ctx, tags := t.Context(), []string{"apps"}
		for _, name := range []string{"n1", "n2"} {
			s.succeeds(s.admin.UpdateNode(ctx, name, api.NodeUpdate{Tags: &tags}))
		}
		s.succeeds(s.admin.PutLibrary(ctx, "apps", api.LibrarySpec{Tags: tags}))
		time.Sleep(time.Minute)

		deployed := s.deploy(s.sales, "sales", filesOf("one", "24h"))
		s.rest()
		s.equal("n3 is skipped", strings.Contains(s.try(deployed), "n3 skipped"), true)
	})
}

func TestOutputThatBreaksTheAppIsReportedAndNotServed(t *testing.T) {
	withRefreshCluster(t, func(t *testing.T, s *refreshCluster) {
		s.deploy(s.sales, "sales", filesOf("one", "24h"))
		good := s.allServe("one")

		s.outputBreaks.Store(true)
		s.succeeds(s.sales.RunTask(t.Context(), salesTask))
		s.rest()
		r := s.app().Refresh
		s.equal("what users get", s.served(s.Node(3)), good)
		s.equal("the report", fmt.Sprintln(dataText("one", r.Served), r.Last.State, r.Warning != ""), good+" succeeded true\n")
		s.equal("the warning", s.hasWarning(api.WarnAppStale), true)

		s.outputBreaks.Store(false)
		s.succeeds(s.sales.RunTask(t.Context(), salesTask))
		s.allServe("one")
	})
}

func TestAuthorControlsOnlyTheScriptOfHerAppAndViewersCannotReadIt(t *testing.T) {
	withRefreshCluster(t, func(t *testing.T, s *refreshCluster) {
		ctx := t.Context()
		follower := s.Up()[slices.IndexFunc(s.Up(), func(n *Node) bool { return n != s.WaitCentral() })]
		ada := s.clientOf(follower, "author", "sales") // The leader repeats the checks.
		s.deploy(ada, "sales", filesOf("one", "24h"))
		s.deploy(s.admin, "hr", filesOf("hr", "24h"))
		s.succeeds(s.admin.PutTask(ctx, "reload", api.TaskSpec{Engine: "apps", Document: "sales", Cron: "@yearly"}))
		s.rest()

		s.succeeds(ada.PauseTask(ctx, salesTask, ""))
		s.succeeds(ada.ResumeTask(ctx, salesTask))
		run, err := ada.RunTask(ctx, salesTask)
		testkit.OK(t, err)
		s.succeeds(ada.CancelOccurrence(ctx, run.ID, ""))
		for _, task := range []string{"refresh-hr", "reload", "none"} {
			_, ran := ada.RunTask(ctx, task)
			_, paused := ada.PauseTask(ctx, task, "")
			s.equal("controlling task "+task, problemCode(ran)+" "+problemCode(paused), "denied denied")
		}
		_, err = ada.Task(ctx, "refresh-hr")
		s.equal("showing another app's task", problemCode(err), api.CodeNotFound)
		_, err = s.admin.PutTask(ctx, salesTask, api.TaskSpec{Document: "x", Cron: "@daily"})
		s.equal("replacing and removing the task", problemCode(err)+" "+problemCode(s.admin.RemoveTask(ctx, salesTask)), "invalid invalid")

		s.scriptFails.Store(true)
		run, err = ada.RunTask(ctx, salesTask)
		testkit.OK(t, err)
		s.rest()
		viewer := s.client("viewer", "")
		reads := func(c *api.Client) string {
			out, err := c.Output(ctx, run.ID, 0, 0)
			return out.Text + problemCode(err)
		}
		s.equal("what the author reads", reads(ada), "a confidential line\n")
		s.equal("what an operator reads", reads(s.client("operator", "")), "a confidential line\n")
		s.equal("what others read", reads(viewer)+" "+reads(s.client("scheduler", ""))+" "+reads(s.client("author", "hr")), "denied denied not_found")
		run, err = viewer.Occurrence(ctx, run.ID)
		s.equal("the run for a viewer", fmt.Sprintf("%s|%s|%v", run.Error, run.Output, err), "r.py failed: exit status 1||<nil>")

		s.succeeds(ada.RemoveApp(ctx, "sales", api.AppRemoval{}, nil))
		s.equal("what a viewer reads after the removal", reads(viewer), "denied")
		s.equal("the folder after the removal", s.folder("sales"), "")
	})
}

func TestInvalidRefreshChangesNothing(t *testing.T) {
	withRefreshCluster(t, func(t *testing.T, s *refreshCluster) {
		s.succeeds(s.admin.PutTask(t.Context(), salesTask, api.TaskSpec{Document: "other", Cron: "@yearly"}))
		for settings, want := range map[string]string{
			`{"script":"r.py","cron":"5"}`:                       "usher-app.yaml: refresh: cron",
			`{"script":"r.py","cron":"@daily","zone":"Berlin"}`:  `usher-app.yaml: refresh: zone "Berlin": use an IANA name`,
			`{"script":"x.py","cron":"@daily"}`:                  `usher-app.yaml: refresh.script: the app has no file "x.py"`,
			`{"script":"r.py","cron":"@daily","attempts":"200"}`: "attempts",
			`{"script":"r.py","cron":"@daily"},"data":true`:      "refresh cannot be combined with data: true",
			`{"script":"r.py","cron":"@daily"}`:                  "needs the name of task refresh-sales",
		} {
			_, err := s.sales.DeployApp(t.Context(), "sales", s.upload(s.sales, `main=one r.py=x usher-app.yaml={"refresh":`+settings+`}`), nil)
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("deploying %s: %v, want an error with %q", settings, err, want)
			}
		}
		s.equal("the folder", s.folder("sales"), "")
		l, err := s.admin.Libraries(t.Context())
		s.equal("the number of libraries", fmt.Sprint(len(l.Items), err), "1 <nil>")
	})
}

// TestEveryProcessHasOneCompleteOutputOfItsOwnCode mixes everything that can happen to an app with a script. refreshCluster.program checks
// each process, and checkReports the reported times. With every second seed, the script is incremental, and checkHistory counts its rows.
func TestEveryProcessHasOneCompleteOutputOfItsOwnCode(t *testing.T) {
	seeds := uint64(testtier.Size(2, 20))

	// A seed whose deployments mostly fail starts few processes, so only the total shows that the test can find a fault.
	var finished, starts atomic.Uint64
	t.Cleanup(func() {
		if want := 10 * seeds; finished.Load() == seeds && starts.Load() < want {
			t.Errorf("%d processes have started, want at least %d to show a fault", starts.Load(), want)
		}
	})

	for seed := range seeds {
		t.Run(fmt.Sprint("seed", seed), func(t *testing.T) {
			withRefreshCluster(t, func(t *testing.T, s *refreshCluster) {
				r := rand.New(rand.NewPCG(seed, 122))
				s.options = []string{"", incremental + live, "", incremental}[seed%4]
				s.deploy(s.sales, "sales", s.filesOf("first", "45s"))
				for step := range 40 {
					s.disturb(r, step)
					time.Sleep(time.Duration(r.IntN(7000)) * time.Millisecond)
					s.served(s.Node(1 + r.IntN(3)))
					if step%4 == 3 {
						s.checkReports()
					}
				}

				s.heal()
				s.deploy(s.sales, "sales", s.filesOf("last", "24h"))
				s.allServe("last")
				if s.options != "" {
					s.checkHistory()
				}
				starts.Add(uint64(s.starts.Load()))
				finished.Add(1)
			})
		})
	}
}

// disturb makes one random change. The author's node n1 stays up, and at most one other is down.
func (s *refreshCluster) disturb(r *rand.Rand, step int) {
	ctx, other := s.T.Context(), s.Node(2+r.IntN(2))
	host := s.hosts[s.Node(1+r.IntN(3))]

	// Requests may fail, for example during an election. The invariants hold anyway.
	switch action := r.IntN(14); action {
	case 0, 1, 2, 3:
		code := []string{"v", "v", "v", "failing"}[action] + fmt.Sprint(r.IntN(step+1))
		_, err := s.sales.DeployApp(ctx, "sales", s.upload(s.sales, s.filesOf(code, "45s")), nil)
		s.T.Logf("%d: deploy %s: %v", step, code, err)
	case 4, 5:
		if a, err := s.sales.App(ctx, "sales"); err == nil {
			_, err = s.sales.RollBackApp(ctx, "sales", a.Deployments[0].Revision, nil)
			s.T.Logf("%d: roll back: %v", step, err)
		}
	case 6:
		if s.options != "" { // A removal would end the history.
			s.putAndDelete(fmt.Sprint("put", step))
		} else if _, err := s.sales.RemoveApp(ctx, "sales", api.AppRemoval{}, nil); err == nil {
			time.Sleep(2 * scriptTime)
			_, there := s.Node(1).Agent.View().AppOutput("sales").Present()
			s.equal("output or a task after the removal", there || s.Node(1).Agent.View().Task(salesTask) != nil, false)
		}
	case 7:
		s.sales.RunTask(ctx, salesTask)
	case 8:
		s.scriptFails.Store(r.IntN(3) == 0)
		s.outputBreaks.Store(r.IntN(3) == 0)
	case 9:
		if len(s.Up()) == 3 {
			s.T.Logf("%d: %s loses power", step, other.Name)
			other.Crash()
			s.hosts[other].stop()
		}
	case 10:
		if host.engine.Load() != nil {
			host.stop()
			host.start(s.T)
		}
	case 11:
		s.withOldEngine(s.hosts[s.Node(1)])
	default:
		s.heal()
	}
}

// withOldEngine lets a run meet an engine that gets no scripts.
func (s *refreshCluster) withOldEngine(h *appsHost) {
	h.isOld.Store(true)
	defer h.isOld.Store(false)
	time.Sleep(10 * time.Second)

	s.sales.RunTask(s.T.Context(), salesTask)
	time.Sleep(scriptTime)
}

func (s *refreshCluster) heal() {
	s.scriptFails.Store(false)
	s.outputBreaks.Store(false)
	for i := range 3 {
		if n := s.Node(i + 1); n.Agent == nil {
			s.hosts[n].start(s.T)
			n.Start()
			listen(s.T, n, n.Host.IP()+":9000", s.hosts[n])
			n.WaitReady()
		}
	}
}

// checkReports compares the time that each node reports with the data that it serves, if that stays the same meanwhile.
func (s *refreshCluster) checkReports() {
	before := map[string]string{}
	for _, n := range s.Up() {
		before[n.Name] = s.served(n)
	}
	time.Sleep(6 * time.Second)
	a, _ := s.sales.App(s.T.Context(), "sales") // After an error, it has no nodes.

	for _, reported := range a.Nodes {
		n := s.Up()[slices.IndexFunc(s.Up(), func(n *Node) bool { return n.Name == reported.Node.Name })]
		text := s.served(n)
		if code, _, _ := strings.Cut(text, " "); text != "" && text == before[n.Name] {
			s.equal("the data of "+n.Name+" by its reported time", dataText(code, reported.Data), text)
		}
	}
}

func TestManyRunsWithOpenTabsLevelOff(t *testing.T) {
	testtier.Slow(t, "makes 300 runs")
	withRefreshCluster(t, func(t *testing.T, s *refreshCluster) {
		s.succeeds(s.admin.SetSetting(t.Context(), "scheduler.history", "50"))
		s.deploy(s.sales, "sales", filesOf("one", "20s"))
		s.rest()

		var tabs sync.WaitGroup
		defer tabs.Wait()
		open, closeTabs := context.WithCancel(t.Context())
		defer closeTabs()

		var earlier footprint
		for run := 1; run <= 300; run++ {
			if run%10 == 0 { // A request that never ends holds its process as a page's WebSocket does.
				r := httptest.NewRequestWithContext(open, http.MethodGet, "/sales/stream", nil)
				r.Header.Set("X-Usher-Session", fmt.Sprint("tab", run))
				tabs.Go(func() { s.hosts[s.Node(2)].engine.Load().ServeHTTP(httptest.NewRecorder(), r) })
			}
			time.Sleep(20 * time.Second)
			if run%50 == 0 {
				t.Logf("after %d runs: %+v", run, s.footprint(s.Node(2)))
			}
			if run == 200 { // The limit on outdated processes has been reached.
				earlier = s.footprint(s.Node(2))
			}
		}

		end := s.footprint(s.Node(2))
		grew := func(before, after int) bool { return after > before+before/4+1 }
		if grew(earlier.processes, end.processes) || grew(earlier.files, end.files) || grew(earlier.rows, end.rows) {
			t.Errorf("the footprint has grown from %+v to %+v, want it level", earlier, end)
		}
	})
}

// footprint is what an app takes on a node.
type footprint struct{ processes, files, rows int }

func (s *refreshCluster) footprint(n *Node) (f footprint) {
	for _, dir := range []string{s.hosts[n].options.StateDir, n.Config.Library.Dir} {
		filepath.WalkDir(dir, func(_ string, d os.DirEntry, err error) error {
			if err == nil && !d.IsDir() {
				f.files++
			}
			return nil
		})
	}
	copies, _ := os.ReadDir(filepath.Join(s.hosts[n].options.StateDir, "app-processes"))
	f.processes = len(copies)

	v := n.Agent.View()
	f.rows = len(v.Occurrences(salesTask)) + len(v.AppOutput("sales").Versions()) + len(v.Deployments("sales"))
	return f
}

func TestRunThatWaitsForANodeIsReportedAsWaitingAndTakesNoValues(t *testing.T) {
	withRefreshCluster(t, func(t *testing.T, s *refreshCluster) {
		ctx := t.Context()
		s.deploy(s.sales, "sales", filesOf("one", "24h"))
		time.Sleep(scriptTime)
		state := func() string { r := s.app().Refresh; return fmt.Sprint(r.Running, r.Waiting) }
		s.equal("running and waiting during the script", state(), "true false")
		s.rest()

		_, err := s.sales.RunTaskWith(ctx, salesTask, map[string]string{"day": "1"})
		s.equal("a run with a value", problemCode(err), api.CodeInvalid)

		for _, n := range s.Up() {
			s.hosts[n].stop()
		}
		time.Sleep(time.Minute)
		s.succeeds(s.sales.RunTask(ctx, salesTask))
		time.Sleep(time.Minute)
		s.equal("running and waiting without an engine", state(), "true true")
	})
}
