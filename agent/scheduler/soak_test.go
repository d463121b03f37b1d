package scheduler

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

var (
	soakSeed        = flag.Uint64("soak.seed", 1, "what the soak's tasks and faults are drawn from")
	soakOccurrences = flag.Int("soak.occurrences", testtier.Size(1_000, 10_000), "how many occurrences become due during the soak")
)

// TestSoak runs a hundred tasks (a thousand in the slow tier) on five nodes, in fake time. The leader is killed, cut off
// or paused every 20 s, workers are killed at every step, and clocks are set wrong. Each occurrence must have exactly one
// terminal record, runs of a task must not overlap, nothing may run without a committed start, starts may be late by
// seconds at most, and every failure must be explained by a fault. scripts/sim.sh runs it for longer.
func TestSoak(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w := newFaultyCluster(t, *soakSeed, 5)
		s := newSoak(t, w)
		w.c.must(&fsm.SetSetting{Key: "scheduler.history", Value: "100000"})
		w.c.must(&fsm.SetSetting{Key: "scheduler.parallel", Value: "64"})
		w.c.must(&fsm.SetSetting{Key: "scheduler.history_total", Value: "1000000"})
		s.begin = time.Now()
		s.tasks = randomTasks(*soakSeed, testtier.Size(100, 1000), s.begin)
		s.end = putSoakTasks(s.tasks, *soakOccurrences, s.begin)
		for _, d := range s.tasks {
			w.tasks[d.task.Name] = d
			w.c.put(d.task)
		}
		stop := s.logProgress()
		w.injectFaults(*soakSeed, s.end)
		// Wait up to half an hour, because a queued run may start ten minutes late, and then need three attempts of four minutes.
		for range 180 {
			if s.settled() {
				break
			}
			time.Sleep(10 * time.Second)
		}
		stop()
		w.close()
		s.check()
		t.Log(s)
	})
}

// logProgress logs the test's progress every ten minutes, until it is stopped or the last due time has passed.
func (s *soak) logProgress() (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		for cadence.Sleep(ctx, 10*time.Minute) == nil && time.Now().Before(s.end) {
			s.w.c.mu.Lock()
			n := len(s.over)
			s.w.c.mu.Unlock()
			s.t.Logf("%d of %d occurrences", n, *soakOccurrences)
		}
	}()
	return func() { cancel(); <-done }
}

// injectFaults injects faults from 30 s after the start until end. On average, it hits the leader every 20 s, a worker every 30 s,
// a command every 40 s and a clock every minute.
func (w *faultyCluster) injectFaults(seed uint64, end time.Time) {
	time.Sleep(30 * time.Second)
	var going sync.WaitGroup
	repeat := func(n uint64, least, most time.Duration, f func(*rand.Rand)) {
		rng := rand.New(rand.NewPCG(seed, n))
		going.Go(func() {
			for {
				time.Sleep(least + time.Duration(rng.Int64N(int64(most-least))))
				if !time.Now().Before(end) {
					return
				}
				w.mu.Lock()
				f(rng)
				w.mu.Unlock()
			}
		})
	}
	repeat(10, 5*time.Second, 35*time.Second, func(rng *rand.Rand) {
		what, lasts := pick(rng, killed, cutOff, paused), time.Second+time.Duration(rng.Int64N(int64(14*time.Second)))
		w.whenCalm(func() { w.injectFault(w.leader, what, lasts) })
	})
	next := 0
	repeat(11, 20*time.Second, 40*time.Second, func(*rand.Rand) {
		w.armed, w.by = steps()[next%len(steps())], []faultKind{killed, cutOff}[next/len(steps())%2]
		next++
	})
	repeat(13, 20*time.Second, 60*time.Second, func(*rand.Rand) { w.holds = true })
	repeat(12, 30*time.Second, 90*time.Second, func(rng *rand.Rand) {
		by := time.Duration(rng.Int64N(int64(10*time.Second))) - 5*time.Second
		w.jump(w.hosts[rng.IntN(len(w.hosts))], by, time.Duration(5+rng.IntN(25))*time.Second)
	})
	going.Wait()
}

// whenCalm calls f as soon as there is a leader and the cluster can tolerate losing it. faultyCluster.mu is held.
func (w *faultyCluster) whenCalm(f func()) {
	if w.calm() {
		f()
		return
	}
	w.after(100*time.Millisecond, func() { w.whenCalm(f) })
}

