package clustertest

import (
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/engine"
)

// These tests run the same jobs as tasks and in one plain directory, and compare the files. Package library has such a test for
// failures and crashes. The cases here need whole agents.

// importer books the files of an inbox in a ledger.
type importer struct {
	*reloadCluster
	plain   string
	archive bool // it moves the files to a directory whose name has a colon, instead of deleting them

	haltAfter atomic.Int64 // if it is positive, the next attempt books that many files, reports its node, and waits for resume
	halted    chan *Node
	resume    chan struct{}
}

func newImporter(t *testing.T) *importer {
	m := &importer{plain: t.TempDir(), halted: make(chan *Node, 1), resume: make(chan struct{})}
	m.reloadCluster = newReloadCluster(t, 3, func(n *Node, _ engine.ReloadRequest) error {
		limit := int(m.haltAfter.Swap(0))
		err := m.book(n.documents(), limit)
		if limit > 0 {
			m.halted <- n
			<-m.resume
		}
		return err
	})
	m.makeWritable(0)
	m.task("import", api.TaskSpec{Document: "a", Writes: []string{"direct"}})
	return m
}

// book is the job. A limit of 0 means all files.
func (m *importer) book(dir string, limit int) error {
	var err error
	inbox, _ := filepath.Glob(filepath.Join(dir, "in", "*.csv"))
	if limit > 0 {
		inbox = inbox[:limit]
	}

	for _, name := range inbox {
		err = errors.Join(err, appendTo(filepath.Join(dir, "out", "ledger"), filepath.Base(name)+"\n"))
		if m.archive {
			err = errors.Join(err, moveIfThere(dir, "in/"+filepath.Base(name), "done/10:30/"+filepath.Base(name)))
		} else {
			err = errors.Join(err, os.Remove(name))
		}
	}
	return err
}

func appendTo(name, text string) error {
	old, _ := os.ReadFile(name) // It may not exist yet.
	return errors.Join(os.MkdirAll(filepath.Dir(name), 0o750), os.WriteFile(name, append(old, text...), 0o600))
}

// deliver fills the inbox, and lets the job empty that of the plain directory.
func (m *importer) deliver(round, files int) {
	for i := range files {
		name := fmt.Sprintf("in/%d-%02d.csv", round, i)
		testkit.OK(m.T, errors.Join(m.Node(1).write(name, name), appendTo(filepath.Join(m.plain, name), name)))
	}
	testkit.OK(m.T, m.book(m.plain, 0))
	time.Sleep(10 * time.Second)
}

// wantSameFiles compares the folders of nodes with a plain directory.
func wantSameFiles(t *testing.T, plain string, nodes ...*Node) {
	t.Helper()
	texts := func(dir string) map[string]string {
		out := map[string]string{}
		testkit.OK(t, fs.WalkDir(os.DirFS(dir), ".", func(name string, d fs.DirEntry, err error) error {
			if name == ".usher" {
				return fs.SkipDir
			}
			if err != nil || d.IsDir() {
				return err
			}
			text, err := os.ReadFile(filepath.Join(dir, name))
			out[name] = string(text)
			return err
		}))
		return out
	}

	time.Sleep(time.Minute)
	for _, n := range nodes {
		if d := cmp.Diff(texts(plain), texts(n.documents())); d != "" {
			t.Fatalf("the files differ (-plain +%s):\n%s", n.Name, d)
		}
	}
}

func (m *importer) runOnly(n *Node) {
	m.T.Helper()
	for _, other := range m.Up() {
		if other == n {
			other.tagForEdge("here")
		} else {
			other.tagForEdge()
		}
	}
	m.task("import", api.TaskSpec{Document: "a", Writes: []string{"direct"}, Tag: "here"})
	m.Settle()
}

// interrupt begins a run that halts after some files, and returns its node and its ID.
func (m *importer) interrupt(files int) (*Node, string) {
	m.haltAfter.Store(int64(files))
	o, err := m.Node(1).API().RunTask(m.T.Context(), "import")
	testkit.OK(m.T, err)
	return <-m.halted, o.ID
}

func (m *importer) mustSucceed(o api.Occurrence) {
	m.T.Helper()
	if o.State != "succeeded" {
		m.T.Fatalf("the run has %s with %q, %q; want a success", o.State, o.Error, o.Output)
	}
}

