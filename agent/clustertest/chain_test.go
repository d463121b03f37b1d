package clustertest

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/engine"
)

// makeWritable puts the library documents into the mode "folder".
func (w *reloadCluster) makeWritable(quota int64) {
	w.T.Helper()
	if _, err := w.Node(1).API().PutLibrary(w.T.Context(), "documents", api.LibrarySpec{Mode: "folder", Quota: quota}); err != nil {
		w.T.Fatal(err)
	}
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
				return errors.Join(n.write("small", fmt.Sprint(q.Fence)), n.write("what?", "x"))
			}
			return n.write(q.Task+".qvd", strings.Repeat("x", 200))
		})
		w.makeWritable(100)
		for _, name := range []string{"load", "alone", "unrelated"} {
			w.task(name, api.TaskSpec{Document: name, Attempts: 1})
		}
		w.task("report", api.TaskSpec{Document: "report", Triggers: []string{"after load", "after unrelated"}})
		o := w.run("load")
		if o.State != "failed" || !strings.Contains(o.Error, `"load.qvd" is not published`) || !strings.Contains(o.Error, "quota") {
			t.Errorf("a run whose file exceeds the quota: %s, %q; want a failure that names the file and the quota", o.State, o.Error)
		}
		if o := w.run("alone"); o.State != "succeeded" || reports.Load() != 0 {
			t.Errorf("the same without dependents: %s, %q, and %d reports; want a success and none", o.State, o.Error, reports.Load())
		}
		if o := w.run("unrelated"); o.State != "succeeded" || !strings.Contains(o.Output, `"what?" is not published`) {
			t.Errorf("a later run that writes an invalid name: %s, %q, output %q; want a success that names it", o.State, o.Error, o.Output)
		}
		w.Eventually(time.Minute, "the report", func() bool { return reports.Load() == 1 })
	})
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
