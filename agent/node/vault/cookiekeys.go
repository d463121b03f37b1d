package vault

import (
	"cmp"
	"errors"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/fsm"
)

// CookieKeyDelay is how long a new key is used only for decryption before it starts to encrypt cookies. The delay lets the key
// reach every door; a door without it could not read the cookie, and the user would lose the session.
const CookieKeyDelay = time.Hour

// CookieKey is the metadata of a key in the replicated state.
type CookieKey struct {
	Number uint64
	Name   string
	Made   fsm.Stamp
	Born   uint64    // revision at which the key was created
	At     fsm.Match // matches the row's current revision
}

// CookieKeys returns the metadata of the numbered keys in rows, sorted by number. All rows must have the same name prefix.
func CookieKeys(rows []*fsm.Secret) []CookieKey {
	var out []CookieKey
	for _, r := range rows {
		_, number, _ := strings.Cut(r.Name, "/")
		if n, err := strconv.ParseUint(number, 10, 64); err == nil {
			out = append(out, CookieKey{n, r.Name, r.At, r.Created, fsm.Match(r.Modified)})
		}
	}
	slices.SortFunc(out, func(a, b CookieKey) int { return cmp.Compare(a.Number, b.Number) })
	return out
}

// SealingKey returns the number of the key that encrypts new cookies: the newest key that is older than CookieKeyDelay, or else the
// oldest key.
func SealingKey(keys []CookieKey, now fsm.Stamp) uint64 {
	for _, k := range slices.Backward(keys) {
		if k.Made.Add(CookieKeyDelay) <= now {
			return k.Number
		}
	}
	if len(keys) == 0 {
		return 0
	}
	return keys[0].Number
}

// Ring holds the decrypted cookie keys. Only one goroutine may call Refresh; any goroutine may call Keys.
type Ring struct {
	vault  *Vault
	prefix string // name prefix of the keys' secrets
	log    zerolog.Logger
	keys   atomic.Pointer[[]cookie.Key]

	// The inputs from which keys was built. Rows of the state are immutable, so equal pointers mean equal contents.
	rows     []*fsm.Secret
	dataKeys []*fsm.DataKey
	seals    uint64
}

// NewRing returns an empty ring for the keys whose names start with prefix.
func NewRing(v *Vault, prefix string, log zerolog.Logger) *Ring {
	return &Ring{vault: v, prefix: prefix, log: log}
}

// Keys returns the keys as of the last Refresh, with the encrypting key first. It returns nil before the first Refresh.
func (r *Ring) Keys() []cookie.Key {
	if k := r.keys.Load(); k != nil {
		return *k
	}
	return nil
}

// Refresh decrypts the keys in v again if they have changed.
func (r *Ring) Refresh(v fsm.View, now time.Time) {
	rows, dataKeys := v.Secrets(r.prefix), v.DataKeys()
	seals := SealingKey(CookieKeys(rows), fsm.StampOf(now))
	if r.keys.Load() != nil && seals == r.seals && slices.Equal(rows, r.rows) && slices.Equal(dataKeys, r.dataKeys) {
		return
	}
	r.rows, r.dataKeys, r.seals = rows, dataKeys, seals
	var ring []cookie.Key
	for _, k := range CookieKeys(rows) {
		plain, err := r.vault.OpenRow(v, v.Secret(k.Name))
		if errors.Is(err, errNoCopy) { // this node has just joined, and will receive its data key shortly
			r.log.Info().Str("secret", k.Name).Msg("this node cannot decrypt the cookie key yet")
			continue
		}
		if err != nil || len(plain) != 32 {
			r.log.Error().Err(err).Str("secret", k.Name).Msg("cookie key cannot be opened")
			continue
		}
		ring = append(ring, cookie.Key{ID: k.Number, Key: [32]byte(plain)})
	}
	slices.SortFunc(ring, func(x, y cookie.Key) int {
		if (x.ID == seals) != (y.ID == seals) { // the encrypting key comes first
			if x.ID == seals {
				return -1
			}
			return 1
		}
		return cmp.Compare(y.ID, x.ID)
	})
	r.keys.Store(&ring)
}
