package snapshot

import (
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/ushercluster/usher/agent/cluster/backup"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/agent/node/vault"
	"github.com/ushercluster/usher/fsm"
)

// The content of a snapshot's file is the data keys, which on the servers' disks exist
// wrapped for each server only, and the state:
//
//	length(4) JSON of keyRing, fsm.Snapshot
//
// With both, whoever holds the recovery key can open every secret without any server.

// snapshotSeal is what a file's key is sealed to the recovery key for.
const snapshotSeal = "snapshot"

const maxKeyRing = 1 << 20

// keyRing is the data keys by number.
type keyRing struct {
	Keys map[uint64][]byte `json:"keys"`
}

// Source is what snapshots are made from.
type Source struct {
	Node    *node.Node
	FSM     *fsm.FSM
	Vault   *vault.Vault
	Version string // of usher
}

// Write writes the state as this node has it, with its keys, sealed to the recovery
// key. confirmed says that a majority has confirmed that it is the newest.
func (s Source) Write(w io.Writer, confirmed bool) error {
	fail := func(err error) error { return fmt.Errorf("write snapshot: %w", err) }
	state, err := s.FSM.Snapshot()
	if err != nil {
		return fail(err)
	}
	v := state.View()
	cluster := v.Cluster()
	if cluster == nil {
		return fail(fsm.ErrNoState)
	}
	keys, err := s.Vault.DataKeys(v)
	if err != nil {
		return fail(err)
	}
	ring, err := ringOf(keys)
	if err != nil {
		return fail(err)
	}
	h := backup.Header{
		ClusterID: cluster.UUID, ClusterName: cluster.Name, Revision: v.Revision(), AsOf: v.At(), Taken: s.Node.Now().UTC(),
		Node: s.Node.Name(), Version: s.Version, FeatureLevel: cluster.FeatureLevel, Unconfirmed: !confirmed, Rows: v.Rows(),
	}
	out, err := backup.NewWriter(w, h, rand.Reader, func(key []byte) ([]byte, error) {
		return pki.SealTo(cluster.RecoveryPublic, snapshotSeal, key)
	})
	if err != nil {
		return fail(err)
	}
	if _, err := out.Write(ring); err != nil {
		return fail(err)
	}
	if _, err := state.WriteTo(out); err != nil {
		return fail(err)
	}
	if err := out.Close(); err != nil {
		return fail(err)
	}
	return nil
}

// ringOf is the beginning of a snapshot's content.
func ringOf(keys map[uint64]pki.DataKey) ([]byte, error) {
	r := keyRing{Keys: map[uint64][]byte{}}
	for id, dk := range keys {
		r.Keys[id] = dk[:]
	}
	text, err := json.Marshal(r)
	if err != nil {
		return nil, err
	}
	return append(binary.BigEndian.AppendUint32(nil, uint32(len(text))), text...), nil
}

// Snapshot is what a file holds, opened with the recovery key.
type Snapshot struct {
	Header backup.Header
	State  *fsm.FSM
	keys   map[uint64]pki.DataKey
}

// Errors of a snapshot: see also those of package backup.
var (
	// ErrRecoveryKey means that the recovery key is not the one of the snapshot's cluster.
	ErrRecoveryKey = errors.New("the recovery key does not open this snapshot: it is another cluster's")
	// ErrTooNew means that this usher does not know all that the snapshot may hold.
	ErrTooNew = errors.New("the snapshot is of a cluster with a newer feature level: upgrade usher first")
)

// Open reads a snapshot to its end.
func Open(from io.Reader, key pki.RecoveryKey) (*Snapshot, error) {
	r, err := backup.NewReader(from)
	if err != nil {
		return nil, err
	}
	s := &Snapshot{Header: r.Header(), State: fsm.New(fsm.Options{}), keys: map[uint64]pki.DataKey{}}
	err = r.Unlock(func(sealed []byte) ([]byte, error) { return key.Open(snapshotSeal, sealed) })
	switch {
	case errors.Is(err, pki.ErrSealed):
		return nil, ErrRecoveryKey
	case err != nil:
		return nil, err
	case s.Header.FeatureLevel > fsm.FeatureLevel:
		return nil, ErrTooNew
	}
	if err := s.readKeys(r); err != nil {
		return nil, err
	}
	if err := s.State.Restore(r); err != nil {
		return nil, err
	}
	if _, err := io.Copy(io.Discard, r); err != nil { // its end vouches for all of it
		return nil, err
	}
	return s, nil
}

func (s *Snapshot) readKeys(r io.Reader) error {
	var n [4]byte
	if _, err := io.ReadFull(r, n[:]); err != nil {
		return damaged(err)
	}
	size := binary.BigEndian.Uint32(n[:])
	if size > maxKeyRing {
		return fmt.Errorf("%w: keys of %d bytes", backup.ErrDamaged, size)
	}
	text := make([]byte, size)
	if _, err := io.ReadFull(r, text); err != nil {
		return damaged(err)
	}
	var ring keyRing
	if err := json.Unmarshal(text, &ring); err != nil {
		return damaged(err)
	}
	for id, k := range ring.Keys {
		if len(k) != len(pki.DataKey{}) {
			return fmt.Errorf("%w: a data key of %d bytes", backup.ErrDamaged, len(k))
		}
		s.keys[id] = pki.DataKey(k)
	}
	return nil
}

// Secrets are the state's, sealed anew, without those that a new cluster has of its own: the key of the CA, and those of users
// who are signed in, with which the old cluster's servers could sign in as anybody.
func (s *Snapshot) Secrets(dk pki.DataKey, keyID uint64) ([]fsm.Secret, error) {
	var out []fsm.Secret
	for _, row := range s.State.View().Secrets("") {
		if row.Name == vault.CAKey || strings.HasPrefix(row.Name, vault.PassKeyPrefix) {
			continue
		}
		old, ok := s.keys[row.KeyID]
		if !ok {
			return nil, fmt.Errorf("secret %s is sealed with data key %d, which the snapshot does not hold", row.Name, row.KeyID)
		}
		plain, err := old.Open(row.Name, row.Sealed)
		if err != nil {
			return nil, err
		}
		again, err := vault.Seal(dk, keyID, row.Name, plain)
		if err != nil {
			return nil, err
		}
		out = append(out, again)
	}
	return out, nil
}

// damaged says of what is read from a snapshot that it is none, unless the reader did.
func damaged(err error) error {
	if errors.Is(err, backup.ErrDamaged) {
		return err
	}
	return fmt.Errorf("%w: %w", backup.ErrDamaged, err)
}
