package disk

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"

	"github.com/hashicorp/raft"
	boltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
)

// ErrNoValue is the error of a stable store for a key without a value. hashicorp/raft compares its text.
var ErrNoValue = boltdb.ErrKeyNotFound

// stableDB is stable.db, which holds Raft's term and vote, the node's last start and the mark of its log's end. Each write is a
// separate transaction and is durable when the call returns. Each value ends in a checksum, because bbolt has none for values, and
// a wrong term or vote is worse than a missing one.
type stableDB struct{ db *boltdb.BoltStore }

const checksumSize = 4

// Set implements raft.StableStore.
func (s stableDB) Set(key, val []byte) error { return s.db.Set(key, withChecksum(key, val)) }

// Get implements raft.StableStore.
func (s stableDB) Get(key []byte) ([]byte, error) {
	b, err := s.db.Get(key)
	if err != nil {
		return nil, err
	}
	return verifyChecksum(key, b)
}

// SetUint64 implements raft.StableStore.
func (s stableDB) SetUint64(key []byte, val uint64) error {
	return s.Set(key, binary.BigEndian.AppendUint64(nil, val))
}

// GetUint64 implements raft.StableStore.
func (s stableDB) GetUint64(key []byte) (uint64, error) {
	b, err := s.Get(key)
	if err != nil {
		return 0, err
	}
	return parseUint64(key, b)
}

// Close closes the file.
func (s stableDB) Close() error { return s.db.Close() }

// checksum covers the key as well as the value, so that swapped values are detected.
func checksum(key, val []byte) uint32 {
	table := crc32.MakeTable(crc32.Castagnoli)
	return crc32.Update(crc32.Checksum(key, table), table, val)
}

func withChecksum(key, val []byte) []byte {
	return binary.BigEndian.AppendUint32(bytes.Clone(val), checksum(key, val))
}

func verifyChecksum(key, b []byte) ([]byte, error) {
	n := len(b) - checksumSize
	if n < 0 || binary.BigEndian.Uint32(b[n:]) != checksum(key, b[:n]) {
		return nil, fmt.Errorf("the value of %q has a wrong checksum", key)
	}
	return b[:n:n], nil
}

func parseUint64(key, b []byte) (uint64, error) {
	if len(b) != 8 {
		return 0, fmt.Errorf("the value of %q has %d bytes", key, len(b))
	}
	return binary.BigEndian.Uint64(b), nil
}

// stableValues are the values in stable.db that are checked at startup.
type stableValues struct {
	exists   bool
	term     uint64
	voteTerm uint64
	mark     Position
}

// raft-boltdb requires two buckets. Its log bucket is unused, because the log is stored in raft-wal.
const (
	stableBucket = "conf"
	unusedBucket = "logs"
)

// readStable reads stable.db without opening it as a database.
func readStable(path string) (stableValues, error) {
	b, err := readBolt(path)
	if err != nil || b == nil {
		return stableValues{}, err
	}
	f := stableValues{exists: true}
	keys := b[stableBucket]
	if keys == nil {
		return f, damaged(path, "is damaged: a bucket is missing")
	}
	for k, v := range keys {
		val, err := verifyChecksum([]byte(k), v)
		if err == nil {
			err = f.set(k, val)
		}
		if err != nil {
			return f, damaged(path, "is damaged: %v", err)
		}
	}
	if f.voteTerm > f.term {
		return f, damaged(path, "is damaged: a vote in term %d, but the term is %d", f.voteTerm, f.term)
	}
	return f, nil
}

func (v *stableValues) set(key string, val []byte) (err error) {
	switch key {
	case string(keyTerm):
		v.term, err = parseUint64(keyTerm, val)
	case string(keyVoteTerm):
		v.voteTerm, err = parseUint64(keyVoteTerm, val)
	case string(keyMark):
		v.mark, err = parseMark(val)
	}
	return err
}

// openStable opens stable.db, creating it if necessary.
func openStable(path string) (s stableDB, err error) {
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		if err := makeBolt(path, stableBucket, unusedBucket); err != nil {
			return stableDB{}, err
		}
	}
	err = panicsAsErrors(path, func() error {
		s.db, err = boltdb.New(boltdb.Options{Path: path, BoltOptions: boltOptions()})
		return err
	})
	return s, err
}

func boltOptions() *bbolt.Options {
	return &bbolt.Options{Timeout: diskSlow, NoFreelistSync: true, FreelistType: bbolt.FreelistMapType}
}

// VoteStore is the stable store as Raft sees it. Raft writes a vote in two steps, the term and then the candidate, so a
// crash between them would leave the new term with an old candidate (hashicorp/raft#661). VoteStore reverses the order.
// A crash then leaves the new candidate with the term of the previous vote. That is harmless: Raft has already stored a
// later current term, and it rejects requests from earlier terms. Only Raft's main loop uses a VoteStore.
type VoteStore struct {
	raft.StableStore
	term uint64 // term of the vote that is being written
	own  bool   // the stored vote was cast by this process
}

// NewVoteStore wraps s in a VoteStore.
func NewVoteStore(s raft.StableStore) *VoteStore { return &VoteStore{StableStore: s} }

// nobody is a candidate address that matches no node.
var nobody = []byte{0}

// SetUint64 implements raft.StableStore.
func (v *VoteStore) SetUint64(key []byte, val uint64) error {
	if !bytes.Equal(key, keyVoteTerm) {
		return v.StableStore.SetUint64(key, val)
	}
	v.term = val
	return nil // only remember the term: Set writes it to disk after the candidate
}

// Set implements raft.StableStore.
func (v *VoteStore) Set(key, val []byte) error {
	if !bytes.Equal(key, keyVoteCand) {
		return v.StableStore.Set(key, val)
	}
	if err := v.StableStore.Set(keyVoteCand, val); err != nil {
		return err
	}
	if err := v.StableStore.SetUint64(keyVoteTerm, v.term); err != nil {
		return err
	}
	v.own = true
	return nil
}

// Get implements raft.StableStore. A vote stored before this process started may come from an earlier version, which a crash could
// leave half written without any sign. Such a vote is therefore reported as cast for a nonexistent candidate. No candidate gets a
// vote in that term, and one that repeats its request gets it in the next term.
func (v *VoteStore) Get(key []byte) ([]byte, error) {
	val, err := v.StableStore.Get(key)
	if err == nil && !v.own && bytes.Equal(key, keyVoteCand) {
		return nobody, nil
	}
	return val, err
}
