// Package vault encrypts (seals) and decrypts (opens) the secrets in the replicated state, using this node's own key. The secrets
// include the CA's key, the cookie keys, and the secrets of settings and tasks.
//
//	seal.key (on disk) --unwraps--> data keys --decrypt--> secrets
//
// Every Raft member has its own copy of each data key, which another node has wrapped for it.
package vault

import (
	"crypto/rand"
	"errors"
	"fmt"
	"sync"

	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// errNoCopy means that the central node has not wrapped a data key for this node.
var errNoCopy = errors.New("this node has no copy of the key")

// Names of the sealed secrets.
const (
	CAKey           = "ca-key"
	NextCAKey       = "ca-key/next" // the new CA's key during a rotation, until it starts signing
	CookieKeyPrefix = "cookie-key/" // keys of session cookies; followed by a four-digit number
	PassKeyPrefix   = "pass-key/"   // keys of sign-in cookies; numbered in the same way

	// Keys that sign user assertions for engines, numbered in the same way. See package assertion.
	AssertionKeyPrefix         = "assertion-key/"         // engines fetch the public key from a door
	AssertionCertificatePrefix = "assertion-certificate/" // the key's certificate is installed in engines
)

// Vault decrypts the secrets in the replicated state with this node's own key. It caches unwrapped data keys in memory, and is safe
// for concurrent use.
type Vault struct {
	self peer.ID
	key  pki.SealKey
	mu   sync.Mutex
	open map[uint64]pki.DataKey
}

// New returns the vault of the node self, whose seal key is key.
func New(self peer.ID, key pki.SealKey) *Vault {
	return &Vault{self: self, key: key, open: map[uint64]pki.DataKey{}}
}

// WrapInfo returns the HPKE info string (RFC 9180) for wrapping a data key. It binds the wrapped copy to the key's ID.
func WrapInfo(keyID uint64) string { return fmt.Sprintf("usher data-key %d", keyID) }

// dataKey unwraps this node's copy of a data key.
func (v *Vault) dataKey(row *fsm.DataKey) (pki.DataKey, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if dk, ok := v.open[row.ID]; ok {
		return dk, nil
	}
	for _, w := range row.Wraps {
		if w.Node != v.self {
			continue
		}
		dk, err := v.key.Unwrap(w.Sealed, WrapInfo(row.ID))
		if err != nil {
			return pki.DataKey{}, fmt.Errorf("open data key %d: %w", row.ID, err)
		}
		v.open[row.ID] = dk
		return dk, nil
	}
	return pki.DataKey{}, fmt.Errorf("open data key %d: %w", row.ID, errNoCopy)
}

// Secret decrypts the secret with the given name.
func (v *Vault) Secret(view fsm.View, name string) ([]byte, error) {
	row := view.Secret(name)
	if row == nil {
		return nil, fmt.Errorf("open secret %s: not in the state", name)
	}
	return v.OpenRow(view, row)
}

// OpenRow decrypts one secret.
func (v *Vault) OpenRow(view fsm.View, row *fsm.Secret) ([]byte, error) {
	for _, k := range view.DataKeys() {
		if k.ID != row.KeyID {
			continue
		}
		dk, err := v.dataKey(k)
		if err != nil {
			return nil, fmt.Errorf("open secret %s: %w", row.Name, err)
		}
		plain, err := dk.Open(row.Name, row.Sealed)
		if err != nil {
			return nil, fmt.Errorf("open secret %s: %w", row.Name, err)
		}
		return plain, nil
	}
	return nil, fmt.Errorf("open secret %s: data key %d is not in the state", row.Name, row.KeyID)
}

// WrapsFor wraps every data key for another node.
func (v *Vault) WrapsFor(view fsm.View, node peer.ID, sealKey []byte) ([]fsm.KeyWrap, error) {
	var out []fsm.KeyWrap
	for _, k := range view.DataKeys() {
		dk, err := v.dataKey(k)
		if err != nil {
			return nil, err
		}
		sealed, err := pki.Wrap(sealKey, dk, WrapInfo(k.ID))
		if err != nil {
			return nil, fmt.Errorf("wrap data key %d: %w", k.ID, err)
		}
		out = append(out, fsm.KeyWrap{KeyID: k.ID, Wrap: fsm.Wrap{Node: node, Sealed: sealed}})
	}
	return out, nil
}

// CA returns the cluster's signing CA, with its key decrypted.
func (v *Vault) CA(view fsm.View) (*pki.CA, error) {
	cluster := view.Cluster()
	if cluster == nil || len(cluster.Roots) == 0 {
		return nil, fsm.ErrNoState
	}
	key, err := v.Secret(view, CAKey)
	if err != nil {
		return nil, err
	}
	return pki.ParseCA(cluster.Roots[0], key)
}

// Seal encrypts a secret with the newest data key and returns its row.
func (v *Vault) Seal(view fsm.View, name string, plain []byte) (fsm.Secret, error) {
	keys := view.DataKeys()
	if len(keys) == 0 {
		return fsm.Secret{}, fsm.ErrNoState
	}
	newest := keys[len(keys)-1]
	dk, err := v.dataKey(newest)
	if err != nil {
		return fsm.Secret{}, err
	}
	return Seal(dk, newest.ID, name, plain)
}

// DataKeys unwraps all data keys and returns them by ID.
func (v *Vault) DataKeys(view fsm.View) (map[uint64]pki.DataKey, error) {
	out := map[uint64]pki.DataKey{}
	for _, k := range view.DataKeys() {
		dk, err := v.dataKey(k)
		if err != nil {
			return nil, err
		}
		out[k.ID] = dk
	}
	return out, nil
}

// Seal encrypts a secret with dk and returns its row.
func Seal(dk pki.DataKey, keyID uint64, name string, plain []byte) (fsm.Secret, error) {
	sealed, err := dk.Seal(rand.Reader, name, plain)
	if err != nil {
		return fsm.Secret{}, fmt.Errorf("seal %s: %w", name, err)
	}
	return fsm.Secret{Name: name, KeyID: keyID, Sealed: sealed}, nil
}

// WrapForNodes wraps a data key for each of the nodes.
func WrapForNodes(nodes []*fsm.Node, id uint64, dk pki.DataKey) ([]fsm.Wrap, error) {
	var out []fsm.Wrap
	for _, n := range nodes {
		sealed, err := pki.Wrap(n.SealKey, dk, WrapInfo(id))
		if err != nil {
			return nil, fmt.Errorf("wrap data key %d for %s: %w", id, n.Name, err)
		}
		out = append(out, fsm.Wrap{Node: n.ID, Sealed: sealed})
	}
	return out, nil
}
