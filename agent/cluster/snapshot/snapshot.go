// Package snapshot saves and loads backups of the entire replicated state, including its secrets, encrypted to the recovery key.
// Package backup defines the file format.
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

// A snapshot file contains the data keys, followed by the state:
//
//	length(4) JSON of keyRing, fsm.Snapshot
//
// The state itself holds the data keys only in wrapped form, for each node. Including them here lets the holder of the recovery key
// decrypt every secret without any node.

// snapshotSeal is the purpose label with which a file key is encrypted to the recovery key.
const snapshotSeal = "snapshot"

const maxKeyRing = 1 << 20

// keyRing holds the data keys by ID.
type keyRing struct {
	Keys map[uint64][]byte `json:"keys"`
}

// Source provides the data for snapshots.
type Source struct {
	Node    *node.Node
	FSM     *fsm.FSM
	Vault   *vault.Vault
	Version string // usher's version
}

// ErrNotReplayed means that the node has not replayed its log since it started, which takes a quorum. Its state may be almost empty.
var ErrNotReplayed = errors.New("this node has had no quorum since it started, so it knows only a part of the state")

// Write writes this node's current state and the data keys, encrypted to the recovery key. confirmed records whether a quorum has
// confirmed that the state is current.
func (s Source) Write(w io.Writer, confirmed bool) error {
	_, err := s.write(w, confirmed)
	return err
}

// write is like Write, and returns the state that it wrote.
func (s Source) write(w io.Writer, confirmed bool) (fsm.View, error) {
	fail := func(err error) (fsm.View, error) { return fsm.View{}, fmt.Errorf("write snapshot: %w", err) }
	if s.Node.View().Cached() {
		return fail(ErrNotReplayed)
	}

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
		RecoveryKeyID: fsm.RecoveryKeyID(cluster.RecoveryPublic),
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
	return v, nil
}

// ringOf encodes the data keys, with which a snapshot's content begins.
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

// Snapshot is the decrypted content of a snapshot file.
type Snapshot struct {
	Header backup.Header
	State  *fsm.FSM
	keys   map[uint64]pki.DataKey
}

// Errors returned by Open, in addition to those of package backup.
var (
	// ErrRecoveryKey means that the snapshot was encrypted to a different recovery key.
	ErrRecoveryKey = errors.New("the recovery key does not open this snapshot")
	// ErrTooNew means that the snapshot has a higher feature level than this version supports.
	ErrTooNew = errors.New("the snapshot is from a cluster with a newer feature level: upgrade usher first")
)

// Open reads and decrypts an entire snapshot.
func Open(from io.Reader, key pki.RecoveryKey) (*Snapshot, error) {
	r, err := backup.NewReader(from)
	if err != nil {
		return nil, err
	}
	s := &Snapshot{Header: r.Header(), State: fsm.New(fsm.Options{}), keys: map[uint64]pki.DataKey{}}
	err = r.Unlock(func(sealed []byte) ([]byte, error) { return key.Open(snapshotSeal, sealed) })
	switch {
	case errors.Is(err, pki.ErrSealed) && s.Header.RecoveryKeyID != "":
		return nil, fmt.Errorf("%w: it is key %s, and the snapshot needs key %s", ErrRecoveryKey, fsm.RecoveryKeyID(key.Public()),
			s.Header.RecoveryKeyID)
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
	if _, err := io.Copy(io.Discard, r); err != nil { // only the last chunk proves that the file is complete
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
		return fmt.Errorf("%w: its keys have an invalid size of %d bytes", backup.ErrDamaged, size)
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
			return fmt.Errorf("%w: a data key has an invalid size of %d bytes", backup.ErrDamaged, len(k))
		}
		s.keys[id] = pki.DataKey(k)
	}
	return nil
}

// Secrets returns the snapshot's secrets, re-encrypted with dk. It omits those that a new cluster must generate itself: the CAs'
// keys, and the keys of sign-in cookies, with which the old cluster's nodes could impersonate any user.
func (s *Snapshot) Secrets(dk pki.DataKey, keyID uint64) ([]fsm.Secret, error) {
	var out []fsm.Secret
	for _, row := range s.State.View().Secrets("") {
		if row.Name == vault.CAKey || row.Name == vault.NextCAKey || strings.HasPrefix(row.Name, vault.PassKeyPrefix) {
			continue
		}
		plain, err := s.OpenSecret(row)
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

// OpenSecret decrypts one of the snapshot's secrets.
func (s *Snapshot) OpenSecret(row *fsm.Secret) ([]byte, error) {
	old, ok := s.keys[row.KeyID]
	if !ok {
		return nil, fmt.Errorf("secret %s is sealed with data key %d, which the snapshot does not hold", row.Name, row.KeyID)
	}
	return old.Open(row.Name, row.Sealed)
}

// damaged wraps err in backup.ErrDamaged, unless it is wrapped already.
func damaged(err error) error {
	if errors.Is(err, backup.ErrDamaged) {
		return err
	}
	return fmt.Errorf("%w: %w", backup.ErrDamaged, err)
}
