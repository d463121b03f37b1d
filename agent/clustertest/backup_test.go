package clustertest

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/library/archive"
)

func TestScheduledBackupsAreIncrementalAndPruned(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, dir := t.Context(), t.TempDir()
		c := New(t, 1, func(n *Node) { n.Config.SnapshotDir = dir })
		n := c.Node(1)
		set(t, n, "snapshot.interval", "1m")
		set(t, n, "snapshot.keep", "2")
		set(t, n, "snapshot.libraries", "doc*,empty")
		for _, name := range []string{"documents", "empty", "excluded"} {
			c.withLibrary(name)
		}
		for _, name := range []string{"same", "rots", "changes"} {
			c.succeeds(n.putFile(ctx, "documents", name, name))
		}
		root, id := filepath.Join(dir, "libraries", "documents"), n.ID().Short()
		foreign, crashed := filepath.Join(root, "another-19990101T000000Z"), filepath.Join(root, id+"-19990101T000000Z.part")
		upgrade := filepath.Join(dir, "before-upgrade-"+id+"-19990101T000000Z.usher-snapshot")
		testkit.OK(t, errors.Join(os.MkdirAll(foreign, 0o700), os.MkdirAll(crashed+"/incoming", 0o700), os.WriteFile(upgrade, nil, 0o600)))
		stat := func(name string) os.FileInfo { info, _ := os.Stat(name); return info }
		expect := func(name string, want ...string) []string {
			t.Helper()
			var got []string
			all, _ := filepath.Glob(filepath.Join(root, id+"-*", "files", name))
			for _, path := range all {
				b, _ := os.ReadFile(path)
				got = append(got, string(b))
			}
			if !slices.Equal(got, want) {
				t.Fatalf("the backups of %s hold %q, want %q", name, got, want)
			}
			return all
		}
		status := func(overdue bool, libraries ...string) {
			t.Helper()
			w, err1 := n.API().Warnings(ctx)
			l, err2 := n.API().SavedSnapshots(ctx)
			testkit.OK(t, errors.Join(err1, err2))
			warns := slices.ContainsFunc(w.Items, func(w api.Warning) bool { return w.Code == api.WarnBackupOverdue })
			if warns != overdue || len(l.Items) != 3 || l.Items[0].Libraries != strings.Join(libraries, ",") {
				t.Errorf("warnings %+v, snapshots %+v; want overdue %v, and three snapshots whose first has the libraries %q",
					w.Items, l.Items, overdue, libraries)
			}
		}

		// The second backup links the unchanged file, and copies the changed one and the one that has rotted in the first backup.
		time.Sleep(90 * time.Second)
		rots := expect("rots", "rots")[0]
		at := stat(rots).ModTime()
		testkit.OK(t, errors.Join(os.WriteFile(rots, []byte("ROTS"), 0o600), os.Chtimes(rots, at, at)))
		c.succeeds(n.putFile(ctx, "documents", "changes", "changed"))
		time.Sleep(time.Minute)
		expect("rots", "ROTS", "rots")
		expect("changes", "changes", "changed")
		if same := expect("same", "same", "same"); !os.SameFile(stat(same[0]), stat(same[1])) {
			t.Error("an unchanged file was copied, want a hard link to the previous backup")
		}
		status(false, "documents", "empty")

		// A library that cannot be saved keeps its backups, and stops neither snapshots nor other libraries.
		c.succeeds(n.putFile(ctx, "documents", "new", "new"))
		folder := n.documents()
		testkit.OK(t, os.Rename(folder, folder+".unmounted"))
		time.Sleep(11 * time.Minute)
		expect("changes", "changes", "changed")
		status(true, "empty")
		// Lowering snapshot.keep must prune old backups even while new ones fail.
		set(t, n, "snapshot.keep", "1")
		time.Sleep(time.Minute)
		expect("changes", "changed")
		set(t, n, "snapshot.keep", "2")
		testkit.OK(t, errors.Join(os.RemoveAll(folder), os.Rename(folder+".unmounted", folder)))
		time.Sleep(time.Minute)
		expect("changes", "changed", "changed")
		status(false, "documents", "empty")
		if stat(foreign) == nil || stat(crashed) != nil {
			t.Error("another node's backup was deleted, or an unfinished one was kept; want the opposite")
		}
	})
}

func TestGapsInOneLibrarysBackupHideNoneInTheNext(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, func(n *Node) { n.Config.SnapshotDir = t.TempDir() })
		n := c.Node(1)
		set(t, n, "snapshot.interval", "2m")
		for i, library := range []string{"first", "second"} {
			c.withLibrary(library)
			c.succeeds(n.putFile(t.Context(), library, "lost", library))
			testkit.OK(t, os.Remove(filepath.Join(n.Config.Library.Dir, library, "lost")))
			time.Sleep(5 * time.Minute)

			w, err := n.API().Warnings(t.Context())
			isOwn := func(w api.Warning) bool { return w.ID == "notice/n1/backup+gaps+"+library }
			if want := i > 0; slices.ContainsFunc(w.Items, isOwn) != want {
				t.Errorf("the warnings are %+v, %v; want a separate one for the library %s: %t", w.Items, err, library, want)
			}
		}

		c.succeeds(n.putFile(t.Context(), "first", "lost", "written again"))
		time.Sleep(5 * time.Minute)
		all := warningsOf(n)
		if all["notice/n1/backup+gaps+first"].ID != "" || all["notice/n1/backup+gaps+second"].ID == "" {
			t.Errorf("after the first library's repair, the warnings are %+v, want only the second's own to stay", all)
		}

		c.succeeds(n.putFile(t.Context(), "second", "lost", "written again"))
		time.Sleep(5 * time.Minute)
		if got := gapNoticesOf(n); len(got) > 0 {
			t.Errorf("after the repair of both libraries, the notices about gaps are %v, want none", got)
		}
	})
}

