package clustertest

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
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
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
)

// Several direct programs work on the same files at once. Each of their steps is also made in one plain directory, in the same order.
func TestDirectProgramsOnSharedFilesEndAsInOneDirectory(t *testing.T) {
	t.Parallel()
	withOffices(t, map[string]func(*office){
		"nothing happens": func(o *office) { o.round(func(*Node) {}) },
		"the leader changes": func(o *office) {
			o.round(func(*Node) { o.succeeds(o.Node(1).API().MoveCentral(o.T.Context(), "")) })
		},
		"their node is drained": func(o *office) {
			n := o.round(func(n *Node) { o.succeeds(n.API().Drain(o.T.Context(), n.Name, api.StateChange{})) })
			o.succeeds(n.API().Activate(o.T.Context(), n.Name, api.StateChange{}))
		},
	}, func(o *office) { wantSameFiles(o.T, o.plain, o.Up()...) })
}

func TestDirectProgramsLoseNoDeliveryWithTheirNode(t *testing.T) {
	t.Parallel()
	withOffices(t, map[string]func(*office){
		"it returns after the takeover": func(o *office) {
			n := o.round(func(n *Node) {
				o.crash(n)
				time.Sleep(2 * time.Minute)
				abandon(o.Up()[0], n)
			})
			o.wantEachDelivery(o.Up())
			n.Start()
			n.WaitReady()
			o.succeeds(n.API().Activate(o.T.Context(), n.Name, api.StateChange{}))
		},
		"it returns at any time": func(o *office) {
			o.round(func(n *Node) {
				o.crash(n)
				o.pause(150)
				n.Start()
				n.WaitReady()
			})
		},
		"it loses its leases": func(o *office) {
			o.round(func(n *Node) {
				o.Net.Isolate(n.Host)
				time.Sleep(5 * time.Second)
				o.wantEachDelivery(o.others(n))
				time.Sleep(2 * time.Minute)
				o.pause(60)
				o.Net.HealHost(n.Host)
				o.Settle()
			})
		},
	}, func(o *office) {
		time.Sleep(2 * time.Minute)
		o.noteSetAside()
		o.wantEachDelivery(o.Up())
	})
}

// withOffices plays each round twice for each seed, so that the second finds the programs where the first has left them.
func withOffices(t *testing.T, rounds map[string]func(*office), check func(*office)) {
	for name, round := range rounds {
		for seed := range uint64(testtier.Size(1, 10)) {
			t.Run(fmt.Sprint(name, "/", seed), func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					o := newOffice(t, seed)
					for range 2 {
						round(o)
						check(o)
					}
				})
			})
		}
	}
}

// office is a cluster with two importers that append to one ledger and one log, and with programs that rename the ledger, rotate the
// log, and update a file under a lock.
type office struct {
	*reloadCluster
	rng        *rand.Rand
	plain      string
	deliveries []string
	aside      []string // the deliveries that a node lacks, but that were set aside with a warning

	mu    sync.Mutex // orders the steps of all programs
	steps int
}

var officePrograms = []string{"import-a", "import-b", "close", "rotate", "count-a", "count-b"}

func newOffice(t *testing.T, seed uint64) *office {
	o := &office{reloadCluster: &reloadCluster{}, rng: rand.New(rand.NewPCG(seed, 4)), plain: t.TempDir()}
	o.Cluster = New(t, 3, func(n *Node) {
		offerPrograms(n, func(ctx context.Context, name string) error { return o.work(ctx, n, name) }, officePrograms...)
	})
	o.withLibrary("documents")
	o.makeWritable(0)

	for _, name := range officePrograms {
		o.task(name, api.TaskSpec{Program: name, Writes: []string{"direct"}})
	}
	return o
}

// step does the same in a node's folder and in the plain directory, and then lets a second pass.
func (o *office) step(ctx context.Context, n *Node, do func(dir string) error) error {
	o.mu.Lock()
	o.steps++
	err := errors.Join(do(n.documents()), do(o.plain))
	o.mu.Unlock()

	return errors.Join(err, cadence.Sleep(ctx, time.Second))
}

