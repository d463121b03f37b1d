package clustertest

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine"
)

// makeWritable puts the library documents into the mode "folder".
func (w *reloadCluster) makeWritable(quota int64) {
	w.T.Helper()
	_, err := w.Node(1).API().PutLibrary(w.T.Context(), "documents", api.LibrarySpec{Mode: "folder", Quota: quota})
	testkit.OK(w.T, err)
	w.Settle()
}

func TestTaskChainReadsFilesOfEarlierTasks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var round atomic.Int64
		read := make(chan string, 99)
		w := newReloadCluster(t, 3, func(n *Node, q engine.ReloadRequest) error {
			if q.Task == "report" {
				read <- n.file("documents/orders") + n.file("documents/people") + n.file("documents/model")
				return nil
			}
			text := strings.Repeat(q.Task[:1], int(round.Load()))
			if q.Task == "model" {
				text = strings.ToUpper(n.file("documents/orders"))
			}
			return n.write(q.Task, text)
		})
		w.makeWritable(0)
		w.task("orders", api.TaskSpec{Document: "a"})
		w.task("people", api.TaskSpec{Document: "b"})
		w.task("model", api.TaskSpec{Document: "c", Triggers: []string{"after orders"}})
		w.task("report", api.TaskSpec{Document: "d", Triggers: []string{"all-of model people within 1h"}, Spread: "at-once"})
		for _, want := range []string{"opO", "ooppOO", "ooopppOOO"} {
			round.Add(1)
			w.run("people")
			w.run("orders")
			for range 3 {
				if got := <-read; got != want {
					t.Errorf("the end of the chain read %q, want %q", got, want)
				}
			}
			time.Sleep(5 * time.Second)
		}
	})
}

func TestChainAfterADirectTaskFindsItsInboxEmpty(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		read := make(chan string, 9)
		w := newReloadCluster(t, 2, func(n *Node, q engine.ReloadRequest) error {
			if q.Task == "report" {
				read <- n.file("documents/in/0") + n.file("documents/ledger")
				return nil
			}
			return errors.Join(n.write("ledger", "booked"), os.RemoveAll(filepath.Join(n.Config.Library.Dir, "documents", "in")))
		})
		w.makeWritable(0)
		for i := range 25 {
			testkit.OK(t, w.Node(1).write(fmt.Sprint("in/", i), "order"))
		}
		w.awaitFile("in/24", "order")

		w.task("import", api.TaskSpec{Document: "a", Writes: []string{"direct"}})
		w.task("report", api.TaskSpec{Document: "b", Triggers: []string{"after import"}, Spread: "at-once"})
		if o := w.run("import"); o.State != "succeeded" || !strings.Contains(o.Output, "usher file restore documents/in --at") {
			t.Fatalf("the run has %s with %q, %q; want a success that says how to restore the files", o.State, o.Error, o.Output)
		}
		for range 2 {
			if got := <-read; got != "booked" {
				t.Errorf("the dependent task read %q, want only the ledger", got)
			}
		}
	})
}

func TestTaskChainStopsAtUnpublishedFile(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var reports atomic.Int64
		w := newReloadCluster(t, 2, func(n *Node, q engine.ReloadRequest) error {
			switch q.Task {
			case "report":
				reports.Add(1)
				return nil
			case "unrelated":
				return n.write("small", fmt.Sprint(q.Fence))
			case "invalid":
				return n.write(strings.Repeat("?", 90), "x") // It is too long to be escaped.
			}
			return n.write(q.Task+".qvd", strings.Repeat("x", 200))
		})
		w.makeWritable(100)
		for _, name := range []string{"load", "alone", "unrelated"} {
			w.task(name, api.TaskSpec{Document: name, Attempts: 1})
		}
		w.task("invalid", api.TaskSpec{Document: "invalid"})
		w.task("report", api.TaskSpec{Document: "report", Triggers: []string{"after load", "after invalid", "after unrelated"}})
		o := w.run("load")
		if o.State != "failed" || !strings.Contains(o.Error, `"load.qvd" is not published`) || !strings.Contains(o.Error, "quota") {
			t.Errorf("a run whose file exceeds the quota: %s, %q; want a failure that names the file and the quota", o.State, o.Error)
		}
		if o := w.run("alone"); o.State != "failed" || !strings.Contains(o.Output, `"alone.qvd" is not published`) {
			t.Errorf("the same without dependents: %s, output %q; want a failure whose output names the file", o.State, o.Output)
		}
		if o := w.run("invalid"); o.State != "failed" || o.Attempt != 1 || !strings.Contains(o.Output, `???" is not published`) {
			t.Errorf("a run that writes an invalid name: %s in attempt %d, output %q; want one failure that names it", o.State, o.Attempt, o.Output)
		}
		if o := w.run("unrelated"); o.State != "succeeded" {
			t.Errorf("a later run that writes another file: %s, %q; want a success", o.State, o.Error)
		}
		w.Eventually(time.Minute, "the report", func() bool { return reports.Load() == 1 })
	})
}

func TestStoredOutputNamesFilesThatAreNotPublished(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newReloadCluster(t, 1, func(n *Node, _ engine.ReloadRequest) error { return n.write("undeclared.csv", "x") })
		w.task("load", api.TaskSpec{Document: "elsewhere", Attempts: 1})
		o := w.run("load")
		out, err := w.Node(1).API().Output(t.Context(), o.ID, 0, 0)
		if err != nil || !strings.Contains(out.Text, "usher: ") || !strings.Contains(out.Text, "undeclared.csv") {
			t.Errorf("the output of a run that has %s = %q, %v; want a note that names the file", o.State, out.Text, err)
		}
	})
}

