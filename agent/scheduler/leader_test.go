package scheduler

import (
	"context"
	"encoding/binary"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// bubble runs a test in fake time, starting at 2000-01-01 00:00:00 UTC.
func bubble(t *testing.T, f func(t *testing.T)) { t.Helper(); synctest.Test(t, f) }

func count(states []fsm.OccurrenceState, s fsm.OccurrenceState) int {
	n := 0
	for _, v := range states {
		if v == s {
			n++
		}
	}
	return n
}

func TestEveryDueTimeRunsOnce(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 3)
		for _, m := range c.nodes {
			m.work = busyFor(800 * time.Millisecond)
		}
		begin := time.Now()
		c.put(every("sales", 5*time.Second))
		c.lead(c.nodes[0])
		synctest.Sleep(10*time.Minute + 2*time.Second)
		c.check()
		c.checkRecords("sales", begin.Add(5*time.Second), begin.Add(10*time.Minute))
		if n := count(c.states("sales"), fsm.OccurrenceSucceeded); n != 120 {
			t.Errorf("%d runs succeeded, want 120: %v", n, c.states("sales"))
		}
	})
}

// The leader changes every 17 s, sometimes during a command whose response is lost. Occasionally there is briefly no leader.
func TestLeaderChangesNeitherLoseNorRepeatRuns(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 3)
		n := 0
		c.fault = func(_ peer.ID, cmd fsm.Command) fault {
			n++
			return fault{delay: time.Duration(n%7) * 20 * time.Millisecond, lostAck: n%41 == 0, lost: n%53 == 0}
		}
		for _, m := range c.nodes {
			m.work = busyFor(800 * time.Millisecond)
		}
		begin := time.Now()
		c.put(every("sales", 5*time.Second))
		for i := 0; time.Since(begin) < 10*time.Minute; i++ {
			c.lead(c.nodes[i%3])
			time.Sleep(17 * time.Second)
			if i%5 == 4 {
				c.rest()
				time.Sleep(2 * time.Second)
			}
		}
		c.must(&fsm.PauseTask{Name: "sales", Paused: true})
		last := time.Now().Truncate(5 * time.Second)
		synctest.Sleep(2 * time.Minute) // let running attempts finish
		c.check()
		// A run that was due at the instant of the pause may have no record.
		c.checkRecords("sales", begin.Add(5*time.Second), last.Add(-10*time.Second))
		if n := count(c.states("sales"), fsm.OccurrenceSucceeded); n < 80 {
			t.Errorf("%d runs succeeded, want at least 80", n)
		}
	})
}

func TestTwoSimultaneousLeadersRunNothingTwice(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 3)
		begin := time.Now()
		c.put(every("sales", 5*time.Second))
		c.put(every("stock", 3*time.Second))
		c.lead(c.nodes[0])
		ctx, stop := context.WithCancel(t.Context())
		other := make(chan error)
		go func() { other <- c.nodes[1].s.Lead(ctx, 2) }()
		time.Sleep(5*time.Minute + time.Second)
		stop()
		if err := <-other; err != nil {
			t.Error(err)
		}
		c.rest()
		synctest.Wait()
		c.check()
		c.checkRecords("sales", begin.Add(5*time.Second), begin.Add(5*time.Minute))
		c.checkRecords("stock", begin.Add(3*time.Second), begin.Add(5*time.Minute))
	})
}

