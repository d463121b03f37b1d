package scheduler

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// model combines a state, the planner and workers that advance one step at a time. Nothing is concurrent, so the state should never
// reject a planned command.
type model struct {
	*cluster
	r      *rand.Rand
	seed   uint64
	leader *leader
	names  []string
	log    []string
}

func newModel(t *testing.T, seed uint64) *model { return newModelAt(t, seed, fsm.FeatureLevel) }

func newModelAt(t *testing.T, seed uint64, level uint32) *model {
	c := newState(t, 3, level)
	for i := range 3 {
		c.nodes = append(c.nodes, &member{c: c, id: nodeName(i), f: c.truth, status: peer.StatusAlive})
		c.must(&fsm.OfferWork{ID: nodeName(i), Slots: 1 + i, Programs: []string{"p"}})
	}
	s, err := New(Config{Self: nodeName(0), Store: c.nodes[0], Run: c.nodes[0].run, Peers: c.peers})
	testkit.OK(t, err)
	return &model{cluster: c, seed: seed, r: rand.New(rand.NewPCG(seed, 1)), leader: newLeader(s, 1),
		names: []string{"a", "b", "c", "d", "e"}}
}

func (m *model) note(format string, args ...any) {
	m.log = append(m.log, time.Now().Format("15:04:05.000 ")+fmt.Sprintf(format, args...))
}

func (m *model) fail(format string, args ...any) {
	m.t.Helper()
	for _, l := range m.log[max(0, len(m.log)-60):] {
		m.t.Log(l)
	}
	m.t.Fatalf(format, args...)
}

// plan executes planning rounds until there is nothing left to decide.
func (m *model) plan() {
	m.t.Helper()
	for range 3000 {
		in := m.leader.input(m.truth.View())
		out := plan(in)
		m.leader.resume = out.Resume
		if len(out.Batches) == 0 {
			m.quiet(in, out)
			return
		}
		for _, b := range out.Batches {
			for _, cmd := range b.Commands {
				m.note("plan %T %+v", cmd, cmd)
				res := m.do(cmd)
				// An earlier batch may have recorded a predecessor as missed, which withdraws its success.
				_, endsRound := cmd.(*fsm.EndRound)
				isWithdrawn := endsRound && len(out.Batches) > 1 && res.Code == fsm.CodeConflict
				if res.Code != "" && !isWithdrawn {
					m.fail("the state rejected the planned %T %+v: %s; want it accepted", cmd, cmd, res.Message)
				}
			}
		}
	}
	m.fail("plan still returns commands after 3000 rounds, want it to finish")
}

// quiet asserts that the next round is scheduled early enough: nothing needs deciding before it, and if the leader ignores gossip
// until then, no gossip change would matter.
func (m *model) quiet(in input, out decision) {
	m.t.Helper()
	now := in.Now
	in.Now = now.Add(time.Hour)
	if !out.Next.IsZero() {
		in.Now = out.Next.Add(-time.Microsecond)
	}
	if in.Now.Before(now) {
		return
	}
	if early := plan(in); doing(in, early) {
		m.fail("at %s the next round was set for %s, but at %s the plan is %s, want no urgent commands",
			now, out.Next, in.Now, render(early))
	}
	if out.Waits || len(in.Open) > 0 {
		return
	}
	in.Now = now
	for i := range in.Peers {
		in.Peers[i].Status = peer.StatusAlive
	}
	if late := plan(in); doing(in, late) {
		m.fail("at %s the leader ignores gossip, but with all nodes alive the plan is %s, want no urgent commands", now, render(late))
	}
}

// doing reports whether a decision contains commands that must not be delayed. It ignores records of missed runs, which may be a
// few seconds late, and manual runs that overtake runs held by a blackout window.
func doing(in input, d decision) bool {
	for _, b := range d.Batches {
		i := slices.IndexFunc(in.Tasks, func(t *fsm.Task) bool { return t.Name == b.Task })
		for _, c := range b.Commands {
			_, skip := c.(*fsm.SkipOccurrence)
			_, spread := c.(*fsm.SpreadOccurrence)
			if !skip && !(spread && len(in.Tasks[i].NotWhile) > 0) {
				return true
			}
		}
	}
	return false
}

func either[T any](r *rand.Rand, all ...T) T { return all[r.IntN(len(all))] }

