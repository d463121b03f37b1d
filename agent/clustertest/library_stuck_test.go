package clustertest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestStuckNodeGetsUsersOnlyAsALastResortAndNoTaskThatNeedsItsFiles(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := &reloadCluster{Cluster: New(t, 2)}
		w.withLibrary("documents")
		stuck, current, ctx := w.Node(1), w.Node(2), t.Context()
		set(t, current, "door.show_node", "true")
		// A file is in the way of the directory sales, and it cannot be set aside.
		aside := filepath.Join(stuck.Config.Library.Dir, "documents", ".usher", "aside")
		testkit.OK(t, errors.Join(os.Remove(aside), os.WriteFile(aside, nil, 0o600), stuck.write("sales", "in the way")))
		_, err := current.putFile(ctx, "documents", "sales/eu", "new")
		testkit.OK(t, err)
		time.Sleep(10 * time.Second)
		w.Settle()
		warnings, err := current.API().Warnings(ctx)
		if err != nil || !slices.ContainsFunc(warnings.Items, func(w api.Warning) bool { return w.Code == api.WarnLibraryBehind }) {
			t.Errorf("the warnings are %v, %v; want library_behind", warnings.Items, err)
		}
		opensOn := func(want *Node) {
			t.Helper()
			for range 8 {
				if _, node, _ := ask(t, w.Cluster, stuck, "", "/doc/people"); node != want.Name {
					t.Fatalf("a session opened on %q, want %s", node, want.Name)
				}
			}
		}
		opensOn(current)
		w.task("unrelated", api.TaskSpec{Document: "people", Attempts: 1})
		w.task("reader", api.TaskSpec{Document: "sales/eu", Attempts: 1})
		if o := w.run("unrelated"); o.Node.Name != current.Name {
			t.Errorf("a task ran on %s, want the node with current files", o.Node.Name)
		}

		_, err = current.API().Drain(ctx, current.Name, api.StateChange{})
		testkit.OK(t, err)
		w.Settle()
		opensOn(stuck)
		if o := w.run("unrelated"); o.Node.Name != stuck.Name {
			t.Errorf("without another node, an unrelated task ran on %q, want the stuck node", o.Node.Name)
		}
		o, err := current.API().RunTask(ctx, "reader")
		testkit.OK(t, err)
		time.Sleep(20 * time.Second)
		if o, err = current.API().Occurrence(ctx, o.ID); err != nil || o.State != "pending" {
			t.Errorf("the task that needs the missing file is %s, %v; want it pending", o.State, err)
		}
		testkit.OK(t, errors.Join(os.Remove(aside), os.Mkdir(aside, 0o700)))
		if o = w.awaitEnd(o.ID); o.Node.Name != stuck.Name {
			t.Errorf("after the repair, the task ran on %q, want %s", o.Node.Name, stuck.Name)
		}
	})
}

func TestCloneGetsNoRunsUntilItsFolderIsDeleted(t *testing.T) {
	t.Parallel()
	for name, hasEngine := range map[string]bool{"it has an engine": true, "it has only a configured folder": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				work := func(context.Context, string) error { return nil }
				w := &reloadCluster{Cluster: New(t, 1, func(n *Node) { offerPrograms(n, work, "report") })}
				w.withLibrary("documents")
				original := w.Node(1)
				original.Machine.Store(&agent.Machine{Cores: 6, CPUPermille: 600, MemFreeBytes: 8 << 30, MemTotalBytes: 16 << 30})
				w.task("report", api.TaskSpec{Program: "report", Writes: []string{"none"}})

				clone := w.Add()
				testkit.OK(t, os.CopyFS(clone.documents(), os.DirFS(original.documents())))
				if !hasEngine {
					clone.Config.Engines = nil
					clone.Config.Library.Folders = []string{"documents=" + clone.documents()}
				}
				w.JoinNode(clone)
				time.Sleep(time.Minute)

				if o := w.run("report"); o.Node.Name != original.Name {
					t.Errorf("the task ran on %s, want the node whose folder is not refused", o.Node.Name)
				}
				if all := fmt.Sprint(warningsOf(clone)); !strings.Contains(all, "is a clone and the folder is its own copy, delete the folder") {
					t.Errorf("the warnings are %s, want one to name the cure", all)
				}

				w.succeeds(original.API().Drain(t.Context(), original.Name, api.StateChange{}))
				if o := w.run("report"); o.Node.Name != clone.Name {
					t.Errorf("without another node, the task ran on %s, want the clone", o.Node.Name)
				}
				w.succeeds(original.API().Activate(t.Context(), original.Name, api.StateChange{}))

				testkit.OK(t, os.RemoveAll(clone.documents()))
				time.Sleep(time.Minute)
				if o := w.run("report"); o.Node.Name != clone.Name {
					t.Errorf("after the cure, the task ran on %s, want the idle clone", o.Node.Name)
				}
			})
		})
	}
}

// offerPrograms gives a node programs that run in fake time.
func offerPrograms(n *Node, work func(ctx context.Context, name string) error, names ...string) {
	n.RunProgram = work
	for _, name := range names {
		n.Config.Programs = append(n.Config.Programs, name+"=/bin/true")
	}
}
