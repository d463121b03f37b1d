package library

import (
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// beginProgramOf begins a run of a program under a revision of its own.
func (m *machine) beginProgramOf(task string, cfg RunConfig) *Run {
	m.c.t.Helper()
	cfg.Task = task
	cfg.Program = true
	cfg.Fence = m.c.mustApply(&fsm.PutLibrary{Name: "claims", Copies: 1, Least: 1}).Revision

	run, err := m.BeginRun(m.c.t.Context(), cfg)
	testkit.OK(m.c.t, err)
	return run
}

func (m *machine) beginDirect() *Run {
	return m.beginProgramOf("import", RunConfig{Direct: true, SaysDirect: true})
}

// numbered returns pairs of a path and a text for n files in a directory.
func numbered(dir string, n int) (pairs []string) {
	for i := range n {
		pairs = append(pairs, fmt.Sprint(dir, "/", i), fmt.Sprint(dir, i))
	}
	return pairs
}

// published counts the library's files in a directory.
func (c *cluster) published(dir string) (n int) {
	for row := range c.View().FilesBelow(c.library().ID(), dir+"/", "") {
		if _, there := row.Present(); there && !folder.IsDirEntry(row.Path) {
			n++
		}
	}
	return n
}

func wantText(t *testing.T, what, got string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(got, part) {
			t.Errorf("%s is %q, want it to contain %q", what, got, part)
		}
	}
}

func TestNothingIsHeldBackOrTakenBackForADirectRun(t *testing.T) {
	withSharedFolders(t, []string{"in/a", "order", "in/b", "another"}, func(t *testing.T, a, b *machine) {
		run := a.beginDirect()
		a.write("out/first", "booked")
		sleepAndSettle(3 * time.Second)
		b.wantFiles("out/first", "booked")

		a.unlink("in/a")
		_, err := a.endProgram(run, false, true)
		testkit.OK(t, err)
		if n := a.c.published("in"); n != 1 || a.file("out/first") != "booked" {
			t.Errorf("after a failure, the inbox has %d files and the result is %q; want 1, and the result kept", n, a.file("out/first"))
		}
	})
}

func TestDirectRunFailsOnlyForFilesThatItsDependentsWouldLack(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for name, test := range map[string]struct {
		change  func(a, b *machine)
		path    string
		blocks  bool
		earlier bool // the change precedes the run
	}{
		"an invalid name":         {change: func(a, _ *machine) { saveAsPerson(a.c.t, a.dir, unfitName, "x") }, path: unfitName, blocks: true},
		"an earlier invalid name": {change: func(a, _ *machine) { a.write(unfitName, "x") }, path: unfitName, earlier: true},
		"a refused file":          {change: func(a, _ *machine) { a.write("big", strings.Repeat("x", 200)) }, path: "big", blocks: true},
		"a journal":               {change: func(a, _ *machine) { a.write("a.db", "x"); a.write("a.db-journal", "y") }, path: "a.db", blocks: true},
		"a link":                  {change: func(a, _ *machine) { testkit.OK(a.c.t, os.Symlink("f", a.at("link"))) }, path: "link"},
		"an open file":            {change: func(a, _ *machine) { a.openForWriting("open") }, path: "open"},
		"a conflict":              {change: func(a, b *machine) { a.write("f", ""); b.change("f", "theirs") }, path: "f"},
	} {
		for _, hasDependents := range []bool{false, true} {
			t.Run(fmt.Sprint(name, "/", hasDependents), func(t *testing.T) {
				withSharedFolders(t, []string{"f", "old", "in/a", "order", "in/b", "another"}, func(t *testing.T, a, b *machine) {
					a.c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 1, Quota: 100})
					if test.earlier {
						test.change(a, b)
					}
					run := a.beginDirect()
					if !test.earlier {
						test.change(a, b)
					}
					a.unlink("in/a")

					began := time.Now()
					output, err := a.endProgram(run, true, hasDependents)
					if fails := test.blocks && hasDependents; (err != nil) != fails || isRetried(err) {
						t.Errorf("the run ends with %v; want a failure: %t, and no retry", err, fails)
					}
					if took := time.Since(began); a.c.published("in") != 1 || took > 20*time.Second {
						t.Errorf("the run ends after %s with %d files in the inbox, want its deletion published in 20s", took, a.c.published("in"))
					}
					wantText(t, "the output", output, fmt.Sprintf("%q", test.path))

					sleepAndSettle(overdueOpen + overdue)
					a.wantReport(fmt.Sprintf("%q", test.path))
				})
			})
		}
	}
}

