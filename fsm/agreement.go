package fsm

import (
	"encoding/binary"
	"sync/atomic"
	"time"
)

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

// ChainSum returns the checksum of all commands and results that led to the view.
func (v View) ChainSum() Sum { return sumOf(v.chain[:]) }

// TakeHourly returns the state as it was after the first entry of the latest hour. It returns each such view only once.
func (f *FSM) TakeHourly() (View, bool) {
	if v := f.hourly.Swap(nil); v != nil { // drop the reference, so that old rows do not stay in memory for an hour
		return *v, true
	}
	return View{}, false
}

// WholeSum returns a checksum of the hash chain and all rows. It reads the whole state.
func (v View) WholeSum() Sum { return sumOf(v.hash()) }

func (s Stamp) hour() int64 { return int64(s) / int64(time.Hour) }
