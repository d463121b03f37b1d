package library

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// orders is the number of deliveries in these tests. Booking one every two seconds takes longer than a busy result may wait.
const orders = 40

// withOrders runs a test on two nodes that have the deliveries in/0, in/1 and so on.
func withOrders(t *testing.T, test func(t *testing.T, a, b *machine)) {
	var files []string
	for i := range orders {
		files = append(files, fmt.Sprint("in/", i), fmt.Sprintf("<%d>", i))
	}
	withSharedFolders(t, files, test)
}

// wantEachOrder fails unless a node has each delivery in its inbox or in a result.
func (m *machine) wantEachOrder(when string) {
	m.c.t.Helper()
	results := m.file("booked") + m.file("closed")
	for i := range orders {
		if m.file(fmt.Sprint("in/", i)) == "" && !strings.Contains(results, fmt.Sprintf("<%d>", i)) {
			m.c.t.Fatalf("%s, n%d has delivery %d neither in the inbox nor in a result", when, m.i, i)
		}
	}
}

// watchOrders lets two seconds pass, and checks what a crash would leave on a node at each moment. The ledger keeps changing meanwhile.
func watchOrders(b *machine, ledger func(text string)) {
	b.c.t.Helper()
	for range 10 {
		ledger(".")
		sleepAndSettle(200 * time.Millisecond)
		b.wantEachOrder("during the run")
	}
}

func TestDeletionDoesNotOvertakeTheResultOfADirectRun(t *testing.T) {
	for name, test := range map[string]struct{ keepsOpen, archives, renames, hasNeighbor bool }{
		"a result that keeps changing":       {},
		"an open result":                     {keepsOpen: true},
		"an archive":                         {archives: true},
		"an open result that is renamed":     {keepsOpen: true, renames: true},
		"an earlier run that ends meanwhile": {hasNeighbor: true},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "an open result" {
				testtier.Cluster(t, "each case takes about a second")
			}

			withOrders(t, func(t *testing.T, a, b *machine) {
				var neighbor *Run
				if test.hasNeighbor {
					neighbor = a.beginProgramOf("other", RunConfig{Direct: true})
				}
				run := a.beginDirect()

				ledger := func(text string) { a.write("booked", a.file("booked")+text) }
				closeLedger := func() error { return nil }
				if test.keepsOpen {
					f := a.openForWriting("booked")
					closeLedger = f.Close
					ledger = func(text string) {
						_, err := f.WriteString(text)
						testkit.OK(t, err)
					}
				}

				ended := make(chan string, 1)
				for i := range orders {
					delivery := fmt.Sprint("in/", i)
					ledger(a.file(delivery))
					if test.archives {
						testkit.OK(t, os.Rename(a.at(delivery), a.at(fmt.Sprint("done-", i))))
					} else {
						a.unlink(delivery)
					}

					switch {
					case i == 10 && test.renames:
						testkit.OK(t, os.Rename(a.at("booked"), a.at("closed")))
					case i == 5 && test.hasNeighbor:
						go func() {
							output, err := a.endProgram(neighbor, true, true)
							ended <- fmt.Sprint(err, output)
						}()
					}
					watchOrders(b, ledger)
					if test.archives { // Neither half of a rename that waits raises a warning.
						a.wantReport("")
					}
				}

				if !test.keepsOpen && a.c.published("in") == orders {
					t.Error("no deletion is published after 80 seconds, want those whose results are")
				}
				if test.hasNeighbor {
					wantText(t, "the end of the other run", <-ended, "<nil>")
				}

				testkit.OK(t, closeLedger())
				_, err := a.endProgram(run, true, true)
				testkit.OK(t, err)
				sleepAndSettle(3 * time.Second)
				b.wantEachOrder("after the run")
				if left := a.c.published("in"); left != 0 {
					t.Errorf("the inbox has %d files after the run, want none", left)
				}
			})
		})
	}
}

func TestDeletionWaitsOnlyAsLongAsADirectRunNeedsIt(t *testing.T) {
	// A file stays open throughout, and in/0 is deleted.
	for name, test := range map[string]struct {
		play   func(a *machine)
		within time.Duration
	}{
		"there is no run": {func(a *machine) {
			a.openForWriting("open")
			a.unlink("in/0")
		}, 0},
		"the file has not changed since before the run": {func(a *machine) {
			a.openForWriting("open")
			sleepAndSettle(5 * time.Second)
			run := a.beginDirect()
			a.c.t.Cleanup(func() { run.Close(false) })
			a.unlink("in/0")
		}, 0},
		"the work has ended": {func(a *machine) {
			run := a.beginDirect()
			a.openForWriting("open")
			a.unlink("in/0")
			_, err := a.endProgram(run, true, true)
			testkit.OK(a.c.t, err)
		}, 0},
		"another run needs the deletion to end": {func(a *machine) {
			run := a.beginDirect()
			a.c.t.Cleanup(func() { run.Close(false) })
			other := a.beginProgramOf("other", RunConfig{Direct: true})
			a.openForWriting("open")
			a.unlink("in/0")
			_, err := a.endProgram(other, true, true)
			testkit.OK(a.c.t, err)
		}, maxOrderWait},
	} {
		t.Run(name, func(t *testing.T) {
			withOrders(t, func(t *testing.T, a, _ *machine) {
				began := time.Now()
				test.play(a)
				a.c.eventually(time.Hour, "the deletion", func() bool { return a.c.published("in") < orders })

				if took, limit := time.Since(began), test.within+2*stableDeleted; took > limit {
					t.Errorf("the deletion is published after %s, want at most %s", took, limit)
				}
			})
		})
	}
}

func TestQuickRunDoesNotWaitForTheEarlierDeletionsOfALongOne(t *testing.T) {
	withOrders(t, func(t *testing.T, a, b *machine) {
		long := a.beginDirect()
		defer long.Close(false)
		dump := a.openForWriting("booked")
		_, err := dump.WriteString(a.file("in/0"))
		testkit.OK(t, err)
		a.unlink("in/0")
		sleepAndSettle(15 * time.Second)

		quick := a.beginProgramOf("other", RunConfig{Direct: true})
		a.write("report", "today")
		began := time.Now()
		_, err = a.endProgram(quick, true, true)
		if took := time.Since(began); err != nil || took > stableDeleted {
			t.Errorf("the quick run ended after %s with %v, want success within %s", took, err, stableDeleted)
		}

		sleepAndSettle(2 * maxOrderWait)
		b.wantEachOrder("after the quick run")
		wantText(t, "the quick run's file", b.file("report"), "today")
	})
}
