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

// Several direct programs work on the same files at once, while people save theirs. Each step is also made in one plain directory, in the
// same order, and a fault ends the programs in both. So that directory is one machine with the same crashes.
func TestDirectProgramsOnSharedFilesEndAsInOneDirectory(t *testing.T) {
	t.Parallel()
	withOffices(t, testtier.Size(1, 40), func(o *office, seed int) {
		o.keepsOpen = true

		// The first seed has the first three faults. Each round finds the programs where the last one has left them.
		for i := range 3 {
			fault := officeFaults[i]
			if seed > 0 {
				fault = officeFaults[o.rng.IntN(len(officeFaults))]
			}

			o.T.Log("round", i, "in which", fault.name)
			n := o.round(func(n *Node) { fault.cause(o, n) })
			wantSameFiles(o.T, o.plain, o.Up()...)
			o.succeeds(n.API().Activate(o.T.Context(), n.Name, api.StateChange{}))
		}
	})
}

// officeFaults strike the node on which the programs work.
var officeFaults = []struct {
	name  string
	cause func(*office, *Node)
}{
	{"their node crashes", func(o *office, n *Node) {
		o.save(n)
		n.Crash()
		o.WaitCentral(n)
		o.saveAndAwait(o.Up())
		o.pause(150)
		n.Start()
		n.WaitReady()
	}},
	{"their node is drained", func(o *office, n *Node) {
		o.succeeds(n.API().Drain(o.T.Context(), n.Name, api.StateChange{}))
		o.saveAndAwait(o.Up())
	}},
	{"their node loses its leases", func(o *office, n *Node) {
		o.Net.Isolate(n.Host)
		o.save(n)
		time.Sleep(2 * time.Minute)
		o.saveAndAwait(o.others(n))
		o.pause(60)
		o.Net.HealHost(n.Host)
		o.Settle()
	}},
	{"their node crashes during its drain", func(o *office, n *Node) {
		o.succeeds(n.API().Drain(o.T.Context(), n.Name, api.StateChange{}))
		o.pause(10)
		o.save(n)
		n.Crash()
		o.pause(200)
		n.Start()
		n.WaitReady()
	}},
	{"the leader changes", func(o *office, _ *Node) { o.succeeds(o.Node(1).API().MoveCentral(o.T.Context(), "")) }},
	{"nothing happens", func(*office, *Node) {}},
}

func TestDirectProgramsLoseNoDeliveryWithTheirNode(t *testing.T) {
	t.Parallel()
	withOffices(t, testtier.Size(1, 10), func(o *office, _ int) {
		for range 2 {
			n := o.round(func(n *Node) {
				n.Crash()
				o.WaitCentral(n)
				time.Sleep(2 * time.Minute)
				o.wantEachDelivery(o.Up())
				abandon(o.Up()[0], n)
			})
			o.wantEachDelivery(o.Up())
			n.Start()
			n.WaitReady()
			o.succeeds(n.API().Activate(o.T.Context(), n.Name, api.StateChange{}))

			time.Sleep(2 * time.Minute)
			o.noteSetAside()
			o.wantEachDelivery(o.Up())
		}
	})
}

func withOffices(t *testing.T, seeds int, test func(o *office, seed int)) {
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { test(newOffice(t, uint64(seed)), seed) })
		})
	}
}

// office is a cluster with two importers that append to one ledger and one log, and with programs that rename the ledger, rotate the
// log, and update a file under a lock.
type office struct {
	*reloadCluster
	rng        *rand.Rand
	plain      string
	pace       int  // seconds for each step; slow programs need fewer files for a run of the same length
	keepsOpen  bool // the second importer keeps its ledger open while it works
	deliveries []string
	aside      []string // the deliveries that a node lacks, but that were set aside with a warning

	mu    sync.Mutex // orders the steps of all programs
	steps int
}

var officePrograms = []string{"import-a", "import-b", "close", "rotate", "count-a", "count-b"}

