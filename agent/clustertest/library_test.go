package clustertest

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

// withLibrary creates a library and waits until every node has a replica.
func (c *Cluster) withLibrary(name string) {
	c.T.Helper()
	_, err := c.Node(1).API().PutLibrary(c.T.Context(), name, api.LibrarySpec{})
	testkit.OK(c.T, err)
	c.Eventually(time.Minute, "a copy of the library on each node", func() bool {
		l, err := c.Node(1).API().Library(c.T.Context(), name)
		return err == nil && len(l.Carriers) == len(c.Up()) &&
			!slices.ContainsFunc(l.Carriers, func(c api.Carrier) bool { return !c.Complete })
	})
}

// file returns a file's text in a node's folder, or "" if there is none.
func (n *Node) file(path string) string {
	b, _ := os.ReadFile(filepath.Join(n.Config.Library.Dir, path))
	return string(b)
}

func (n *Node) putFile(ctx context.Context, library, path, text string) (api.Published, error) {
	up, err := n.API().Upload(ctx, library, strings.NewReader(text), int64(len(text)))
	if err != nil {
		return api.Published{}, err
	}
	return n.API().ChangeFiles(ctx, library, []api.FileChange{{Path: path, Content: up.Content, Size: up.Size}}, nil)
}

func TestLibraryChangesReachEveryNodesFolder(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		c.withLibrary("documents")
		everywhere := func(path, text string) {
			t.Helper()
			c.Eventually(5*time.Second, "the same file on each node", func() bool {
				for _, n := range c.Up() {
					if n.file("documents/"+path) != text {
						return false
					}
				}
				return true
			})
		}

		// A new file is on a majority when it is acknowledged, and soon on all nodes.
		first, err := c.Node(2).putFile(t.Context(), "documents", "sales/eu.csv", "one")
		testkit.OK(t, err)
		if len(first.Nodes) < 2 {
			t.Errorf("the file was acknowledged on %v, want at least two nodes", first.Nodes)
		}
		if got := c.Node(2).file("documents/sales/eu.csv"); got != "one" {
			t.Errorf("the node that received the file has %q, want one", got)
		}
		everywhere("sales/eu.csv", "one")

		// A replaced file keeps its previous version.
		_, err = c.Node(3).putFile(t.Context(), "documents", "sales/eu.csv", strings.Repeat("two ", 1<<20))
		testkit.OK(t, err)
		everywhere("sales/eu.csv", strings.Repeat("two ", 1<<20))
		versions, err := c.Node(1).API().FileVersions(t.Context(), "documents", "sales/eu.csv")
		if err != nil || len(versions.Items) != 2 {
			t.Fatalf("FileVersions() = %+v, %v; want two", versions, err)
		}
		body, size, err := c.Node(1).API().OpenFile(t.Context(), "documents", "sales/eu.csv", versions.Items[1].Revision)
		testkit.OK(t, err)
		b, err := io.ReadAll(body)
		body.Close()
		if err != nil || string(b) != "one" || size != 3 {
			t.Errorf("the previous version is %q with %d bytes (%v), want one with 3", b, size, err)
		}

		// One change copies that version and deletes the file.
		changes := []api.FileChange{
			{Path: "copy.csv", From: "sales/eu.csv@" + versions.Items[1].Etag}, {Path: "sales/eu.csv", Delete: true},
		}
		if _, err := c.Node(1).API().ChangeFiles(t.Context(), "documents", changes, nil); err == nil {
			t.Error("copying a version that is named by its ETag succeeded, want an error")
		}
		changes[0].From = "sales/eu.csv@" + strconv.FormatUint(versions.Items[1].Revision, 10)
		c.succeeds(c.Node(1).API().ChangeFiles(t.Context(), "documents", changes, nil))
		everywhere("copy.csv", "one")
		everywhere("sales/eu.csv", "")
	})
}

