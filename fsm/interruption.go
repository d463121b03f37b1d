package fsm

import (
	"cmp"
	"slices"

	"github.com/ushercluster/usher/fsm/peer"
)

// Interruption records that a node may have work of a direct program that no other node has. Another node would repeat that work, so the
// program's group waits. The history of runs cannot show this, because it is trimmed, and a cancellation replaces an attempt's cause.
//
//	none --LoseOccurrence, FinishOccurrence--> waiting --EndInterruptions: the node has published its changes--> none
//	waiting --AbandonWork--> released --EndInterruptions: the node has set its changes aside--> none
type Interruption struct {
	Meta
	Node      peer.ID
	Task      string
	Tag       string
	Alone     bool     // the task declares nothing, so below LevelRunOnce no other task waits
	Fence     uint64   // of the task's first attempt that was interrupted
	Started   Stamp    // likewise
	At        Stamp    // when the interruption was recorded
	Libraries []uint64 // the writable libraries that the node has not dealt with yet
	Released  bool
}

func interruptionKey(node peer.ID, task string) string { return string(node) + "/" + task }

// Interruptions returns all interruptions, sorted by node and task.
func (v View) Interruptions() []*Interruption { return all[*Interruption](v.txn, tableInterruptions) }

// InterruptionsOn returns a node's interruptions.
func (v View) InterruptionsOn(node peer.ID) []*Interruption {
	return slices.DeleteFunc(v.Interruptions(), func(i *Interruption) bool { return i.Node != node })
}

// WritableLibraries returns the libraries in which direct programs work. That of the apps' data is not one of them.
func (v View) WritableLibraries() []*Library {
	return slices.DeleteFunc(v.Libraries(), func(l *Library) bool { return l.Mode != ModeFolder || l.Name == appDataLibrary })
}

// HasGroup reports whether a task shares one node with the others that have its tag, provided that there are WritableLibraries. Reloads
// do not, because one node has too few slots for them.
func (v View) HasGroup(t *Task) bool {
	return t.Action == ActionExec && t.Spread == SpreadOne && v.IsDirect(t.Name)
}

// AwaitedBy returns the one among interruptions that keeps a task with a group on its node, or nil. Below LevelRunOnce, a task that
// declares nothing waits only for itself, and holds up no other.
func (v View) AwaitedBy(t *Task, interruptions []*Interruption) (first *Interruption) {
	for _, i := range interruptions {
		isShared := v.FeatureLevel() >= LevelRunOnce || !i.Alone && v.declares(t.Name)
		isOfGroup := i.Tag == t.Tag && isShared
		if i.Released || i.Task != t.Name && !isOfGroup {
			continue
		}

		if v.FeatureLevel() < LevelRunOnce {
			return i
		}
		first = FirstAwaited(t, first, i)
	}
	return first
}

// FirstAwaited returns the one of two interruptions, which may be nil, whose node a task must run on. A group has them on several nodes if
// the program that reports a crash is interrupted too. The task's own work comes first. Otherwise the older one counts, because the later
// run lacked its work.
func FirstAwaited(t *Task, a, b *Interruption) *Interruption {
	if a == nil || b == nil {
		return cmp.Or(a, b)
	}

	switch ownsA, ownsB := a.Task == t.Name, b.Task == t.Name; {
	case ownsA && !ownsB:
		return a
	case ownsB && !ownsA, b.Fence < a.Fence:
		return b
	}
	return a
}

// IsReleased reports whether a node has yet to set aside what it had left in a library.
func (v View) IsReleased(node peer.ID, library uint64) bool {
	return slices.ContainsFunc(v.InterruptionsOn(node), func(i *Interruption) bool {
		return i.Released && slices.Contains(i.Libraries, library)
	})
}

