package sim

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/memnet"
)

// TestRaft injects faults into three or five Raft stores. It covers all of replication, but none of the layers above it.
func TestRaft(t *testing.T) {
	t.Parallel()
	count := 4
	if testtier.HasCluster() {
		count = 12
	}
	seeds(t, testtier.Size(count, 200), func(t *testing.T, seed uint64) {
		r := newRaftRun(t, seed, "raft")
		defer r.close()
		r.fixed = []int{0, 0, 0, 1, 2}[seed%5]
		r.open(3 + 2*int(seed%2))
		r.play(faultDuration(40 * time.Second))
		r.heal()
		r.verify()
	})
}

// raftRun is the simulation of one seed.
type raftRun struct {
	*journal
	t      *testing.T
	lazy   bool
	fixed  int   // the number of nodes whose election timeout is fixed
	budget int64 // log bytes between snapshots
	hashes int   // number of observations between state hashes
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup // goroutines that end after the nodes have stopped

	net       *memnet.Net
	nodes     []*node
	inject    *injector
	reference *reference
	history   *history
	calls     *calls
	values    atomic.Uint64
	later     atomic.Int64 // by how much all clocks were set forward
	torn      atomic.Int64
	closing   atomic.Bool // no more nodes are started, because nothing would stop them
	members   sync.Mutex  // held during a change of the voters
	unwatch   context.CancelFunc
	watching  sync.WaitGroup
}

func newRaftRun(t *testing.T, seed uint64, what string) *raftRun {
	r := &raftRun{
		journal: newJournal(t, seed, what), t: t, lazy: *lazy, hashes: hashEvery,
		net: memnet.New(), history: &history{}, calls: &calls{by: map[uint64]*call{}},
	}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	r.budget = int64(16<<10) << (seed % 4 * 2) // 16 KiB to 1 MiB
	return r
}

// diskRandom returns a new random source for a disk.
func (r *raftRun) diskRandom() *rand.Rand {
	return randomFor(r.seed, fmt.Sprintf("disk %d", r.values.Add(1)))
}

// open makes a cluster of voters.
func (r *raftRun) open(n int) {
	r.t.Helper()
	var hosts []*memnet.Host
	for i := range n {
		name := fmt.Sprintf("n%d", i+1)
		h := r.net.Host(name, fmt.Sprintf("10.0.0.%d", i+1))
		hosts = append(hosts, h)
		d := newDisk(r.diskRandom())
		d.lazy = r.lazy
		r.nodes = append(r.nodes, &node{
			id: peer.ID(strings.Repeat("a", 15) + string(rune('b'+i))), name: name, host: h, run: r, disk: d, restartMu: newChanMutex(),
			fixed: i < r.fixed,
		})
	}
	r.inject = newInjector(r.net, hosts, randomFor(r.seed, "network"))
	r.net.SetDelay(time.Millisecond)
	initial, err := r.bootstrap(r.nodes[0])
	testkit.OK(r.t, err)
	r.reference, err = newReference(initial, r.fail)
	testkit.OK(r.t, err)
	for _, n := range r.nodes {
		r.up(n)
	}
	ctx, cancel := context.WithTimeout(r.ctx, time.Minute)
	defer cancel()
	for _, n := range r.nodes[1:] {
		testkit.OK(r.t, r.vote(ctx, n))
	}
	var watch context.Context
	watch, r.unwatch = context.WithCancel(r.ctx)
	r.watching.Go(func() { r.observe(watch) })
}

// bootstrap writes the state of a new cluster to a node's disk.
func (r *raftRun) bootstrap(n *node) ([]byte, error) {
	f := fsm.New(fsm.Options{})
	cmd, err := fsm.Encode(&fsm.InitCluster{
		UUID: "u", Name: "c", Node: fsm.Node{ID: n.id, Name: n.name, Class: peer.ClassServer, Weight: 100, FeatureLevel: fsm.FeatureLevel},
		JoinToken: fsm.JoinToken{ID: "jjjj", Uses: 9}, Token: fsm.Token{ID: "tttt"}, DataKey: fsm.DataKey{ID: 1},
	})
	if err != nil {
		return nil, err
	}
	entry, err := fsm.EncodeEntry(fsm.Entry{Now: fsm.StampOf(time.Now()), Items: []fsm.Item{{ID: fsm.CommandID{1}, Command: cmd}}})
	if err != nil {
		return nil, err
	}
	if res, err := f.Apply(entry); err != nil || res[0].Err() != nil {
		return nil, errors.Join(err, res[0].Err())
	}
	snap, err := f.Snapshot()
	if err != nil {
		return nil, err
	}
	var b bytes.Buffer
	if _, err := snap.WriteTo(&b); err != nil {
		return nil, err
	}
	d := n.disk
	return b.Bytes(), disk.New(logStore{d}, stableStore{d}, snapStore{d}).Bootstrap(string(n.id), snap)
}