// A leader's process is suspended. When it wakes up, it sends all its assignments of runs to nodes (claims) again, as new commands.
// Some of them are for occurrences whose rows were evicted from the state long ago.
func TestRepeatedClaimsOfFormerLeaderAreRefused(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		c.must(&fsm.SetSetting{Key: "scheduler.history", Value: "3"})
		c.put(every("sales", 5*time.Second))
		c.lead(c.nodes[0])
		time.Sleep(61 * time.Second)
		c.rest()
		time.Sleep(time.Second)
		var claims []fsm.Command
		for _, cmd := range c.seen {
			if _, ok := cmd.(*fsm.ClaimOccurrence); ok {
				claims = append(claims, cmd)
			}
		}
		if len(claims) != 12 {
			t.Fatalf("%d claims, want 12", len(claims))
		}
		before := len(c.launches("sales"))
		for _, claim := range claims {
			if res := c.do(claim); res.Code != fsm.CodeConflict {
				t.Errorf("the repeated claim returned code %q (%s), want a conflict", res.Code, res.Message)
			}
		}
		time.Sleep(time.Minute)
		c.check()
		if n := len(c.launches("sales")); n != before {
			t.Errorf("%d launches after the old claims, %d before, want no new ones", n, before)
		}
	})
}

func TestStuckCommandDelaysOnlyItsOwnTask(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		c.put(every("sales", 5*time.Second))
		c.put(every("stock", 5*time.Second))
		tried := 0
		c.fault = func(_ peer.ID, cmd fsm.Command) fault {
			if claim, ok := cmd.(*fsm.ClaimOccurrence); ok && claim.Task == "sales" {
				tried++
				return fault{lost: true}
			}
			return fault{}
		}
		begin := time.Now()
		c.lead(c.nodes[0])
		time.Sleep(time.Minute + time.Second)
		c.mu.Lock()
		for _, l := range c.runs {
			if late := l.begin.Sub(l.Due); l.Task == "stock" && late > 100*time.Millisecond {
				t.Errorf("the run due %s was launched %s late, want at most 100ms", l.Due, late)
			}
		}
		c.mu.Unlock()
		c.checkRecords("stock", begin.Add(5*time.Second), begin.Add(time.Minute))
		if n := len(c.launches("sales")); n != 0 {
			t.Errorf("%d launches of a task that cannot be claimed, want 0", n)
		}
		if tried < 5 || tried > 6 {
			t.Errorf("the claim that hangs for 10s was tried %d times in a minute, want 5 or 6", tried)
		}
	})
}

// The leader's clock is ahead of the state's: what it considers due is refused for a while. It
// retries at a moderate rate.
func TestLeaderWithFastClockRetriesRefusedClaims(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.nodes[0].ahead = 2 * time.Second
		begin := time.Now()
		c.put(every("sales", 20*time.Second))
		c.lead(c.nodes[0])
		synctest.Sleep(2*time.Minute + 5*time.Second)
		c.check()
		c.checkRecords("sales", begin.Add(20*time.Second), begin.Add(2*time.Minute))
		if n := count(c.states("sales"), fsm.OccurrenceSucceeded); n != 6 {
			t.Errorf("%d runs succeeded, want 6", n)
		}
		if n := c.nodes[0].metric("usher_scheduler_refusals_total"); n < 6 || n > 60 {
			t.Errorf("%v claims were refused, want 6 to 60", n)
		}
	})
}

// The leader's clock is behind the one that stamped a request: events in the state are never in the
// future.
func TestLeaderWithSlowClockStartsRequestedRun(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.nodes[0].ahead = -5 * time.Second
		c.put(every("sales", time.Hour))
		c.lead(c.nodes[0])
		time.Sleep(time.Minute)
		c.must(&fsm.RequestRun{Task: "sales"})
		time.Sleep(100 * time.Millisecond)
		if n := len(c.launches("sales")); n != 1 {
			t.Errorf("%d launches 100ms after the request, want 1", n)
		}
	})
}

