// Package vault opens and makes the sealed secrets of the replicated state, with this server's own
// key: the CA's key, the keys of cookies, secrets of settings and tasks.
//
//	seal.key (on disk) --unwraps--> data keys --open--> secrets
//
// Every server has its own copy of each data key, wrapped for it by another one.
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
var errNoCopy = errors.New("no copy of it for this node")

// Names of the sealed secrets.
const (
	CAKey           = "ca-key"
	NextCAKey       = "ca-key/next" // until it signs
	CookieKeyPrefix = "cookie-key/" // and a number of four digits; the highest seals
	PassKeyPrefix   = "pass-key/"   // likewise, of users who are signed in

	// Keys that sign who users are, with numbers likewise: see package assertion.
	AssertionKeyPrefix         = "assertion-key/"         // engines read the public part at a door
	AssertionCertificatePrefix = "assertion-certificate/" // engines hold its certificate
)

// Vault opens the sealed secrets of the replicated state with this server's own
// key. Opened data keys stay in memory. Safe for concurrent use.
type Vault struct {
	self peer.ID
	key  pki.SealKey
	mu   sync.Mutex
	open map[uint64]pki.DataKey
}

// New makes the vault of a server that has the key.
func New(self peer.ID, key pki.SealKey) *Vault {
	return &Vault{self: self, key: key, open: map[uint64]pki.DataKey{}}
}

// WrapInfo is the info (HPKE, RFC 9180) with which a data key is wrapped: a copy opens only as the key of its number.
func WrapInfo(keyID uint64) string { return fmt.Sprintf("usher data-key %d", keyID) }

// dataKey opens this node's copy of a data key.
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

// Secret opens the secret of a name.
func (v *Vault) Secret(view fsm.View, name string) ([]byte, error) {
	row := view.Secret(name)
	if row == nil {
		return nil, fmt.Errorf("open secret %s: not in the state", name)
	}
	return v.OpenRow(view, row)
}

// OpenRow opens one secret.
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

// WrapsFor copies every data key for another server.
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

// CA opens the cluster's signing key.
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

// Seal makes the row of a secret under the newest data key.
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

// DataKeys opens all data keys, by number.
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

// Seal makes the row of a secret under a data key.
func Seal(dk pki.DataKey, keyID uint64, name string, plain []byte) (fsm.Secret, error) {
	sealed, err := dk.Seal(rand.Reader, name, plain)
	if err != nil {
		return fsm.Secret{}, fmt.Errorf("seal %s: %w", name, err)
	}
	return fsm.Secret{Name: name, KeyID: keyID, Sealed: sealed}, nil
}

// WrapForServers copies a data key for every server of the cluster.
func WrapForServers(view fsm.View, id uint64, dk pki.DataKey) ([]fsm.Wrap, error) {
	var out []fsm.Wrap
	for _, n := range view.Nodes() {
		if len(n.SealKey) == 0 || n.Class != peer.ClassServer {
			continue
		}
		sealed, err := pki.Wrap(n.SealKey, dk, WrapInfo(id))
		if err != nil {
			return nil, fmt.Errorf("wrap data key %d for %s: %w", id, n.Name, err)
		}
		out = append(out, fsm.Wrap{Node: n.ID, Sealed: sealed})
	}
	return out, nil
}
