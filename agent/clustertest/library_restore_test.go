package clustertest

import (
	"bytes"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/cluster/setup"
)

// The backup is restored on new machines, which get the old machines' folders one after the other. Files that were published after
// the backup are published again, the newest copy wins, and changes made since the restore stay.
func TestRestoredLibraryRepublishesNewerFiles(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		c.withLibrary("documents")
		change := func(n *Node, path, text string) {
			t.Helper()
			var err error
			if text == "" {
				_, err = n.API().ChangeFiles(t.Context(), "documents", []api.FileChange{{Path: path, Delete: true}}, nil)
			} else {
				_, err = n.putFile(t.Context(), "documents", path, text)
			}
			if err != nil {
				t.Fatalf("change %s: %v", path, err)
			}
		}
		has := func(n *Node, want map[string]string) {
			t.Helper()
			c.Eventually(time.Minute, "right folder on "+n.Name, func() bool { return maps.Equal(n.folder(), want) })
		}

		// Files change after the backup. n3 misses the last change, and then all machines are lost.
		first := c.Node(1)
		for _, path := range []string{"same", "changed", "deleted", "people"} {
			change(first, path, "1")
		}
		var backup bytes.Buffer
		testkit.OK(t, first.API().Snapshot(t.Context(), &backup))
		change(first, "changed", "2")
		change(first, "deleted", "")
		change(first, "new", "2")
		change(first, "people", "2")
		change(first, "cleaned", "2")
		has(c.Node(3), map[string]string{"same": "1", "changed": "2", "new": "2", "people": "2", "cleaned": "2"})
		c.Node(3).Crash()
		change(first, "changed", "3")
		has(c.Node(2), map[string]string{"same": "1", "changed": "3", "new": "2", "people": "2", "cleaned": "2"})
		for _, n := range c.Up() {
			n.Crash()
		}

		// The restored node has the folder of n3, and publishes its files again.
		with := func(old *Node) *Node {
			n := c.Add()
			n.Config.Library.Dir = old.Config.Library.Dir
			return n
		}
		m := with(c.Node(3))
		r, err := setup.Restore(t.Context(), m.Config, setup.RestoreOptions{From: &backup, Key: c.Recovery, By: "root", Now: time.Now})
		testkit.OK(t, err)
		m.Start()
		m.WaitReady()
		has(m, map[string]string{"same": "1", "changed": "2", "new": "2", "people": "2", "cleaned": "2"})
		c.Eventually(time.Minute, "versions in the restored state", func() bool {
			all, err := m.API().Files(t.Context(), "documents")
			return err == nil && len(all.Items) == 5
		})

		// Users change and delete files in the new cluster.
		change(m, "people", "4")
		change(m, "cleaned", "")
		time.Sleep(2 * time.Minute)
		_, err = m.API().CleanLibrary(t.Context(), "documents", api.CleanSpec{Older: api.Duration(time.Minute)})
		testkit.OK(t, err)

		// A node with the newest folder joins. Its newer file wins, but its copies of the files that users changed are set aside.
		join := func(n *Node) {
			t.Helper()
			n.Config.Cluster.Join = []string{m.Host.IP() + ":14747"}
			_, err := setup.Join(t.Context(), n.Config, setup.JoinOptions{Token: r.JoinToken, Network: n.Host})
			testkit.OK(t, err)
			n.Start()
			n.WaitReady()
		}
		late := with(c.Node(1))
		join(late)
		want := map[string]string{"same": "1", "changed": "3", "new": "2", "people": "4"}
		has(late, want)
		has(m, want)
		folder, err := late.API().FileFolder(t.Context(), "documents")
		testkit.OK(t, err)
		aside := map[string]string{}
		for _, a := range folder.Aside {
			b, err := os.ReadFile(late.documents() + "/" + a.Kept)
			testkit.OK(t, err)
			aside[a.Path] = string(b)
		}
		if !maps.Equal(aside, map[string]string{"people": "2", "cleaned": "2"}) {
			t.Errorf("the files set aside are %v, want version 2 of people and cleaned", aside)
		}
	})
}