func TestFileThatIsSavedAfterTheWorkFailsNoDirectRun(t *testing.T) {
	withSharedFolders(t, nil, func(t *testing.T, a, _ *machine) {
		a.c.mustApply(&fsm.PutLibrary{Name: "second", Mode: fsm.ModeFolder, Copies: 2, Least: 1})
		sleepAndSettle(3 * time.Second)
		inBoth := func(change func(dir string)) {
			change(a.dir)
			change(filepath.Join(a.dir, "..", "second"))
		}
		inBoth(func(dir string) { saveAsPerson(t, dir, "in/order", "text") })
		inBoth(func(dir string) { saveAsPerson(t, dir, "in/other", "text") })
		sleepAndSettle(3 * time.Second)

		// An open file keeps its inode number. If a new file got that number, it would count as the deleted file under a new name.
		inBoth(func(dir string) {
			f, err := os.Open(filepath.Join(dir, "in/order"))
			testkit.OK(t, err)
			t.Cleanup(func() { testkit.OK(t, f.Close()) })
		})

		// The run waits for the deletion in whichever folder comes first.
		run := a.beginDirect()
		inBoth(func(dir string) { testkit.OK(t, os.Remove(filepath.Join(dir, "in/order"))) })
		time.AfterFunc(stableDeleted/2, func() { inBoth(func(dir string) { saveAsPerson(t, dir, "notes/"+unfitName, "text") }) })
		_, err := a.endProgram(run, true, true)
		testkit.OK(t, err)
	})
}

// slowPublications delays the commands that publish what a watcher has found.
type slowPublications struct{ *cluster }

func (s slowPublications) Apply(ctx context.Context, p fsm.Proposal) (fsm.Result, error) {
	if _, ok := p.Command.(*fsm.PublishFound); ok {
		time.Sleep(5 * time.Second)
	}
	return s.cluster.Apply(ctx, p)
}

func TestRunWaitsForTheDeletionOfAFileThatItConsumedDuringItsPublication(t *testing.T) {
	withSharedFolders(t, []string{"in/b", "another"}, func(t *testing.T, a, _ *machine) {
		a.stop()
		a.start(slowPublications{a.c})
		sleepAndSettle(time.Minute)

		run := a.beginDirect()
		a.write("in/a", "order")
		sleepAndSettle(2 * time.Second)
		a.unlink("in/a")
		_, err := a.endProgram(run, true, true)
		testkit.OK(t, err)

		row := a.c.View().File(a.c.library().ID(), "in/a")
		if is, _ := row.Present(); row == nil || !is.Deleted {
			t.Errorf("at the end of the run, the library has %+v, want the file's deletion", is)
		}
	})
}

func TestDeletionsDuringAProgramNeedNoConfirmation(t *testing.T) {
	for _, direct := range []bool{false, true} {
		for _, crashes := range []bool{false, true} {
			t.Run(fmt.Sprintf("direct=%t,crashes=%t", direct, crashes), func(t *testing.T) {
				withSharedFolders(t, numbered("in box", 25), func(t *testing.T, a, _ *machine) {
					run := a.beginProgramOf("import", RunConfig{Direct: true, SaysDirect: direct})
					testkit.OK(t, os.RemoveAll(a.at("in box")))

					var output string
					if crashes {
						a.stop()
						a.start(a.c)
					} else {
						var err error
						output, err = a.endProgram(run, true, true)
						testkit.OK(t, err)
					}
					sleepAndSettle(time.Minute)

					if n := a.c.published("in box"); n != 0 {
						t.Errorf("the library still has %d files, want none", n)
					}
					const command = "usher file restore 'documents/in box' --at 2000-01-01T"
					wantText(t, "the output", output+strings.Join(a.changes.notes, "\n"), "25 files", command,
						"reset their whole folder", "usher file list --deleted documents", "usher file restore documents/PATH@REVISION")
					if warns := strings.Contains(a.reported(), command); warns == direct {
						t.Errorf("the node reports %q, want the command only for an undeclared program", a.reported())
					}
					if left, _ := filepath.Glob(a.at(".usher/runs/*")); len(left) > 0 {
						t.Errorf("the records %q are left, want none", left)
					}
				})
			})
		}
	}
}