func newOffice(t *testing.T, seed uint64) *office {
	o := &office{reloadCluster: &reloadCluster{}, rng: rand.New(rand.NewPCG(seed, 4)), plain: t.TempDir()}
	o.pace = []int{4, 1, 2}[seed%3]
	o.Cluster = New(t, 3, func(n *Node) {
		offerPrograms(n, func(ctx context.Context, name string) error { return o.work(ctx, n, name) }, officePrograms...)
	})
	o.withLibrary("documents")
	o.makeWritable(0)

	for _, name := range officePrograms {
		o.task(name, api.TaskSpec{Program: name, Writes: []string{"direct"}, Attempts: 3})
	}
	return o
}

// step does the same in a node's folder and in the plain directory, and then pauses.
func (o *office) step(ctx context.Context, n *Node, do func(dir string) error) error {
	o.mu.Lock()
	o.steps++
	err := errors.Join(do(n.documents()), do(o.plain))
	o.mu.Unlock()

	return errors.Join(err, cadence.Sleep(ctx, time.Duration(o.pace)*time.Second))
}

func (o *office) work(ctx context.Context, n *Node, program string) error {
	switch kind, inbox, _ := strings.Cut(program, "-"); kind {
	case "import":
		return o.book(ctx, n, inbox)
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

// book empties an inbox.
func (o *office) book(ctx context.Context, n *Node, inbox string) (err error) {
	ledgers := map[string]*os.File{} // the open ones, by directory
	closeAll := func() {
		for _, ledger := range ledgers {
			err = errors.Join(err, ledger.Close())
		}
	}
	defer closeAll()

	bookFirst := func(dir string) (err error) {
		name := firstIn(dir, inbox)
		if name == "" {
			return nil
		}

		if ledgers[dir] == nil {
			ledgers[dir], err = os.OpenFile(filepath.Join(dir, "booked.csv"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
		}
		row, errRead := os.ReadFile(name)
		_, errWrite := ledgers[dir].Write(row)
		if !o.keepsOpen || inbox != "b" {
			err = errors.Join(err, ledgers[dir].Close())
			delete(ledgers, dir)
		}
		return errors.Join(err, errRead, errWrite, appendTo(filepath.Join(dir, "import.log"), "booked a file\n"), os.Remove(name))
	}

	for err == nil && firstIn(n.documents(), inbox) != "" {
		err = o.step(ctx, n, bookFirst)
	}
	return err
}

// save lets the people of a node edit their files, also beside the programs' input and results. It returns the paths.
func (o *office) save(n *Node) (paths []string) {
	o.mu.Lock()
	defer o.mu.Unlock()

	for _, dir := range []string{"", "inbox/a/", "closed/", "notes/"} {
		name := dir + n.Name + ".txt"
		testkit.OK(o.T, errors.Join(appendTo(filepath.Join(n.documents(), name), "edit\n"), appendTo(filepath.Join(o.plain, name), "edit\n")))
		paths = append(paths, name)
	}
	return paths
}

// saveAndAwait saves on some nodes, and checks that each of them soon has all those saves. A save may go with the deletions beside it,
// which takes up to 20 seconds, but the importers work for much longer.
func (o *office) saveAndAwait(nodes []*Node) {
	o.T.Helper()
	var paths []string
	for _, n := range nodes {
		paths = append(paths, o.save(n)...)
	}

	time.Sleep(25 * time.Second)
	for _, name := range paths {
		want, err := os.ReadFile(filepath.Join(o.plain, name))
		testkit.OK(o.T, err)
		for _, n := range nodes {
			if got := n.file("documents/" + name); got != string(want) {
				o.T.Fatalf("25 seconds after a save, %s has %q in %s, want %q", n.Name, got, name, want)
			}
		}
	}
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
	o.deliver("a", 100/o.pace)
	o.deliver("b", (50+o.rng.IntN(50))/o.pace)
	time.Sleep(20 * time.Second)

	first := o.request(o.Node(1), "import-a")
	o.request(o.Node(1), "import-b")
	o.requestOthers(o.Node(1))
	o.saveAndAwait(o.Up())
	o.pause(40)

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
