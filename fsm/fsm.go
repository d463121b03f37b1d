package fsm

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-memdb"
	"github.com/hashicorp/raft"
)

// FSM holds the state and applies Raft entries to it. One goroutine at a time applies entries. View is safe to call from any
// goroutine at any time.
type FSM struct {
	mu   sync.Mutex // held while applying an entry or copying mem
	db   *memdb.MemDB
	mem  *resultMemory
	rev  uint64
	now  Stamp // timestamp of the last entry; only SetClock moves it back
	log  journal
	last lastChanges
	halt error

	ended int // number of terminal occurrences in the state
	tasks taskList

	view    atomic.Pointer[View]
	hourly  atomic.Pointer[View]
	sums    recentSums
	newer   chan struct{} // the current view's Newer channel
	onEvict func([]Evicted)
	onHalt  func(error)
}

// Options holds the FSM's callbacks. They run while an entry is being applied, so they must return quickly and must not call the
// FSM.
type Options struct {
	OnEvict func([]Evicted) // receives rows evicted by a limit, in order, before a view without them is published
	OnHalt  func(error)     // called once if the FSM halts on an entry that it cannot decode
}

// New returns an empty state at revision 0.
func New(o Options) *FSM {
	db, err := memdb.NewMemDB(schema())
	if err != nil {
		panic(err) // the schema is a constant of this package
	}
	f := &FSM{db: db, mem: newResultMemory(), tasks: newTaskList(), onEvict: o.OnEvict, onHalt: o.OnHalt}
	f.publish()
	return f
}

// View returns the state as it is now: immutable, cheap, safe to keep and to share.
func (f *FSM) View() View { return *f.view.Load() }

// Apply applies one encoded entry and returns a result for each of its commands. If the entry cannot be decoded, Apply returns an
// error and the FSM halts permanently (see Options.OnHalt), because skipping the entry would make nodes diverge.
func (f *FSM) Apply(data []byte) ([]Result, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.halt != nil {
		return nil, f.halt
	}
	e, err := DecodeEntry(data)
	if err != nil {
		return nil, f.stop(err)
	}
	cmds := make([]Command, len(e.Items))
	for i, it := range e.Items {
		if cmds[i], err = Decode(it.Command); err != nil {
			return nil, f.stop(err)
		}
	}
	before := f.now
	f.now = max(f.now, e.Now)
	txn := f.db.Txn(true)
	out := make([]Result, len(cmds))
	var evicted []Evicted
	for i, c := range cmds {
		var ev []Evicted
		out[i], ev = f.applyOne(txn, e.Items[i], c, false)
		evicted = append(evicted, ev...)
	}
	txn.Commit()
	if len(evicted) > 0 && f.onEvict != nil {
		f.onEvict(evicted)
	}
	f.publish() // Publish the view only after onEvict, so that rows missing from it have already been handed over.
	if f.now.hour() != before.hour() {
		f.hourly.Store(f.view.Load())
	}
	return out, nil
}

// applyOne applies one command. If the command was applied before, it returns the remembered result instead. deferred is
// set for the commands of a transaction.
func (f *FSM) applyOne(txn *memdb.Txn, it Item, c Command, deferred bool) (Result, []Evicted) {
	if r, ok := f.mem.recall(it.ID); ok {
		return r, nil
	}
	level := levelIn(txn)
	keyed := it.Known&WithKey != 0 && level >= LevelKeys
	if keyed {
		if r, ok := recallKeyed(txn, it.ID); ok {
			return r, nil
		}
		it.Known &^= WithKey
	}
	if f.mem.forgotten(it.Known, f.rev) {
		return Result{Revision: f.rev, Code: CodeExpired, Message: fmt.Sprintf(
			"this command was first tried at revision %d, too long ago to know whether it was applied; "+
				"check the current state before you retry", it.Known)}, nil
	}
	f.rev++
	t := &tx{txn: txn, rev: f.rev, now: f.now, actor: it.Actor, last: &f.last, ended: &f.ended, tasks: &f.tasks, deferred: deferred}
	t.recordsChanges = t.actor.Audited() && level >= levelAccess
	err := c.apply(t)
	if t.clock != 0 {
		f.now = t.clock
	}

	// Below levelCodeHash, the releases also hashed the texts of rejections. The chain starts again at that level, so that a node that
	// replays the older part of the log arrives at the same one. Rows that already differ are found by the hourly comparison.
	if level < levelCodeHash && levelIn(txn) >= levelCodeHash {
		f.mem.chain = [32]byte{}
	}
	f.mem.remember(it.ID, f.rev, err)
	if keyed {
		t.rememberKeyed(it.ID, err)
	}
	f.audit(t, c, err)
	r := Result{Revision: f.rev}
	if err != nil {
		r.Code, r.Message = err.Code, err.Message
	}
	return r, append(t.evicted, f.applyCommitted(txn, it, t.committed)...)
}