func TestDeletionsOutsideAProgramStillNeedConfirmation(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for _, when := range []string{"before", "before, and it crashes", "after", "during a reload"} {
		t.Run(when, func(t *testing.T) {
			withSharedFolders(t, append(numbered("set", 25), "in/a", "order"), func(t *testing.T, a, _ *machine) {
				remove := func() { testkit.OK(t, os.RemoveAll(a.at("set"))) }
				if strings.HasPrefix(when, "before") {
					remove()
				}

				switch when {
				case "during a reload":
					run, err := a.beginRun(RunConfig{})
					testkit.OK(t, err)
					remove()
					run.Close(false)
				case "before, and it crashes":
					a.beginDirect()
					a.stop()
					a.start(a.c)
				default:
					run := a.beginDirect()
					a.unlink("in/a")
					began := time.Now()
					if _, err := a.endProgram(run, true, true); err != nil || time.Since(began) > 20*time.Second || a.c.published("in") != 0 {
						t.Errorf("the run ends with %v after %s, want it to wait only for its own deletion", err, time.Since(began))
					}
				}

				if when == "after" {
					remove()
				}
				sleepAndSettle(time.Minute)
				if n := a.c.published("set"); n != 25 {
					t.Errorf("the library has %d of the files, want all 25", n)
				}
				a.wantReport("library confirm")
			})
		})
	}
}

func TestFolderThatIsReplacedDuringAProgramIsNotPublishedAsEmpty(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for name, replace := range map[string]func(dir string) error{
		"unmounted": func(dir string) error { return os.Rename(dir, dir+".away") },
		"overwritten by another tree": func(dir string) error {
			os.RemoveAll(filepath.Join(dir, fsm.OwnFolder))
			os.RemoveAll(filepath.Join(dir, "set"))
			return os.WriteFile(filepath.Join(dir, "other"), []byte("x"), 0o600)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withSharedFolders(t, numbered("set", 25), func(t *testing.T, a, _ *machine) {
				defer a.beginDirect().Close(false)
				testkit.OK(t, replace(a.dir))
				testkit.OK(t, os.MkdirAll(a.dir, 0o700))
				sleepAndSettle(2 * time.Minute)
				if n := a.c.published("set"); n != 25 {
					t.Errorf("the library has %d of the files, want all 25", n)
				}
			})
		})
	}
}