// play runs the clients while the plan's faults are injected.
func (r *raftRun) play(d time.Duration) {
	var wg sync.WaitGroup
	ctx, cancel := context.WithTimeout(r.ctx, d)
	defer cancel()
	r.begin()
	for i := range clients {
		c := &client{run: r, i: i, rng: randomFor(r.seed, fmt.Sprintf("client %d", i))}
		wg.Go(func() { c.work(ctx) })
	}
	for _, s := range plan(randomFor(r.seed, "faults"), len(r.nodes), d, raftFaults()) {
		wg.Go(func() { r.injectFault(ctx, s) })
	}
	wg.Wait()
}

// The time limits after the last fault, for the first write and for equal states.
const (
	writeWithin = 3 * consensus.MaxElection // faults lengthen the timeout, and the first election may fail
	equalWithin = 30 * time.Second
)

// heal ends every fault and waits until the cluster is healthy.
func (r *raftRun) heal() {
	r.log("everything is healed")
	for _, n := range r.nodes {
		n.ahead.Store(0)
		n.setDisk(diskTakes, false)
		r.up(n)
	}
	healed := time.Now()
	for ctx, cancel := context.WithTimeout(r.ctx, writeWithin); ; {
		c := &client{run: r, i: clients, rng: randomFor(r.seed, "last client")}
		o := op{kind: opWrite, outcome: never}
		if l := r.leading(); l != nil {
			p := c.proposal(l, "s1")
			c.send(&o, p, l, l)
		}
		if o.outcome == acked || o.outcome == refused {
			cancel()
			break
		}
		if !pause(ctx, 100*time.Millisecond) {
			cancel()
			r.fail("no write is acknowledged within %v of the last fault's end: %s", writeWithin, r.summary())
			return
		}
	}
	r.log("a write is acknowledged %v after the end of all faults", time.Since(healed))
	ctx, cancel := context.WithTimeout(r.ctx, equalWithin)
	defer cancel()
	for _, n := range r.nodes {
		if err := r.vote(ctx, n); err != nil {
			r.fail("%s does not become a voter again: %v; %s", n.name, err, r.summary())
			return
		}
	}
	if r.awaitEqual(ctx) {
		r.log("equal states %v after the end of all faults", time.Since(healed))
	}
}

// awaitEqual waits until all nodes have the same state.
func (r *raftRun) awaitEqual(ctx context.Context) bool {
	for !r.equal() {
		if !pause(ctx, 50*time.Millisecond) {
			r.fail("no equal states within %v: %s", equalWithin, r.summary())
			return false
		}
	}
	return true
}

// equal reports whether all nodes have the same state, and the whole log.
func (r *raftRun) equal() bool {
	lead := r.leading()
	if lead == nil {
		return false
	}
	v, st := lead.fsm.View(), lead.store.Status()
	for _, n := range r.nodes {
		l := n.live.Load()
		if l == nil {
			return false
		}
		if own := l.store.Status(); own.AppliedIndex != st.LastIndex || own.CommitIndex != st.LastIndex || l.fsm.View().Hash() != v.Hash() {
			return false
		}
	}
	return true
}

func (r *raftRun) summary() string {
	var b strings.Builder
	for _, n := range r.nodes {
		if l := n.live.Load(); l != nil {
			st := l.store.Status()
			fmt.Fprintf(&b, "%s %s in term %d, commit %d of %d, revision %d, voters %d; ",
				n.name, st.State, st.Term, st.CommitIndex, st.LastIndex, l.fsm.View().Revision(), len(st.Voters))
		} else {
			fmt.Fprintf(&b, "%s is down; ", n.name)
		}
	}
	return b.String()
}

// A run must acknowledge at least one operation per leastRate seconds to be meaningful.
const leastRate = 5

// verify runs the final checks.
func (r *raftRun) verify() {
	if r.failed() {
		return // follow-up errors would only hide the first one
	}
	r.compare()
	for _, f := range r.reference.check(r.history.ops) {
		r.fail("%s", f)
	}
	seconds := int(time.Since(r.began).Seconds())
	writes, reads := r.history.count(opWrite, acked), r.history.count(opRead, acked)
	r.log("%d writes acknowledged, %d refused, %d unknown, %d not; %d reads, %d not; %d stale; %d terms led; %d writes under way at crashes; faults %v",
		writes, r.history.count(opWrite, refused), r.history.count(opWrite, unknown), r.history.count(opWrite, never),
		reads, r.history.count(opRead, never), r.history.count(opStale, acked), len(r.reference.leaders), r.torn.Load(), r.faultCounts())
	if writes < seconds/leastRate || reads < seconds/leastRate {
		r.fail("%d writes and %d reads in %d seconds are too few for a meaningful run", writes, reads, seconds)
	}
}