func TestPausedTaskResumesWithoutCatchingUp(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		begin := time.Now()
		c.put(every("sales", 10*time.Second))
		c.lead(c.nodes[0])
		time.Sleep(25 * time.Second)
		c.must(&fsm.PauseTask{Name: "sales", Paused: true, Reason: "stocktaking"})
		time.Sleep(10 * time.Minute)
		c.must(&fsm.PauseTask{Name: "sales"})
		synctest.Sleep(20 * time.Second)
		c.check()
		var got []time.Duration
		for _, o := range c.occurrences("sales") {
			got = append(got, o.Due.Time().Sub(begin))
			if o.State != fsm.OccurrenceSucceeded {
				t.Errorf("the run due %s is %s, want succeeded", o.Due.Time(), o.State)
			}
		}
		want := []time.Duration{10 * time.Second, 20 * time.Second, 630 * time.Second, 640 * time.Second}
		if d := cmp.Diff(want, got); d != "" {
			t.Errorf("due times (-want +got):\n%s", d)
		}
	})
}

// There is no leader for three minutes, with a catch-up time of one: older due times are missed,
// and the latest of the others runs.
func TestOnlyLatestDueTimeRunsAfterLeaderlessPeriod(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		begin := time.Now()
		c.put(every("sales", 20*time.Second))
		time.Sleep(3*time.Minute + time.Second)
		c.lead(c.nodes[0])
		time.Sleep(2 * time.Second)
		c.check()
		c.checkRecords("sales", begin.Add(20*time.Second), begin.Add(3*time.Minute))
		rows := c.occurrences("sales")
		for i, o := range rows {
			want := fsm.OccurrenceMissed
			if i == len(rows)-1 {
				want = fsm.OccurrenceSucceeded
			}
			if o.State != want || (o.Error == "") != (want == fsm.OccurrenceSucceeded) {
				t.Errorf("due %s: %s (%q), want %s with a reason", o.Due.Time(), o.State, o.Error, want)
			}
		}
	})
}

// Of 2,000 missed times, the older ones share a record. The others each get one, and hold up no other task meanwhile.
func TestLongBacklogDoesNotDelayOtherTasks(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.must(&fsm.SetSetting{Key: "scheduler.history", Value: "5000"})
		begin := time.Now()
		c.put(every("big", time.Second))
		time.Sleep(2000*time.Second + 500*time.Millisecond)
		c.put(every("small", time.Second))
		c.lead(c.nodes[0])
		time.Sleep(12 * time.Second)
		c.must(&fsm.PauseTask{Name: "big", Paused: true})
		c.must(&fsm.PauseTask{Name: "small", Paused: true})
		time.Sleep(time.Second)
		c.check()
		gap := c.occurrences("big")[0]
		if want := fmt.Sprintf("all %d runs", gap.Due.Time().Sub(begin)/time.Second); !strings.Contains(gap.Error, want) {
			t.Errorf("the first record says %q, want it to cover %s up to its own", gap.Error, want)
		}
		c.checkRecords("big", gap.Due.Time(), begin.Add(2010*time.Second))
		for _, l := range c.launches("small") {
			if late := l.begin.Sub(l.Due); late > 200*time.Millisecond {
				t.Errorf("task small was launched %s late, want at most 200ms", late)
			}
		}
		if n := len(c.launches("small")); n < 11 {
			t.Errorf("task small was launched %d times, want at least 11", n)
		}
	})
}

func TestOverlappingRunsAreSkippedByDefault(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		for _, m := range c.nodes {
			m.work = busyFor(25 * time.Second)
		}
		c.put(every("sales", 10*time.Second))
		c.lead(c.nodes[0])
		synctest.Sleep(71 * time.Second)
		c.check()
		ok, skip := fsm.OccurrenceSucceeded, fsm.OccurrenceSkipped
		want := []fsm.OccurrenceState{ok, skip, skip, ok, skip, skip, fsm.OccurrenceStarted}
		if d := cmp.Diff(want, c.states("sales")); d != "" {
			t.Errorf("states (-want +got):\n%s", d)
		}
	})
}