func TestRunWaitsForInputThatItsNodeIsStillFetching(t *testing.T) {
	for name, test := range map[string]struct {
		path        string
		cut, atMost time.Duration // how long the node cannot download, and the run may wait
		want        string
		warns       bool
	}{
		"it arrives": {"rates", 15 * time.Second, 25 * time.Second, "new", false},
		"it is lost": {"rates", time.Hour, 35 * time.Second, "", true},
		"a log":      {"app.log", time.Hour, time.Second, "", false},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 2)
				a, b := c.machine(1), c.machine(2)
				a.start(c)
				c.awaitReplicas(1)
				a.change(test.path, "new")

				var connected atomic.Bool
				defer time.AfterFunc(test.cut, func() { connected.Store(true) }).Stop()
				b.dialed = func(_ peer.ID, conn net.Conn) net.Conn {
					if !connected.Load() {
						conn.Close()
					}
					return conn
				}
				b.start(c)
				c.awaitReplicas(2)

				began := time.Now()
				run := b.beginProgramOf("report", RunConfig{})
				if took := time.Since(began); b.file(test.path) != test.want || took > test.atMost {
					t.Errorf("the run begins with %q after %s, want %q within %s", b.file(test.path), took, test.want, test.atMost)
				}

				output, err := b.endProgram(run, true, false)
				testkit.OK(t, err)
				sleepAndSettle(overdue)
				if test.path == "rates" {
					wantText(t, "the output", output, "after a wait of", `"rates" is not installed yet`)
				}
				says := strings.Contains(output, `"rates" is out of date`)
				if says != test.warns || strings.Contains(b.reported(), api.WarnLibraryOldInput) != test.warns {
					t.Errorf("the output is %q and the report %q; want both to name the file: %t", output, b.reported(), test.warns)
				}

				began = time.Now()
				b.beginProgramOf("report", RunConfig{}).Close(false)
				if took := time.Since(began); took > time.Second {
					t.Errorf("the next run waits %s, want no wait", took)
				}
			})
		})
	}
}

// The files are those that SQLite leaves while a reader's session keeps it from emptying the write-ahead log.
func TestReadersSessionDoesNotFailAJobThatWritesToTheLog(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	read := func(name string) string {
		b, err := os.ReadFile(filepath.Join("folder", "testdata", "wal", name))
		testkit.OK(t, err)
		return string(b)
	}
	database, log := read("a.db"), read("little.wal")
	commits := strings.Split(strings.TrimSpace(read("commits.txt")), "\n")

	for name, test := range map[string]struct {
		mode string
		cfg  RunConfig
	}{
		"declared":               {fsm.ModePublish, RunConfig{Writes: []string{"documents/a.db"}}},
		"declared, and writable": {fsm.ModeFolder, RunConfig{Writes: []string{"documents/a.db"}}},
		"direct":                 {fsm.ModeFolder, RunConfig{Direct: true}},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c, all := sharedCluster(t, 2)
				a, b := all[0], all[1]
				c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: test.mode, Copies: 2, Least: 1})
				b.change("a.db", database)
				sleepAndSettle(time.Minute)

				// The second job finds the log of the first, unless that has been merged into the file.
				for _, commit := range []string{commits[1], commits[len(commits)-1]} {
					var end int
					var want string
					fmt.Sscan(commit, &end, &want)

					run := a.beginProgramOf("job", test.cfg)
					if a.file("a.db") != database {
						a.write("a.db", database)
					}
					a.write("a.db-wal", log[:end])
					output, err := a.endProgram(run, true, true)
					sleepAndSettle(overdueOpen + overdue)

					if got := fmt.Sprintf("%x", sha256.Sum256([]byte(b.file("a.db")))); err != nil || got != want {
						t.Fatalf("the run ends with %q, %v, and the other node has %s; want a success and %s", output, err, got, want)
					}
					a.wantReport("")
				}
			})
		})
	}
}

func TestKilledChildMattersForADeclaredFileButNotForALog(t *testing.T) {
	withOutputLibrary(t, func(t *testing.T, a, _ *machine) {
		run := a.beginProgram("documents/out/*")
		defer run.Close(false)
		dir, err := filepath.EvalSymlinks(a.dir)
		testkit.OK(t, err)

		for path, want := range map[string]bool{"out/export.csv": true, "out/job.log": false, "other.csv": false} {
			if got := run.NeedsComplete(filepath.Join(dir, path)); got != want {
				t.Errorf("NeedsComplete(%s) = %t, want %t", path, got, want)
			}
		}
	})
}

