package library

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
)

// The data set in the directory sales is replaced again and again, by uploads and by runs that declare it, while disks fill up and agents
// stop. In a writable library, only uploads replace it. The test checks that:
//
//   - a node that is not writing the set has exactly one whole generation of it, whenever a reader could look;
//   - a node that cannot get a generation says so, and still receives unrelated files;
//   - a run succeeds only if its generation is published, and a dependent run reads that generation or does not begin.
func TestRandomReplacementsOfADataSetAreWhole(t *testing.T) {
	for seed := range testtier.Size[uint64](4, 60) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				m := newSetModel(t, seed, seed%2 == 0)
				for range 6 {
					m.round(m.randomRound())
				}
			})
		})
	}
}

// These rounds do not depend on a seed, so that the default tier always has them.
func TestDataSetStaysWhole(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	for name, test := range map[string]struct {
		shared bool
		round  setRound
	}{
		"an upload while a disk is full":  {false, setRound{how: byUpload, files: 4, full: true}},
		"a restart while a disk is full":  {false, setRound{how: byDeclaredRun, files: 4, full: true, restart: true}},
		"an upload to a writable library": {true, setRound{how: byUpload, files: 4, full: true, restart: true}},
		"a declared mass deletion":        {false, setRound{how: byDeclaredRun, files: 24, deleteFirst: true, pause: 20 * time.Second}},
		"a declared invalid name":         {false, setRound{how: byDeclaredRun, files: 4, badName: true}},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				m := newSetModel(t, 0, test.shared)
				m.round(setRound{how: byUpload, files: test.round.files + 3})
				m.round(test.round)
			})
		})
	}
}

// The ways to replace the data set.
const (
	byUpload = iota
	byDeclaredRun
)

// setRound describes one replacement of the data set.
type setRound struct {
	how, files             int
	sameNames, deleteFirst bool
	pause                  time.Duration // between a run's deletions and its writes
	full, restart          bool          // what happens to another node meanwhile
	killed                 bool          // the agent of a declared run stops halfway
	badName                bool
}

// setModel is a model whose users replace one data set.
type setModel struct {
	*model
	shared  bool
	full    [3]atomic.Bool
	writing [3]atomic.Bool // the node's folder may have a run's unpublished output

	mu          sync.Mutex
	generations []map[string]string // the text of each file, by path
	current     int
}

func newSetModel(t *testing.T, seed uint64, shared bool) *setModel {
	m := &setModel{model: &model{cluster: newCluster(t, 3), rng: rand.New(rand.NewPCG(seed, 2))}, shared: shared}
	m.generations = []map[string]string{{}}
	if shared {
		m.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 1})
	}
	for i := range 3 {
		n := m.machine(i + 1)
		n.space = func(string) (int64, int64, error) {
			if m.full[i].Load() {
				return 8, 0, nil // enough for the unrelated file, but for no file of the set
			}
			return 1 << 30, 0, nil
		}
		n.onChange.Store(new(func() { m.checkWhole(n) }))
		m.nodes = append(m.nodes, n)
		n.start(m.cluster)
	}
	m.awaitReplicas(3)
	return m
}

func (m *setModel) randomRound() setRound {
	often, rarely := func() bool { return m.rng.IntN(2) == 0 }, func() bool { return m.rng.IntN(5) == 0 }
	r := setRound{
		how: pick(m.rng, byUpload, byDeclaredRun), files: pick(m.rng, 3, 5, 24), sameNames: rarely(), deleteFirst: often(),
		pause: pick(m.rng, 0, time.Second, 15*time.Second), full: often(), restart: often(),
	}
	if m.shared {
		r.how = byUpload
	}
	r.badName = r.how != byUpload && rarely()
	r.killed = r.how == byDeclaredRun && rarely()
	return r
}

