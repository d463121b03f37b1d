package autopilot

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/auth/assertion"
	"github.com/ushercluster/usher/agent/node/vault"
	"github.com/ushercluster/usher/fsm"
)

// planAssertionKeys returns the next change to the keys that sign user assertions for engines: the name of a key to add, or a key
// to remove. The keys in ring, which engines fetch from doors, rotate like cookie keys; see planCookieKeys. For certified keys,
// whose certificates are installed in engines, it always keeps the next key ready, and keeps the previous one in case an operator
// switches back.
func planAssertionKeys(needs assertion.Needs, ring, certified []vault.CookieKey, now fsm.Stamp, removedAt uint64) (add string, remove *vault.CookieKey) {
	name := func(prefix string, number uint64) string { return fmt.Sprintf("%s%04d", prefix, number) }
	switch {
	case needs.Ring && len(ring) == 0:
		return name(vault.AssertionKeyPrefix, 1), nil
	case !needs.Ring && len(ring) > 0:
		return "", &ring[0]
	case needs.Ring:
		more, old := planCookieKeys(ring, now, 2*time.Hour, removedAt) // tokens last minutes; engines cache keys for about an hour
		if more {
			return name(vault.AssertionKeyPrefix, ring[len(ring)-1].Number+1), nil
		}
		if old != nil {
			return "", old
		}
	}
	for _, n := range needs.Certificates {
		for _, n := range []uint64{n, n + 1} {
			if !slices.ContainsFunc(certified, func(k vault.CookieKey) bool { return k.Number == n }) {
				return name(vault.AssertionCertificatePrefix, n), nil
			}
		}
	}
	if len(needs.Certificates) > 0 && len(certified) > 0 && certified[0].Number+1 < slices.Min(needs.Certificates) {
		return "", &certified[0]
	}
	return "", nil
}

// keepAssertionKeys creates, rotates and removes the keys that sign user assertions for engines.
func (a *Autopilot) keepAssertionKeys(ctx context.Context, view fsm.View) (bool, error) {
	removedAt := uint64(0)
	for _, r := range view.RemovedNodes() {
		removedAt = max(removedAt, r.Created)
	}
	add, remove := planAssertionKeys(assertion.NeedsOf(view), vault.CookieKeys(view.Secrets(vault.AssertionKeyPrefix)),
		vault.CookieKeys(view.Secrets(vault.AssertionCertificatePrefix)), fsm.StampOf(a.store.Now()), removedAt)
	switch {
	case remove != nil:
		_, err := a.Propose(ctx, &fsm.RemoveSecret{Name: remove.Name, If: remove.At})
		return true, err
	case add == "":
		return false, nil
	}
	plain, err := assertion.NewKey()
	if err != nil {
		return false, err
	}
	row, err := a.vault.Seal(view, add, plain)
	if err != nil {
		return false, err
	}
	_, err = a.Propose(ctx, &fsm.PutSecret{Name: row.Name, KeyID: row.KeyID, Sealed: row.Sealed, If: fsm.Absent})
	if err == nil {
		a.Log.Info().Str("key", row.Name).Msg("created a new key for signing user assertions for engines")
	}
	return true, err
}