func TestManualRunsOfPausedTaskRunInTurn(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.nodes[0].work = busyFor(2 * time.Second)
		c.put(every("sales", time.Hour))
		c.must(&fsm.PauseTask{Name: "sales", Paused: true})
		c.lead(c.nodes[0])
		// A paused task can be run manually. Several requests run one after another.
		asked := time.Now()
		for range 3 {
			c.must(&fsm.RequestRun{Task: "sales"})
		}
		synctest.Sleep(time.Minute)
		c.check()
		runs := c.launches("sales")
		if len(runs) != 3 || count(c.states("sales"), fsm.OccurrenceSucceeded) != 3 {
			t.Fatalf("%d launches, states %v, want three successful runs", len(runs), c.states("sales"))
		}
		if late := runs[0].begin.Sub(asked); late > 100*time.Millisecond {
			t.Errorf("the first run was launched %s after the request, want at most 100ms", late)
		}
	})
}

func TestManualRunAtDueTimeReplacesScheduledRun(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		begin := time.Now()
		c.put(every("sales", 10*time.Second))
		c.lead(c.nodes[0])
		time.Sleep(9 * time.Second)
		c.rest()
		time.Sleep(time.Second)
		c.must(&fsm.RequestRun{Task: "sales"})
		c.lead(c.nodes[0])
		synctest.Sleep(31 * time.Second)
		c.check()
		c.checkRecords("sales", begin.Add(10*time.Second), begin.Add(40*time.Second))
		if n := len(c.launches("sales")); n != 4 {
			t.Errorf("%d launches, want 4", n)
		}
	})
}

func TestRemovedTaskFinishesItsRunAndStartsNoMore(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.nodes[0].work = busyFor(time.Minute)
		c.put(every("sales", 10*time.Second))
		c.lead(c.nodes[0])
		time.Sleep(15 * time.Second)
		c.must(&fsm.RemoveTask{Name: "sales"})
		time.Sleep(2 * time.Minute)
		c.check()
		if d := cmp.Diff([]fsm.OccurrenceState{fsm.OccurrenceSucceeded}, c.states("sales")); d != "" {
			t.Errorf("states (-want +got):\n%s", d)
		}
	})
}

// outage simulates a single-node cluster with an hourly task and a period in which nothing can be committed. It drives plan, the
// state machine and a fake worker synchronously.
type outage struct {
	t     *testing.T
	f     *fsm.FSM
	now   time.Time
	next  uint64
	takes time.Duration
	ends  map[uint64]time.Time // end times of the running attempts, by fencing token
}

func (o *outage) commit(c fsm.Command) fsm.Result {
	o.t.Helper()
	text, err := fsm.Encode(c)
	testkit.OK(o.t, err)
	o.next++
	it := fsm.Item{Known: o.f.View().Revision(), Actor: fsm.Actor{Kind: fsm.ActorNode, ID: "a"}, Command: text}
	binary.BigEndian.PutUint64(it.ID[:], o.next)
	entry, err := fsm.EncodeEntry(fsm.Entry{Now: fsm.StampOf(o.now), Items: []fsm.Item{it}})
	testkit.OK(o.t, err)
	res, err := o.f.Apply(entry)
	if err != nil || res[0].Err() != nil {
		o.t.Fatalf("apply %s at %s = %v, %v, want success", fsm.KindOf(c), o.now, err, res)
	}
	return res[0]
}