// soak records the events of a soak test and checks them.
type soak struct {
	t          *testing.T
	w          *faultyCluster
	tasks      []*soakTask
	begin, end time.Time
	complaints int

	started map[uint64]time.Time      // when each attempt's start was committed, by fencing token
	over    map[fsm.OccurrenceID]bool // whether an occurrence has its terminal record

	launches map[uint64]*launch // by fencing token
	states   map[fsm.OccurrenceState]int
	floor    float64                 // expected successes of a naive scheduler; see expect
	late     []time.Duration         // delay from due time to first start, unless an earlier run blocked it
	calm     []time.Duration         // like late, but only for runs with no fault nearby
	trouble  map[peer.ID][]*incident // by node, earliest first; "" for times without a leader
}

func newSoak(t *testing.T, w *faultyCluster) *soak {
	s := &soak{
		t: t, w: w, started: map[uint64]time.Time{}, over: map[fsm.OccurrenceID]bool{},
		launches: map[uint64]*launch{}, states: map[fsm.OccurrenceState]int{}, trouble: map[peer.ID][]*incident{},
	}
	w.c.after = s.committed
	return s
}

// errorf fails the test. It prints only the first 20 errors.
func (s *soak) errorf(format string, args ...any) {
	s.t.Helper()
	if s.complaints++; s.complaints <= 20 {
		s.t.Errorf(format, args...)
	}
}

// committed checks each command as it is applied: a terminal occurrence must stay terminal, and an attempt must start only once.
func (s *soak) committed(c fsm.Command, _ fsm.Result) {
	var id fsm.OccurrenceID
	switch c := c.(type) {
	case *fsm.ClaimOccurrence:
		id = c.OccurrenceID
	case *fsm.StartOccurrence:
		id = c.OccurrenceID
		if _, twice := s.started[c.Fence]; twice {
			s.errorf("%s: fence %d was started twice, want once", id, c.Fence)
		}
		s.started[c.Fence] = time.Now()
	case *fsm.ExtendLease:
		id = c.OccurrenceID
	case *fsm.FinishOccurrence:
		id = c.OccurrenceID
	case *fsm.LoseOccurrence:
		id = c.OccurrenceID
	case *fsm.SkipOccurrence:
		id = c.OccurrenceID
	case *fsm.CancelOccurrence:
		id = c.OccurrenceID
	default:
		return
	}
	if s.over[id] {
		s.errorf("%s: %s was applied after the occurrence ended, want it rejected", id, fsm.KindOf(c))
	}
	s.over[id] = s.w.c.truth.View().Occurrence(id).State.Terminal()
}

// settled reports whether every due occurrence has ended.
func (s *soak) settled() bool {
	s.w.c.mu.Lock()
	defer s.w.c.mu.Unlock()
	for _, d := range s.tasks {
		for _, due := range d.due {
			if !s.over[fsm.OccurrenceID{Task: d.task.Name, Due: fsm.StampOf(due)}] {
				return false
			}
		}
	}
	return true
}

// check compares the records with the due times, runs and faults. Call it after everything has ended.
func (s *soak) check() {
	for _, in := range s.w.incidents {
		s.trouble[in.host] = append(s.trouble[in.host], in)
	}
	runs := map[string][]*launch{}
	for _, l := range s.w.c.runs {
		if s.launches[l.Fence] != nil {
			s.errorf("%s due %s: fence %d was launched twice, want once", l.Task, l.Due, l.Fence)
		}
		s.launches[l.Fence] = l
		runs[l.Task] = append(runs[l.Task], l)
		if at, ok := s.started[l.Fence]; !ok || at.After(l.begin) {
			s.errorf("%s due %s: fence %d was launched without a committed start, want the start first", l.Task, l.Due, l.Fence)
		}
	}
	for _, d := range s.tasks {
		rows := s.w.c.truth.View().Occurrences(d.task.Name)
		s.checkRecords(d, rows)
		s.checkOverlap(d, runs[d.task.Name])
		told := map[uint64]bool{}
		for _, o := range rows {
			for _, a := range attempts(o) {
				told[a.Fence] = true
				if !o.Due.Time().After(s.end) { // later occurrences were still in progress when the nodes were stopped
					s.checkAttempt(d, o, a)
				}
			}
		}
		for _, l := range runs[d.task.Name] {
			if !told[l.Fence] {
				s.errorf("%s due %s: the run under fence %d has no record, want one", l.Task, l.Due, l.Fence)
			}
		}
		s.measure(d, rows, runs[d.task.Name])
		s.floor += s.expect(d)
	}
	s.checkFigures()
}