// generationOn returns the number of the generation that a node's folder has, or -1 for a mix or a part.
func (m *setModel) generationOn(n *machine) (int, map[string]string) {
	is := map[string]string{}
	for path, e := range n.tree() {
		if !e.Dir && strings.HasPrefix(path, "sales/") {
			is[path] = e.Text
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.IndexFunc(m.generations, func(g map[string]string) bool { return maps.Equal(g, is) }), is
}

func (m *setModel) checkWhole(n *machine) {
	if m.writing[n.i-1].Load() || m.t.Failed() {
		return
	}
	if g, is := m.generationOn(n); g < 0 {
		m.t.Errorf("n%d has a part or a mix of data sets, want one whole set: %v", n.i, is)
	}
}

// wait lets time pass, and then looks at every node.
func (m *setModel) wait(d time.Duration) {
	m.pause(d)
	for _, n := range m.nodes {
		m.checkWhole(n)
	}
	if m.t.Failed() {
		m.failf("stopping at the first fault")
	}
}

func (m *setModel) round(r setRound) {
	m.log = append(m.log, fmt.Sprintf("%+v", r))
	at := m.rng.IntN(3)
	writer, other := m.nodes[at], m.nodes[(at+1)%3]
	old, set, number := m.generations[m.current], map[string]string{}, len(m.generations)
	for i := range r.files {
		name := fmt.Sprintf("sales/p=%d/%d-%d.parquet", i%3, i, number)
		if r.sameNames {
			name = fmt.Sprintf("sales/p=%d/%d.parquet", i%3, i)
		}
		set[name] = fmt.Sprintf("generation %d, part %d", number, i)
	}
	if r.badName {
		set["sales/p=Acme Inc."+strings.Repeat(":", 100)+"/0.parquet"] = fmt.Sprint("generation ", number) // It is too long to escape.
	}
	m.mu.Lock()
	m.generations = append(m.generations, set)
	m.mu.Unlock()
	m.full[other.i-1].Store(r.full)
	run := &fsm.Occurrence{Task: "t", Node: idOfNode(writer.i), Fence: m.View().Revision(), State: fsm.OccurrenceSucceeded}
	if r.how == byUpload {
		m.upload(writer, old, set)
	} else if !m.runOn(writer, r, old, set) {
		number = m.current
	}
	run.Modified = m.View().Revision()
	if r.restart {
		other.stop()
		other.start(m.cluster)
	}
	m.wait(30 * time.Second)
	if r.full && number != m.current {
		m.checkBehind(writer, other, run)
	}
	m.full[other.i-1].Store(false)
	m.writing[at].Store(false)
	m.current = number
	m.wait(30 * time.Second)
	for _, n := range m.nodes {
		if g, is := m.generationOn(n); g != number {
			m.failf("n%d has generation %d, want %d: %v", n.i, g, number, is)
		}
	}
}

func (m *setModel) upload(n *machine, old, set map[string]string) {
	var pairs []string
	for path := range old {
		if set[path] == "" {
			pairs = append(pairs, path, "")
		}
	}
	for path, text := range set {
		pairs = append(pairs, path, text)
	}
	_, err := n.publish(pairs...)
	testkit.OK(m.t, err)
}

// checkBehind checks a node whose disk has no room for the latest generation.
func (m *setModel) checkBehind(writer, full *machine, run *fsm.Occurrence) {
	note := fmt.Sprint(len(m.generations))
	_, err := writer.publish("note", note)
	testkit.OK(m.t, err)
	m.wait(10 * time.Second)
	if g, _ := m.generationOn(full); g != m.current || full.file("note") != note || full.reported() == "" {
		m.failf("the full node has generation %d and the note %q, and reports %q; want %d, %q and a problem",
			g, full.file("note"), full.reported(), m.current, note)
	}
	ctx, cancel := context.WithTimeout(m.t.Context(), 10*time.Second)
	defer cancel()
	next := RunConfig{Task: "next", Fence: m.View().Revision(), Earlier: []*fsm.Occurrence{run}, Dependent: true}
	if _, err := full.BeginRun(ctx, next); err == nil {
		m.failf("a dependent run has begun on the full node, want it to wait")
	}
}

// runOn replaces the data set in a run, as the scheduler would. It reports whether the new generation is published in the end.
func (m *setModel) runOn(n *machine, r setRound, old, set map[string]string) bool {
	run, err := n.beginRun(RunConfig{Writes: []string{"documents/sales/*"}})
	testkit.OK(m.t, err)
	m.writing[n.i-1].Store(true)
	n.tick()
	steps := []func(){func() {
		for path, text := range set {
			n.write(path, text)
		}
	}, func() {
		for path := range old {
			if set[path] == "" {
				n.unlink(path)
			}
		}
	}}
	if r.deleteFirst {
		slices.Reverse(steps)
	}
	steps[0]()
	if m.wait(r.pause); r.killed {
		n.stop()
		n.start(m.cluster)
		return false
	}
	steps[1]()
	switch err := m.endRun(run); {
	case r.badName:
		if err == nil || !strings.Contains(err.Error(), "p=Acme Inc.") {
			m.failf("a run with an invalid name ended with %v, want an error that names the file", err)
		}
		return false
	case err != nil:
		m.failf("the run failed: %v", err)
	}
	for path, text := range set {
		if is, _ := m.View().File(m.library().ID(), path).Present(); is.Content != sum(text) {
			m.failf("the run has succeeded, but %s is not published", path)
		}
	}
	return true
}

func (m *setModel) endRun(run *Run) error {
	defer run.Close(false)
	_, err := run.Flush(m.t.Context(), true, true)
	if err != nil {
		return err
	}
	return run.Publish(m.t.Context(), func(ctx context.Context, all []fsm.RunFiles) (fsm.Result, error) {
		return m.cluster.Apply(ctx, fsm.Proposal{Command: &fsm.PublishFiles{Library: "documents", Publication: all[0].Publication}})
	})
}