func TestReturningNodeCatchesUpWithoutRevivingDeletedFiles(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		c.withLibrary("documents")
		put := func(path, text string) {
			t.Helper()
			_, err := c.Node(1).putFile(t.Context(), "documents", path, text)
			testkit.OK(t, err)
		}
		put("stays", "a")
		put("goes", "b")
		c.Eventually(time.Minute, "both on n3", func() bool { return c.Node(3).file("documents/goes") == "b" })

		// While n3 is down, files change, and the record of a deletion is cleaned up.
		c.Node(3).Crash()
		_, err := c.Node(1).API().ChangeFiles(t.Context(), "documents", []api.FileChange{{Path: "goes", Delete: true}}, nil)
		testkit.OK(t, err)
		put("new", "c")
		put("stays", "d")
		time.Sleep(3 * time.Minute)
		_, err = c.Node(1).API().CleanLibrary(t.Context(), "documents", api.CleanSpec{Older: api.Duration(time.Minute)})
		testkit.OK(t, err)
		c.Node(3).Start()
		c.Node(3).WaitReady()
		c.Eventually(time.Minute, "what n3 missed", func() bool {
			n := c.Node(3)
			return n.file("documents/stays") == "d" && n.file("documents/new") == "c" && n.file("documents/goes") == ""
		})
		if n := c.Node(1); n.file("documents/goes") != "" {
			t.Error("the deleted file is back on n1, want it gone")
		}
	})
}

func TestUnmountedLibraryFolderIsNeitherFilledNorPublished(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		c.withLibrary("documents")
		_, err := c.Node(1).putFile(t.Context(), "documents", "a", "a")
		testkit.OK(t, err)
		n := c.Node(2)
		c.Eventually(time.Minute, "the file on n2", func() bool { return n.file("documents/a") == "a" })
		dir := filepath.Join(n.Config.Library.Dir, "documents")
		n.Stop()
		testkit.OK(t, os.Rename(dir, dir+".unmounted"))
		n.Start()
		n.WaitReady()
		c.Eventually(time.Minute, "a warning", func() bool {
			l, err := n.API().FileFolder(t.Context(), "documents")
			return err == nil && strings.Contains(l.Problem, "mounted")
		})
		if n.file("documents/a") != "" || c.Node(1).file("documents/a") != "a" {
			t.Error("the empty folder was filled, or its files were deleted on n1; want neither")
		}
		// Retry, because the agent may recreate the empty folder between the two calls.
		c.Eventually(time.Minute, "the disk in its place", func() bool {
			return os.RemoveAll(dir) == nil && os.Rename(dir+".unmounted", dir) == nil
		})
		_, err = c.Node(1).putFile(t.Context(), "documents", "a", "b")
		testkit.OK(t, err)
		c.Eventually(time.Minute, "the new version on n2", func() bool { return n.file("documents/a") == "b" })
	})
}

func TestBuiltInEngineSeesLibraryChangesAtOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3, func(n *Node) { n.Config.Engine.Documents = "library:documents" })
		c.withLibrary("documents")
		asks := func(n *Node) string {
			t.Helper()
			resp, err := c.Browser().Get(n.Door() + "/doc/people/api/query")
			testkit.OK(t, err)
			defer resp.Body.Close()
			b, err := io.ReadAll(resp.Body)
			testkit.OK(t, err)
			var is struct{ Rows int }
			if err := json.Unmarshal(b, &is); err != nil {
				t.Fatalf("parse the response %s: %v", b, err)
			}
			return fmt.Sprint(resp.StatusCode, " ", is.Rows)
		}
		shows := func(what, want string) {
			t.Helper()
			c.Eventually(time.Second, what+" at every door", func() bool {
				for _, n := range c.Up() {
					for range 3 { // new users, who may come to any engine
						if asks(n) != want {
							return false
						}
					}
				}
				return true
			})
		}
		change := func(ch api.FileChange) {
			t.Helper()
			_, err := c.Node(3).API().ChangeFiles(t.Context(), "documents", []api.FileChange{ch}, nil)
			testkit.OK(t, err)
		}
		shows("no document", "404 0")
		first, err := c.Node(1).putFile(t.Context(), "documents", "people.csv", "name\nAda\n")
		testkit.OK(t, err)
		shows("a new document", "200 1")
		if _, err := c.Node(2).putFile(t.Context(), "documents", "people.csv", "name\nAda\nBob"); err != nil {
			t.Fatal(err)
		}
		shows("its new version", "200 2")
		change(api.FileChange{Path: "people.csv", Delete: true})
		shows("its end", "404 0")
		change(api.FileChange{Path: "people.csv", From: fmt.Sprintf("people.csv@%d", first.At)})
		shows("its first version", "200 1")
		c.Node(1).Crash()
		shows("the document without the node that took it", "200 1")
	})
}