// checkRecords checks that each due time has a terminal record and that there are no other records.
func (s *soak) checkRecords(d *soakTask, rows []*fsm.Occurrence) {
	var have []time.Time
	var over fsm.Stamp // when all earlier runs had ended
	for _, o := range rows {
		if at := o.Due.Time(); !at.After(s.end) {
			have = append(have, at)
			s.states[o.State]++
			if !o.State.Terminal() {
				s.errorf("%s due %s is %s at the end, want a terminal state", o.Task, at, o.State)
			}
			if o.Fence == 0 && over < o.Due && !s.troubled(at, o.Ended.Time()) {
				s.errorf("%s due %s is %s (%s) without a fault or an earlier run, want it started", o.Task, at, o.State, o.Error)
			}
			over = max(over, o.Ended)
		}
	}
	if !slices.EqualFunc(have, d.due, time.Time.Equal) {
		s.errorf("%s has records of %d due times, want %d: have %v, want %v", d.task.Name, len(have), len(d.due), have, d.due)
	}
}

// checkOverlap checks that a task's runs do not overlap unless its policy allows that.
func (s *soak) checkOverlap(d *soakTask, runs []*launch) {
	skips := d.task.Overlap == fsm.OverlapSkip && d.task.Missed != fsm.MissedAll
	for i, l := range runs {
		beside := 0
		if i > 0 && skips && !s.troubled(l.Due.Add(-time.Second), l.begin) &&
			runs[i-1].end.After(l.Due.Add(time.Second)) && !runs[i-1].Due.Equal(l.Due) {
			s.errorf("%s due %s began at %s although the run due %s lasted until %s, want it skipped",
				l.Task, l.Due, l.begin, runs[i-1].Due, runs[i-1].end)
		}
		for _, before := range runs[:i] {
			if !before.end.After(l.begin) {
				continue
			}
			if beside++; before.Due.Equal(l.Due) {
				s.errorf("%s due %s: attempt %d began at %s while attempt %d ran, want no overlap",
					l.Task, l.Due, l.Attempt, l.begin, before.Attempt)
			}
		}
		if most := map[bool]int{true: fsm.MaxOverlap - 1}[d.task.Overlap == fsm.OverlapAllow]; beside > most {
			s.errorf("%s due %s began at %s while %d others ran, want at most %d with overlap %q",
				l.Task, l.Due, l.begin, beside, most, d.task.Overlap)
		}
	}
}

// attempts returns the attempts of an occurrence that were assigned to a node.
func attempts(o *fsm.Occurrence) []fsm.Attempt {
	all := slices.Clone(o.History)
	if n := len(all); o.Fence != 0 && (n == 0 || all[n-1].Fence != o.Fence) {
		all = append(all, fsm.Attempt{
			Number: o.Attempt, Node: o.Node, Fence: o.Fence, Started: o.Started, Ended: o.Ended, State: o.State, Error: o.Error,
		})
	}
	return all
}