func (f *FSM) audit(t *tx, c Command, err *Error) {
	if !t.actor.Audited() {
		return
	}
	row := &Audit{Revision: t.rev, At: t.now, Actor: t.actor.String(), Via: t.actor.Via, Action: c.kind().String()}
	row.Target, row.Detail = c.auditSummary()
	row.Target = clip(row.Target, MaxNameBytes)
	if err != nil {
		row.Code = err.Code
	}
	if t.recordsChanges {
		row.From, row.Changes = t.actor.From, t.changes
	}
	f.log = f.log.add(row)
	t.last.set(tableAudit, t.rev)
	if f.log.size() > MaxAudit {
		var oldest *Audit
		f.log, oldest = f.log.drop()
		t.evict(Evicted{Audit: oldest})
	}
}

func (f *FSM) stop(err error) error {
	f.halt = fmt.Errorf("apply log: %w", err)
	if f.onHalt != nil {
		f.onHalt(f.halt)
	}
	return f.halt
}

// publish makes the state available as a new view and wakes the goroutines that wait on View.Newer.
func (f *FSM) publish() {
	old := f.newer
	f.newer = make(chan struct{})
	last := f.last
	v := &View{
		txn: f.db.Txn(false), log: f.log, rev: f.rev, now: f.now, chain: f.mem.chain, newer: f.newer, lastChanges: &last, tasks: f.tasks,
	}
	f.sums.add(v.rev, v.ChainSum())
	f.view.Store(v)
	if old != nil {
		close(old)
	}
}

// ErrNoState means that a view holds no cluster: nothing has been restored or
// replicated yet.
var ErrNoState = errors.New("this node has no cluster state yet")

// Raft adapts an FSM to hashicorp/raft. The response to each log entry is a []Result, or an error if the FSM has halted.
type Raft struct{ FSM *FSM }

var (
	_ raft.BatchingFSM = Raft{}
	_ raft.FSM         = Raft{}
)

// Apply implements raft.FSM.
func (r Raft) Apply(l *raft.Log) any { return r.ApplyBatch([]*raft.Log{l})[0] }

// ApplyBatch implements raft.BatchingFSM. It ignores Raft's configuration entries.
func (r Raft) ApplyBatch(logs []*raft.Log) []any {
	out := make([]any, len(logs))
	for i, l := range logs {
		if l.Type != raft.LogCommand {
			continue
		}
		results, err := r.FSM.Apply(l.Data)
		if err != nil {
			out[i] = err
			continue
		}
		out[i] = results
	}
	return out
}

// Snapshot implements raft.FSM.
func (r Raft) Snapshot() (raft.FSMSnapshot, error) {
	s, err := r.FSM.Snapshot()
	if err != nil {
		return nil, err
	}
	return raftSnapshot{s}, nil
}

// Restore implements raft.FSM.
func (r Raft) Restore(rc io.ReadCloser) error {
	defer rc.Close()
	return r.FSM.Restore(rc)
}

type raftSnapshot struct{ s *Snapshot }

// Persist implements raft.FSMSnapshot.
func (s raftSnapshot) Persist(sink raft.SnapshotSink) error {
	if _, err := s.s.WriteTo(sink); err != nil {
		_ = sink.Cancel() // the write error is more informative
		return err
	}
	if err := sink.Close(); err != nil {
		return fmt.Errorf("close snapshot: %w", err)
	}
	return nil
}

// Release implements raft.FSMSnapshot; nothing is held.
func (raftSnapshot) Release() {}

// Nodes that applied the same commands must have the same state, and they check this automatically. They compare the checksum of
// the hash chain at each revision that they report to each other. Once an hour they also compare a checksum of all rows. It is
// taken after the first entry of each hour of the state's clock, which is the same entry on every node.

// Sum is a checksum of a state. Zero means unknown.
type Sum uint64

func sumOf(hash []byte) Sum { return max(1, Sum(binary.BigEndian.Uint64(hash))) }

// recentSums is a ring of the chain checksums of the most recently published views.
type recentSums [1 << 12]atomic.Pointer[revisionSum]

type revisionSum struct {
	revision uint64
	sum      Sum
}

func (s *recentSums) add(revision uint64, sum Sum) {
	s[revision%uint64(len(s))].Store(&revisionSum{revision, sum})
}

// ChainSum returns the checksum of all commands and results up to a revision. It returns zero if the revision is too old or was not
// the last one of its Raft entry.
func (f *FSM) ChainSum(revision uint64) Sum {
	if r := f.sums[revision%uint64(len(f.sums))].Load(); r != nil && r.revision == revision {
		return r.sum
	}
	return 0
}

// ChainSum returns the checksum of all commands and results that led to the view. It is unknown below levelCodeHash, where older releases
// compute another one.
func (v View) ChainSum() Sum {
	if v.FeatureLevel() < levelCodeHash {
		return 0
	}
	return sumOf(v.chain[:])
}

// TakeHourly returns the state as it was after the first entry of the latest hour. It returns each such view only once.
func (f *FSM) TakeHourly() (View, bool) {
	if v := f.hourly.Swap(nil); v != nil { // drop the reference, so that old rows do not stay in memory for an hour
		return *v, true
	}
	return View{}, false
}

// WholeSum returns a checksum of the hash chain and all rows. It reads the whole state. Like ChainSum, it is unknown below levelCodeHash.
func (v View) WholeSum() Sum {
	if v.FeatureLevel() < levelCodeHash {
		return 0
	}
	return sumOf(v.hash())
}

func (s Stamp) hour() int64 { return int64(s) / int64(time.Hour) }