// TestUploadRepairsLibraryRestoredWithoutFiles restores only the state. The library must report the missing contents, and uploading
// them must repair it.
func TestUploadRepairsLibraryRestoredWithoutFiles(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		c.withLibrary("documents")
		for path, text := range map[string]string{"a": "first", "b": "second"} {
			_, err := c.Node(1).putFile(t.Context(), "documents", path, text)
			testkit.OK(t, err)
		}
		var backup bytes.Buffer
		testkit.OK(t, c.Node(1).API().Snapshot(t.Context(), &backup))
		c.Node(1).Crash()
		m := c.Add()
		r, err := setup.Restore(t.Context(), m.Config, setup.RestoreOptions{From: &backup, Key: c.Recovery, By: "root", Now: time.Now})
		if err != nil || len(r.Libraries) != 1 || r.Libraries[0] != (setup.Library{Name: "documents", Files: 2, Bytes: 11}) {
			t.Fatalf("Restore found the libraries %+v, %v; want documents with 2 files and 11 bytes", r.Libraries, err)
		}
		m.Start()
		m.WaitReady()
		missing := func(want ...string) func() bool {
			return func() bool {
				l, err := m.API().MissingFiles(t.Context(), "documents")
				var got []string
				for _, f := range l.Items {
					got = append(got, f.Path)
				}
				return err == nil && slices.Equal(got, want)
			}
		}
		c.Eventually(time.Minute, "both files missing", missing("a", "b"))
		_, err = m.API().Upload(t.Context(), "documents", strings.NewReader("second"), -1)
		testkit.OK(t, err)
		c.Eventually(time.Second, "one file missing", missing("a"))
		c.Eventually(2*time.Minute, "the other in its place", func() bool {
			return maps.Equal(m.folder(), map[string]string{"b": "second"})
		})
	})
}

// TestRejoiningFolderSuppliesFilesAfterRecovery recovers from a survivor whose state lacks the latest publications. A lost node that
// rejoins with its folder supplies them.
func TestRejoiningFolderSuppliesFilesAfterRecovery(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		c.withLibrary("documents")
		put := func(n *Node, path, text string) {
			t.Helper()
			if _, err := n.putFile(t.Context(), "documents", path, text); err != nil {
				t.Fatalf("put %s: %v", path, err)
			}
		}
		survivor := c.Node(3)
		put(survivor, "changed", "1")
		c.Eventually(time.Minute, "file on each node", func() bool { return c.Node(1).file("documents/changed") == "1" })

		// The survivor misses two publications.
		c.Net.Isolate(survivor.Host)
		c.WaitCentral(survivor)
		time.Sleep(10 * time.Second)
		put(c.Node(1), "changed", "2")
		put(c.Node(1), "new", "2")

		// The others are lost, and the survivor is recovered.
		c.Node(1).Crash()
		c.Node(2).Crash()
		survivor.Crash()
		yes := func(setup.Recovery) error { return nil }
		_, err := setup.Recover(t.Context(), survivor.Config, setup.RecoverOptions{Network: survivor.Host, By: "root", Confirm: yes})
		testkit.OK(t, err)
		survivor.Start()
		survivor.WaitReady()
		c.Eventually(time.Minute, "copy that takes files", func() bool {
			_, err := survivor.putFile(t.Context(), "documents", "since", "3")
			return err == nil
		})

		// A new node joins with a lost node's folder.
		token, err := survivor.API().CreateJoinToken(t.Context(), api.JoinTokenSpec{})
		testkit.OK(t, err)
		n := c.Add()
		n.Config.Library.Dir = c.Node(1).Config.Library.Dir
		n.Config.Cluster.Join = []string{survivor.Host.IP() + ":14747"}
		_, err = setup.Join(t.Context(), n.Config, setup.JoinOptions{Token: token.Token, Network: n.Host})
		testkit.OK(t, err)
		n.Start()
		n.WaitReady()
		want := map[string]string{"changed": "2", "new": "2", "since": "3"}
		c.Eventually(time.Minute, "all files on both", func() bool {
			return maps.Equal(n.folder(), want) && maps.Equal(survivor.folder(), want)
		})
	})
}

// Each restore uses revisions that the folder has already seen in the history before it.
func TestFolderFollowsEachOfSeveralRestores(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		c.withLibrary("documents")
		n, want := c.Node(1), map[string]string{}
		put := func(path, text string) {
			t.Helper()
			want[path] = text
			c.Eventually(time.Minute, "upload of "+path, func() bool {
				_, err := n.putFile(t.Context(), "documents", path, text)
				return err == nil
			})
			c.Eventually(time.Minute, "all files after "+path, func() bool {
				all, err := n.API().Files(t.Context(), "documents")
				return err == nil && len(all.Items) == len(want) && maps.Equal(n.folder(), want)
			})
		}
		put("a", "first")
		var backup bytes.Buffer
		testkit.OK(t, n.API().Snapshot(t.Context(), &backup))
		n.Crash()
		yes := func(setup.Recovery) error { return nil }
		_, err := setup.Recover(t.Context(), n.Config, setup.RecoverOptions{Network: n.Host, By: "root", Confirm: yes})
		testkit.OK(t, err)
		for i, history := range []string{"recovered", "restored", "again"} {
			if i > 0 {
				dir := n.Config.Library.Dir
				n = c.Add()
				n.Config.Library.Dir = dir
				from := bytes.NewReader(backup.Bytes())
				_, err := setup.Restore(t.Context(), n.Config, setup.RestoreOptions{From: from, Key: c.Recovery, By: "root", Now: time.Now})
				testkit.OK(t, err)
			}
			n.Start()
			n.WaitReady()
			put(history, "new")
			for _, text := range []string{"1", "2", "3"} {
				put("a", history+text)
			}
			n.Crash()
		}
	})
}