func (m *model) task(i int) fsm.Task {
	r := m.r
	t := fsm.Task{Name: m.names[i], Document: "x", Attempts: 1 + r.IntN(3), Timeout: time.Minute,
		CatchUp: either(r, 10*time.Second, time.Minute, time.Hour)}
	t.Overlap = either(r, fsm.OverlapSkip, fsm.OverlapQueue, fsm.OverlapAllow, fsm.OverlapCancel)
	t.Missed = either(r, fsm.MissedLatest, fsm.MissedAll, fsm.MissedSkip)
	t.Spread = either(r, fsm.SpreadOne, fsm.SpreadOne, fsm.SpreadInTurn, fsm.SpreadAtOnce)
	t.Priority = r.IntN(3)
	if r.IntN(3) == 0 {
		t.Document, t.Action, t.Program = "", fsm.ActionExec, "p"
	}
	if r.IntN(3) == 0 {
		t.NotWhile = windows(either(r, "*/10 * * * * for 3m", "0 * * * * for 20m"))
	}
	if r.IntN(2) == 0 {
		t.Every = either(r, 5*time.Second, 30*time.Second, 10*time.Minute)
	}
	var texts []string
	if r.IntN(3) == 0 {
		texts = append(texts, either(r, "continuous 1s", "continuous 20s"))
	}
	for up := range i {
		if r.IntN(3) == 0 {
			texts = append(texts, fmt.Sprintf("after %s %s", m.names[up], either(r, "any", "succeeded", "failed")))
		}
	}
	if i >= 2 && r.IntN(3) == 0 {
		texts = append(texts, "all-of a b within 10m")
	}
	if len(texts) == 0 && t.Every == 0 {
		texts = append(texts, "cron * * * * *")
	}
	t.Triggers = triggers(texts...)
	return t
}

func (m *model) operate() {
	r := m.r
	name := m.names[r.IntN(len(m.names))]
	var cmd fsm.Command
	switch r.IntN(9) {
	case 0, 1:
		cmd = &fsm.PutTask{Task: m.task(slices.Index(m.names, name))}
	case 2:
		cmd = &fsm.PauseTask{Name: name, Paused: r.IntN(3) == 0}
	case 3:
		cmd = &fsm.RequestRun{Task: name}
	case 4:
		open := m.truth.View().OpenOf(name)
		if len(open) == 0 {
			return
		}
		cmd = &fsm.CancelOccurrence{OccurrenceID: open[r.IntN(len(open))].ID()}
	case 5:
		cmd = &fsm.SetSetting{Key: "scheduler.pause", Value: either(r, "", "", "", "x")}
	case 6:
		cmd = &fsm.RemoveTask{Name: name}
	case 7:
		n := m.nodes[r.IntN(3)]
		n.status = either(r, peer.StatusAlive, peer.StatusAlive, peer.StatusFailed)
		m.note("node %s is %s", n.id, n.status)
		return
	case 8:
		// With even seeds, model.chained checks all records, so the history must not be shortened.
		if m.seed%2 == 0 {
			return
		}
		cmd = &fsm.SetSetting{Key: "scheduler.history", Value: either(r, "1", "3", "1000")}
	}
	res := m.do(cmd)
	m.note("operate %T %+v: %s", cmd, cmd, res.Message)
}

// work advances each worker by one step, with a probability of one half unless always is set.
func (m *model) work(always bool) {
	for _, o := range m.truth.View().OpenOccurrences() {
		if o.State == fsm.OccurrencePending || !always && m.r.IntN(2) == 0 {
			continue
		}
		var cmd fsm.Command
		switch {
		case o.State == fsm.OccurrenceClaimed:
			cmd = &fsm.StartOccurrence{OccurrenceID: o.ID(), Fence: o.Fence, Node: o.Node}
		case !always && m.r.IntN(3) == 0:
			cmd = &fsm.RenewOccurrence{OccurrenceID: o.ID(), Fence: o.Fence, Node: o.Node}
		default:
			cmd = &fsm.FinishOccurrence{OccurrenceID: o.ID(), Fence: o.Fence, Node: o.Node, Succeeded: always || m.r.IntN(3) > 0, Error: "e"}
		}
		res := m.do(cmd)
		m.note("work %T %+v: %s", cmd, cmd, res.Message)
	}
}

