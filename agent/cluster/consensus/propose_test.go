package consensus

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
)

// answer holds the results of one call of Propose.
type answer struct {
	fsm.Result
	err error
	at  time.Time
}

// propose starts a proposal and returns once it is queued or in flight.
func propose(ctx context.Context, s *Store, p fsm.Proposal) <-chan answer {
	out := make(chan answer, 1)
	go func() {
		r, err := s.Propose(ctx, p)
		out <- answer{r, err, time.Now()}
	}()
	synctest.Wait()
	return out
}

// fillSlots occupies both slots for entries in flight, so that the next proposals wait and are batched together.
func fillSlots(t *testing.T, s *Store) []<-chan answer {
	t.Helper()
	var out []<-chan answer
	for i := range entriesInFlight {
		out = append(out, propose(t.Context(), s, put(fmt.Sprintf("filler-%d", i))))
	}
	return out
}

func TestConcurrentWritesAreBatchedIntoFewEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		l := c.leader("")
		time.Sleep(time.Second)
		c.net.SetDelay(5 * time.Millisecond)
		before := l.store.Status().LastIndex
		const n = 600
		answers := make(chan answer, n)
		for i := range n {
			go func() {
				r, err := l.store.Propose(t.Context(), put(fmt.Sprintf("p%d", i)))
				answers <- answer{r, err, time.Now()}
			}()
		}
		seen := map[uint64]bool{}
		for range n {
			a := <-answers
			if a.err != nil || a.Err() != nil {
				t.Fatalf("Propose = %v, %v, want success", a.Err(), a.err)
			}
			seen[a.Revision] = true
		}
		if len(seen) != n {
			t.Errorf("%d revisions for %d commands, want one each", len(seen), n)
		}
		if entries := l.store.Status().LastIndex - before; entries > 6 {
			t.Errorf("%d commands took %d entries, want at most 6", n, entries)
		}
		audited := 0
		for a := range l.store.View().Audit(0) {
			if seen[a.Revision] {
				audited++
			}
		}
		if audited != n {
			t.Errorf("%d audit rows for %d commands, want one each", audited, n)
		}
		c.agree()
	})
}

// TestBatchedCommandsSucceedOrFailIndependently batches two compare-and-set writes to the same row, a duplicated command, a
// malformed one and a valid one.
func TestBatchedCommandsSucceedOrFailIndependently(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		l := c.leader("")
		time.Sleep(time.Second)
		c.net.SetDelay(20 * time.Millisecond)
		before := l.store.Status().LastIndex
		fillers := fillSlots(t, l.store)
		twice := put("twice")
		twice.ID = fsm.CommandID{7}
		first := propose(t.Context(), l.store, putIf("row", "first", fsm.Absent))
		second := propose(t.Context(), l.store, putIf("row", "second", fsm.Absent))
		malformed := propose(t.Context(), l.store, put(""))
		once, again := propose(t.Context(), l.store, twice), propose(t.Context(), l.store, twice)
		good := propose(t.Context(), l.store, put("good"))
		for _, f := range fillers {
			if a := <-f; a.err != nil {
				t.Fatal(a.err)
			}
		}
		a, b, bad, o, r, g := <-first, <-second, <-malformed, <-once, <-again, <-good
		for _, x := range []answer{a, b, bad, o, r, g} {
			if x.err != nil || !x.at.Equal(a.at) {
				t.Fatalf("Propose returned %v at %v, want no error at %v, like the rest of the batch", x.err, x.at, a.at)
			}
		}
		if entries := l.store.Status().LastIndex - before; entries != 3 {
			t.Fatalf("the log grew by %d entries, want 3: two fillers and the batch", entries)
		}
		if a.Err() != nil || !fsm.IsCode(b.Err(), fsm.CodeConflict) || !fsm.IsCode(bad.Err(), fsm.CodeInvalid) || g.Err() != nil {
			t.Errorf("results = %v; %v; %v; %v, want success, a conflict, an invalid command and success",
				a.Err(), b.Err(), bad.Err(), g.Err())
		}
		if o.Repeated || !r.Repeated || o.Revision != r.Revision {
			t.Errorf("the duplicated command returned %+v and %+v, want one revision, and Repeated only the second time", o, r)
		}
		revisions := []uint64{a.Revision, b.Revision, bad.Revision, o.Revision, g.Revision}
		for i := range revisions[1:] {
			if revisions[i+1] != revisions[i]+1 {
				t.Errorf("revisions %v, want one for each command", revisions)
			}
		}
		v := l.store.View()
		if v.Secret("row") == nil || string(v.Secret("row").Sealed) != "first" || v.Secret("good") == nil {
			t.Error("the state does not match the results, want row = first and the row good")
		}
		rows := map[uint64]int{}
		for row := range v.Audit(a.Revision) {
			rows[row.Revision]++
		}
		for _, rev := range revisions {
			if rows[rev] != 1 {
				t.Errorf("%d audit rows of revision %d, want 1", rows[rev], rev)
			}
		}
		c.agree()
	})
}