// checkAttempt checks that an attempt's record matches its launch, and that an injected fault explains any failure.
func (s *soak) checkAttempt(d *soakTask, o *fsm.Occurrence, a fsm.Attempt) {
	l, due := s.launches[a.Fence], o.Due.Time()
	begun := s.started[a.Fence]

	// Overlapping reloads of one document take turns, so a fault can end an attempt that is still waiting.
	launchBy := begun.Add(time.Second)
	if d.task.Overlap == fsm.OverlapAllow {
		launchBy = a.Ended.Time().Add(time.Second)
	}

	switch {
	case l != nil && (a.Started == 0 || l.Attempt != a.Number || l.node != a.Node || !l.Due.Equal(due)):
		s.errorf("%s due %s: the record is %+v, want it to match the launch %+v", o.Task, due, a, l)
	case l == nil && a.Started != 0 && !s.hit(a.Node, begun.Add(-time.Second), launchBy):
		s.errorf("%s due %s: attempt %d was started but not launched, want a launch, as node %s was healthy", o.Task, due, a.Number, a.Node)
	}
	switch {
	case a.State == fsm.OccurrenceSucceeded:
		if l == nil || l.end.Sub(l.begin) < d.takes(due) || o.Rows != int64(a.Fence) {
			s.errorf("%s due %s succeeded with %d rows under fence %d, want a complete run of that fence, got %+v",
				o.Task, due, o.Rows, a.Fence, l)
		}
	case strings.Contains(a.Error, errEngine.Error()):
		if !d.fails(due, a.Number) {
			s.errorf("%s due %s: attempt %d is recorded with the engine's error, want none", o.Task, due, a.Number)
		}
	case a.State == fsm.OccurrenceFailed || a.State == fsm.OccurrenceLost:
		from := due
		if a.Started != 0 {
			from = begun
		}
		if !s.hit(a.Node, from.Add(-2*time.Second), a.Ended.Time()) {
			s.errorf("%s due %s: attempt %d is %s (%s), want success, as node %s was healthy",
				o.Task, due, a.Number, a.State, a.Error, a.Node)
		}
	}
}

// hit reports whether a node had a fault between two times.
func (s *soak) hit(node peer.ID, from, to time.Time) bool {
	return slices.ContainsFunc(s.trouble[node], func(in *incident) bool {
		return in.what != clockOff && in.begin.Before(to) && !in.end.Before(from)
	})
}

// out reports whether a node was killed, cut off or paused at a time.
func (s *soak) out(node peer.ID, at time.Time) bool {
	return slices.ContainsFunc(s.trouble[node], func(in *incident) bool { return in.out() && in.begin.Before(at) && in.end.After(at) })
}

func (in *incident) out() bool { return in.what == killed || in.what == cutOff || in.what == paused }

// troubled reports whether there was any fault between two times.
func (s *soak) troubled(from, to time.Time) bool {
	return slices.ContainsFunc(s.w.incidents, func(in *incident) bool { return in.begin.Before(to) && in.end.After(from) })
}

// measure records how late each first start was. Waiting for the previous run does not count as being late.
func (s *soak) measure(d *soakTask, rows []*fsm.Occurrence, runs []*launch) {
	first := map[int64]*launch{}
	for _, l := range runs {
		if first[l.Due.UnixNano()] == nil {
			first[l.Due.UnixNano()] = l
		}
	}
	var ended time.Time // when all earlier runs had ended
	for _, o := range rows {
		due := o.Due.Time()
		l := first[due.UnixNano()]
		free := d.task.Overlap == fsm.OverlapAllow || !ended.After(due)
		if o.Ended.Time().After(ended) {
			ended = o.Ended.Time()
		}
		if l == nil || !free || due.After(s.end) {
			continue
		}
		late := max(0, l.begin.Sub(due))
		s.late = append(s.late, late)
		if !s.troubled(due.Add(-15*time.Second), l.begin) {
			s.calm = append(s.calm, late)
		}
	}
}

// checkFigures compares the measured success count and lateness with the guarantees.
func (s *soak) checkFigures() {
	if n := s.states[fsm.OccurrenceSucceeded]; float64(n) < s.floor {
		s.errorf("%d occurrences succeeded, want at least the naive scheduler's %.0f", n, s.floor)
	}
	// Check this percentile only in long runs. In a short one, a handful of occurrences that met a fault would decide it.
	if late := percentile(s.late, 0.99); late > 6*time.Second && *soakOccurrences >= 10_000 {
		s.errorf("the 99th percentile of lateness is %s, want at most 6s", late)
	}
	if late := percentile(s.calm, 0.99); late > time.Second || len(s.calm) == 0 {
		s.errorf("without a fault nearby, the 99th percentile of lateness is %s in %d runs, want at most 1s", late, len(s.calm))
	}
	if lasted := s.end.Sub(s.begin); lasted > 5*time.Minute {
		for _, at := range steps() {
			if s.w.struck[at] == 0 {
				s.errorf("no worker was killed %s, want at least one", at)
			}
		}
		if s.leaders() < int(lasted/(30*time.Second)) {
			s.errorf("the leader had %d faults in %s, want one every 30s", s.leaders(), lasted)
		}
	}
}