func (m *model) check() {
	m.t.Helper()
	v := m.truth.View()
	if n := len(v.OpenOccurrences()); n > 100 {
		m.fail("%d runs are open, want at most 100", n)
	}
	type run struct {
		task string
		of   fsm.Stamp
	}
	again := map[run]bool{}
	for _, o := range v.OpenOccurrences() {
		if o.Cause != fsm.CauseContinuous {
			continue
		}
		k := run{o.Task, o.Of}
		if o.Of == 0 {
			k.of = o.Due
		}
		again[k] = true
		for other := range again {
			if other.task == k.task && other != k {
				m.fail("task %s has two continuous runs, want one", o.Task)
			}
		}
	}
	for _, t := range v.Tasks() {
		if slices.ContainsFunc(t.Triggers, func(g fsm.Trigger) bool { return g.Kind == fsm.TriggerContinuous }) &&
			!slices.ContainsFunc(v.OpenOf(t.Name), func(o *fsm.Occurrence) bool { return o.Cause == fsm.CauseContinuous }) {
			m.fail("continuous task %s has no open run, want one", t.Name)
		}
	}
}

func (m *model) restore() {
	m.t.Helper()
	s, err := m.truth.Snapshot()
	testkit.OK(m.t, err)
	var b bytes.Buffer
	_, err = s.WriteTo(&b)
	testkit.OK(m.t, err)
	f := fsm.New(fsm.Options{})
	testkit.OK(m.t, f.Restore(&b))
	if f.View().Hash() != m.truth.View().Hash() {
		m.fail("the restored state has another hash, want the same")
	}
	m.truth = f
	for _, n := range m.nodes {
		n.f = f
	}
}

// TestNoPlannedCommandIsRejectedInRandomSimulation simulates random tasks, operators and workers. No planned command may be rejected, and
// all runs must eventually end.
func TestNoPlannedCommandIsRejectedInRandomSimulation(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	for seed := range testtier.Size[uint64](4, 40) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				m := newModel(t, seed)
				for i := range m.names {
					m.do(&fsm.PutTask{Task: m.task(i)})
				}
				watch := every("watch", 0)
				watch.Triggers = triggers("after a any")
				m.do(&fsm.PutTask{Task: watch})
				for i := range 150 {
					jitter := time.Duration(m.r.IntN(1000))
					time.Sleep(jitter + either(m.r, time.Duration(m.r.IntN(3000))*time.Millisecond, time.Second, 7*time.Second, time.Minute,
						time.Duration(m.r.IntN(25)/24)*time.Hour))
					if m.r.IntN(3) == 0 {
						m.operate()
					}
					m.plan()
					m.work(false)
					m.check()
					if i%50 == 49 {
						m.restore()
					}
				}
				m.settleAll()
			})
		})
	}
}

// chained asserts that each run of the task "a", even a spread run, triggered exactly one run of the task "watch", and that nothing
// else did.
func (m *model) chained() {
	m.t.Helper()
	ran, by := map[fsm.Stamp]bool{}, map[fsm.OccurrenceID]fsm.Stamp{}
	open := map[fsm.Stamp]bool{}
	for _, o := range m.truth.View().Occurrences("a") {
		run := o.Of
		if run == 0 {
			run = o.Due
		}
		by[o.ID()] = run
		ran[run] = ran[run] || o.Started != 0 || slices.ContainsFunc(o.History, func(a fsm.Attempt) bool { return a.Started != 0 })
		open[run] = open[run] || !o.State.Terminal()
	}
	started := map[fsm.Stamp]int{}
	for _, o := range m.truth.View().Occurrences("watch") {
		for id, run := range by {
			if id.String() == o.By {
				started[run]++
			}
		}
	}
	for run, some := range ran {
		want := 0
		if some && !open[run] {
			want = 1
		}
		if started[run] != want {
			m.fail("the run of task a due %s started %d runs, want %d", run.Time(), started[run], want)
		}
	}
}

// settleAll runs all open occurrences to completion.
func (m *model) settleAll() {
	m.t.Helper()
	for _, n := range m.nodes {
		n.status = peer.StatusAlive
	}
	if m.seed%2 == 0 {
		m.chained()
	}
	m.do(&fsm.SetSetting{Key: "scheduler.pause", Value: ""})
	for _, name := range m.names {
		m.do(&fsm.PauseTask{Name: name})
		if old := m.truth.View().Task(name); old != nil { // nothing new comes due
			k := *old
			k.Cron, k.Every, k.Triggers = "", 0, triggers("external")
			m.do(&fsm.PutTask{Task: k})
		}
	}
	for range 400 {
		time.Sleep(30 * time.Second)
		m.plan()
		m.work(true)
	}
	for _, o := range m.truth.View().OpenOccurrences() {
		m.fail("occurrence %+v is still open, want it ended", o)
	}
}