// interrupt records that an attempt has ended with changes that may be unpublished.
func (t *tx) interrupt(o *Occurrence) {
	v := viewOf(t.txn)
	task := get[*Task](t.txn, tableTasks, o.Task)
	if levelIn(t.txn) < LevelInterruptions || o.Started == 0 || o.Only != (Place{}) || task == nil || !v.HasGroup(task) {
		return
	}

	row := Interruption{Node: o.Node, Task: o.Task, Fence: o.Fence, Started: o.Started, At: t.now}
	if old := get[*Interruption](t.txn, tableInterruptions, interruptionKey(o.Node, o.Task)); old != nil {
		row = *old
	}
	row.Meta, row.Tag, row.Alone = t.changed(row.Meta), task.Tag, !v.declares(o.Task)

	// The leases of a node's runs end at different times, and one order covers them all.
	row.Released = slices.ContainsFunc(v.InterruptionsOn(o.Node), func(i *Interruption) bool { return i.Released })

	row.Libraries = nil
	for _, l := range v.WritableLibraries() {
		if v.Carrier(l.ID(), o.Node) != nil {
			row.Libraries = append(row.Libraries, l.ID())
		}
	}
	if len(row.Libraries) > 0 {
		t.put(tableInterruptions, &row)
	}
}

// checkNotAwaited rejects a run on a chosen node while the task's group waits for another.
func (t *tx) checkNotAwaited(task *Task, node peer.ID) *Error {
	v := viewOf(t.txn)
	i := v.AwaitedBy(task, v.Interruptions())
	if i == nil || i.Node == node || !v.HasGroup(task) {
		return nil
	}

	name := t.nodeName(i.Node)
	return refuse(CodeState, "task %s waits for node %s, which may have unpublished work of task %s: start that node, or run "+
		"usher node standby %s --abandon-work", task.Name, name, i.Task, name)
}

// EndInterruptions reports that a node has dealt with what its interrupted runs had left in a library.
type EndInterruptions struct {
	Node    peer.ID
	Library uint64
	Seen    uint64 // the revision at which the node began; it has not dealt with later interruptions, or with a later release
}

func (*EndInterruptions) kind() Kind                       { return KindEndInterruptions }
func (c *EndInterruptions) auditSummary() (string, string) { return string(c.Node), "" }

// Sender implements NodeCommand.
func (c *EndInterruptions) Sender() string { return string(c.Node) }

func (c *EndInterruptions) apply(t *tx) *Error {
	interruptions := viewOf(t.txn).InterruptionsOn(c.Node)
	if len(interruptions) == 0 {
		return refuse(CodeState, "no work waits for the node")
	}

	for _, old := range interruptions {
		if old.Modified <= c.Seen {
			t.endInterruptionIn(old, c.Library)
		}
	}
	return nil
}

// endInterruptionIn removes a library from an interruption, which ends with its last one.
func (t *tx) endInterruptionIn(old *Interruption, library uint64) {
	row := *old // Modified stays, because the node is working on its other libraries meanwhile.
	row.Libraries = slices.DeleteFunc(slices.Clone(old.Libraries), func(id uint64) bool { return id == library })

	if len(row.Libraries) == 0 {
		t.del(tableInterruptions, old)
	} else {
		t.put(tableInterruptions, &row)
	}
}

// AbandonWork is an operator's order to put a lost node on standby, and to go on without the work that only it has.
type AbandonWork struct {
	ID     peer.ID
	If     Match
	Reason string
}

func (*AbandonWork) kind() Kind { return KindAbandonWork }
func (c *AbandonWork) auditSummary() (string, string) {
	return string(c.ID), "standby, without its unpublished work"
}

func (c *AbandonWork) apply(t *tx) *Error {
	standby := SetNodeState{ID: c.ID, If: c.If, State: peer.StateStandby, Reason: c.Reason}
	if err := standby.apply(t); err != nil {
		return err
	}

	v := viewOf(t.txn)
	for _, old := range v.InterruptionsOn(c.ID) {
		row := *old
		row.Modified, row.Released = t.rev, true
		t.put(tableInterruptions, &row)
	}
	for _, h := range v.HomesAwaiting(c.ID) {
		t.loseHome(h, c.ID)
	}
	return nil
}