func TestCancelWithdrawsQueuedCommandButNotSentOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		l := c.leader("")
		time.Sleep(time.Second)
		c.net.SetDelay(20 * time.Millisecond)
		ctx, cancel := context.WithCancel(t.Context())
		taken := propose(ctx, l.store, put("taken"))
		other := propose(t.Context(), l.store, put("other"))
		waits := propose(ctx, l.store, put("waits"))
		cancel()
		var not *NotSentError
		if a := <-waits; !errors.As(a.err, &not) || errors.Is(a.err, ErrUnknown) || !errors.Is(a.err, context.Canceled) {
			t.Errorf("the queued Propose = %v, want a NotSentError with context.Canceled", a.err)
		}
		if a := <-taken; errors.As(a.err, &not) || !errors.Is(a.err, ErrUnknown) {
			t.Errorf("the Propose in flight = %v, want ErrUnknown", a.err)
		}
		if a := <-other; a.err != nil {
			t.Error(a.err)
		}
		time.Sleep(time.Second)
		v := l.store.View()
		if v.Secret("waits") != nil {
			t.Error("the withdrawn command was applied, want it dropped")
		}
		if v.Secret("taken") == nil {
			t.Error("the command in flight was dropped, want it applied")
		}
		if n := l.store.entryGate.calls.count(); n != 0 {
			t.Errorf("%d calls are still counted, want 0", n)
		}
	})
}

// TestFullQueueFailsWithErrBusyAtOnce fills the queue of a leader that reaches one of its four followers. It has no quorum, but that
// follower can forward commands.
func TestFullQueueFailsWithErrBusyAtOnce(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	synctest.Test(t, func(t *testing.T) {
		c := newGroup(t, 5)
		defer c.stopAll()
		l := c.leader("")
		time.Sleep(time.Second)
		others := c.others(l)
		for _, m := range others[1:] {
			c.net.Cut(c.hosts[l.id], c.hosts[m.id])
		}
		began := time.Now()
		fillSlots(t, l.store)
		done := make(chan error, queueLength+1)
		for i := range queueLength + 1 { // the extra command has left the queue and waits for a slot
			go func() {
				_, err := l.store.Propose(t.Context(), put(fmt.Sprintf("q%d", i)))
				done <- err
			}()
		}
		synctest.Wait()
		for name, do := range map[string]func() error{
			"propose":            func() error { _, err := l.store.Propose(t.Context(), put("x")); return err },
			"apply":              func() error { _, err := l.store.Apply(t.Context(), put("x")); return err },
			"apply elsewhere":    func() error { _, err := others[0].store.Apply(t.Context(), put("x")); return err },
			"apply once more":    func() error { _, err := l.store.Apply(t.Context(), put("x")); return err },
			"apply there, again": func() error { _, err := others[0].store.Apply(t.Context(), put("x")); return err },
		} {
			var not *NotSentError
			if err := do(); !errors.Is(err, ErrBusy) || !errors.As(err, &not) || errors.Is(err, ErrUnknown) {
				t.Errorf("%s = %v, want a NotSentError with ErrBusy", name, err)
			}
		}
		if took := time.Since(began); took > 0 {
			t.Errorf("the rejections took %v, want no wait", took)
		}
		c.net.HealAll()
		for range queueLength + 1 {
			<-done // each proposal ends: it is acknowledged, or refused when the leader is deposed
		}
		if n := l.store.entryGate.calls.count(); n > 0 {
			t.Errorf("%d calls are still counted, want 0", n)
		}
	})
}

func TestQueuedCommandsFailWithErrClosedAtStop(t *testing.T) {
	s := &proposer{queue: make(chan *pendingCommand, 8), gate: &entryGate{}, metrics: newMetrics(nil, nil)}
	waiting := pendingCommands([]int{1, 1, -1, 1})
	for _, w := range waiting[1:] {
		s.queue <- w
	}
	s.refuseQueued(waiting[0])
	for i, w := range waiting {
		var not *NotSentError
		select {
		case <-w.group.done:
			if i == 2 || !errors.Is(w.out.Err, ErrClosed) || !errors.As(w.out.Err, &not) {
				t.Errorf("command %d ended with %v, want a NotSentError with ErrClosed, or no outcome if it was withdrawn", i, w.out.Err)
			}
		default:
			if i != 2 {
				t.Errorf("command %d has no outcome, want ErrClosed", i)
			}
		}
	}
}

