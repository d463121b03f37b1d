package fsm

import "math/bits"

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
