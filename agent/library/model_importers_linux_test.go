package library

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
)

// An importer books the files of an inbox in a ledger and deletes them, on alternating nodes and in a plain directory. Each attempt
// begins as soon as the last one has ended. People deliver, edit, move and replace files meanwhile. The test checks that:
//
//   - the nodes end with the files of the plain directory, so each delivery is booked once, also after a failure or a restart;
//   - if a node is lost, another one repeats only what was booked in the last minute.
func TestImportersConsumeEachDeliveryOnceAsInOneDirectory(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	for kind, ends := range map[string][]string{
		"direct":     {"succeeds", "succeeds", "fails", "restarts", "is lost"},
		"undeclared": {"succeeds", "succeeds", "fails", "restarts"},
	} {
		for seed := range uint64(testtier.Size(1, 30)) {
			t.Run(fmt.Sprint(kind, "/", seed), func(t *testing.T) {
				inBubble(t, func(t *testing.T) {
					c, all := sharedCluster(t, 2)
					m := &importModel{cluster: c, nodes: all, rng: rand.New(rand.NewPCG(seed, 2)), plain: t.TempDir(), direct: kind == "direct"}
					sleepAndSettle(time.Minute)

					sizes := []int{25, 1, 200, 1 + m.rng.IntN(60), 1 + m.rng.IntN(60)}
					for i, end := range ends {
						m.round(sizes[(i+int(seed))%len(sizes)], end)
					}
				})
			})
		}
	}
}

const ledger = "ledger/rows"

type importModel struct {
	*cluster
	nodes  []*machine
	rng    *rand.Rand
	plain  string
	direct bool

	script   []string
	serial   int                  // makes names and texts unique
	bookedAt map[string]time.Time // by delivery, in the current round
}

func (m *importModel) logf(format string, args ...any) {
	m.script = append(m.script, fmt.Sprintf(format, args...))
}

func (m *importModel) failf(format string, args ...any) {
	m.t.Helper()
	m.t.Fatalf("after\n%s\n%s", strings.Join(m.script, "\n"), fmt.Sprintf(format, args...))
}

// round fills the inbox, makes an attempt that ends as given, and then one that succeeds.
func (m *importModel) round(deliveries int, end string) {
	first := m.rng.IntN(2)
	here, other := m.nodes[first], m.nodes[1-first]
	m.bookedAt = map[string]time.Time{}
	m.deliver(pick(m.rng, m.nodes...), deliveries)
	sleepAndSettle(5 * time.Second)

	m.logf("# an attempt on n%d %s", here.i, end)
	run := m.begin(here)
	if end != "succeeds" {
		deliveries -= m.rng.IntN(deliveries/4 + 1)
	}
	m.work(here, deliveries)

	switch end {
	case "restarts":
		here.stop()
		here.start(m.cluster)
		sleepAndSettle(2 * time.Second)
		m.attempt(here)
	case "is lost":
		m.lose(here, other)
	default:
		if output, err := here.endProgram(run, end == "succeeds", true); err != nil {
			m.failf("the attempt ends with %v and the output %q, want no error", err, output)
		}
	}
	m.attempt(other)

	sleepAndSettle(time.Minute)
	for _, n := range m.nodes {
		if d := cmp.Diff(textsIn(m.t, m.plain), textsIn(m.t, n.dir)); d != "" {
			m.failf("the files differ (-plain +n%d):\n%s", n.i, d)
		}
	}
}

func (m *importModel) begin(n *machine) *Run {
	m.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 1}) // Each run needs its own revision.
	run, err := n.beginRun(RunConfig{Program: true, Direct: true, SaysDirect: m.direct})
	testkit.OK(m.t, err)
	return run
}

// attempt books all that a node has in its inbox.
func (m *importModel) attempt(n *machine) {
	m.logf("# an attempt on n%d books the rest", n.i)
	run := m.begin(n)
	if d := cmp.Diff(inboxOf(m.plain), inboxOf(n.dir)); d != "" {
		m.failf("the inbox differs (-plain +n%d):\n%s", n.i, d)
	}

	for _, name := range inboxOf(n.dir) {
		m.book(n, name)
	}
	if output, err := n.endProgram(run, true, true); err != nil {
		m.failf("the attempt ends with %v and the output %q, want no error", err, output)
	}
}