// compare checks all nodes' final states against the reference.
func (r *raftRun) compare() {
	r.unwatch()
	r.watching.Wait()
	for _, n := range r.nodes {
		r.checkNode(n, true)
	}
	r.reference.end(r.nodes[0].live.Load().fsm.View().Revision())
}

// close stops the nodes and, if wanted, prints the journal.
func (r *raftRun) close() {
	r.closing.Store(true)
	for _, n := range r.nodes {
		n.restartMu.lock()
		n.stop()
		n.restartMu.unlock()
	}
	r.cancel()
	r.watching.Wait()
	r.wg.Wait()
	if left := r.net.Conns(); left != 0 {
		r.fail("%d connections are left open", left)
	}
	r.report()
}

// stuck panics, because a store that does not close would keep the synctest bubble alive forever.
func (r *raftRun) stuck(l *process) {
	r.fail("%s does not close within %v", l.n.name, closeWithin)
	panic(r.text())
}

// logger returns a node's logger, which writes to the journal with -sim.log.
func (r *raftRun) logger(n *node) zerolog.Logger {
	if !*withLogs {
		return zerolog.Nop()
	}
	return zerolog.New(lines{r, n})
}

type lines struct {
	r *raftRun
	n *node
}

var _ io.Writer = lines{}

func (l lines) Write(p []byte) (int, error) {
	l.r.log("  %s %s", l.n.name, bytes.TrimSpace(p))
	return len(p), nil
}

// leader returns the index of the leader with the highest term, or -1.
func (r *raftRun) leader() int {
	best, newest := -1, uint64(0)
	for i, n := range r.nodes {
		if l := n.live.Load(); l != nil {
			if term, yes := l.leading(); yes && term >= newest {
				best, newest = i, term
			}
		}
	}
	return best
}

// leading returns the leader's process, or nil.
func (r *raftRun) leading() *process {
	if i := r.leader(); i >= 0 {
		return r.nodes[i].live.Load()
	}
	return nil
}

// ended handles a process's request to exit because of its disk or state. That is a bug unless a disk fault was injected.
func (r *raftRun) ended(l *process, why error) {
	if l.dead.Load() {
		return
	}
	r.log("%s ends: %v", l.n.name, why)
	if !l.doomed.Load() {
		r.fail("%s exited without a disk fault: %v", l.n.name, why)
	}
	r.wg.Go(func() {
		l.n.restartMu.lock()
		if l.n.live.Load() == l {
			l.n.crash(false)
			l.n.disk.set(diskTakes, false)
		}
		l.n.restartMu.unlock()
		if pause(r.ctx, time.Second) {
			r.up(l.n)
		}
	})
}

const (
	lookEvery = 50 * time.Millisecond
	hashEvery = 4 // the state is hashed at one in this many observations
)

// observe checks all nodes until the run ends.
func (r *raftRun) observe(ctx context.Context) {
	for i := 0; pause(ctx, lookEvery); i++ {
		for _, n := range r.nodes {
			r.checkNode(n, i%r.hashes == 0)
		}
	}
}

// checkNode checks a node's current state against the reference.
func (r *raftRun) checkNode(n *node, hash bool) {
	l := n.live.Load()
	if l == nil {
		return
	}
	v := l.fsm.View()
	if v.Revision() < l.revision || v.At().Before(l.at) && v.ClockSet() <= l.revision {
		r.fail("%s goes back: from revision %d at %v to %d at %v", n.name, l.revision, l.at, v.Revision(), v.At())
	}
	moved := v.Revision() != l.revision
	before, leads := l.leading()
	if term, _ := l.leading(); leads && term == before { // the term did not change between the two reads
		r.reference.leads(n.id, term)
	}
	r.commits(l)
	if hash && moved {
		l.revision, l.at = v.Revision(), v.At()
		r.reference.saw(n.name, v)
	}
}

// commits reports to the reference the entries that a process has committed since the last observation.
func (r *raftRun) commits(l *process) {
	commit := l.store.Status().CommitIndex
	var terms []uint64
	var beyond bool
	l.disk.read(func(c *content) {
		snap := uint64(0)
		if len(c.snaps) > 0 {
			snap = c.snaps[0].meta.Index
		}
		beyond = commit > max(c.last, snap)
		for i := l.commit + 1; i <= commit; i++ {
			term := uint64(0) // stays 0 if the entry is no longer in this node's log
			if e := c.logs[i]; e != nil {
				term = e.Term
			}
			terms = append(terms, term)
		}
	})
	if beyond && !l.dead.Load() {
		r.fail("%s has committed up to %d, which its log does not have", l.n.name, commit)
	}
	for k, term := range terms {
		if term != 0 {
			r.reference.commit(l.n.name, l.commit+1+uint64(k), term)
		}
	}
	l.commit = max(l.commit, commit)
}
