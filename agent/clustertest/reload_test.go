package clustertest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine"
)

// reloadCluster has engines whose reloads write to their nodes' folders of the library documents.
type reloadCluster struct {
	*Cluster
	engines []*fakeEngine
}

// newReloadCluster makes a cluster with a library, whose engines do what write says.
func newReloadCluster(t *testing.T, nodes int, write func(n *Node, q engine.ReloadRequest) error) *reloadCluster {
	t.Helper()
	w := &reloadCluster{}
	w.Cluster = New(t, nodes, func(n *Node) {
		e := newFakeEngine(t, n)
		e.write = func(q engine.ReloadRequest) error { return write(n, q) }
		w.engines = append(w.engines, e)
	})
	w.withLibrary("documents")
	return w
}

// write writes a file in a node's folder, in place.
func (n *Node) write(path, text string) error {
	name := filepath.Join(n.Config.Library.Dir, "documents", path)
	if err := os.MkdirAll(filepath.Dir(name), 0o750); err != nil {
		return err
	}
	return os.WriteFile(name, []byte(text), 0o600)
}

func (w *reloadCluster) task(name string, spec api.TaskSpec) {
	w.T.Helper()
	if len(spec.Triggers) == 0 {
		spec.Triggers = []string{"external"}
	}
	_, err := w.Up()[0].API().PutTask(w.T.Context(), name, spec)
	testkit.OK(w.T, err)
}

// run runs a task and returns the finished occurrence.
func (w *reloadCluster) run(name string) api.Occurrence {
	w.T.Helper()
	o, err := w.Up()[0].API().RunTask(w.T.Context(), name)
	testkit.OK(w.T, err)
	return w.awaitEnd(o.ID)
}

func (w *reloadCluster) awaitEnd(id string) (o api.Occurrence) {
	w.T.Helper()
	w.Eventually(5*time.Minute, "end of "+id, func() bool {
		var err error
		o, err = w.Up()[0].API().Occurrence(w.T.Context(), id)
		return err == nil && !o.Ended.IsZero()
	})
	return o
}

// awaitFile waits until a file has the given text on every node. An empty text means that the file does not exist.
func (w *reloadCluster) awaitFile(path, text string) {
	w.T.Helper()
	for end := time.Now().Add(time.Minute); ; time.Sleep(20 * time.Millisecond) {
		var others []string
		for _, n := range w.Up() {
			if is := n.file("documents/" + path); is != text {
				others = append(others, fmt.Sprintf("%s has %q", n.Name, is))
			}
		}
		if len(others) == 0 {
			return
		}
		if time.Now().After(end) {
			w.T.Fatalf("%s is not %q everywhere: %s", path, text, strings.Join(others, ", "))
		}
	}
}

