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
	"github.com/ushercluster/usher/agent/engine"
)

// writers are engines that write files of the library documents, in their nodes' folders.
type writers struct {
	*Cluster
	labs []*lab
}

// newWriters makes a cluster with a library, whose engines do what write says.
func newWriters(t *testing.T, nodes int, write func(n *Node, q engine.ReloadRequest) error) *writers {
	t.Helper()
	w := &writers{}
	w.Cluster = New(t, nodes, func(n *Node) {
		e := newLab(t, n)
		e.write = func(q engine.ReloadRequest) error { return write(n, q) }
		w.labs = append(w.labs, e)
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

func (w *writers) task(name string, spec api.TaskSpec) {
	w.T.Helper()
	if len(spec.Triggers) == 0 {
		spec.Triggers = []string{"external"}
	}
	if _, err := w.Up()[0].API().PutTask(w.T.Context(), name, spec); err != nil {
		w.T.Fatal(err)
	}
}

// run runs a task and returns how that ended.
func (w *writers) run(name string) api.Occurrence {
	w.T.Helper()
	o, err := w.Up()[0].API().RunTask(w.T.Context(), name)
	if err != nil {
		w.T.Fatal(err)
	}
	return w.ended(o.ID)
}

func (w *writers) ended(id string) (o api.Occurrence) {
	w.T.Helper()
	w.Eventually(5*time.Minute, "end of "+id, func() bool {
		var err error
		o, err = w.Up()[0].API().Occurrence(w.T.Context(), id)
		return err == nil && !o.Ended.IsZero()
	})
	return o
}

// everywhere waits until each node shows a file's text; "" for none.
func (w *writers) everywhere(path, text string) {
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

// TestReloadPublishes checks that a task publishes its document and other permitted files, but no others, and that a dependent task
// can read them.
func TestReloadPublishes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		read := make(chan string, 9)
		var w *writers
		w = newWriters(t, 3, func(n *Node, q engine.ReloadRequest) error {
			switch q.Task {
			case "report":
				read <- n.file("documents/qvd/eu.qvd")
			case "fails":
				return errors.Join(n.write("sales.qvw", "half"), n.write("qvd/new.qvd", "half"), errors.New("the source is down"))
			case "late":
				err := n.write("sales.qvw", "late")
				_, e := w.Node(2).putFile(t.Context(), "documents", "sales.qvw", "somebody's")
				return errors.Join(err, e)
			case "goes on": // though nobody waits for it any more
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
			if _, err := w.Node(1).putFile(t.Context(), "documents", path, text); err != nil {
				t.Fatal(err)
			}
		}
		w.everywhere("kept.csv", "kept")

		w.task("own", api.TaskSpec{Document: "sales.qvw"})
		if o := w.run("own"); o.State != "succeeded" {
			t.Fatalf("%+v", o)
		}
		w.everywhere("sales.qvw", "by default")

		w.task("load", api.TaskSpec{Document: "sales.qvw", Writes: []string{"documents/qvd/*", "documents/sales.qvw"}})
		w.task("report", api.TaskSpec{Document: "report", Triggers: []string{"after load"}})
		o := w.run("load")
		if o.State != "succeeded" {
			t.Fatalf("%+v", o)
		}
		want := fmt.Sprint("eu ", o.Fence)
		if got := <-read; got != want {
			t.Errorf("the task after it read %q, want %q", got, want)
		}
		w.everywhere("sales.qvw", "new")
		w.everywhere("qvd/eu.qvd", want)
		versions, err := w.Node(1).API().FileVersions(t.Context(), "documents", "qvd/eu.qvd")
		if err != nil || len(versions.Items) != 1 || versions.Items[0].Run != o.Fence || versions.Items[0].By != "task:load" {
			t.Errorf("%+v, %v", versions, err)
		}

		w.task("fails", api.TaskSpec{Document: "sales.qvw", Attempts: 1, Writes: []string{"documents/*"}})
		if o := w.run("fails"); o.State != "failed" || !strings.Contains(o.Error, "returned status 500") {
			t.Errorf("%+v", o)
		}
		w.task("strays", api.TaskSpec{Document: "sales.qvw"})
		if o := w.run("strays"); o.State != "failed" || o.Attempt != 1 || !strings.Contains(o.Error, "documents/kept.csv, documents/stray.qvd") {
			t.Errorf("%+v", o)
		}
		for path, text := range map[string]string{"sales.qvw": "new", "kept.csv": "kept", "qvd/new.qvd": "", "stray.qvd": ""} {
			w.everywhere(path, text)
		}

		w.task("late", api.TaskSpec{Document: "sales.qvw", Attempts: 1})
		if o := w.run("late"); o.State != "failed" || !strings.Contains(o.Error, "sales.qvw has changed since you read it") {
			t.Errorf("%+v", o)
		}
		w.everywhere("sales.qvw", "somebody's")

		w.withLibrary("static")
		w.task("both", api.TaskSpec{Document: "sales.qvw", Writes: []string{"documents/sales.qvw", "static/*"}})
		if o := w.run("both"); o.State != "succeeded" {
			t.Errorf("%+v", o)
		}
		w.everywhere("sales.qvw", "both")
		w.everywhere("../static/logo.svg", "both")

		w.task("goes on", api.TaskSpec{Document: "sales.qvw", Attempts: 1, Timeout: api.Duration(time.Second)})
		if o := w.run("goes on"); o.State != "failed" {
			t.Errorf("%+v", o)
		}
		w.everywhere("sales.qvw", "both")
		time.Sleep(4 * time.Minute)
		w.everywhere("sales.qvw", "both")
	})
}

// TestReloadOnANodeThatDies kills the node that reloads at some moment: the result is everywhere, or nowhere.
func TestReloadOnANodeThatDies(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		type start struct {
			node  *Node
			fence uint64
		}
		began := make(chan start, 99)
		var dead sync.Map // fences of runs that died with their engine
		w := newWriters(t, 3, func(n *Node, q engine.ReloadRequest) error {
			began <- start{n, q.Fence}
			err := n.write("a.qvw", fmt.Sprint("half ", q.Fence))
			time.Sleep(100 * time.Millisecond)
			if _, is := dead.Load(q.Fence); is {
				return errors.New("killed")
			}
			return errors.Join(err, n.write("a.qvw", fmt.Sprint("run ", q.Fence)), n.write("b.qvd", fmt.Sprint("run ", q.Fence)))
		})
		if _, err := w.Node(1).putFile(t.Context(), "documents", "a.qvw", "old"); err != nil {
			t.Fatal(err)
		}
		w.everywhere("a.qvw", "old")
		w.task("load", api.TaskSpec{Document: "a.qvw", Attempts: 1, Writes: []string{"documents/a.qvw", "documents/b.qvd"}})
		text, there, published := "old", "", 0
		rng := rand.New(rand.NewPCG(1, 1))
		for step := range 6 {
			o, err := w.Up()[0].API().RunTask(t.Context(), "load")
			if err != nil {
				t.Fatal(err)
			}
			w.Net.SetDelay(10 * time.Millisecond)
			var run start
			select {
			case run = <-began:
			case <-time.After(time.Minute):
				is, err := w.Up()[0].API().Occurrence(t.Context(), o.ID)
				t.Fatalf("it has not begun: %+v, %v", is, err)
			}
			time.Sleep(time.Duration(step)*100*time.Millisecond + time.Duration(rng.Int64N(int64(100*time.Millisecond))))
			victim := run.node
			e := w.labs[slices.Index(w.nodes, victim)]
			dead.Store(run.fence, true)
			e.down() // its port goes with the machine
			victim.Crash()
			w.Net.SetDelay(0)
			w.WaitCentral()
			if o = w.ended(o.ID); o.State == "succeeded" {
				text = fmt.Sprint("run ", o.Fence)
				there = text
				published++
			}
			e.up()
			victim.Start()
			victim.WaitReady()
			w.everywhere("a.qvw", text)
			w.everywhere("b.qvd", there)
		}
		t.Logf("%d of 6 runs had published when their nodes died", published)
	})
}