// work finishes and plans all runs up to the simulated present, and returns the time of the next event.
func (o *outage) work() time.Time {
	for {
		v := o.f.View()
		next := o.now.Add(time.Hour)
		var open []*fsm.Occurrence
		for _, row := range v.OpenOccurrences() {
			if row.State == fsm.OccurrenceStarted {
				end, runs := o.ends[row.Fence]
				if row.Cancel != "" || runs && !o.now.Before(end) {
					o.commit(&fsm.FinishOccurrence{OccurrenceID: row.ID(), Fence: row.Fence, Node: row.Node, Succeeded: row.Cancel == "", Error: "x"})
					continue
				}
				if runs { // simulate a worker that renews its lease continuously
					fresh := *row
					fresh.Renewed, row = fsm.StampOf(o.now), &fresh
					next = earliest(next, end)
				}
			}
			open = append(open, row)
		}
		if o.f.View().Revision() != v.Revision() {
			continue
		}
		d := plan(input{
			Tasks: v.Tasks(), Open: open, Nodes: v.Nodes(), Now: o.now, slotLimits: slotLimits{Parallel: 20}, Budget: maxRound,
			Peers: []peer.Peer{{ID: v.Nodes()[0].ID, Status: peer.StatusAlive,
				Load: peer.Load{Engines: []peer.EngineLoad{{Name: "builtin", Health: peer.Healthy}}}}},
			Recorded: func(id fsm.OccurrenceID) bool { return v.Occurrence(id) != nil },
			Times:    func(t *fsm.Task) times { return newScheduleCache().get(t) },
			Ended:    func(task string) time.Time { return lastEnd(v.Occurrences(task)) },
		})
		if len(d.Batches) == 0 {
			return earliest(next, d.Next)
		}
		for _, b := range d.Batches {
			for _, c := range b.Commands {
				res := o.commit(c)
				if claim, ok := c.(*fsm.ClaimOccurrence); ok {
					o.commit(&fsm.StartOccurrence{OccurrenceID: claim.OccurrenceID, Fence: res.Revision, Node: claim.Node})
					o.ends[res.Revision] = o.now.Add(o.takes)
				}
			}
		}
	}
}

func earliest(a, b time.Time) time.Time {
	if b.IsZero() || a.Before(b) {
		return a
	}
	return b
}

// String lists the outcome of each hourly due time, with the attempt number if it was not the first.
func (o *outage) String() string {
	var out []string
	from, last := 0, ""
	flush := func(to int) {
		if hours := fmt.Sprint(from); last != "" {
			if to > from {
				hours += fmt.Sprintf("-%d", to)
			}
			out = append(out, hours+" "+last)
		}
	}
	hour := 0
	for _, row := range o.f.View().Occurrences("t") {
		is := string(row.State)
		if row.Attempt > 1 {
			is += fmt.Sprintf(" at attempt %d", row.Attempt)
		}
		if is != last {
			flush(hour)
			from, last = int(row.Due.Time().Sub(epoch)/time.Hour), is
		}
		hour = int(row.Due.Time().Sub(epoch) / time.Hour)
	}
	flush(hour)
	return strings.Join(out, ", ")
}

// TestMissedAndOverlapPoliciesAfterOutage runs an hourly task that takes 40 or 150 minutes on a cluster that loses its quorum after
// 90 minutes. testdata/outages.txt has the expected outcome of each due time.
func TestMissedAndOverlapPoliciesAfterOutage(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	var out strings.Builder
	for _, takes := range []time.Duration{40 * time.Minute, 150 * time.Minute} {
		for _, away := range []time.Duration{time.Minute, 10 * time.Minute, time.Hour, 8 * time.Hour, 48 * time.Hour} {
			fmt.Fprintf(&out, "\na run takes %s, nobody can run anything for %s\n", short(takes), short(away))
			for _, missed := range []fsm.Missed{fsm.MissedLatest, fsm.MissedAll, fsm.MissedSkip} {
				for _, overlap := range []fsm.Overlap{fsm.OverlapSkip, fsm.OverlapQueue, fsm.OverlapAllow, fsm.OverlapCancel} {
					fmt.Fprintf(&out, "  %-10s  %-15s  %s\n",
						or(string(missed), "run-latest"), or(string(overlap), "skip"),
						afterOutage(t, takes, away, missed, overlap))
				}
			}
		}
	}
	testkit.Golden(t, "testdata/outages.txt", out.String())
}

func short(d time.Duration) string {
	if d%time.Hour == 0 {
		return fmt.Sprintf("%dh", d/time.Hour)
	}
	return fmt.Sprintf("%dm", d/time.Minute)
}

func or(s, other string) string {
	if s == "" {
		return other
	}
	return s
}

