package clustertest

import (
	"context"
	"errors"
	"fmt"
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

const bookings = 40

// bookkeeping is a cluster whose task import books its inbox into a ledger that stays open. The program insert leaves a
// journal, and the others do nothing.
type bookkeeping struct {
	*reloadCluster
	mu     sync.Mutex
	ran    map[string][]*Node // the nodes of each program's attempts
	broken *Node              // the program flaky fails there
}

func withBookkeeping(t *testing.T, test func(*testing.T, *bookkeeping)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := &bookkeeping{reloadCluster: &reloadCluster{}, ran: map[string][]*Node{}}
		writes := map[string][]string{
			"import": {"direct"}, "close": {"direct"}, "flaky": {"direct"}, "insert": {"direct"},
			"slow": nil, "undeclared": nil, "mail": {"none"},
		}
		b.Cluster = New(t, 3, func(n *Node) {
			work := func(ctx context.Context, name string) error { return b.work(ctx, n, name) }
			offerPrograms(n, work, "import", "close", "flaky", "insert", "slow", "undeclared", "mail")
		})
		b.withLibrary("documents")
		b.makeWritable(0)
		for name, writes := range writes {
			b.task(name, api.TaskSpec{Program: name, Writes: writes, Attempts: 3, CatchUp: api.Duration(time.Hour)})
		}

		for i := range bookings {
			testkit.OK(t, b.Node(1).write(fmt.Sprintf("inbox/a/%02d.csv", i), fmt.Sprintln("row", i)))
		}
		time.Sleep(20 * time.Second)
		test(t, b)
	})
}