func TestCloseFailsAllPendingProposals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		l := c.leader("")
		time.Sleep(time.Second)
		c.net.Isolate(c.hosts[l.id])
		s := l.store
		const n = 700
		done := make(chan answer, n)
		for i := range n {
			go func() {
				_, err := s.Propose(context.Background(), put(fmt.Sprintf("p%d", i)))
				done <- answer{err: err, at: time.Now()}
			}()
		}
		synctest.Wait()
		began := time.Now()
		c.stop(l.id)
		for range n {
			switch a := <-done; {
			case a.err == nil:
				t.Fatal("Propose on an isolated leader succeeded, want an error")
			case a.at.Sub(began) > 2*time.Second:
				t.Fatalf("Propose returned %v after Close began, want at most 2s", a.at.Sub(began))
			}
		}
		c.net.HealAll()
	})
}

func TestTakeBatchRespectsEntryLimits(t *testing.T) {
	const k = 1 << 10
	many := func(n, size int) []int {
		out := make([]int, n)
		for i := range out {
			out[i] = size
		}
		return out
	}
	for _, c := range []struct {
		name      string
		sizes     []int // sizes of the queued commands; a negative size marks a withdrawn one
		want      int   // commands in the entry
		next      int   // index of the command that did not fit, or -1
		remaining int   // commands left in the queue
	}{
		{"alone", []int{10}, 1, -1, 0},
		{"together", many(7, 10), 7, -1, 0},
		{"as many as an entry holds", many(256, 10), 256, -1, 0},
		{"one more", many(257, 10), 256, -1, 1},
		{"as large as an entry is, nearly", many(4, 64*k-64), 4, -1, 0},
		{"too large", many(6, 63*k), 4, 4, 1},
		{"the first is withdrawn", []int{-10, 10}, 1, -1, 0},
		{"all are withdrawn", []int{-10, -10}, 0, -1, 0},
		{"one too large is withdrawn", []int{64 * k, 64 * k, 64 * k, 63 * k, -64 * k, 10}, 4, 4, 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			waiting := pendingCommands(c.sizes)
			queue := make(chan *pendingCommand, len(waiting))
			for _, w := range waiting[1:] {
				queue <- w
			}
			batch, next := takeBatch(waiting[0], queue)
			place := -1
			for i, w := range waiting {
				if w == next {
					place = i
				}
			}
			if len(batch) != c.want || place != c.next || len(queue) != c.remaining {
				t.Errorf("%d in the entry, next %d, %d remain; want %d, %d, %d",
					len(batch), place, len(queue), c.want, c.next, c.remaining)
			}
		})
	}
}

func pendingCommands(sizes []int) []*pendingCommand {
	out := make([]*pendingCommand, len(sizes))
	for i, size := range sizes {
		out[i] = &pendingCommand{item: fsm.Item{Command: make([]byte, max(size, -size))}, group: &commandGroup{done: make(chan struct{})}}
		out[i].group.unanswered.Store(1)
		if size < 0 {
			out[i].withdraw()
		}
	}
	return out
}

// FuzzTakeBatch batches commands with arbitrary sizes and actors. Each must go into exactly one entry, in order, and each entry
// must survive encoding and decoding.
func FuzzTakeBatch(f *testing.F) {
	f.Add([]byte{1, 2, 3})
	f.Add([]byte{255, 255, 255, 255, 255, 0, 128})
	f.Add(bytes.Repeat([]byte{15}, 80)) // the actors take more space than the commands
	f.Fuzz(func(t *testing.T, in []byte) {
		if len(in) == 0 || len(in) > 2000 {
			return
		}
		queue := make(chan *pendingCommand, len(in))
		var want []*pendingCommand
		for i, b := range in {
			w := &pendingCommand{item: fsm.Item{ID: fsm.CommandID{byte(i), byte(i >> 8)}, Command: make([]byte, int(b>>2)<<10)}}
			if b&3 == 3 {
				w.item.Actor = fsm.Actor{Kind: fsm.ActorLocal, ID: string(make([]byte, 4096))}
			}
			if b&3 == 1 {
				w.withdraw()
			} else {
				want = append(want, w)
			}
			queue <- w
		}
		var got []*pendingCommand
		for first := <-queue; first != nil; {
			batch, next := takeBatch(first, queue)
			var items []fsm.Item
			for _, w := range batch {
				items = append(items, w.item)
			}
			b, err := fsm.EncodeEntry(fsm.Entry{Items: items})
			if err != nil {
				t.Fatalf("EncodeEntry of %d commands = %v, want success", len(batch), err)
			}
			if e, err := fsm.DecodeEntry(b); err != nil || len(e.Items) != len(batch) || len(batch) > fsm.MaxEntryItems {
				t.Fatalf("DecodeEntry = %d commands, %v, want %d, within the limit", len(e.Items), err, len(batch))
			}
			got = append(got, batch...)
			if first = next; first == nil {
				select {
				case first = <-queue:
				default:
				}
			}
		}
		if len(got) != len(want) {
			t.Fatalf("the batches hold %d commands, want %d", len(got), len(want))
		}
		for i := range got {
			if got[i] != want[i] {
				t.Fatalf("command %d is out of order, want the order of the queue", i)
			}
		}
	})
}