func afterOutage(t *testing.T, takes, away time.Duration, missed fsm.Missed, overlap fsm.Overlap) string {
	o := &outage{t: t, f: fsm.New(fsm.Options{}), now: epoch, takes: takes, ends: map[uint64]time.Time{}}
	id := nodeName(0)
	o.commit(&fsm.InitCluster{
		UUID: "u", Name: "c", Root: []byte("ca"), Node: fsm.Node{
			ID: id, Name: "a", Class: peer.ClassServer, Weight: 100, FeatureLevel: fsm.FeatureLevel,
			Addr: "10.0.0.1:1", KeyHash: make([]byte, 32), Engines: []string{"builtin"},
		},
		JoinToken: fsm.JoinToken{ID: "join", Uses: 1, Hash: make([]byte, 32)},
		DataKey:   fsm.DataKey{ID: 1, Wraps: []fsm.Wrap{{Node: id, Sealed: []byte("w")}}},
		Token:     fsm.Token{ID: "admin", Name: "admin", Role: fsm.RoleAdmin, Hash: make([]byte, 32)},
	})
	o.commit(&fsm.PutTask{Task: fsm.Task{
		Name: "t", Document: "d", Every: time.Hour, Start: fsm.StampOf(epoch.Add(time.Hour)),
		Attempts: 3, Timeout: 12 * time.Hour, CatchUp: 24 * time.Hour,
		Overlap: overlap, Missed: missed,
	}})
	lost := epoch.Add(90 * time.Minute)
	for end := lost.Add(away + 12*time.Hour); o.now.Before(end); {
		next := o.work()
		if o.now.Before(lost) && !next.Before(lost) {
			o.now = lost
			if away >= fsm.LeaseLost {
				clear(o.ends) // workers abort runs whose leases they cannot renew
			}
			next = lost.Add(away)
		}
		o.now = next
	}
	return o.String()
}

// hangingStore is a Store that never responds to commands.
type hangingStore struct{ *fsm.FSM }

func (hangingStore) Apply(ctx context.Context, _ fsm.Proposal) (fsm.Result, error) {
	<-ctx.Done()
	return fsm.Result{}, ctx.Err()
}

// Ten runs of each of twenty tasks are lost, and the leader's commands get no response. The leader must still be able to stop.
func TestLeaderStopsWhileManyCommandsHang(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newState(t, 1, fsm.FeatureLevel)
		time.Sleep(10 * time.Second)
		for i := range 20 {
			task := every(fmt.Sprintf("sales%d", i), time.Second)
			task.Overlap = fsm.OverlapAllow
			c.put(task)
		}
		time.Sleep(10 * time.Second)
		for i := range 200 {
			id := fsm.OccurrenceID{Task: fmt.Sprintf("sales%d", i%20), Due: fsm.StampOf(time.Now().Add(time.Duration(i/20-9) * time.Second))}
			claim := c.must(&fsm.ClaimOccurrence{OccurrenceID: id, Attempt: 1, Node: nodeName(0), Engine: "builtin"})
			c.must(&fsm.StartOccurrence{OccurrenceID: id, Fence: claim.Revision, Node: nodeName(0)})
		}
		time.Sleep(fsm.LeaseLost)
		s, err := New(Config{
			Self: nodeName(0), Store: hangingStore{c.truth}, Log: zerolog.Nop(), Peers: func() []peer.Peer { return nil },
			Run: func(context.Context, Job) Outcome { return Outcome{} },
		})
		testkit.OK(t, err)
		ctx, relieve := context.WithTimeout(t.Context(), 12*time.Second) // long enough for two planning rounds
		defer relieve()
		if err := s.Lead(ctx, 1); err != nil { // if Lead hangs, synctest reports a deadlock
			t.Error(err)
		}
	})
}

