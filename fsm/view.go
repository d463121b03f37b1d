package fsm

import (
	"crypto/sha256"
	"encoding/hex"
	"iter"
	"math/bits"
	"time"

	"github.com/hashicorp/go-memdb"
)

// View is the state at one revision: immutable, safe for concurrent use and to
// keep. Rows that it returns are shared and must not be changed.
type View struct {
	txn    *memdb.Txn
	log    journal
	rev    uint64
	now    Stamp
	chain  [32]byte
	newer  <-chan struct{}
	cached bool
	own    []Pair // an application's setting overrides; see For

	lastChanges *lastChanges
	tasks       taskList
}

// Revision returns the number of the last command that led to this state.
func (v View) Revision() uint64 { return v.rev }

// At returns the state's time, which is the leader's timestamp on the last command.
func (v View) At() time.Time { return v.now.Time() }

// Cached reports whether the view was read from state.cache and holds a part of
// the tables only.
func (v View) Cached() bool { return v.cached }

// WithNewer returns a copy of the view with a different Newer channel. This lets a cached view signal when the live state
// supersedes it.
func (v View) WithNewer(newer <-chan struct{}) View {
	v.newer = newer
	return v
}

// Newer returns a channel that is closed when a newer view is published.
func (v View) Newer() <-chan struct{} { return v.newer }

// Hash returns a hash of the whole state. It is equal on nodes that applied the same commands.
func (v View) Hash() string { return hex.EncodeToString(v.hash()) }

func (v View) hash() []byte {
	h := sha256.New()
	h.Write(v.chain[:])
	w := newRowWriter(h)
	for _, t := range tables() {
		for row := range v.rows(t) {
			if result, ok := row.(*KeyedResult); ok {
				bare := *result
				bare.Message = ""
				row = &bare
			}
			w.row(t.number, row)
		}
	}
	if w.err != nil {
		panic(w.err) // encoding a row that was decoded here cannot fail
	}
	return h.Sum(nil)
}

// rows iterates over a table in key order.
func (v View) rows(t table) iter.Seq[any] {
	if t.key != nil {
		return each[any](v.txn, t.name)
	}
	return func(yield func(any) bool) {
		for row := range v.log.from(0) {
			if !yield(row) {
				return
			}
		}
	}
}

// Rows counts the rows of each table.
func (v View) Rows() map[string]int {
	out := map[string]int{}
	for _, t := range tables() {
		n := 0
		for range v.rows(t) {
			n++
		}
		out[t.name] = n
	}
	return out
}

// Tables is a set of tables of the state.
type Tables uint32

// The tables that readers can watch for changes.
const (
	InCluster Tables = 1 << iota
	InSettings
	InNodes
	InJoinTokens
	InTokens
	InTasks
	InOccurrences
	InAudit
	InRules
	InAuthority // includes the nodes' credentials
	InLicense
	InSeats // sessions' seats and users' assignments
	InLibraries
	InFiles
	InApplications
	InSignIns
	InGrants
	InCatalogue
	InCertificates

	nrTables = iota
	// Everything stands for the whole state. Every command counts as a change, even a rejected one.
	Everything = ^Tables(0)
)

// lastChanges holds the revision of the last change for each bit of Tables. It is not replicated: a restore sets all entries to the
// snapshot's revision.
type lastChanges [nrTables]uint64

func (t *lastChanges) set(table string, rev uint64) {
	if set := tableSets[table]; set != 0 {
		t[bits.TrailingZeros32(uint32(set))] = rev
	}
}

func allChangedAt(rev uint64) lastChanges {
	var t lastChanges
	for i := range t {
		t[i] = rev
	}
	return t
}

// LastChange returns the latest revision that created, changed or deleted a row in the given tables. For Everything, it returns the
// view's revision. After a restore it returns at least the snapshot's revision, which may be later than the real change.
func (v View) LastChange(set Tables) uint64 {
	if set == Everything {
		return v.rev
	}
	var last uint64
	for i, rev := range v.lastChanges {
		if set&(1<<i) != 0 {
			last = max(last, rev)
		}
	}
	return last
}

func (m Meta) changedAt() uint64 { return m.Modified }

// Preview returns the state as it would be after some commands, or the first rejection. It changes nothing. The result
// holds only the tables that decide who may reach an engine, so the commands must not depend on any others.
func (v View) Preview(commands ...Command) (View, error) {
	f := New(Options{})
	txn := f.db.Txn(true)
	defer txn.Abort()
	for _, table := range []string{
		tableCluster, tableSettings, tableNodes, tableApplications, tableGrants, tableRules, tableProviders, tableUsers,
		tableCertificates,
	} {
		for row := range each[any](v.txn, table) {
			if err := txn.Insert(table, row); err != nil {
				return View{}, err
			}
		}
	}
	for _, c := range commands {
		if err := c.apply(&tx{txn: txn, rev: v.rev + 1, now: v.now, last: &f.last}); err != nil {
			return View{}, err
		}
	}

	// The commands do not see the license, because they would judge its terms by the time of the last log entry.
	if l := v.License(); l != nil {
		if err := txn.Insert(tableLicense, l); err != nil {
			return View{}, err
		}
	}
	txn.Commit()
	f.publish()
	return f.View(), nil
}