func TestNoticesOfGapsEndWithTheBackups(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, func(n *Node) { n.Config.SnapshotDir = t.TempDir() })
		n := c.Node(1)
		for _, library := range []string{"first", "second"} {
			c.withLibrary(library)
			c.succeeds(n.putFile(t.Context(), library, "lost", library))
			testkit.OK(t, os.Remove(filepath.Join(n.Config.Library.Dir, library, "lost")))
		}

		for _, step := range []struct {
			key, value string
			notices    int // the common one, and one for each library
		}{
			{"snapshot.interval", "2m", 3},
			{"snapshot.interval", "0s", 0},
			{"snapshot.interval", "2m", 3},
			{"cluster.hold", "true", 0},
			{"cluster.hold", "false", 3},
			{"snapshot.libraries", "none", 0},
		} {
			set(t, n, step.key, step.value)
			time.Sleep(12 * time.Minute) // a node looks for gaps every ten minutes

			if got := gapNoticesOf(n); len(got) != step.notices {
				t.Errorf("with %s %s, the notices about gaps are %v, want %d", step.key, step.value, got, step.notices)
			}
		}
	})
}

// gapNoticesOf returns the IDs of a node's notices about gaps in its backups.
func gapNoticesOf(n *Node) (ids []string) {
	for id := range warningsOf(n) {
		if strings.HasPrefix(id, "notice/"+n.Name+"/backup+gaps") {
			ids = append(ids, id)
		}
	}
	return ids
}

func TestLostFileDoesNotStopTheBackupOfOthers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, dir := t.Context(), t.TempDir()
		c := New(t, 1, func(n *Node) { n.Config.SnapshotDir = dir })
		n := c.Node(1)
		set(t, n, "snapshot.interval", "2m")
		set(t, n, "snapshot.keep", "1")
		c.withLibrary("documents")
		c.succeeds(n.putFile(ctx, "documents", "changed", "old"))
		expect := func(after time.Duration, warns bool, want string) {
			t.Helper()
			time.Sleep(after)
			dirs, _ := filepath.Glob(filepath.Join(dir, "libraries", "documents", "*Z"))
			a, err := archive.Open(dirs[len(dirs)-1])
			testkit.OK(t, err)
			var got []string
			for _, f := range a.Files {
				b, _ := os.ReadFile(a.Name(f))
				got = append(got, f.Path+"="+string(b))
			}
			if slices.Sort(got); fmt.Sprint(got, a.Missing) != want {
				t.Errorf("the backup's files and gaps are %v %v, want %s", got, a.Missing, want)
			}
			w, err := n.API().Warnings(ctx)
			if slices.ContainsFunc(w.Items, func(w api.Warning) bool { return strings.Contains(w.Text, "backup lacks") }) != warns {
				t.Errorf("warnings %+v (%v), want one about the gaps: %v", w.Items, err, warns)
			}
		}
		expect(90*time.Second, false, "[changed=old] []")
		for _, name := range []string{"changed", "lost", "other"} {
			c.succeeds(n.putFile(ctx, "documents", name, name))
		}
		testkit.OK(t, errors.Join(os.Remove(filepath.Join(n.documents(), "changed")), os.Remove(filepath.Join(n.documents(), "lost"))))
		expect(5*time.Minute, true, "[changed=old other=other] [changed lost]") // Two backups later, the old version is still there.

		set(t, n, "snapshot.interval", "24h")
		c.succeeds(n.putFile(ctx, "documents", "changed", "new"))
		c.succeeds(n.putFile(ctx, "documents", "lost", "found"))
		expect(11*time.Minute, false, "[changed=new lost=found other=other] []")
	})
}

func TestNodeThatHasNotReplayedItsLogWritesNoSnapshot(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3, func(n *Node) { n.Config.SnapshotDir = t.TempDir() })
		set(t, c.Node(1), "snapshot.interval", "1m")
		time.Sleep(3 * time.Minute)
		for _, n := range c.Up() {
			n.Stop()
		}

		n := c.Node(2)
		n.Start()
		time.Sleep(10 * time.Second)
		var file strings.Builder
		p, _ := errors.AsType[*api.Problem](n.API().Snapshot(t.Context(), &file, api.Stale()))
		if p == nil || file.Len() > 0 {
			t.Fatalf("the node has written a snapshot of %d bytes", file.Len())
		}
		expectText(t, "the refusal", p.Detail+p.Next, "only a part of the state", ".usher-snapshot")
	})
}

func TestNamesThatNoHostOrDocumentCanHaveAreRefused(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		client, ctx := New(t, 1).Node(1).API(), t.Context()

		_, err := client.UpdateNode(ctx, "n1", api.NodeUpdate{PublicName: new("bi example/")})
		expectText(t, "a public name with a space", err, "not a host name")
		_, err = client.AssignSeat(ctx, api.SeatSpec{User: "ada", Document: "a\x1b[2J"})
		expectText(t, "a seat for an escape", err, "control character")
		_, err = client.AssignSeats(ctx, api.SeatHolders{Users: slices.Repeat([]string{strings.Repeat("a", 40)}, 36_000), Document: "a\nb"})
		expectText(t, "a long list for a line break", err, "control character")
	})
}