// TestNoTaskStarves has one node that runs one task at a time, and more work than it can do: each task gets its turn.
func TestNoTaskStarves(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.nodes[0].work = busyFor(50 * time.Second)
		for _, name := range []string{"a", "b", "c", "z"} {
			c.put(every(name, time.Minute))
		}
		daily := every("daily", time.Hour)
		daily.CatchUp = time.Hour
		c.put(daily)
		c.lead(c.nodes[0])
		time.Sleep(100 * time.Minute)
		for _, name := range []string{"a", "b", "c", "z", "daily"} {
			t.Logf("%s: %d runs", name, len(c.launches(name)))
		}
		if n := len(c.launches("daily")); n != 1 {
			t.Errorf("the daily task ran %d times, want once: %v", n, c.states("daily"))
		}
		if a, z := len(c.launches("a")), len(c.launches("z")); z < a-2 {
			t.Errorf("task a ran %d times, task z %d times, want them within 2 of each other", a, z)
		}
	})
}

// lateView is a Store that applies a command after taking a view, so the caller gets an outdated view.
type lateView struct {
	*member
	meanwhile func()
}

func (s *lateView) View() fsm.View {
	view := s.member.View()
	if f := s.meanwhile; f != nil {
		s.meanwhile = nil
		f()
	}
	return view
}

// The cluster has one free slot, and the leader has assigned a run to it. That command is committed just after the leader has
// read the state for its next round. The leader must still count the slot as taken, and assign no second run.
func TestClaimInFlightOccupiesItsSlot(t *testing.T) {
	bubble(t, func(t *testing.T) {
		m := newModel(t, 0)
		for i := range 2 {
			m.nodes[1+i].status = peer.StatusFailed
		}
		m.put(every("a", time.Minute))
		m.put(every("b", time.Minute))
		time.Sleep(time.Minute)
		out := plan(m.leader.input(m.truth.View()))
		if len(out.Batches) != 1 || out.Batches[0].Task != "a" {
			t.Fatalf("plan for one free slot = %v, want only a claim of task a", render(out))
		}
		m.leader.inFlight["a"] = out.Batches[0]
		m.leader.cfg.Store = &lateView{m.nodes[0], func() {
			m.leader.done <- batchResult{task: "a", revision: m.must(out.Batches[0].Commands[0]).Revision}
		}}
		if out = plan(m.leader.input(m.leader.currentView())); len(out.Batches) > 0 {
			t.Errorf("plan while task a has the slot = %v, want no commands", render(out))
		}
	})
}

// A broken task is logged only once, even if some rounds do not reach it.
func TestBrokenTasksAreLoggedOnce(t *testing.T) {
	bubble(t, func(t *testing.T) {
		m := newModel(t, 0)
		var log strings.Builder
		m.leader.log = zerolog.New(&log)
		bad := every("bad", 0)
		bad.Cron = "x"
		m.put(bad)
		for i := range 4 {
			if i%2 == 0 {
				m.leader.inFlight["bad"] = batch{}
			} else {
				delete(m.leader.inFlight, "bad")
			}
			m.leader.round(t.Context(), m.truth.View())
		}
		if n := strings.Count(log.String(), "cannot be scheduled"); n != 1 {
			t.Errorf("the broken task was logged %d times, want once: %s", n, log.String())
		}
		if n := len(m.leader.warned); n != 1 {
			t.Errorf("%d tasks are marked as broken, want 1", n)
		}
		m.put(every("bad", time.Minute))
		if m.leader.round(t.Context(), m.truth.View()); len(m.leader.warned) != 0 {
			t.Error("the task is still marked as broken after a fix, want the mark removed")
		}
	})
}