func TestDirectRunWaitsForAnUploadThatHidesItsDeletion(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for name, test := range map[string]struct {
		open, atMost time.Duration
		published    bool
	}{
		"it ends":       {22 * time.Second, 40 * time.Second, true},
		"it never ends": {time.Hour, chainTimeout + time.Minute, false},
	} {
		t.Run(name, func(t *testing.T) {
			withSharedFolders(t, []string{"in/q", "booked", "in/b", "another"}, func(t *testing.T, a, _ *machine) {
				run := a.beginDirect()
				a.unlink("in/q")

				ctx, cancel := context.WithTimeout(t.Context(), test.open)
				var upload sync.WaitGroup
				upload.Go(func() {
					time.Sleep(4 * time.Second)
					f := a.openForWriting("in/q")
					defer f.Close()
					for ctx.Err() == nil {
						f.WriteString("next")
						time.Sleep(time.Second)
					}
				})
				defer upload.Wait()
				defer cancel()

				began := time.Now()
				output, err := a.endProgram(run, true, true)
				testkit.OK(t, err)

				is, _ := a.c.View().File(a.c.library().ID(), "in/q").Present()
				published := is.Content != sum("booked")
				took := time.Since(began)
				if published != test.published || took > test.atMost || strings.Contains(output, "in/q") == published {
					t.Errorf("the run ends after %s with %q, and the booked file is replaced: %t; want %+v", took, output, published, test)
				}
			})
		})
	}
}

func TestDirectRunNamesAStoppedReplicaAndStartsNoDependent(t *testing.T) {
	for _, restarts := range []bool{false, true} {
		t.Run(fmt.Sprint("restarts=", restarts), func(t *testing.T) {
			withSharedFolders(t, []string{"in/a", "order"}, func(t *testing.T, a, _ *machine) {
				testkit.OK(t, os.Rename(a.dir, a.dir+".old"))
				testkit.OK(t, os.Mkdir(a.dir, 0o700))
				if restarts {
					a.stop()
					a.start(a.c)
				}
				sleepAndSettle(time.Minute)

				for _, hasDependents := range []bool{false, true} {
					run := a.beginDirect()
					if run == nil {
						t.Fatal("the run ignores the library, want it to report the replica")
					}

					output, err := a.endProgram(run, true, hasDependents)
					wantText(t, "the output", output, "library documents: the replica on this node was stopped")
					if (err != nil) != hasDependents {
						t.Errorf("the run ends with %v, want a failure: %t", err, hasDependents)
					}
				}
			})
		})
	}
}

func TestOutputOfAProgramDoesNotOutweighDeletionsThatWait(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for _, direct := range []bool{false, true} {
		t.Run(fmt.Sprint("direct=", direct), func(t *testing.T) {
			withSharedFolders(t, append(numbered("set", 40), numbered("rest", 10)...), func(t *testing.T, a, _ *machine) {
				a.move("set/0", "../inode")
				testkit.OK(t, os.RemoveAll(a.at("set")))
				sleepAndSettle(time.Minute)

				run := a.beginProgramOf("export", RunConfig{Direct: true, SaysDirect: direct})
				testkit.OK(t, os.Mkdir(a.at("out"), 0o700))
				a.move("../inode", "out/10") // The file system may give a new file the inode of a deleted one.
				for pair := range slices.Chunk(numbered("out", 50), 2) {
					a.write(pair[0], pair[1])
				}
				_, err := a.endProgram(run, true, true)
				testkit.OK(t, err)

				sleepAndSettle(time.Minute)
				if set, out := a.c.published("set"), a.c.published("out"); set != 40 || out != 50 {
					t.Fatalf("the library has %d of the deleted files and %d of the output, want 40 and 50", set, out)
				}

				r, err := a.replicaOf(a.c.library().ID())
				testkit.OK(t, err)
				r.resolveMassDeletion(false)
				sleepAndSettle(time.Minute)
				if n := a.c.published("set"); n != 0 {
					t.Errorf("after the confirmation, the library has %d of the files, want none", n)
				}
			})
		})
	}
}