func TestChainWaitsForHeldBackDeletionsAndSaysSo(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		firstFails bool
		wait       time.Duration
		attempt    int
	}{
		"the first attempt":       {false, time.Minute, 1},
		"a retry after the limit": {false, 9 * time.Minute, 2},
		"a retry after a failure": {true, 3 * time.Minute, 2},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				var reports, loads atomic.Int64
				w := newReloadCluster(t, 1, func(n *Node, q engine.ReloadRequest) error {
					if q.Task == "report" {
						reports.Add(1)
						return nil
					}
					err := os.RemoveAll(filepath.Join(n.Config.Library.Dir, "documents", "parts"))
					if loads.Add(1) == 1 && test.firstFails {
						return errors.New("failed halfway")
					}
					return errors.Join(err, n.write("parts/all", "new"))
				})
				w.makeWritable(0)
				client := w.Node(1).API()
				for i := range 25 {
					testkit.OK(t, w.Node(1).write(fmt.Sprint("parts/", i), "old"))
				}
				time.Sleep(20 * time.Second)
				w.task("load", api.TaskSpec{Document: "a", Attempts: 2})
				w.task("report", api.TaskSpec{Document: "b", Triggers: []string{"after load"}})
				o, err := client.RunTask(t.Context(), "load")
				testkit.OK(t, err)
				time.Sleep(test.wait)

				o, err = client.Occurrence(t.Context(), o.ID)
				if err != nil || o.State != "started" || o.Attempt != test.attempt || reports.Load() != 0 {
					t.Fatalf("attempt %d is %s (%v), with %d reports; want attempt %d waiting, and none", o.Attempt, o.State, err, reports.Load(),
						test.attempt)
				}
				warnings, err := client.Warnings(t.Context())
				testkit.OK(t, err)
				texts := map[string]string{"the warning": fmt.Sprint(warnings.Items)}
				if test.attempt > 1 && !test.firstFails {
					texts["the failed attempt"] = o.History[0].Error
				}
				for what, text := range texts {
					if !strings.Contains(text, "library confirm") {
						t.Errorf("%s says %q, want library confirm", what, text)
					}
				}

				testkit.OK(t, client.ConfirmFolder(t.Context(), "documents", api.ConfirmSpec{}))
				w.Eventually(time.Minute, "the report", func() bool { return reports.Load() == 1 })
			})
		})
	}
}

func TestReloadsAvoidEnginesWithoutCredentials(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSenseCluster(t)
		for i, dir := range []string{"", t.TempDir()} { // no certificates, and unreadable ones
			n := s.Node(i + 1)
			n.Stop()
			n.Config.Engine.Qlik.Certificates = dir
			n.Start()
			s.Settle()
		}
		time.Sleep(10 * time.Second)
		w := &reloadCluster{Cluster: s.Cluster}
		w.task("all", api.TaskSpec{Document: "app", Engine: "sense", Attempts: 1, Spread: "at-once"})
		w.run("all")
		time.Sleep(time.Minute)
		runs, err := s.Node(3).API().TaskOccurrences(t.Context(), "all")
		if err != nil || len(runs.Items) != 1 || runs.Items[0].State != "succeeded" || runs.Items[0].Node.Name != s.Node(3).Name {
			t.Errorf("a reload on every eligible engine: %+v, %v; want one success, on the node with certificates", runs.Items, err)
		}
	})
}

func TestUploadSaysWhichNodeHoldsItBackForARun(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		working := make(chan *Node, 1)
		w := newReloadCluster(t, 2, func(n *Node, _ engine.ReloadRequest) error {
			err := n.write("rates/usd", "of the run")
			working <- n
			time.Sleep(30 * time.Second)
			return err
		})
		w.task("load", api.TaskSpec{Document: "a", Writes: []string{"documents/rates/*"}, Attempts: 1})
		o, err := w.Node(1).API().RunTask(t.Context(), "load")
		testkit.OK(t, err)
		busy := <-working
		for _, n := range w.Up() {
			if out, err := n.putFile(t.Context(), "documents", "rates/eur", n.Name); err != nil || len(out.Held) > 0 {
				t.Errorf("an upload of a file that the run has not changed = %+v, %v; want it held nowhere", out, err)
			}
			w.awaitFile("rates/eur", n.Name)
			out, err := n.putFile(t.Context(), "documents", "rates/usd", n.Name)
			testkit.OK(t, err)
			all, err := n.API().HeldFiles(t.Context(), "documents")
			want := []api.HeldFile{{Node: api.Ref{ID: busy.Agent.ID(), Name: busy.Name}, Path: "rates/usd", Task: "load", Revision: out.At}}
			if err != nil || !slices.Equal(out.Held, want) || !slices.Equal(all.Items, want) {
				t.Errorf("on %s, the upload reports %+v and the list is %+v, %v; want %+v", n.Name, out.Held, all.Items, err, want)
			}
		}
		if o = w.awaitEnd(o.ID); !strings.Contains(o.Output, "undone") {
			t.Errorf("the run is %s with the output %q, want the place of its file", o.State, o.Output)
		}
	})
}
