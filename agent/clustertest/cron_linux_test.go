package clustertest

import (
	"context"
	"errors"
	"fmt"
	"maps"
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
	"github.com/ushercluster/usher/fsm"
)

// cronWay is a way in which a task declares its files, and the libraries in which its program then keeps a ledger.
type cronWay struct {
	name      string
	writes    []string
	libraries []string
	takesBack bool // a run that does not succeed loses its rows, and a warning says where they are kept
}

var cronWays = map[fsm.Writing]cronWay{
	fsm.WritingUnstated: {"nothing declared", nil, []string{"documents"}, false},
	fsm.WritingNothing:  {"none", []string{"none"}, nil, false},
	fsm.WritingDirect:   {"direct", []string{"direct"}, []string{"documents"}, false},
	fsm.WritingShared:   {"writable path", []string{"documents/ledger.csv"}, []string{"documents"}, false},
	fsm.WritingOutput:   {"output", []string{"output/ledger.csv"}, []string{"output"}, true},
	fsm.WritingBoth:     {"both kinds", []string{"documents/ledger.csv", "output/ledger.csv"}, []string{"documents", "output"}, true},
}

// cronInterruptions strike a program's node halfway through its run. The second program is requested before they end.
var cronInterruptions = map[string]struct{ begin, end func(*cronJobs, *Node) }{
	"failure": {func(j *cronJobs, _ *Node) { j.failNext() }, func(*cronJobs, *Node) {}},
	"restart": {
		func(_ *cronJobs, n *Node) {
			n.Stop()
			n.Start()
			n.WaitReady()
		},
		func(*cronJobs, *Node) {},
	},
	"cut":   {func(j *cronJobs, n *Node) { j.Net.Isolate(n.Host) }, func(j *cronJobs, n *Node) { j.Net.HealHost(n.Host) }},
	"crash": {func(_ *cronJobs, n *Node) { n.Crash() }, func(_ *cronJobs, n *Node) { n.Start() }},
	"nearly full disk": {
		func(j *cronJobs, n *Node) {
			j.isFull = true
			n.DiskUsed.Store(99 << 30)
			j.succeeds(n.API().Drain(j.T.Context(), n.Name, api.StateChange{})) // This would move a group that does not wait.
		},
		func(j *cronJobs, n *Node) {
			n.DiskUsed.Store(0)
			time.Sleep(time.Minute)
			j.succeeds(n.API().Activate(j.T.Context(), n.Name, api.StateChange{}))
		},
	},
}

// cronJobs runs two programs that book rows. One machine with cron starts each of them once, and it makes the same steps until the same
// interruption. So it has the rows of each program's first start.
type cronJobs struct {
	*reloadCluster
	way     cronWay
	halfway chan *Node
	isFull  bool

	mu     sync.Mutex
	starts map[string]int
	cron   []string // the rows of the machine with cron
	mailed []string // the rows that the programs have sent to another system
	fails  bool
}

const cronRows = 10

func (j *cronJobs) failNext() {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.fails = true
}

func (j *cronJobs) work(ctx context.Context, n *Node, program string) error {
	j.mu.Lock()
	j.starts[program]++
	isFirst := j.starts[program] == 1
	j.mu.Unlock()

	for i := range cronRows {
		if err := j.book(n, fmt.Sprintf("%s-%d", program, i), isFirst); err != nil {
			return err
		}
		if program == "first" && isFirst && i == cronRows/2 {
			j.halfway <- n
		}
		if err := cadence.Sleep(ctx, 25*time.Second); err != nil {
			return err
		}
	}
	return nil
}

func (j *cronJobs) book(n *Node, row string, isFirst bool) (err error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.fails {
		j.fails = false
		return errors.New("exit status 1")
	}

	j.mailed = append(j.mailed, row)
	if isFirst {
		j.cron = append(j.cron, row)
	}
	for _, library := range j.way.libraries {
		err = errors.Join(err, appendTo(filepath.Join(n.Config.Library.Dir, library, "ledger.csv"), row+"\n"))
	}
	return err
}

// wantRows checks that a ledger has the rows of the machine with cron, in the same order, apart from those of a run that is taken back.
func (j *cronJobs) wantRows(n, interrupted *Node, library string, first api.Occurrence) {
	j.T.Helper()
	got := strings.Fields(n.file(library + "/ledger.csv"))
	want := slices.DeleteFunc(slices.Clone(j.cron), func(row string) bool {
		mayLack := j.way.takesBack && first.State != "succeeded" && strings.HasPrefix(row, "first")
		if !mayLack || slices.Contains(got, row) {
			return false
		}

		j.wantKept(interrupted, library, row)
		return true
	})
	if !slices.Equal(got, want) {
		j.T.Errorf("%s has the rows %v in library %s, want %v", n.Name, got, library, want)
	}
}

