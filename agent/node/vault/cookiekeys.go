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

// CookieKeyDelay is the time between making a key and sealing cookies with it. Until then it only opens them.
// By the end every door has the key; a door without it could not open the cookie, and the user would lose the
// session.
const CookieKeyDelay = time.Hour

// CookieKey is a key of the ring as the state has it.
type CookieKey struct {
	Number uint64
	Name   string
	Made   fsm.Stamp
	Born   uint64    // revision at which it was made
	At     fsm.Match // the row's own
}

// CookieKeys are those among the secrets, by number: all of one prefix.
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

// SealingKey is the number of the key that seals cookies: the newest that is older than CookieKeyDelay, or
// else the oldest.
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

// Ring is the keys of cookies as this server can open them. Refresh belongs to one goroutine, Keys
// to anybody.
type Ring struct {
	vault  *Vault
	prefix string // of their names
	log    zerolog.Logger
	keys   atomic.Pointer[[]cookie.Key]

	// What keys was made from. Rows of the state never change, a new one takes their place: the
	// same pointers are the same content.
	rows     []*fsm.Secret
	dataKeys []*fsm.DataKey
	seals    uint64
}

// NewRing makes a ring without keys, for those whose names have a prefix.
func NewRing(v *Vault, prefix string, log zerolog.Logger) *Ring {
	return &Ring{vault: v, prefix: prefix, log: log}
}

// Keys are those of the last Refresh, the one that seals first; none before it.
func (r *Ring) Keys() []cookie.Key {
	if k := r.keys.Load(); k != nil {
		return *k
	}
	return nil
}

// Refresh opens the cookie keys of the state, if they have changed.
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
		if errors.Is(err, errNoCopy) { // of a node that has just joined; the next change brings it
			r.log.Info().Str("secret", k.Name).Msg("cookie key is not for this node yet")
			continue
		}
		if err != nil || len(plain) != 32 {
			r.log.Error().Err(err).Str("secret", k.Name).Msg("cookie key cannot be opened")
			continue
		}
		ring = append(ring, cookie.Key{ID: k.Number, Key: [32]byte(plain)})
	}
	slices.SortFunc(ring, func(x, y cookie.Key) int {
		if (x.ID == seals) != (y.ID == seals) { // the first seals
			if x.ID == seals {
				return -1
			}
			return 1
		}
		return cmp.Compare(y.ID, x.ID)
	})
	r.keys.Store(&ring)
}