func (o *office) work(ctx context.Context, n *Node, program string) error {
	switch kind, inbox, _ := strings.Cut(program, "-"); kind {
	case "import":
		for firstIn(n.documents(), inbox) != "" {
			if err := o.step(ctx, n, func(dir string) error { return bookFirst(dir, inbox) }); err != nil {
				return err
			}
		}
		return nil
	case "close":
		return o.step(ctx, n, func(dir string) error { return moveIfThere(dir, "booked.csv", fmt.Sprintf("closed/%d.csv", o.steps)) })
	case "rotate":
		return o.step(ctx, n, func(dir string) error {
			return errors.Join(moveIfThere(dir, "import.log.1", "import.log.2"), moveIfThere(dir, "import.log", "import.log.1"))
		})
	}
	return o.count(ctx, n, program)
}

func firstIn(dir, inbox string) string {
	all, _ := filepath.Glob(filepath.Join(dir, "inbox", inbox, "*.csv")) // The pattern is valid.
	if len(all) == 0 {
		return ""
	}
	return all[0]
}

func bookFirst(dir, inbox string) error {
	name := firstIn(dir, inbox)
	if name == "" {
		return nil
	}

	row, err := os.ReadFile(name)
	return errors.Join(err, appendTo(filepath.Join(dir, "booked.csv"), string(row)),
		appendTo(filepath.Join(dir, "import.log"), "booked a file\n"), os.Remove(name))
}

func moveIfThere(dir, from, to string) error {
	to = filepath.Join(dir, to)
	if _, err := os.Stat(filepath.Join(dir, from)); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return errors.Join(os.MkdirAll(filepath.Dir(to), 0o750), os.Rename(filepath.Join(dir, from), to))
}

// count reads a file, and later writes it back with one more line. It does nothing if another program has the lock.
func (o *office) count(ctx context.Context, n *Node, program string) error {
	read := map[string]string{} // by directory, if the program has the lock there
	err := o.step(ctx, n, func(dir string) error {
		lock, err := os.OpenFile(filepath.Join(dir, "count.lock"), os.O_CREATE|os.O_EXCL, 0o600)
		if errors.Is(err, fs.ErrExist) {
			return nil
		} else if err != nil {
			return err
		}

		text, _ := os.ReadFile(filepath.Join(dir, "count")) // It may not exist yet.
		read[dir] = string(text)
		return lock.Close()
	})

	return errors.Join(err, o.step(ctx, n, func(dir string) error {
		text, isLocked := read[dir]
		if !isLocked {
			return nil
		}
		return errors.Join(os.WriteFile(filepath.Join(dir, "count"), []byte(text+program+"\n"), 0o600), os.Remove(filepath.Join(dir, "count.lock")))
	}))
}

// round fills the inboxes and runs all programs. Meanwhile it calls disturb with the node of the first importer, which it returns.
func (o *office) round(disturb func(*Node)) *Node {
	o.deliver("a", 100)
	o.deliver("b", 20+o.rng.IntN(60))
	time.Sleep(20 * time.Second)

	first := o.request(o.Node(1), "import-a")
	o.request(o.Node(1), "import-b")
	o.requestOthers(o.Node(1))
	time.Sleep(15 * time.Second)
	o.pause(50)

	first, err := o.Node(1).API().Occurrence(o.T.Context(), first.ID)
	testkit.OK(o.T, err)
	n := o.named(first.Node.Name)

	task, err := n.API().Task(o.T.Context(), "close")
	testkit.OK(o.T, err)
	if g := task.Direct; g == nil || g.Node == nil || g.Node.Name != n.Name || g.Others != len(officePrograms)-1 {
		o.T.Errorf("the group of task close is %+v, want all other programs and %s", g, n.Name)
	}
	disturb(n)

	other := o.others(n)[0]
	o.requestOthers(other)
	o.Eventually(20*time.Minute, "the end of all runs", func() bool {
		time.Sleep(time.Second)
		return len(other.Agent.View().OpenOccurrences()) == 0
	})

	for _, name := range officePrograms {
		if last := other.Agent.View().LastOccurrence(name); last.State != fsm.OccurrenceSucceeded {
			o.T.Errorf("the last run of %s has %s with %q, want a success", name, last.State, last.Error)
		}
	}
	return n
}