func (b *bookkeeping) work(ctx context.Context, n *Node, program string) error {
	b.mu.Lock()
	b.ran[program] = append(b.ran[program], n)
	isBroken := program == "flaky" && n == b.broken
	b.mu.Unlock()

	switch {
	case isBroken:
		return errors.New("a driver is missing")
	case program == "slow":
		return cadence.Sleep(ctx, time.Minute)
	case program == "insert":
		journal, written := filepath.Join(n.documents(), "rows.duckdb.wal"), time.Now().Add(time.Second)
		return errors.Join(n.write("rows.duckdb", "pages"), n.write("rows.duckdb.wal", "rows"), os.Chtimes(journal, written, written))
	case program != "import":
		return nil
	}

	ledger, err := os.OpenFile(filepath.Join(n.documents(), "booked.csv"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer ledger.Close()
	for name := firstIn(n.documents(), "a"); name != "" && err == nil; name = firstIn(n.documents(), "a") {
		row, _ := os.ReadFile(name) // The comparison shows a failure.
		_, err = ledger.Write(row)
		err = errors.Join(err, os.Remove(name), cadence.Sleep(ctx, time.Second))
	}
	return err
}

func (b *bookkeeping) nodesOf(program string) []*Node {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.ran[program])
}

// begin starts a task, and returns after a time with its node and another one.
func (b *bookkeeping) begin(task string, after time.Duration) (n, other *Node) {
	b.succeeds(b.Node(1).API().RunTask(b.T.Context(), task))
	time.Sleep(after)
	n = b.nodesOf(task)[0]
	return n, b.Node(1 + (slices.Index(b.nodes, n)+1)%3)
}

// wantRuns requests tasks, and checks which of them succeed within half a minute.
func (b *bookkeeping) wantRuns(at *Node, want map[string]bool) {
	b.T.Helper()
	for task := range want {
		b.succeeds(at.API().RunTask(b.T.Context(), task))
	}
	time.Sleep(30 * time.Second)

	for task, runs := range want {
		if o := at.Agent.View().LastOccurrence(task); (o.State == fsm.OccurrenceSucceeded) != runs {
			b.T.Errorf("task %s is %s, want a success: %t", task, o.State, runs)
		}
	}
}

func (b *bookkeeping) awaitIdle(at *Node) {
	b.T.Helper()
	b.Eventually(5*time.Minute, "the end of all runs and interruptions", func() bool {
		time.Sleep(time.Second)
		v := at.Agent.View()
		return len(v.OpenOccurrences())+len(v.Interruptions()) == 0
	})
}

// wantLedger checks that each node has every row once, and an empty inbox.
func (b *bookkeeping) wantLedger() {
	b.T.Helper()
	time.Sleep(time.Minute)

	var want strings.Builder
	for i := range bookings {
		fmt.Fprintln(&want, "row", i)
	}
	for _, n := range b.Up() {
		if got, left := n.file("documents/booked.csv"), firstIn(n.documents(), "a"); got != want.String() || left != "" {
			b.T.Errorf("%s has the ledger %q and the delivery %q, want each row once and none", n.Name, got, left)
		}
	}
}

// interruptionAt returns the text of the critical warning that work waits for a node, or "".
func interruptionAt(n *Node) string {
	for _, w := range warningsOf(n) {
		if w.Code == api.WarnDirectInterrupted && w.Severity == api.SeverityCritical {
			return w.Text
		}
	}
	return ""
}

// abandon gives the order for a node, and returns the texts with which the API asks first.
func abandon(at, lost *Node) (question string) {
	t, order := at.c.T, api.StateChange{AbandonWork: true}
	t.Helper()
	_, err := at.API().Standby(t.Context(), lost.Name, order, api.WithQuestions())
	p, ok := errors.AsType[*api.Problem](err)
	if !ok || p.Code != api.CodeNeedsConsent || (*p.Cautions)[0].Ask != api.AskAlways {
		t.Fatalf("the order without consent: %v, want a question that stops scripts too", err)
	}

	_, err = at.API().Standby(t.Context(), lost.Name, order)
	testkit.OK(t, err)
	return fmt.Sprint(*p.Cautions)
}

func TestInterruptedGroupWaitsForItsNodeAndBooksEachRowOnce(t *testing.T) {
	for name, fault := range map[string]struct{ begin, end func(*bookkeeping, *Node) }{
		"crash":      {func(_ *bookkeeping, n *Node) { n.Crash() }, func(_ *bookkeeping, n *Node) { n.Start() }},
		"lost lease": {func(b *bookkeeping, n *Node) { b.Net.Isolate(n.Host) }, func(b *bookkeeping, n *Node) { b.Net.HealHost(n.Host) }},
	} {
		t.Run(name, func(t *testing.T) {
			withBookkeeping(t, func(t *testing.T, b *bookkeeping) {
				n, other := b.begin("import", 25500*time.Millisecond)
				fault.begin(b, n)
				time.Sleep(3 * time.Minute)
				if text := interruptionAt(other); !strings.Contains(text, "task import") {
					t.Errorf("the warning is %q, want one about task import", text)
				}

				// Neither a plain standby nor a pinned run is an order.
				b.succeeds(other.API().Standby(t.Context(), n.Name, api.StateChange{}))
				_, err := other.API().RunTaskOn(t.Context(), "close", other.Name, nil)
				if !strings.Contains(fmt.Sprint(err), "waits for node "+n.Name) {
					t.Errorf("a run on another node: %v, want a refusal", err)
				}
				b.wantRuns(other, map[string]bool{"close": false, "undeclared": false, "mail": true})

				// The node is still on standby, so the retry goes elsewhere, and needs all that the node had left.
				fault.end(b, n)
				b.awaitIdle(other)
				b.wantLedger()
				if text := interruptionAt(other); text != "" {
					t.Errorf("the warning %q remains, want none", text)
				}
			})
		})
	}
}

func TestRunPinnedRightAfterACrashWaitsForTheInterruptedNode(t *testing.T) {
	withBookkeeping(t, func(t *testing.T, b *bookkeeping) {
		n, other := b.begin("import", 25500*time.Millisecond)
		n.Crash()
		time.Sleep(15 * time.Second)
		b.succeeds(other.API().RunTaskOn(t.Context(), "close", other.Name, nil))
		b.succeeds(other.API().RunTaskOn(t.Context(), "undeclared", other.Name, nil))

		time.Sleep(4 * time.Minute)
		if direct, undeclared := len(b.nodesOf("close")), len(b.nodesOf("undeclared")); direct != 0 || undeclared != 0 {
			t.Errorf("the direct program has run %d times and the other %d times, want neither", direct, undeclared)
		}

		n.Start()
		b.awaitIdle(other)
		b.wantLedger()
		if ran := b.nodesOf("close"); !slices.Equal(ran, []*Node{other}) {
			t.Errorf("the pinned run had %d attempts, want one on its node", len(ran))
		}
	})
}

func TestGroupWaitsForAJournalThatItsRunMayHaveLeft(t *testing.T) {
	for name, waits := range map[string]bool{"written during the run": true, "forgotten long ago": false} {
		t.Run(name, func(t *testing.T) {
			withBookkeeping(t, func(t *testing.T, b *bookkeeping) {
				written := time.Now().Add(time.Second)
				if !waits {
					written = written.Add(-time.Hour)
				}

				n, other := b.begin("import", 25500*time.Millisecond)
				n.Crash()
				database := filepath.Join(n.documents(), "rows.duckdb")
				testkit.OK(t, errors.Join(n.write("rows.duckdb", "pages"), n.write("rows.duckdb.wal", "rows"),
					os.Chtimes(database+".wal", written, written)))

				time.Sleep(3 * time.Minute)
				b.succeeds(other.API().Standby(t.Context(), n.Name, api.StateChange{}))
				n.Start()
				time.Sleep(5 * time.Minute)
				if text, attempts := interruptionAt(other), len(b.nodesOf("import")); (text != "") != waits || (attempts == 1) != waits {
					t.Fatalf("the warning is %q after %d attempts, want the group to wait: %t", text, attempts, waits)
				}

				testkit.OK(t, errors.Join(os.WriteFile(database, []byte("pages, rows"), 0o600), os.Remove(database+".wal")))
				b.awaitIdle(other)
				b.wantLedger()
			})
		})
	}
}

func TestJournalOfASuccessfulRunKeepsItsGroupAndWarnsAfterTwoMinutes(t *testing.T) {
	withBookkeeping(t, func(t *testing.T, b *bookkeeping) {
		n, other := b.begin("insert", 30*time.Second)
		if o := other.Agent.View().LastOccurrence("insert"); o.State != fsm.OccurrenceSucceeded {
			t.Fatalf("the run is %s, want a success", o.State)
		}

		b.succeeds(other.API().Drain(t.Context(), n.Name, api.StateChange{}))
		b.wantRuns(other, map[string]bool{"close": false})
		time.Sleep(50 * time.Second)
		if text := interruptionAt(other); text != "" {
			t.Errorf("within two minutes, the warning is %q, want none", text)
		}
		time.Sleep(40 * time.Second)
		if text := interruptionAt(other); !strings.Contains(text, "task insert") {
			t.Errorf("after two minutes, the warning is %q, want one about task insert", text)
		}

		testkit.OK(t, errors.Join(n.write("rows.duckdb", "pages, rows"), os.Remove(filepath.Join(n.documents(), "rows.duckdb.wal"))))
		b.awaitIdle(other)
		b.awaitFile("rows.duckdb", "pages, rows")
		if ran := b.nodesOf("close"); len(ran) != 1 || ran[0] == n {
			t.Errorf("task close has run %d times, want once, on another node", len(ran))
		}
	})
}

func TestOrderEndsTheWaitForARunningNodeWhoseReplicaIsStopped(t *testing.T) {
	withBookkeeping(t, func(t *testing.T, b *bookkeeping) {
		n, other := b.begin("import", 5500*time.Millisecond)
		n.Crash()
		testkit.OK(t, errors.Join(os.Rename(n.documents(), n.documents()+".unmounted"), os.Mkdir(n.documents(), 0o700)))
		n.Start()
		time.Sleep(3 * time.Minute)
		if text, attempts := interruptionAt(other), len(b.nodesOf("import")); text == "" || attempts != 1 {
			t.Fatalf("the warning is %q after %d attempts, want the group to wait", text, attempts)
		}

		abandon(other, n)
		b.Eventually(5*time.Minute, "the retry", func() bool {
			time.Sleep(time.Second)
			return other.Agent.View().LastOccurrence("import").State == fsm.OccurrenceSucceeded
		})

		// With its disk back, the node must not publish the first attempt's half of the work.
		n.Stop()
		testkit.OK(t, errors.Join(os.RemoveAll(n.documents()), os.Rename(n.documents()+".unmounted", n.documents())))
		n.Start()
		b.awaitIdle(other)
		b.wantLedger()
	})
}

func TestAbandonedNodePublishesNothingThatItHadLeft(t *testing.T) {
	for name, fault := range map[string]struct{ begin, end func(*bookkeeping, *Node) }{
		"crash":      {func(_ *bookkeeping, n *Node) { n.Crash() }, func(_ *bookkeeping, n *Node) { n.Start() }},
		"lost lease": {func(b *bookkeeping, n *Node) { b.Net.Isolate(n.Host) }, func(b *bookkeeping, n *Node) { b.Net.HealHost(n.Host) }},
	} {
		t.Run(name, func(t *testing.T) {
			withBookkeeping(t, func(t *testing.T, b *bookkeeping) {
				n, other := b.begin("import", 5500*time.Millisecond) // No deletion is published yet.
				wantRefusal := func(text string) {
					t.Helper()
					_, err := other.API().Standby(t.Context(), n.Name, api.StateChange{AbandonWork: true})
					if !strings.Contains(fmt.Sprint(err), text) {
						t.Errorf("the order: %v, want a refusal with %q", err, text)
					}
				}
				wantRefusal("it is running")
				fault.begin(b, n)
				testkit.OK(t, errors.Join(
					n.write("notes/budget.txt", "a person's save"), n.write("inbox/a/39.csv", "an edit"), n.write("done/10:30.csv", "escaped"),
					n.write(strings.Repeat(":", 90), "invalid"),
					n.write("new.db", "pages"), n.write("new.db-wal", "frames"), moveIfThere(n.documents(), "inbox/a/38.csv", "moved/38.csv"),
				))
				time.Sleep(time.Minute)
				wantRefusal("may still be running")
				time.Sleep(2 * time.Minute)

				// The node returns before the retry has touched a file, so no conflict hides what it publishes.
				b.succeeds(other.API().SetSetting(t.Context(), "scheduler.pause", "a test"))
				if question := abandon(other, n); !strings.Contains(question, "task import has done since") {
					t.Errorf("the question is %s, want it to name the attempt", question)
				}
				if text := interruptionAt(other); text != "" {
					t.Errorf("the warning %q remains, want none", text)
				}
				fault.end(b, n)
				time.Sleep(2 * time.Minute)

				for _, m := range b.Up() {
					inbox, _ := filepath.Glob(filepath.Join(m.documents(), "inbox/a/*.csv")) // The pattern is valid.
					left := m.file("documents/booked.csv") + m.file("documents/notes/budget.txt") + m.file("documents/moved/38.csv") +
						m.file("documents/done/10:30.csv")
					if left != "" || len(inbox) != bookings {
						t.Errorf("%s has %q and %d deliveries, want nothing and %d", m.Name, left, len(inbox), bookings)
					}
				}
				_, isWarned := warningsOf(other)[api.WarnLibrarySetAside+"/documents/"+n.Name]
				if aside := textBelow(t, filepath.Join(n.documents(), ".usher/aside")); !strings.Contains(aside, "a person's save") || !isWarned {
					t.Errorf("the node has set aside %q, with a warning: %t; want the save, and one", aside, isWarned)
				}

				b.succeeds(other.API().SetSetting(t.Context(), "scheduler.pause", ""))
				b.awaitIdle(other)
				testkit.OK(t, n.write("notes/budget.txt", "a later save"))
				b.wantLedger()
				if got := other.file("documents/notes/budget.txt"); got != "a later save" {
					t.Errorf("a later save on that node has arrived as %q", got)
				}
			})
		})
	}
}

func TestProgramThatDeclaresNothingHoldsItsGroupUntilTheOrder(t *testing.T) {
	withBookkeeping(t, func(t *testing.T, b *bookkeeping) {
		n, other := b.begin("slow", 5*time.Second)
		n.Crash()
		time.Sleep(3 * time.Minute)

		b.wantRuns(other, map[string]bool{"close": false, "undeclared": false, "mail": true})
		if attempts := len(b.nodesOf("slow")); attempts != 1 {
			t.Errorf("the interrupted task has had %d attempts, want it to wait", attempts)
		}

		abandon(other, n)
		time.Sleep(2 * time.Minute)
		if o := other.Agent.View().LastOccurrence("slow"); o.State != fsm.OccurrenceSucceeded {
			t.Errorf("after the order, the run is %s, want a success", o.State)
		}
	})
}

func TestOrderCountsThePublishedDeletions(t *testing.T) {
	withBookkeeping(t, func(t *testing.T, b *bookkeeping) {
		b.task("slow", api.TaskSpec{Program: "slow", Writes: []string{"direct"}})
		n, other := b.begin("slow", 5*time.Second)
		testkit.OK(t, os.Remove(firstIn(n.documents(), "a")))
		time.Sleep(30 * time.Second)
		n.Crash()
		time.Sleep(3 * time.Minute)

		question := abandon(other, n)
		listsOne := strings.Contains(question, "since then: 1;") && strings.Contains(question, "usher file list --deleted documents/inbox/a ")
		if !listsOne || strings.Contains(question, "restore") {
			t.Errorf("the question is %s, want one deletion, how to list it, and no advice to restore it", question)
		}
	})
}

func TestRemovingAnInterruptedNodeEndsTheWait(t *testing.T) {
	withBookkeeping(t, func(t *testing.T, b *bookkeeping) {
		n, other := b.begin("import", 5500*time.Millisecond)
		n.Crash()
		time.Sleep(3 * time.Minute)

		testkit.OK(t, other.API().RemoveNode(t.Context(), n.Name, true))
		b.awaitIdle(other)
		b.wantLedger()
	})
}

func TestDrainingNodeKeepsItsGroupOnlyWhileAnEarlierRunWorks(t *testing.T) {
	withBookkeeping(t, func(t *testing.T, b *bookkeeping) {
		n, other := b.begin("slow", 5*time.Second)
		b.succeeds(other.API().Drain(t.Context(), n.Name, api.StateChange{}))
		b.wantRuns(other, map[string]bool{"close": true})
		b.awaitIdle(other)
		b.wantRuns(other, map[string]bool{"close": true})

		if got := b.nodesOf("close"); len(got) != 2 || got[0] != n || got[1] == n {
			t.Errorf("task close has run %d times, want once on the draining node, and then elsewhere", len(got))
		}
	})
}

func TestLastAttemptLeavesABrokenNodeOnceItsGroupIsIdle(t *testing.T) {
	withBookkeeping(t, func(t *testing.T, b *bookkeeping) {
		n, other := b.begin("slow", 5*time.Second)
		b.mu.Lock()
		b.broken = n
		b.mu.Unlock()

		b.wantRuns(other, map[string]bool{"flaky": false, "close": true})
		b.awaitIdle(other)
		if o := other.Agent.View().LastOccurrence("flaky"); o.State != fsm.OccurrenceSucceeded || o.Attempt != 3 {
			t.Errorf("the run has %s in attempt %d, want the third to succeed", o.State, o.Attempt)
		}
	})
}

func TestAppWaitsForItsNodeOnlyWhileItsJournalIsUnpublished(t *testing.T) {
	for _, outcome := range []string{"returns", "abandoned", "checkpointed", "brief"} {
		t.Run(outcome, func(t *testing.T) {
			withSavingApp(t, func(t *testing.T, s *appDataCluster) {
				home := s.add(s.Node(1), "x")
				other, database := s.besides(home), filepath.Join(s.savers[home].data, "sales", "rows.duckdb")
				testkit.OK(t, errors.Join(os.WriteFile(database, []byte("pages"), 0o600), os.WriteFile(database+".wal", []byte("rows"), 0o600)))
				time.Sleep(8 * time.Second)
				if outcome != "brief" {
					time.Sleep(20 * time.Second)
				}
				if outcome == "checkpointed" {
					testkit.OK(t, errors.Join(os.WriteFile(database, []byte("pages, rows"), 0o600), os.Remove(database+".wal")))
					time.Sleep(15 * time.Second)
				}

				want := func(when string, waits bool) {
					t.Helper()
					time.Sleep(2 * time.Minute)
					s.user = s.NewBrowser(nil)
					s.user.client.Timeout = time.Minute
					r, text := s.user.At(other).Get("/doc/sales"), interruptionAt(other)
					if (r.errorCode() == "home_unavailable") != waits || strings.Contains(text, "app sales") != waits {
						t.Fatalf("%s, the app responds with %v, and the warning is %q; want it to wait: %t", when, r, text, waits)
					}
				}
				home.Crash()
				want("after a crash", outcome == "returns" || outcome == "abandoned")

				switch outcome {
				case "returns":
					listen(t, home, home.Host.IP()+":9000", s.savers[home])
					home.Start()
					want("after the return", false)
					home.Crash()
					want("after a second crash", true)
				case "abandoned":
					if question := abandon(other, home); !strings.Contains(question, "app sales continues without") {
						t.Errorf("the question is %s, want it to name the app", question)
					}
					want("after the order", false)
				}
			})
		})
	}
}

func TestLibraryWithTheDataOfAnAppCannotBeRemoved(t *testing.T) {
	withSavingApp(t, func(t *testing.T, s *appDataCluster) {
		if err := s.admin.RemoveLibrary(t.Context(), api.AppDataLibrary); !strings.Contains(fmt.Sprint(err), "data of these apps: sales") {
			t.Fatalf("removing the library: %v, want a refusal that names the app", err)
		}

		s.succeeds(s.sales.RemoveApp(t.Context(), "sales", api.AppRemoval{KeepData: true}, nil))
		s.Settle()
		testkit.OK(t, s.admin.RemoveLibrary(t.Context(), api.AppDataLibrary))
	})
}