func TestDeletionsThatWaitHoldBackOnlyTheirOwnDirectoryDuringADirectRun(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for _, pause := range []time.Duration{time.Second, time.Minute} {
		t.Run(pause.String(), func(t *testing.T) {
			withSharedFolders(t, append(numbered("in/old", 25), "in/a", "order", "in/done/all", "1"), func(t *testing.T, a, b *machine) {
				testkit.OK(t, os.RemoveAll(a.at("in/old")))
				sleepAndSettle(pause)

				run := a.beginDirect()
				a.write("in/done/all", "1 order")
				a.unlink("in/a")
				began := time.Now()
				output, err := a.endProgram(run, true, true)
				if took := time.Since(began); err != nil || took > 20*time.Second {
					t.Errorf("the run ends after %s with %q, %v; want a success within 20s", took, output, err)
				}

				// This file may replace the deleted ones.
				defer a.beginDirect().Close(false)
				a.write("in/old/new", "part")
				sleepAndSettle(time.Minute)
				b.wantFiles("in/done/all", "1 order")
				if n := a.c.published("in/old"); n != 25 || b.file("in/a") != "" {
					t.Errorf("the library has %d files of the set and the input %q, want the 25 old files and no input", n, b.file("in/a"))
				}
			})
		})
	}
}

func TestDirectRunNamesADirectoryWithoutItsEntry(t *testing.T) {
	withSharedFolders(t, nil, func(t *testing.T, a, _ *machine) {
		run := a.beginDirect()
		testkit.OK(t, os.Mkdir(a.at(unfitName), 0o700))
		output, err := a.endProgram(run, true, false)
		testkit.OK(t, err)
		wantText(t, "the output", output, fmt.Sprintf("%q is not published: %[1]q cannot", unfitName+"/"))
	})
}

func TestDirectProgramFailsIfItsResultsStayOnItsNode(t *testing.T) {
	for name, test := range map[string]struct {
		change func(a *machine)
		names  string // empty if the run succeeds
	}{
		"a published file": {func(a *machine) { a.write("orders", "old, new") }, `"orders"`},
		"a deletion":       {func(a *machine) { a.unlink("orders") }, `"orders"`},
		"a new file":       {func(a *machine) { a.write("new", "x") }, `"new"`},
		"an open file":     {func(a *machine) { a.openForWriting("app.db") }, ""},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 1)
				a := c.machine(1)
				a.start(c)
				c.awaitReplicas(1)
				a.change("orders", "old")
				sleepAndSettle(time.Minute)

				run := a.beginDirect()
				test.change(a)
				before := textsIn(t, a.dir)
				_, err := a.endProgram(run, true, false)
				if fails := test.names != ""; (err != nil) != fails || isRetried(err) {
					t.Errorf("the run ends with %v; want a failure: %t, and no retry", err, fails)
				}
				if err != nil {
					wantText(t, "the error", err.Error(), test.names, "--writes", "tasks.md#declared-output")
				}
				if after := textsIn(t, a.dir); !maps.Equal(before, after) {
					t.Errorf("the folder has %v, want nothing undone: %v", after, before)
				}
			})
		})
	}
}

func TestOnlyAConsumedFileLeavesOtherNodesForAnInvalidName(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for name, test := range map[string]struct {
		from, to       string
		direct, leaves bool
		crashes        bool
	}{
		"it is archived":         {from: "in/a", to: "done/" + unfitName, direct: true, leaves: true},
		"before a crash":         {from: "in/a", to: "done/" + unfitName, direct: true, leaves: true, crashes: true},
		"outside a direct run":   {from: "in/a", to: "done/" + unfitName},
		"it is renamed in place": {from: "in/a", to: "in/" + unfitName, direct: true},
		"its folder is renamed":  {from: "in", to: unfitName, direct: true},
	} {
		t.Run(name, func(t *testing.T) {
			withSharedFolders(t, []string{"in/a", "order", "done/b", "another"}, func(t *testing.T, a, b *machine) {
				run := a.beginProgramOf("import", RunConfig{Direct: test.direct})
				a.move(test.from, test.to)
				if test.crashes {
					a.stop()
					a.start(a.c)
				} else {
					_, err := a.endProgram(run, true, false)
					testkit.OK(t, err)
				}

				sleepAndSettle(time.Minute)
				if has := b.file("in/a") != ""; has == test.leaves {
					t.Errorf("the other node has the file: %t, want %t", has, !test.leaves)
				}
			})
		})
	}
}
