package scheduler

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

var (
	errNoQuorum = errors.New("no quorum")
	errUnknown  = errors.New("outcome unknown")
)

// cluster is a few nodes, each with a scheduler and its own state machine, which all apply the same
// log. It replaces Raft: all nodes apply the commands in the same order, with timestamps by one
// clock.
type cluster struct {
	t     *testing.T
	nodes []*member

	mu    sync.Mutex
	log   [][]byte
	truth *fsm.FSM
	ids   uint64
	// fault chooses the fault to inject into each command. It may be nil.
	fault func(from peer.ID, c fsm.Command) fault
	// after is called for each applied command. It may be nil.
	after func(fsm.Command, fsm.Result)
	seen  []fsm.Command // applied commands, in order
	runs  []*launch
	skew  time.Duration              // offset of the clock that timestamps commands
	first map[fsm.CommandID]struct{} // commands that were sent at least once
	leads context.CancelFunc
	led   chan struct{}

	lagging bool // nodes propose commands while they catch up, so checkKnown does not apply
}

// fault is what happens to one command.
type fault struct {
	delay   time.Duration // before it is applied
	lost    bool          // never applied
	lostAck bool          // applied, but the response is lost
}

// launch is one call of Config.Run.
type launch struct {
	Job
	node       peer.ID
	begin, end time.Time // end is zero while it runs
}

type member struct {
	c       *cluster
	id      peer.ID
	f       *fsm.FSM
	applied int
	cut     bool
	status  peer.Status
	changed chan struct{}
	work    func(context.Context, Job) Outcome
	files   func(Job) FileChanges // nil: there are no libraries
	ahead   time.Duration         // offset of the node's wall clock

	inEveryQuorum atomic.Bool // what the node believes
	hung          atomic.Bool // its agent does nothing, so only a supervisor can end a program

	programs []string
	reg      *prometheus.Registry
	s        *Scheduler
	kill     context.CancelFunc
	gone     chan struct{}
	err      error
}

func nodeName(i int) peer.ID { return peer.ID(fmt.Sprintf("aaaaaaaaaaaaaaa%c", 'a'+i)) }

// newCluster returns a cluster of n nodes with running workers and no leader yet.
func newCluster(t *testing.T, n int) *cluster {
	t.Helper()
	return newClusterAt(t, n, fsm.FeatureLevel)
}

func newClusterAt(t *testing.T, n int, level uint32) *cluster {
	t.Helper()
	c := newState(t, n, level)
	for i := range n {
		m := &member{c: c, id: nodeName(i), f: fsm.New(fsm.Options{}), status: peer.StatusAlive, changed: make(chan struct{}, 1)}
		c.nodes = append(c.nodes, m)
	}
	c.mu.Lock()
	c.feed()
	c.mu.Unlock()
	for _, m := range c.nodes {
		m.start()
	}
	t.Cleanup(c.close)
	return c
}

// newState creates the replicated state of an n-node cluster without starting any nodes.
func newState(t *testing.T, n int, level uint32) *cluster {
	t.Helper()
	c := &cluster{t: t, truth: fsm.New(fsm.Options{}), first: map[fsm.CommandID]struct{}{}}
	row := func(i int) fsm.Node {
		return fsm.Node{
			ID: nodeName(i), Name: fmt.Sprintf("n%d", i), Class: peer.ClassServer, Weight: 100, FeatureLevel: level,
			Addr: fmt.Sprintf("10.0.0.%d:14747", i), KeyHash: bytes.Repeat([]byte{byte(i + 1)}, 32), Engines: []string{"builtin"},
		}
	}
	c.must(&fsm.InitCluster{
		UUID: "u", Name: "c", Root: []byte("ca"), Node: row(0),
		JoinToken: fsm.JoinToken{ID: "join", Uses: 9, Hash: make([]byte, 32), Expires: fsm.StampOf(time.Now().Add(time.Hour))},
		Token:     fsm.Token{ID: "admin", Name: "admin", Role: fsm.RoleAdmin, Hash: make([]byte, 32)},
		DataKey:   fsm.DataKey{ID: 1, Wraps: []fsm.Wrap{{Node: nodeName(0), Sealed: []byte("w")}}},
	})
	for i := 1; i < n; i++ {
		c.must(&fsm.AdmitNode{TokenID: "join", Node: row(i)})
	}
	return c
}