// leaders returns the number of faults that hit a leader.
func (s *soak) leaders() int {
	n := 0
	for _, in := range s.w.incidents {
		if in.led {
			n++
		}
	}
	return n
}

func percentile(all []time.Duration, p float64) time.Duration {
	if len(all) == 0 {
		return 0
	}
	slices.Sort(all)
	return all[min(len(all)-1, int(p*float64(len(all))))].Round(time.Millisecond)
}

func (s *soak) String() string {
	all := 0
	for _, n := range s.states {
		all += n
	}
	var states, struck []string
	for _, is := range slices.Sorted(maps.Keys(s.states)) {
		states = append(states, fmt.Sprintf("%s %d", is, s.states[is]))
	}
	for _, at := range steps() {
		struck = append(struck, fmt.Sprintf("%s %d", at, s.w.struck[at]))
	}
	lasted := s.end.Sub(s.begin).Round(time.Second)
	percent := func(n float64) float64 { return 100 * n / float64(all) }
	return fmt.Sprintf(`%d occurrences of %d tasks in %s: %s
succeeded %.1f %%, by the oracle at least %.1f %%
leaders killed, cut off or paused: %d, one in %s; workers killed %s
late: median %s, 99 %% %s, most %s; where no fault was near (%d): 99 %% %s, most %s`,
		all, len(s.tasks), lasted, strings.Join(states, ", "), percent(float64(s.states[fsm.OccurrenceSucceeded])), percent(s.floor),
		s.leaders(), (lasted / time.Duration(max(1, s.leaders()))).Round(time.Second), strings.Join(struck, ", "),
		percentile(s.late, 0.5), percentile(s.late, 0.99), percentile(s.late, 1),
		len(s.calm), percentile(s.calm, 0.99), percentile(s.calm, 1))
}

// expect estimates how many of the task's occurrences would succeed under a naive scheduler that picks a random, apparently healthy
// node and never retries. The real scheduler must do at least as well. For each due time, expect takes the fraction of nodes on
// which the run would succeed, reduced by the probability that an earlier run blocks it. It uses the faults and run durations, but
// none of the real scheduler's decisions.
func (s *soak) expect(d *soakTask) float64 {
	sum := 0.0
	var before [][]time.Time // end time of each earlier run, for each possible node
	for _, due := range d.due {
		good, over := 0.0, []time.Time{}
		for _, h := range s.w.hosts {
			if s.out(h.id, due.Add(-drawn)) && s.out(h.id, due) {
				continue // the node is known to be down
			}
			ok, end := s.expectedEnd(d, h.id, due)
			if over = append(over, end); ok {
				good++
			}
		}
		if len(over) == 0 {
			continue
		}
		good /= float64(len(over))
		blocked := 0.0
		for _, ends := range before {
			blocked += share(ends, func(end time.Time) bool { return end.After(due) })
		}
		if d.task.Overlap == fsm.OverlapAllow {
			blocked = 0
		}
		sum += max(0, good-blocked)
		if blocked < 1 || d.task.Overlap != fsm.OverlapSkip { // otherwise the run is skipped and blocks nothing
			before = append(before, over)
		}
	}
	return sum
}

// drawn is the maximum time until a chosen node either starts the run or is known to be down.
const drawn = 2 * time.Second

// expectedEnd reports whether the first attempt would succeed on a node, and when the task could run again. A started run survives
// if its node is partitioned or paused for less than a lease.
func (s *soak) expectedEnd(d *soakTask, node peer.ID, due time.Time) (bool, time.Time) {
	takes := d.takes(due)
	over := due.Add(drawn + takes)
	again := takes + 5*time.Second
	if d.fails(due, 1) {
		return false, over.Add(again)
	}
	for _, in := range s.trouble[node] {
		if !in.out() || !in.begin.Before(over) || in.end.Before(due.Add(-drawn)) {
			continue
		}
		short := in.end.Sub(in.begin) < fsm.LeaseAbort-fsm.LeaseRenew
		return in.what != killed && short && in.begin.After(due.Add(drawn)), in.end.Add(again)
	}
	return true, over
}

func share[T any](of []T, is func(T) bool) float64 {
	n := 0
	for _, v := range of {
		if is(v) {
			n++
		}
	}
	return float64(n) / float64(len(of))
}