// Across leader changes, a dependent task runs once for each run of its predecessor, and a continuous task keeps running.
func TestDependentAndContinuousTasksSurviveLeaderChanges(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 3)
		n := 0
		c.fault = func(peer.ID, fsm.Command) fault {
			n++
			return fault{delay: time.Duration(n%7) * 20 * time.Millisecond, lostAck: n%41 == 0, lost: n%53 == 0}
		}
		for _, m := range c.nodes {
			m.work = busyFor(800 * time.Millisecond)
		}
		c.put(every("load", 30*time.Second))
		next := every("sum", 0)
		next.Triggers, next.Attempts = triggers("after load any"), 5
		c.put(next)
		again := every("again", 0)
		again.Triggers = triggers("continuous 5s")
		c.put(again)
		for i := range 35 {
			c.lead(c.nodes[i%3])
			time.Sleep(17 * time.Second)
		}
		c.mu.Lock()
		c.fault = nil
		c.mu.Unlock()
		c.must(&fsm.PauseTask{Name: "load", Paused: true})
		c.must(&fsm.PauseTask{Name: "again", Paused: true})
		synctest.Sleep(2 * time.Minute)
		c.check()
		runs := 0
		for _, o := range c.occurrences("load") {
			if o.State == fsm.OccurrenceSucceeded || o.State == fsm.OccurrenceFailed || o.State == fsm.OccurrenceLost && o.Started != 0 {
				runs++
			}
		}
		sums := c.states("sum")
		if runs < 15 || len(sums) != runs || count(sums, fsm.OccurrenceSucceeded) < runs-1 {
			t.Errorf("%d runs of load started %d runs of sum, want at least 15, one each, and at most one without success: %v",
				runs, len(sums), sums)
		}
		if n := count(c.states("again"), fsm.OccurrenceSucceeded); n < 50 {
			t.Errorf("a continuous task ran %d times in ten minutes, want at least 50", n)
		}
	})
}

func TestSpreadTaskRunsOnAllNodes(t *testing.T) {
	for _, spread := range []fsm.Spread{fsm.SpreadInTurn, fsm.SpreadAtOnce} {
		bubble(t, func(t *testing.T) {
			c := newCluster(t, 3)
			for _, m := range c.nodes {
				m.work = busyFor(2 * time.Second)
			}
			task := every("all", time.Minute)
			task.Spread = spread
			c.put(task)
			c.lead(c.nodes[0])
			synctest.Sleep(5*time.Minute + 30*time.Second)
			on := map[peer.ID]int{}
			most := 0
			for _, l := range c.launches("all") {
				on[l.node]++
				beside := 0
				for _, other := range c.launches("all") {
					if !other.begin.After(l.begin) && other.end.After(l.begin) {
						beside++
					}
				}
				most = max(most, beside)
			}
			if d := cmp.Diff(map[peer.ID]int{nodeName(0): 5, nodeName(1): 5, nodeName(2): 5}, on); d != "" {
				t.Errorf("%s (-want +got):\n%s", spread, d)
			}
			if want := map[fsm.Spread]int{fsm.SpreadInTurn: 1, fsm.SpreadAtOnce: 3}[spread]; most != want {
				t.Errorf("%s: %d runs at a time, want %d", spread, most, want)
			}
		})
	}
}

// If a node has withdrawn a program but the cluster does not know yet, claims for that node do not use up the task's attempts.
func TestClaimForWithdrawnProgramUsesNoAttempt(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		for _, m := range c.nodes {
			c.must(&fsm.OfferWork{ID: m.id, Slots: 1, Programs: []string{"backup"}})
		}
		c.nodes[1].stop()
		c.nodes[1].programs = []string{"backup"}
		c.nodes[1].start()
		task := every("t", time.Hour)
		task.Document, task.Action, task.Program, task.Attempts = "", fsm.ActionExec, "backup", 1
		c.put(task)
		c.lead(c.nodes[0])
		c.must(&fsm.RequestRun{Task: "t"})
		synctest.Sleep(time.Minute)
		got, runs := c.states("t"), c.launches("t")
		if !cmp.Equal(got, []fsm.OccurrenceState{fsm.OccurrenceSucceeded}) || len(runs) != 1 || runs[0].node != c.nodes[1].id {
			t.Errorf("states = %v after %d launches, want one successful run on the node that has the program", got, len(runs))
		}
	})
}
