package fsm

import (
	"crypto/sha256"
	"encoding/binary"
	"maps"

	"github.com/hashicorp/go-memdb"
)

// resultMemory remembers the IDs and results of the last MemorySize commands, to detect retries. Every command takes exactly one
// revision, so the revision determines its slot. A successful command costs only 16 bytes and an index entry.
//
// chain is a running hash of all commands and their results. It represents the result memory in the state's hash. Once two nodes
// disagree about one command, their chains stay different. It leaves out the text of a rejection, which a release may reword.
type resultMemory struct {
	ids     []CommandID          // a ring: revision r is at (r-1) % MemorySize
	index   map[CommandID]uint64 // the revision of each command
	refused map[uint64]outcome   // by revision; successful commands have no entry
	chain   [32]byte
}

type outcome struct {
	Code    Code
	Message string
}

func newResultMemory() *resultMemory {
	return &resultMemory{index: map[CommandID]uint64{}, refused: map[uint64]outcome{}}
}

// recall returns the result of a command that was applied before.
func (m *resultMemory) recall(id CommandID) (Result, bool) {
	rev, ok := m.index[id]
	if !ok {
		return Result{}, false
	}
	o := m.refused[rev]
	return Result{Revision: rev, Code: o.Code, Message: o.Message, Repeated: true}, true
}

// forgotten reports whether a command that was first tried at revision known is so old that, if it was applied, its result may no longer
// be in the memory. current is the state's revision.
func (m *resultMemory) forgotten(known, current uint64) bool {
	return current > MemorySize && known < current-MemorySize
}

// remember stores the result of the command that took revision rev, and forgets
// the one whose slot it takes.
func (m *resultMemory) remember(id CommandID, rev uint64, err *Error) {
	slot := (rev - 1) % MemorySize
	if uint64(len(m.ids)) == slot && len(m.ids) < MemorySize {
		m.ids = append(m.ids, id)
	} else {
		if m.index[m.ids[slot]] == rev-MemorySize {
			delete(m.index, m.ids[slot])
		}
		delete(m.refused, rev-MemorySize)
		m.ids[slot] = id
	}
	m.index[id] = rev

	var code Code
	if err != nil {
		code = err.Code
		m.refused[rev] = outcome{err.Code, err.Message}
	}
	m.chain = link(m.chain, id, rev, code)
}

func link(prev [32]byte, id CommandID, rev uint64, code Code) [32]byte {
	b := make([]byte, 0, 32+16+8+len(code)+1)
	b = append(b, prev[:]...)
	b = append(b, id[:]...)
	b = binary.BigEndian.AppendUint64(b, rev)
	b = append(b, code...)
	b = append(b, 0)
	return sha256.Sum256(b)
}

// clone copies the memory for a snapshot, which takes about 2 MB when full. It omits the index, which a restore rebuilds.
func (m *resultMemory) clone() *resultMemory {
	return &resultMemory{
		ids:     append([]CommandID(nil), m.ids...),
		refused: maps.Clone(m.refused),
		chain:   m.chain,
	}
}

// reindex rebuilds the index after a restore. current is the state's revision.
func (m *resultMemory) reindex(current uint64) {
	m.index = make(map[CommandID]uint64, len(m.ids))
	oldest := uint64(1)
	if current > MemorySize {
		oldest = current - MemorySize + 1
	}
	for rev := oldest; rev <= current && len(m.ids) > 0; rev++ {
		if id := m.ids[(rev-1)%MemorySize]; id != (CommandID{}) { // a zero ID marks a skipped revision
			m.index[id] = rev
		}
	}
}

// A client may retry a request with an Idempotency-Key much later than an agent retries a command, and it does not say when it
// first tried. The results of such commands therefore have their own table, where agents' commands cannot evict them.

// WithKey is a flag bit in Item.Known. It means that the command's ID is derived from an Idempotency-Key.
const WithKey uint64 = 1 << 63

// MaxKeyed is how many commands with a key are remembered.
const MaxKeyed = 1 << 16

// KeyedResult is the result of a command with an Idempotency-Key. Created is the command's revision.
type KeyedResult struct {
	Meta
	Number  uint64 // sequence number
	ID      CommandID
	Code    Code
	Message string // not hashed, so it may differ between nodes
}

// recallKeyed returns the result of an earlier command with the same key.
func recallKeyed(txn *memdb.Txn, id CommandID) (Result, bool) {
	raw, err := txn.First(tableKeyed, indexCommand, id[:])
	if err != nil {
		panic(err) // only a bug in the schema can cause this
	}
	row, ok := raw.(*KeyedResult)
	if !ok {
		return Result{}, false
	}
	return Result{Revision: row.Created, Code: row.Code, Message: row.Message, Repeated: true}, true
}

// rememberKeyed stores a result, and deletes the oldest one if the table is full.
func (t *tx) rememberKeyed(id CommandID, result *Error) {
	row := &KeyedResult{Meta: t.fresh(), Number: 1, ID: id}
	if result != nil {
		row.Code, row.Message = result.Code, result.Message
	}
	last, err := t.txn.Last(tableKeyed, indexID+"_prefix", []byte(nil))
	if err != nil {
		panic(err) // only a bug in the schema can cause this
	}
	if last, ok := last.(*KeyedResult); ok {
		row.Number = last.Number + 1
	}
	t.put(tableKeyed, row)
	for _, oldest := range first(1, each[*KeyedResult](t.txn, tableKeyed)) {
		if oldest.Number+MaxKeyed <= row.Number {
			t.del(tableKeyed, oldest)
		}
	}
}