func (o *office) deliver(inbox string, files int) {
	for range files {
		row := fmt.Sprintf("row %04d\n", len(o.deliveries))
		name := fmt.Sprintf("inbox/%s/%04d.csv", inbox, len(o.deliveries))
		testkit.OK(o.T, errors.Join(o.Node(1).write(name, row), appendTo(filepath.Join(o.plain, name), row)))
		o.deliveries = append(o.deliveries, row)
	}
}

func (o *office) request(at *Node, task string) api.Occurrence {
	run, err := at.API().RunTask(o.T.Context(), task)
	testkit.OK(o.T, err)
	return run
}

// requestOthers starts the programs other than the importers, at random times.
func (o *office) requestOthers(at *Node) {
	others := officePrograms[2:]
	for _, i := range o.rng.Perm(len(others)) {
		o.pause(3)
		o.request(at, others[i])
	}
}

// pause waits for up to some seconds.
func (o *office) pause(seconds int) {
	time.Sleep(time.Duration(o.rng.IntN(seconds*1000)) * time.Millisecond)
}

func (o *office) others(n *Node) []*Node {
	return slices.DeleteFunc(o.Up(), func(other *Node) bool { return other == n })
}

func (o *office) crash(n *Node) {
	n.Crash()
	o.WaitCentral(n)
	time.Sleep(5 * time.Second)
	o.wantEachDelivery(o.Up())
}

// textBelow returns the texts of all files in a directory, without usher's own.
func textBelow(t *testing.T, dir string) string {
	var all strings.Builder
	testkit.OK(t, fs.WalkDir(os.DirFS(dir), ".", func(name string, d fs.DirEntry, err error) error {
		if name == ".usher" {
			return fs.SkipDir
		}
		if err != nil || d.IsDir() {
			return err
		}

		text, err := os.ReadFile(filepath.Join(dir, name))
		all.Write(text)
		return err
	}))
	return all.String()
}

// asideWithWarning returns the texts that were set aside, on each node that a warning names.
func (o *office) asideWithWarning() (texts []string) {
	for _, w := range warningsOf(o.Node(1)) {
		for _, n := range o.Up() {
			if w.Code == api.WarnLibrarySetAside && strings.Contains(w.Text, n.Name) {
				texts = append(texts, textBelow(o.T, filepath.Join(n.documents(), ".usher", "aside")))
			}
		}
	}
	return texts
}

// noteSetAside sets o.aside to the missing deliveries that were set aside with a warning. A ledger that was set aside also has rows
// that the nodes still have, and a later round must not lose those.
func (o *office) noteSetAside() {
	synctest.Wait()

	o.aside = nil // what an earlier round set aside must still be there, with its warning
	texts := strings.Join(o.asideWithWarning(), "")
	for _, n := range o.Up() {
		for _, row := range o.missingOn(n) {
			if strings.Contains(texts, row) {
				o.aside = append(o.aside, row)
			}
		}
	}
}

// missingOn returns the deliveries that a node has in no inbox or ledger, and that are not in o.aside.
func (o *office) missingOn(n *Node) []string {
	kept := textBelow(o.T, n.documents()) + strings.Join(o.aside, "")
	return slices.DeleteFunc(slices.Clone(o.deliveries), func(row string) bool { return strings.Contains(kept, row) })
}

// wantEachDelivery checks that no delivery is missing on the nodes.
func (o *office) wantEachDelivery(nodes []*Node) {
	o.T.Helper()
	synctest.Wait()

	for _, n := range nodes {
		if lost := o.missingOn(n); len(lost) > 0 {
			o.T.Fatalf("%s lacks %d of %d deliveries, such as %q", n.Name, len(lost), len(o.deliveries), lost[0])
		}
	}
}