// TestEnginesAreNotifiedOfChangedFiles checks that an engine is notified of changes in its local folder, whichever node received them.
func TestEnginesAreNotifiedOfChangedFiles(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		calls := make(chan string, 10)
		c := New(t, 2, func(n *Node) {
			n.Config.Engines, n.Unhealthy = []string{"builtin", "app=http://127.0.0.1:3838"}, []string{"app"}
		})
		ln, err := c.Node(2).Host.Listen(t.Context(), "tcp", "127.0.0.1:3838")
		testkit.OK(t, err)
		app := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if b, _ := io.ReadAll(r.Body); r.URL.Path == "/.well-known/usher/changed" {
				calls <- string(b)
			}
		})}
		go func() { _ = app.Serve(ln) }()
		defer app.Close()
		c.withLibrary("documents")
		_, err = c.Node(1).putFile(t.Context(), "documents", "eu/a.csv", "x")
		testkit.OK(t, err)
		want := fmt.Sprintf(`{"library":"documents","folder":%q,"paths":["eu/a.csv"]}`,
			filepath.Join(c.Node(2).Config.Library.Dir, "documents"))
		select {
		case got := <-calls:
			if got != want {
				t.Errorf("the engine was notified of %s, want %s", got, want)
			}
		case <-time.After(time.Minute):
			t.Error("the engine was not notified within a minute")
		}
	})
}

// TestNodeThatStopsReplicatingKeepsItsFiles checks that the cluster notices when a node stops replicating a library, even if it was
// offline, and that the files are kept.
func TestNodeThatStopsReplicatingKeepsItsFiles(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		c.withLibrary("documents")
		_, err := c.Node(1).putFile(t.Context(), "documents", "a", "a")
		testkit.OK(t, err)
		c.Eventually(time.Minute, "the file on each node", func() bool {
			return c.Node(2).file("documents/a") == "a" && c.Node(3).file("documents/a") == "a"
		})
		c.Node(3).Stop()
		nowhere := api.LibrarySpec{Tags: []string{"none"}}
		c.succeeds(c.Node(1).API().PutLibrary(t.Context(), "documents", nowhere, api.OnlyCopies(api.FilesAbandon)))
		c.Node(3).Start()
		c.Node(3).WaitReady()
		c.Eventually(time.Minute, "a library without copies", func() bool {
			l, err := c.Node(1).API().Library(t.Context(), "documents")
			return err == nil && len(l.Carriers) == 0
		})
		for _, n := range c.Up() {
			if n.file("documents/a") != "a" {
				t.Errorf("the file is gone from %s, want it kept", n.Name)
			}
		}
	})
}

func TestReplicaOnADeadNodeIsNotComplete(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		c.withLibrary("documents")
		c.Node(3).Crash()
		time.Sleep(time.Minute)
		l, err := c.Node(1).API().Library(t.Context(), "documents")
		testkit.OK(t, err)
		if dead := l.Carriers[2]; dead.Complete || !dead.Down || dead.Problem == "" || l.Whole != 2 || l.Down != 1 {
			t.Errorf("Library = %+v, want two complete replicas and one that is down", l)
		}
	})
}