func (c *cluster) close() {
	c.rest()
	for _, m := range c.nodes {
		m.stop()
	}
}

// start starts the node's process.
func (m *member) start() {
	m.c.t.Helper()
	m.reg = prometheus.NewRegistry()
	programs := m.programs
	s, err := New(Config{
		Self: m.id, Store: m, Run: m.run, Log: zerolog.Nop(), Peers: m.c.peers, PeersChanged: m.changed,
		Registerer: m.reg, Programs: func() []string { return programs }, Now: func() time.Time { return time.Now().Add(m.ahead) },
		InEveryQuorum: m.inEveryQuorum.Load, HasQuorum: func() bool { return true },
		Files: func(_ context.Context, j Job) (FileChanges, error) {
			if m.files == nil {
				return nil, nil
			}
			return m.files(j), nil
		},
	})
	testkit.OK(m.c.t, err)
	ctx, kill := context.WithCancel(context.Background())
	m.s, m.kill, m.gone = s, kill, make(chan struct{})
	go func() {
		defer close(m.gone)
		m.err = s.Run(ctx)
	}()
}

// stop stops the node's process cleanly.
func (m *member) stop() {
	if m.kill != nil {
		m.kill()
		<-m.gone
		m.kill = nil
	}
}

// crash ends the process abruptly: what it sends from now on is lost.
func (m *member) crash() {
	m.c.mu.Lock()
	m.cut = true
	m.c.mu.Unlock()
	m.stop()
}

// reach connects the node to the cluster if its argument is true, and otherwise cuts the node off.
func (m *member) reach(yes bool) {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	m.cut = !yes
	m.c.feed()
}

// gossip sets the node's status in gossip.
func (m *member) gossip(s peer.Status) {
	m.c.mu.Lock()
	m.status = s
	m.c.mu.Unlock()
	for _, n := range m.c.nodes {
		select {
		case n.changed <- struct{}{}:
		default:
		}
	}
}

func (c *cluster) peers() []peer.Peer {
	c.mu.Lock()
	defer c.mu.Unlock()
	var out []peer.Peer
	for _, m := range c.nodes {
		out = append(out, peer.Peer{ID: m.id, Class: peer.ClassServer, Status: m.status, Load: peer.Load{
			Engines: []peer.EngineLoad{{Name: "builtin", Health: peer.Healthy}},
		}})
	}
	return out
}

// lead makes a node the leader, after stopping the previous one.
func (c *cluster) lead(m *member) {
	c.rest()
	ctx, stop := context.WithCancel(context.Background())
	led := make(chan struct{})
	c.leads, c.led = stop, led
	go func() {
		defer close(led)
		if err := m.s.Lead(ctx, 1); err != nil {
			c.t.Error(err)
		}
	}()
}

// rest leaves the cluster without a leader.
func (c *cluster) rest() {
	if c.leads != nil {
		c.leads()
		<-c.led
		c.leads = nil
	}
}

// run is Config.Run: it records every launch.
func (m *member) run(ctx context.Context, j Job) Outcome {
	l := &launch{Job: j, node: m.id, begin: time.Now()}
	m.c.mu.Lock()
	m.c.runs = append(m.c.runs, l)
	m.c.mu.Unlock()
	out := Outcome{Rows: 7}
	if m.work != nil {
		out = m.work(ctx, j)
	}
	m.c.mu.Lock()
	l.end = time.Now()
	m.c.mu.Unlock()
	return out
}

// busyFor is work that takes d, unless its context ends before.
func busyFor(d time.Duration) func(context.Context, Job) Outcome {
	return func(ctx context.Context, _ Job) Outcome {
		if cadence.Sleep(ctx, d) != nil {
			return Outcome{Err: errors.New("the engine was interrupted")}
		}
		return Outcome{Rows: 7, Output: "done"}
	}
}

// View implements Store.
func (m *member) View() fsm.View { return m.f.View() }

