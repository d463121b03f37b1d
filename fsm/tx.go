package fsm

import (
	"cmp"
	"github.com/hashicorp/go-memdb"

	"github.com/ushercluster/usher/fsm/unicode15"
)

// tx is the context in which one command reads and changes the state.
type tx struct {
	txn     *memdb.Txn
	rev     uint64
	now     Stamp
	actor   Actor
	evicted []Evicted
	last    *lastChanges
	tasks   *taskList
	ended   *int  // number of terminal occurrences
	clock   Stamp // the new time of the state if the command sets the clock; otherwise 0

	deferred  bool      // the command belongs to a transaction, and skips the checks that Draft.Finish makes
	committed []Command // the commands of the transaction that this command commits

	recordsChanges bool // whether to collect changes for the audit log
	changes        []Change
}

// Evicted is a row that was removed from the state because of a retention limit. Either Audit or Occurrence is set.
type Evicted struct {
	Revision   uint64 // revision of the command that evicted the row
	Audit      *Audit
	Occurrence *Occurrence
}

func (t *tx) evict(e Evicted) {
	e.Revision = t.rev
	t.evicted = append(t.evicted, e)
}

// fresh returns the Meta for a row that this command creates.
func (t *tx) fresh() Meta { return Meta{Created: t.rev, Modified: t.rev} }

// changed returns the Meta for a row that this command creates or updates.
func (t *tx) changed(old Meta) Meta {
	if old.Created == 0 {
		return t.fresh()
	}
	return Meta{Created: old.Created, Modified: t.rev}
}

// put stores a row. Watchers see the table as changed only if the row's Modified is this revision, which is not the case when a
// task's cursor advances, for example. Only a bug in the schema can make put fail. It then panics, because continuing would make
// nodes diverge.
func (t *tx) put(table string, row any) {
	t.recordChange(table, row, false)
	if err := t.txn.Insert(table, row); err != nil {
		panic(err)
	}
	t.noteTask(row)
	if r, ok := row.(interface{ changedAt() uint64 }); ok && r.changedAt() == t.rev {
		t.last.set(table, t.rev)
	}
}

func (t *tx) del(table string, row any) {
	t.recordChange(table, row, true)
	if err := t.txn.Delete(table, row); err != nil {
		panic(err)
	}
	t.noteTask(row)
	t.last.set(table, t.rev)
}

func (t *tx) noteTask(row any) {
	if task, ok := row.(*Task); ok {
		*t.tasks = t.tasks.note(task.Name)
	}
}

// recordChange adds what changes in a row to the audit. It must be called before the row is stored or
// deleted, because it reads the old one.
func (t *tx) recordChange(table string, row any, gone bool) {
	is, ok := row.(auditedRow)
	if !t.recordsChanges || !ok {
		return
	}
	raw, err := t.txn.First(table, indexID, rowKeys[table](row))
	if err != nil {
		panic(err)
	}
	was, _ := raw.(auditedRow)
	if gone {
		is = nil
	}

	// A setting without a row has its default.
	if s, ok := row.(*Setting); ok && levelIn(t.txn) >= levelAuditDefaults {
		spec, _ := t.settings().find(s.Key)
		var unset auditedRow = &Setting{Key: s.Key, Value: spec.Default}
		was, is = cmp.Or(was, unset), cmp.Or(is, unset)
	}
	t.addChanges(was, is)
}

// withoutChanges runs change without listing its changes in the audit.
func (t *tx) withoutChanges(change func()) {
	defer func(previous bool) { t.recordsChanges = previous }(t.recordsChanges)
	t.recordsChanges = false
	change()
}

func (t *tx) cluster() *Cluster { return get[*Cluster](t.txn, tableCluster, "cluster") }

func (t *tx) nodeByName(name string) *Node {
	raw, err := t.txn.First(tableNodes, indexName, unicode15.ToLower(name))
	if err != nil {
		panic(err)
	}
	n, _ := raw.(*Node)
	return n
}

func (t *tx) occurrence(task string, due Stamp) *Occurrence {
	return get[*Occurrence](t.txn, tableOccurrences, dueKey(task, due))
}

// settingsOf returns the settings that exist at the cluster's feature level.
func settingsOf(txn *memdb.Txn) settingList { return settingsAt(levelIn(txn)) }

// viewOf returns a partial view of a transaction, which is only good for reading settings.
func viewOf(txn *memdb.Txn) View { return View{txn: txn} }

// levelIn returns the cluster's feature level, or 0 if there is no cluster yet.
func levelIn(txn *memdb.Txn) uint32 {
	if c := get[*Cluster](txn, tableCluster, "cluster"); c != nil {
		return c.FeatureLevel
	}
	return 0
}

// match checks a compare-and-set condition; a zero Meta means that there is no row.
func match(m Match, meta Meta, what string) *Error {
	switch {
	case m == 0:
		return nil
	case m == Absent && meta.Modified != 0:
		return refuse(CodeConflict, "%s already exists", what)
	case m == Absent:
		return nil
	case meta.Modified == 0:
		return refuse(CodeNotFound, "%s does not exist", what)
	case uint64(m) != meta.Modified:
		return refuse(CodeConflict, "%s has changed since you read it: it is at revision %d, not %d; read it again", what, meta.Modified, uint64(m))
	}
	return nil
}