// work books some deliveries while people work, and then one that has only just come.
func (m *importModel) work(n *machine, deliveries int) {
	for _, name := range inboxOf(n.dir)[:deliveries] {
		m.book(n, name)
		if m.rng.IntN(deliveries) < 4 {
			m.personStep(pick(m.rng, m.nodes...))
			sleepAndSettle(pick(m.rng, 0, time.Second, 12*time.Second, 70*time.Second))
		}
	}

	late := m.deliver(n, 1)
	sleepAndSettle(pick(m.rng, 0, 300*time.Millisecond, time.Second))
	m.book(n, late)
}

func inboxOf(dir string) (names []string) {
	all, _ := os.ReadDir(filepath.Join(dir, "in"))
	for _, e := range all {
		names = append(names, e.Name())
	}
	return names
}

func (m *importModel) book(n *machine, name string) {
	m.bookedAt[name] = time.Now()
	for _, dir := range []string{n.dir, m.plain} {
		rows, _ := os.ReadFile(filepath.Join(dir, ledger))
		testkit.OK(m.t, os.MkdirAll(filepath.Join(dir, "ledger"), 0o755))
		testkit.OK(m.t, os.WriteFile(filepath.Join(dir, ledger), fmt.Appendln(rows, name), 0o644))
		testkit.OK(m.t, os.Remove(filepath.Join(dir, "in", name)))
	}
}

// deliver puts files into a node's inbox, and returns the name of the last one.
func (m *importModel) deliver(n *machine, files int) (name string) {
	m.logf("%d deliveries on n%d", files, n.i)
	for range files {
		m.serial++
		name = fmt.Sprintf("%04d.csv", m.serial)
		m.save(n, "in/"+name)
	}
	return name
}

func (m *importModel) save(n *machine, path string) {
	m.serial++
	n.tick()
	for _, dir := range []string{n.dir, m.plain} {
		saveAsPerson(m.t, dir, path, fmt.Sprint("text ", m.serial))
	}
}

// personStep edits, moves or replaces a data set. Each node's people have their own, because two nodes' saves to one file would conflict.
func (m *importModel) personStep(n *machine) {
	set := fmt.Sprint("set", n.i)
	old := slices.Sorted(maps.Keys(textsIn(m.t, n.dir)))
	old = slices.DeleteFunc(old, func(path string) bool { return topOf(path) != set })
	how := "replace"
	if len(old) > 0 {
		how = pick(m.rng, "edit", "move", "replace")
	}
	m.logf("a person on n%d: %s", n.i, how)

	m.serial++
	fresh := fmt.Sprintf("%s/%d", set, m.serial)
	switch how {
	case "edit":
		m.save(n, old[0])
	case "move":
		for _, dir := range []string{n.dir, m.plain} {
			testkit.OK(m.t, os.Rename(filepath.Join(dir, old[0]), filepath.Join(dir, fresh+".csv")))
		}
	default:
		for _, path := range old {
			n.unlink(path)
			testkit.OK(m.t, os.Remove(filepath.Join(m.plain, path)))
		}
		m.save(n, fresh+"a.csv")
		m.save(n, fresh+"b.csv")
	}
}

// lose stops a node, retries on another, and lets the first return. The plain directory then adopts the repeated work.
func (m *importModel) lose(lost, other *machine) {
	lost.stop()
	crash := time.Now()
	sleepAndSettle(fsm.LeaseLost)

	for _, name := range inboxOf(other.dir) {
		if at, booked := m.bookedAt[name]; booked && crash.Sub(at) > time.Minute {
			m.failf("%s is booked again, %s after the first time; want only the last minute's work repeated", name, crash.Sub(at))
		}
		saveAsPerson(m.t, m.plain, "in/"+name, other.file("in/"+name))
	}
	booked, _ := os.ReadFile(filepath.Join(m.plain, ledger))
	saveAsPerson(m.t, m.plain, ledger, other.file(ledger))
	m.attempt(other)

	lost.start(m.cluster)
	sleepAndSettle(time.Minute)
	kept := other.file(ledger) + lost.file(ledger) + strings.Join(lost.aside(), "")
	for name := range strings.Lines(string(booked)) {
		if !strings.Contains(kept, name) {
			m.failf("%q is neither in the ledger nor set aside", name)
		}
	}
	saveAsPerson(m.t, m.plain, ledger, other.file(ledger))
}