// Apply implements Store. Like consensus it tries for 10 s.
func (m *member) Apply(ctx context.Context, p fsm.Proposal) (fsm.Result, error) {
	m.c.mu.Lock()
	m.c.checkKnown(m, p)
	f, cut := fault{}, m.cut
	if m.c.fault != nil {
		f = m.c.fault(m.id, p.Command)
	}
	m.c.mu.Unlock()
	if cadence.Sleep(ctx, time.Millisecond+f.delay) != nil {
		return fsm.Result{}, ctx.Err()
	}
	if cut || f.lost {
		_ = cadence.Sleep(ctx, 10*time.Second)
		return fsm.Result{}, errNoQuorum
	}
	res, err := m.c.commit(p)
	if err != nil {
		return res, err
	}
	m.c.mu.Lock()
	cut = m.cut
	m.c.mu.Unlock()
	if f.lostAck || cut {
		_ = cadence.Sleep(ctx, 10*time.Second)
		return fsm.Result{}, errUnknown
	}
	return res, res.Err()
}

// commit applies a command everywhere.
func (c *cluster) commit(p fsm.Proposal) (fsm.Result, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	body, err := fsm.Encode(p.Command)
	if err != nil {
		return fsm.Result{}, err
	}
	if p.ID == (fsm.CommandID{}) {
		c.ids++
		binary.BigEndian.PutUint64(p.ID[:], c.ids)
	}
	item := fsm.Item{ID: p.ID, Known: p.Known, Actor: p.Actor, Command: body}
	entry, err := fsm.EncodeEntry(fsm.Entry{Now: fsm.StampOf(time.Now().Add(c.skew)), Items: []fsm.Item{item}})
	if err != nil {
		return fsm.Result{}, err
	}
	res, err := c.truth.Apply(entry)
	if err != nil {
		return fsm.Result{}, err
	}
	if !res[0].Repeated && res[0].Code == "" {
		c.seen = append(c.seen, p.Command)
		if c.after != nil {
			c.after(p.Command, res[0])
		}
	}
	c.log = append(c.log, entry)
	c.feed()
	return res[0], nil
}

// feed brings the nodes that can be reached up to date.
func (c *cluster) feed() {
	for _, m := range c.nodes {
		for !m.cut && m.applied < len(c.log) {
			if _, err := m.f.Apply(c.log[m.applied]); err != nil {
				c.t.Error(err)
			}
			m.applied++
		}
	}
}

func (c *cluster) do(cmd fsm.Command) fsm.Result {
	c.t.Helper()
	res, err := c.commit(fsm.Proposal{Known: c.truth.View().Revision(), Actor: fsm.Actor{Kind: fsm.ActorToken, ID: "admin"}, Command: cmd})
	testkit.OK(c.t, err)
	return res
}

func (c *cluster) must(cmd fsm.Command) fsm.Result {
	c.t.Helper()
	res := c.do(cmd)
	if err := res.Err(); err != nil {
		c.t.Fatalf("apply %T = %v, want success", cmd, err)
	}
	return res
}

// every returns a task that is due at the interval d.
func every(name string, d time.Duration) fsm.Task {
	return fsm.Task{Name: name, Document: name + ".csv", Every: d, Attempts: 3, Timeout: 10 * time.Minute, CatchUp: time.Minute}
}

func (c *cluster) put(t fsm.Task) { c.t.Helper(); c.must(&fsm.PutTask{Task: t}) }

// metric returns the value of one of the node's metrics, or the count of a histogram.
func (m *member) metric(name string, labels ...string) float64 {
	m.c.t.Helper()
	families, err := m.reg.Gather()
	testkit.OK(m.c.t, err)
	for _, f := range families {
		for _, v := range f.GetMetric() {
			var have []string
			for _, l := range v.GetLabel() {
				have = append(have, l.GetValue())
			}
			if f.GetName() == name && slices.Equal(have, labels) {
				return v.GetCounter().GetValue() + v.GetGauge().GetValue() + float64(v.GetHistogram().GetSampleCount())
			}
		}
	}
	m.c.t.Fatalf("the registry has no metric %s %v, want it registered", name, labels)
	return 0
}