func TestReloadPublishesOnlyPermittedFilesOnSuccess(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		read := make(chan string, 9)
		var w *reloadCluster
		w = newReloadCluster(t, 3, func(n *Node, q engine.ReloadRequest) error {
			switch q.Task {
			case "report":
				read <- n.file("documents/qvd/eu.qvd")
			case "fails":
				return errors.Join(n.write("sales.qvw", "half"), n.write("qvd/new.qvd", "half"), errors.New("the source is down"))
			case "late":
				err := n.write("sales.qvw", "late")
				_, e := w.Node(2).putFile(t.Context(), "documents", "sales.qvw", "somebody's")
				return errors.Join(err, e)
			case "goes on": // this reload continues after its timeout
				err := n.write("sales.qvw", "half")
				time.Sleep(2 * time.Minute)
				return errors.Join(err, n.write("sales.qvw", "too late"))
			case "both":
				return errors.Join(n.write("sales.qvw", "both"), n.write("../static/logo.svg", "both"))
			case "strays":
				return errors.Join(n.write("sales.qvw", "strayed"), n.write("stray.qvd", "x"), n.write("kept.csv", "changed"))
			case "load":
				return errors.Join(n.write("sales.qvw", "new"), n.write("qvd/eu.qvd", fmt.Sprint("eu ", q.Fence)))
			default:
				return n.write("sales.qvw", "by default")
			}
			return nil
		})
		for path, text := range map[string]string{"sales.qvw": "old", "kept.csv": "kept"} {
			_, err := w.Node(1).putFile(t.Context(), "documents", path, text)
			testkit.OK(t, err)
		}
		w.awaitFile("kept.csv", "kept")

		// By default, a run publishes its document.
		w.task("own", api.TaskSpec{Document: "sales.qvw"})
		if o := w.run("own"); o.State != "succeeded" {
			t.Fatalf("a run that writes its document: %+v, want a success", o)
		}
		w.awaitFile("sales.qvw", "by default")

		// Declared files are published before the dependent task starts.
		w.task("load", api.TaskSpec{Document: "sales.qvw", Writes: []string{"documents/qvd/*", "documents/sales.qvw"}})
		w.task("report", api.TaskSpec{Document: "report", Triggers: []string{"after load"}})
		o := w.run("load")
		if o.State != "succeeded" {
			t.Fatalf("a run that writes declared files: %+v, want a success", o)
		}
		want := fmt.Sprint("eu ", o.Fence)
		if got := <-read; got != want {
			t.Errorf("the task after it read %q, want %q", got, want)
		}
		w.awaitFile("sales.qvw", "new")
		w.awaitFile("qvd/eu.qvd", want)
		versions, err := w.Node(1).API().FileVersions(t.Context(), "documents", "qvd/eu.qvd")
		if err != nil || len(versions.Items) != 1 || versions.Items[0].Run != o.Fence || versions.Items[0].By != "task:load" {
			t.Errorf("FileVersions() = %+v, %v; want one version by that run", versions, err)
		}

		// A run that fails, or writes undeclared files, publishes nothing.
		w.task("fails", api.TaskSpec{Document: "sales.qvw", Attempts: 1, Writes: []string{"documents/*"}})
		if o := w.run("fails"); o.State != "failed" || !strings.Contains(o.Error, "returned status 500") {
			t.Errorf("a run whose engine fails: %+v, want a failure with the status", o)
		}
		w.task("strays", api.TaskSpec{Document: "sales.qvw"})
		if o := w.run("strays"); o.State != "failed" || o.Attempt != 1 ||
			!strings.Contains(o.Error, "documents/kept.csv, documents/stray.qvd") {
			t.Errorf("a run that writes undeclared files: %+v, want one failed attempt that names them", o)
		}
		for path, text := range map[string]string{"sales.qvw": "new", "kept.csv": "kept", "qvd/new.qvd": "", "stray.qvd": ""} {
			w.awaitFile(path, text)
		}

		// A run does not replace a file that was uploaded meanwhile.
		w.task("late", api.TaskSpec{Document: "sales.qvw", Attempts: 1})
		if o := w.run("late"); o.State != "failed" || !strings.Contains(o.Error, "sales.qvw has changed since you read it") {
			t.Errorf("a run whose file was uploaded meanwhile: %+v, want a failure that names the conflict", o)
		}
		w.awaitFile("sales.qvw", "somebody's")

		// A run may write to two libraries.
		w.withLibrary("static")
		w.task("both", api.TaskSpec{Document: "sales.qvw", Writes: []string{"documents/sales.qvw", "static/*"}})
		if o := w.run("both"); o.State != "succeeded" {
			t.Errorf("a run that writes to two libraries: %+v, want a success", o)
		}
		w.awaitFile("sales.qvw", "both")
		w.awaitFile("../static/logo.svg", "both")

		// What an engine writes after the timeout is discarded.
		w.task("goes on", api.TaskSpec{Document: "sales.qvw", Attempts: 1, Timeout: api.Duration(time.Second)})
		if o := w.run("goes on"); o.State != "failed" {
			t.Errorf("a run that times out: %+v, want a failure", o)
		}
		w.awaitFile("sales.qvw", "both")
		time.Sleep(4 * time.Minute)
		w.awaitFile("sales.qvw", "both")
	})
}

