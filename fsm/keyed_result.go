package fsm

import "github.com/hashicorp/go-memdb"

// A client may retry a request with an Idempotency-Key much later than an agent retries a command, and it does not say when it
// first tried. The results of such commands therefore have their own table, where agents' commands cannot evict them.

// WithKey is a flag bit in Item.Known. It means that the command's ID is derived from an Idempotency-Key.
const WithKey uint64 = 1 << 63

// LevelKeys is the feature level that introduced WithKey.
const LevelKeys = levelClock

// MaxKeyed is how many commands with a key are remembered.
const MaxKeyed = 1 << 16

// KeyedResult is the result of a command with an Idempotency-Key. Created is the command's revision.
type KeyedResult struct {
	Meta
	Number  uint64 // sequence number
	ID      CommandID
	Code    Code
	Message string
}

// remembersKeys reports whether the cluster's feature level supports idempotency keys.
func remembersKeys(txn *memdb.Txn) bool {
	c := get[*Cluster](txn, tableCluster, "cluster")
	return c != nil && c.FeatureLevel >= LevelKeys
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
