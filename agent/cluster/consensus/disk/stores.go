package disk

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/fsm"
)

// Stores are Raft's log, its stable store and its snapshots. Close closes what Open opened.
type Stores struct {
	Logs      raft.LogStore
	Delay     func() // if set, a Log calls it within each write; only tests set it
	Stable    raft.StableStore
	Snapshots raft.SnapshotStore
	Close     func() error

	marker    *marker
	committed committed
}

const (
	walSegment    = 16 << 20 // raft-wal preallocates its segments; 64 MiB is its default
	keepSnapshots = 2
)

// Open opens or creates the stores in dir: stable.db (term, vote and this node's own values), wal (the log) and snapshots. It
// validates them first, and returns a *DamageError if data that this node had durably written is missing.
func Open(dir string, log zerolog.Logger) (*Stores, error) {
	return open(dir, log, walSegment)
}

func open(dir string, log zerolog.Logger, segment int) (*Stores, error) {
	walDir, hl := filepath.Join(dir, walDirName), logs.HCLog(log)
	if err := os.MkdirAll(walDir, 0o700); err != nil {
		return nil, fmt.Errorf("open raft stores: %w", err)
	}
	l, err := inspect(dir)
	if err != nil {
		return nil, fmt.Errorf("open raft stores: %w", err)
	}
	if err := removeUnfinished(filepath.Join(dir, snapshotsDir)); err != nil {
		return nil, fmt.Errorf("open raft snapshots in %s: %w", dir, err)
	}
	snaps, err := raft.NewFileSnapshotStoreWithLogger(dir, keepSnapshots, hl)
	if err != nil {
		return nil, fmt.Errorf("open raft snapshots in %s: %w", dir, err)
	}
	if l.snapshot, err = newestReadable(snaps); err != nil {
		return nil, fmt.Errorf("open raft snapshots in %s: %w", dir, err)
	}
	if err := l.check(); err != nil {
		return nil, fmt.Errorf("open raft stores: %w", err)
	}
	w, err := l.openLog(walDir, segment, hl)
	if err != nil {
		return nil, fmt.Errorf("open raft log: %w", err)
	}
	db, err := openStable(filepath.Join(dir, stableFile))
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open raft stable store in %s: %w", dir, err), w.Close())
	}
	s := &Stores{Logs: w, Stable: db, Snapshots: fileSnapshots{snaps, filepath.Join(dir, snapshotsDir)}, Close: func() error {
		return errors.Join(w.Close(), db.Close())
	}}
	s.marker = newMarker(s, l.stable.mark)
	return s, nil
}

// New assembles Stores from parts that are already open and have no files to validate, such as in-memory stores. The result's Close
// is nil.
func New(logs raft.LogStore, stable raft.StableStore, snapshots raft.SnapshotStore) *Stores {
	s := &Stores{Logs: logs, Stable: stable, Snapshots: snapshots}
	s.marker = newMarker(s, Position{})
	return s
}

// HasState reports whether the stores hold a cluster's state.
func (s *Stores) HasState() (bool, error) {
	return raft.HasExistingState(s.Logs, s.Stable, s.Snapshots)
}

var (
	keyTerm     = []byte("CurrentTerm")  // defined by hashicorp/raft
	keyVoteTerm = []byte("LastVoteTerm") // defined by hashicorp/raft
	keyVoteCand = []byte("LastVoteCand") // defined by hashicorp/raft
	keyBoot     = []byte("usher/boot")
	keyNonce    = []byte("usher/nonce")
	keyMark     = []byte("usher/log-end")
)

// Bootstrap writes the initial state of a new cluster in which self is the only voter. The state is written as a snapshot, so it is
// available before the first election. Bootstrap fails if the stores already hold state.
func (s *Stores) Bootstrap(self string, initial *fsm.Snapshot) error {
	return s.writeInitialState(self, initial, Position{Index: 1, Term: 1})
}

// writeInitialState is Bootstrap at a given index and term.
func (s *Stores) writeInitialState(self string, initial *fsm.Snapshot, at Position) error {
	has, err := s.HasState()
	if err != nil {
		return fmt.Errorf("bootstrap: %w", err)
	}
	if has {
		return fmt.Errorf("bootstrap: %w", raft.ErrCantBootstrap)
	}
	if err := s.Stable.SetUint64(keyTerm, at.Term); err != nil {
		return fmt.Errorf("bootstrap: %w", err)
	}
	conf := raft.Configuration{Servers: []raft.Server{{
		Suffrage: raft.Voter, ID: raft.ServerID(self), Address: raft.ServerAddress(self),
	}}}
	_, mem := raft.NewInmemTransport("") // Create needs a transport only to encode legacy peer lists
	defer mem.Close()
	sink, err := s.Snapshots.Create(1, at.Index, at.Term, conf, at.Index, mem)
	if err != nil {
		return fmt.Errorf("bootstrap: create snapshot: %w", err)
	}
	if _, err := initial.WriteTo(sink); err != nil {
		return errors.Join(fmt.Errorf("bootstrap: %w", err), sink.Cancel())
	}
	if err := sink.Close(); err != nil {
		return fmt.Errorf("bootstrap: close snapshot: %w", err)
	}
	if err := s.marker.update(); err != nil {
		return fmt.Errorf("bootstrap: %w", err)
	}
	return nil
}

// Boot identifies one start of this node by a sequence number and a random nonce. If the node table records a later start, or the
// same number with another nonce, the data directory was rolled back.
type Boot struct {
	Number uint64
	Nonce  []byte
}

// LastBoot returns the most recently recorded start. Its number is zero if there was none.
func (s *Stores) LastBoot() (Boot, error) {
	n, err := s.Get(keyBoot)
	if err != nil || len(n) != 8 {
		return Boot{}, err
	}
	nonce, err := s.Get(keyNonce)
	return Boot{Number: binary.BigEndian.Uint64(n), Nonce: nonce}, err
}

// SetBoot records a start. The number is written first. A crash before the nonce then leaves a number that no other
// node has seen, which is harmless, whereas a new nonce with the old number would look like a rollback.
func (s *Stores) SetBoot(b Boot) error {
	err := s.Stable.SetUint64(keyBoot, b.Number)
	if err == nil {
		err = s.Stable.Set(keyNonce, b.Nonce)
	}
	if err != nil {
		return fmt.Errorf("record start: %w", err)
	}
	return nil
}

// RolledBack reports whether the start recorded in the node table is later than b, or has b's number but another nonce.
func (b Boot) RolledBack(recorded uint64, nonce []byte) bool {
	return recorded > b.Number || recorded == b.Number && recorded > 0 && !bytes.Equal(nonce, b.Nonce)
}

// Get reads a value from the stable store. It returns nil if the key does not exist.
func (s *Stores) Get(key []byte) ([]byte, error) {
	v, err := s.Stable.Get(key)
	if errors.Is(err, ErrNoValue) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read raft stable store: %w", err)
	}
	return v, nil
}