func TestReloadOnCrashingNodePublishesAllOrNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		type start struct {
			node  *Node
			fence uint64
		}
		began := make(chan start, 99)
		var dead sync.Map // fences of runs that died with their engine
		w := newReloadCluster(t, 3, func(n *Node, q engine.ReloadRequest) error {
			began <- start{n, q.Fence}
			err := n.write("a.qvw", fmt.Sprint("half ", q.Fence))
			time.Sleep(100 * time.Millisecond)
			if _, is := dead.Load(q.Fence); is {
				return errors.New("killed")
			}
			return errors.Join(err, n.write("a.qvw", fmt.Sprint("run ", q.Fence)), n.write("b.qvd", fmt.Sprint("run ", q.Fence)))
		})
		_, err := w.Node(1).putFile(t.Context(), "documents", "a.qvw", "old")
		testkit.OK(t, err)
		w.awaitFile("a.qvw", "old")
		w.task("load", api.TaskSpec{Document: "a.qvw", Attempts: 1, Writes: []string{"documents/a.qvw", "documents/b.qvd"}})
		text, there, published := "old", "", 0
		rng := rand.New(rand.NewPCG(1, 1))
		for step := range 6 {
			o, err := w.Up()[0].API().RunTask(t.Context(), "load")
			testkit.OK(t, err)
			w.Net.SetDelay(10 * time.Millisecond)
			var run start
			select {
			case run = <-began:
			case <-time.After(time.Minute):
				is, err := w.Up()[0].API().Occurrence(t.Context(), o.ID)
				t.Fatalf("the run has not begun within a minute: %+v, %v", is, err)
			}
			time.Sleep(time.Duration(step)*100*time.Millisecond + time.Duration(rng.Int64N(int64(100*time.Millisecond))))
			victim := run.node
			e := w.engines[slices.Index(w.nodes, victim)]
			dead.Store(run.fence, true)
			e.down() // the engine crashes together with its machine
			victim.Crash()
			w.Net.SetDelay(0)
			w.WaitCentral()
			if o = w.awaitEnd(o.ID); o.State == "succeeded" {
				text = fmt.Sprint("run ", o.Fence)
				there = text
				published++
			}
			e.up()
			victim.Start()
			victim.WaitReady()
			w.awaitFile("a.qvw", text)
			w.awaitFile("b.qvd", there)
		}
		t.Logf("%d of 6 runs had published when their nodes died", published)
	})
}

func TestRunThatEndsWhileTheOtherOfTwoNodesIsDownPublishesLater(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newReloadCluster(t, 2, func(n *Node, _ engine.ReloadRequest) error {
			time.Sleep(20 * time.Second)
			return n.write("out.qvd", "new")
		})
		client := w.Node(1).API()
		w.task("load", api.TaskSpec{Document: "report", Writes: []string{"documents/out.qvd"}, Attempts: 1})
		w.succeeds(client.RunTaskOn(t.Context(), "load", "n2", nil))
		time.Sleep(5 * time.Second)
		w.Node(1).Stop()
		time.Sleep(90 * time.Second)
		w.Node(1).Start()
		w.awaitFile("out.qvd", "new")
	})
}

func TestDirectoryOfATaskOutlastsItsLastFile(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := &reloadCluster{Cluster: New(t, 2, func(n *Node) {
			newFakeEngine(t, n)
			n.Config.API.Listen = n.Host.IP() + ":14748"
		})}
		w.withLibrary("documents")
		w.task("load", api.TaskSpec{Document: "sales.qvw", Writes: []string{"documents/out/"}})
		token, err := w.Node(1).API().CreateToken(t.Context(), api.TokenSpec{Name: "ci", Role: "author", Documents: []string{"documents/*/?"}})
		testkit.OK(t, err)
		w.Settle()
		author, err := api.NewClient(api.ClientConfig{
			Address: "http://" + w.Node(2).Config.API.Listen, Dial: w.User.DialContext, Token: token.Secret,
		})
		testkit.OK(t, err)
		defer author.Close()
		for _, tt := range []struct {
			dir        string
			keep, want bool
		}{{"out/archive", true, true}, {"out/removed", false, false}, {"undeclared", true, false}} {
			var changes []api.FileChange
			for _, name := range []string{tt.dir + "/a", tt.dir + "/b"} {
				_, err := w.Node(1).putFile(t.Context(), "documents", name, "row")
				testkit.OK(t, err)
				w.awaitFile(name, "row")
				changes = append(changes, api.FileChange{Path: name, Delete: true, KeepDirectory: tt.keep})
			}
			if done, err := author.ChangeFiles(t.Context(), "documents", changes, nil); err != nil || done.Files != 2 {
				t.Fatalf("deleting the files of %s returned %+v, %v; want 2 files", tt.dir, done, err)
			}
			w.awaitFile(tt.dir+"/b", "")
			synctest.Wait()
			for _, n := range w.Up() {
				if _, err := os.Stat(filepath.Join(n.Config.Library.Dir, "documents", tt.dir)); (err == nil) != tt.want {
					t.Errorf("%s on %s: %v; want it to exist: %t", tt.dir, n.Name, err, tt.want)
				}
			}
		}
	})
}