func TestProposeAllReturnsOutcomeOfEachCommand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		l := c.leader("")
		if none := l.store.ProposeAll(t.Context(), nil); len(none) != 0 {
			t.Fatalf("ProposeAll(nil) = %+v, want no outcomes", none)
		}
		out := l.store.ProposeAll(t.Context(), []fsm.Proposal{
			putIf("row", "first", fsm.Absent), putIf("row", "second", fsm.Absent), put("other"),
		})
		for i, o := range out {
			if o.Err != nil || o.Result.Revision != out[0].Result.Revision+uint64(i) {
				t.Fatalf("outcome %d = %+v, want no error and consecutive revisions", i, o)
			}
		}
		if out[0].Result.Err() != nil || !fsm.IsCode(out[1].Result.Err(), fsm.CodeConflict) || out[2].Result.Err() != nil {
			t.Errorf("ProposeAll = %+v, want a conflict for the second command only", out)
		}
		o := c.others(l)[0].store.ProposeAll(t.Context(), []fsm.Proposal{put("x"), put("y")})
		if !errors.Is(o[0].Err, ErrNotLeader) || !errors.Is(o[1].Err, ErrNotLeader) {
			t.Errorf("ProposeAll on a follower = %+v, want ErrNotLeader twice", o)
		}
	})
}

// TestCanceledProposeAllWithdrawsQueuedCommands cancels a call while some of its commands are in flight and others are queued.
func TestCanceledProposeAllWithdrawsQueuedCommands(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		l := c.leader("")
		time.Sleep(time.Second)
		c.net.SetDelay(20 * time.Millisecond)
		fillSlots(t, l.store)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan []Outcome, 1)
		many := make([]fsm.Proposal, fsm.MaxEntryItems+2) // more than the next entry holds
		for i := range many {
			many[i] = put("many")
		}
		go func() { done <- l.store.ProposeAll(ctx, many) }()
		synctest.Wait()
		cancel()
		unknown, left := 0, 0
		for _, o := range <-done {
			var not *NotSentError
			switch {
			case errors.As(o.Err, &not) && errors.Is(o.Err, context.Canceled):
				left++
			case errors.Is(o.Err, ErrUnknown):
				unknown++
			default:
				t.Fatalf("outcome = %+v, want a canceled NotSentError or ErrUnknown", o)
			}
		}
		if left == 0 || left+unknown != len(many) {
			t.Errorf("%d commands were withdrawn and %d are unknown, want %d in all, and some withdrawn", left, unknown, len(many))
		}
		c.net.SetDelay(0)
		time.Sleep(time.Second)
		if n := l.store.entryGate.calls.count(); n != 0 {
			t.Errorf("%d calls are still counted, want 0", n)
		}
	})
}

// TestUrgentCommandsReachFollowersAtOnce checks that every node applies an urgent command within one or two round trips, without
// waiting for the next entry.
func TestUrgentCommandsReachFollowersAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 3)
		defer c.stopAll()
		for _, cmd := range []fsm.Command{&fsm.PublishFiles{Library: "documents"}, &fsm.RevokeToken{ID: "t"}} {
			time.Sleep(time.Second) // wait until nothing is in flight
			r, err := l.store.Propose(t.Context(), fsm.Proposal{Command: cmd})
			testkit.OK(t, err)
			time.Sleep(10 * time.Millisecond)
			for _, m := range c.others(l) {
				if has := m.store.View().Revision(); has < r.Revision {
					t.Errorf("%T: %s is at revision %d, want %d", cmd, m.id, has, r.Revision)
				}
			}
		}
	})
}