func TestImporterBooksEachDeliveryOnceAsInOneDirectory(t *testing.T) {
	t.Parallel()
	const archives = "it archives under names that are escaped"
	for name, round := range map[string]func(m *importer, halfway int){
		"it is canceled, and run again at once on another node": func(m *importer, halfway int) {
			m.runOnly(m.Node(2))
			_, id := m.interrupt(halfway)
			m.succeeds(m.Node(1).API().CancelOccurrence(m.T.Context(), id, "a test"))
			m.awaitEnd(id)
			m.resume <- struct{}{}

			m.runOnly(m.Node(3))
			m.mustSucceed(m.run("import"))
		},
		"its agent stops while a request holds the door": func(m *importer, halfway int) {
			// The stop begins after 11 seconds. The importer books its files 5 seconds before the door gives up, which is too late for deletions.
			for _, e := range m.engines {
				e.reloadTime.Store(int64(e.node.Config.Stop.Timeout + 6*time.Second))
			}
			m.haltAfter.Store(int64(halfway))
			o, err := m.Node(1).API().RunTask(m.T.Context(), "import")
			testkit.OK(m.T, err)
			time.Sleep(10 * time.Second)
			o, err = m.Node(1).API().Occurrence(m.T.Context(), o.ID)
			testkit.OK(m.T, err)

			n := m.named(o.Node.Name)
			var request sync.WaitGroup
			request.Go(func() { holdDoor(m.Cluster, n) })
			time.Sleep(time.Second)
			began := time.Now()
			n.Stop()
			if took := time.Since(began); took < n.Config.Stop.Timeout {
				m.T.Errorf("the agent has stopped after %s, want the request to hold its door for %s", took, n.Config.Stop.Timeout)
			}
			request.Wait()
			<-m.halted
			m.resume <- struct{}{}

			m.mustSucceed(m.awaitEnd(o.ID))
			n.Start()
			m.Settle()
		},
		archives: func(m *importer, _ int) {
			for _, n := range m.Up() {
				m.runOnly(n)
				m.mustSucceed(m.run("import"))
			}
		},
	} {
		for seed := range uint64(testtier.Size(1, 5)) {
			t.Run(fmt.Sprint(name, "/", seed), func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					m := newImporter(t)
					m.archive = name == archives
					rng := rand.New(rand.NewPCG(seed, 3))
					for i, files := range []int{16, 25 + rng.IntN(30)} {
						m.deliver(i, files)
						round(m, 1+rng.IntN(files))
						wantSameFiles(t, m.plain, m.Up()...)
					}
				})
			})
		}
	}
}

func (c *Cluster) named(name string) *Node {
	for _, n := range c.nodes {
		if n.Name == name {
			return n
		}
	}
	c.T.Fatalf("there is no node %q", name)
	return nil
}

// holdDoor keeps a request in progress at a node's door until that closes the connection.
func holdDoor(c *Cluster, n *Node) {
	if res, err := c.Browser().Get(n.Door() + "/slow?ms=25000"); err == nil {
		res.Body.Close()
	}
}

func TestImporterRunsWhereItsLibraryIs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		plain := t.TempDir()
		var attempts atomic.Int64
		w := newReloadCluster(t, 3, func(n *Node, _ engine.ReloadRequest) error {
			// Two failures let each run try three nodes.
			attempt := attempts.Add(1)
			name := fmt.Sprint("in/", attempt)
			err := errors.Join(n.write(name, name), appendTo(filepath.Join(plain, name), name))
			if attempt%3 != 0 {
				return errors.New("the source is down")
			}
			return err
		})
		w.Node(2).tagForEdge("feed")
		w.Node(3).tagForEdge("feed")
		w.succeeds(w.Node(1).API().PutLibrary(t.Context(), "documents", api.LibrarySpec{Mode: "folder", Tags: []string{"feed"}}))
		time.Sleep(time.Minute)

		w.task("fetch", api.TaskSpec{Document: "a", Writes: []string{"direct"}})
		w.run("fetch")
		wantSameFiles(t, plain, w.Node(2), w.Node(3))
	})
}

func TestConcurrentExportsEndAsInOneDirectory(t *testing.T) {
	t.Parallel()
	for _, temporary := range []string{"out/%s.csv.tmp", "out/%s.part"} {
		t.Run(temporary, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				// Task a fails once and then succeeds, all while b is writing.
				rows := map[string]int{"a": 3, "b": 200}
				export := func(dir, task string, rows int) error {
					name := filepath.Join(dir, fmt.Sprintf(temporary, task))
					_ = os.Remove(name) // Only a failed attempt has left one.
					for i := range rows {
						testkit.OK(t, appendTo(name, fmt.Sprintln(task, i)))
						time.Sleep(time.Second)
					}
					return os.Rename(name, filepath.Join(dir, "out", task+".csv"))
				}

				var hasFailed atomic.Bool
				w := newReloadCluster(t, 1, func(n *Node, q engine.ReloadRequest) error {
					if q.Task == "a" && !hasFailed.Swap(true) {
						time.Sleep(2 * time.Second)
						return errors.Join(n.write(fmt.Sprintf(temporary, "a"), "half\n"), errors.New("the source is down"))
					}
					return export(n.documents(), q.Task, rows[q.Task])
				})

				plain := t.TempDir()
				for task, rows := range rows {
					testkit.OK(t, export(plain, task, rows))
					w.task(task, api.TaskSpec{Document: task, Writes: []string{"documents/out/" + task + ".csv"}})
				}

				b, err := w.Node(1).API().RunTask(t.Context(), "b")
				testkit.OK(t, err)
				time.Sleep(5 * time.Second)
				a := w.run("a")
				b = w.awaitEnd(b.ID)
				if a.State != "succeeded" || a.Attempt != 2 || b.State != "succeeded" || b.Attempt != 1 || !a.Ended.Before(b.Ended) {
					t.Errorf("a has %s in attempt %d, and b %s in attempt %d; want a's second attempt to succeed during b's first",
						a.State, a.Attempt, b.State, b.Attempt)
				}
				wantSameFiles(t, plain, w.Node(1))
			})
		})
	}
}