// wantKept checks that a node keeps a row which the library lacks, as far as space allows, and that a warning says so.
func (j *cronJobs) wantKept(n *Node, library, row string) {
	j.T.Helper()
	var kept string
	for _, place := range []string{"aside", "undone"} {
		dir := filepath.Join(n.Config.Library.Dir, library, fsm.OwnFolder, place)
		if _, err := os.Stat(dir); err == nil {
			kept += textBelow(j.T, dir)
		}
	}

	isWarned := slices.ContainsFunc(slices.Collect(maps.Values(warningsOf(n))), func(w api.Warning) bool {
		return w.Code == api.WarnLibrarySetAside && w.Object.Name == library
	})
	if !isWarned || !strings.Contains(kept, row) && !j.isFull {
		j.T.Errorf("library %s lacks the row %s; %s keeps %q, and warns of that: %t", library, row, n.Name, kept, isWarned)
	}
}

func (j *cronJobs) awaitRun(at *Node, task string) (run api.Occurrence) {
	j.T.Helper()
	j.Eventually(30*time.Minute, "the end of task "+task, func() bool {
		time.Sleep(5 * time.Second)
		o := at.Agent.View().LastOccurrence(task)
		if o != nil {
			run = api.Occurrence{State: string(o.State), Error: o.Error}
		}
		return o != nil && o.State.Terminal()
	})
	return run
}

func TestProgramsEndAsOnOneMachineWithCron(t *testing.T) {
	t.Parallel()
	for writing := range fsm.Writings {
		way, isCovered := cronWays[writing]
		if !isCovered {
			t.Fatalf("cronWays has no case for the way %d to declare files", writing)
		}

		for name, interruption := range cronInterruptions {
			t.Run(way.name+"/"+name, func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					j := newCronJobs(t, way)
					if got := j.Node(1).Agent.View().WritingOf("first"); got != writing {
						t.Fatalf("the case declares its files in the way %d, want %d", got, writing)
					}
					j.compare(interruption.begin, interruption.end)
				})
			})
		}
	}
}

func newCronJobs(t *testing.T, way cronWay) *cronJobs {
	j := &cronJobs{reloadCluster: &reloadCluster{}, way: way, halfway: make(chan *Node, 1), starts: map[string]int{}}
	j.Cluster = New(t, 3, func(n *Node) {
		offerPrograms(n, func(ctx context.Context, name string) error { return j.work(ctx, n, name) }, "first", "second")
	})
	j.withLibrary("documents")
	j.withLibrary("output")
	j.makeWritable(0)

	for _, name := range []string{"first", "second"} {
		j.task(name, api.TaskSpec{Program: name, Writes: way.writes})
	}
	return j
}

func (j *cronJobs) compare(begin, end func(*cronJobs, *Node)) {
	_, err := j.Node(1).API().RunTask(j.T.Context(), "first")
	testkit.OK(j.T, err)
	n := <-j.halfway
	other := slices.DeleteFunc(j.Up(), func(other *Node) bool { return other == n })[0]

	begin(j, n)
	first := j.awaitRun(other, "first")
	if first.State == "succeeded" { // Its result must not have stayed behind.
		time.Sleep(10 * time.Second)
		for _, library := range j.way.libraries {
			j.wantRows(other, n, library, first)
		}
	}

	_, err = other.API().RunTask(j.T.Context(), "second")
	testkit.OK(j.T, err)
	time.Sleep(time.Minute)
	end(j, n)
	if second := j.awaitRun(other, "second"); second.State != "succeeded" {
		j.T.Errorf("the second program has %s with %q, want a success", second.State, second.Error)
	}

	synctest.Sleep(time.Minute)
	j.mu.Lock()
	defer j.mu.Unlock()

	isWhole := slices.Contains(j.cron, fmt.Sprint("first-", cronRows-1))
	if first.State == "succeeded" && !isWhole || !slices.Equal(j.mailed, j.cron) {
		j.T.Errorf("the first program has %s, and the rows %v were sent, want %v", first.State, j.mailed, j.cron)
	}
	for _, each := range j.Up() {
		for _, library := range j.way.libraries {
			j.wantRows(each, n, library, first)
		}
	}
}