func (c *cluster) occurrences(task string) []*fsm.Occurrence {
	return c.truth.View().Occurrences(task)
}

// states returns the states of the task's occurrences in order of due time.
func (c *cluster) states(task string) []fsm.OccurrenceState {
	var out []fsm.OccurrenceState
	for _, o := range c.occurrences(task) {
		out = append(out, o.State)
	}
	return out
}

func (c *cluster) launches(task string) []*launch {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(c.runs), func(l *launch) bool { return l.Task != task })
}

// check asserts the invariants. An attempt is launched at most once, and only after its start is committed. Neither the attempts of
// an occurrence nor the runs of a task overlap. Fencing tokens increase, and all nodes have the same state.
func (c *cluster) check() {
	c.t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	started := map[uint64]int{}
	for _, cmd := range c.seen {
		if s, ok := cmd.(*fsm.StartOccurrence); ok {
			started[s.Fence]++
		}
	}
	launched := map[uint64]int{}
	last := map[string]*launch{}
	for _, l := range c.runs {
		if launched[l.Fence]++; launched[l.Fence] > 1 {
			c.t.Errorf("fence %d was launched %d times, want once", l.Fence, launched[l.Fence])
		}
		if started[l.Fence] == 0 {
			c.t.Errorf("fence %d was launched without a committed start, want the start first", l.Fence)
		}
		if before := last[l.Task]; before != nil {
			if before.end.IsZero() || before.end.After(l.begin) {
				c.t.Errorf("task %s: attempt %d due %s began at %s while fence %d ran, want no overlap",
					l.Task, l.Attempt, l.Due, l.begin, before.Fence)
			}
			if before.Fence >= l.Fence {
				c.t.Errorf("task %s: fence %d ran after fence %d, want increasing fences", l.Task, l.Fence, before.Fence)
			}
		}
		last[l.Task] = l
	}
	for _, m := range c.nodes {
		if !m.cut && m.f.View().Hash() != c.truth.View().Hash() {
			c.t.Errorf("node %s has another state hash than the log, want the same", m.id)
		}
	}
}

// checkRecords asserts that every due time from first to last has a terminal record, that there are no records outside the
// schedule, and that the launches match the records.
func (c *cluster) checkRecords(task string, first, last time.Time) {
	c.t.Helper()
	row := c.truth.View().Task(task)
	records := map[fsm.Stamp]*fsm.Occurrence{}
	attempts := 0
	for _, o := range c.occurrences(task) {
		if !o.State.Terminal() {
			c.t.Errorf("the run due %s is %s at the end, want a terminal state", o.Due.Time(), o.State)
		}
		records[o.Due] = o
		for _, a := range append(slices.Clone(o.History), fsm.Attempt{Started: o.Started, Error: o.Error}) {
			if a.Started != 0 && a.Error != tooLate {
				attempts++
			}
		}
	}
	for due := first; !due.After(last); due = due.Add(row.Every) {
		if records[fsm.StampOf(due)] == nil {
			c.t.Errorf("the run due %s has no record, want one", due)
		}
		delete(records, fsm.StampOf(due))
	}
	for _, o := range records {
		if !o.Manual && o.Due.Time().Sub(first)%row.Every != 0 {
			c.t.Errorf("a run is recorded as due %s, want only times of the task's schedule", o.Due.Time())
		}
	}
	if n := len(c.launches(task)); n != attempts {
		c.t.Errorf("%d attempts were launched, want the %d that are recorded", n, attempts)
	}
}

// checkKnown asserts that a command carries the revision that was current at its first try, and keeps it on retries. With an older
// revision, it could be rejected as too old to deduplicate.
func (c *cluster) checkKnown(m *member, p fsm.Proposal) {
	if _, again := c.first[p.ID]; again && p.ID != (fsm.CommandID{}) {
		return
	}
	c.first[p.ID] = struct{}{}
	if now := m.f.View().Revision(); p.Known+3 < now && !c.lagging {
		c.t.Errorf("%T carries revision %d at its first try, want the current one, %d", p.Command, p.Known, now)
	}
}
