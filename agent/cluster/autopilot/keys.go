package autopilot

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/auth/assertion"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/agent/node/vault"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// replaceCA takes the next step of replacing the CA, when every node is ready for it. See
// fsm.ReplaceCA for the phases.
func (a *Autopilot) replaceCA(ctx context.Context, view fsm.View) (bool, error) {
	row := view.Authority()
	if row == nil || row.Phase == fsm.CADone || len(view.CAWaits()) > 0 {
		return false, nil
	}
	cmd := &fsm.PutAuthority{If: fsm.Match(row.Modified), Roots: view.Cluster().Roots}
	var err error
	switch row.Phase {
	case fsm.CAAsked:
		cmd.Phase = fsm.CATrust
		err = a.makeCA(view, cmd)
	case fsm.CATrust:
		cmd.Phase = fsm.CAIssue
		err = a.promoteCA(view, cmd)
	case fsm.CAIssue:
		cmd.Phase, cmd.Roots = fsm.CARetire, cmd.Roots[:1]
	case fsm.CARetire:
		cmd.Phase = fsm.CADone
	}
	if err != nil {
		return false, fmt.Errorf("replace the ca: %w", err)
	}
	if _, err := a.Propose(ctx, cmd); err != nil {
		return false, fmt.Errorf("replace the ca: %w", err)
	}
	a.Log.Info().Str("phase", string(cmd.Phase)).Msg("the cluster's CA is being replaced")
	return true, nil
}

// makeCA adds a new CA that is trusted but does not sign yet.
func (a *Autopilot) makeCA(view fsm.View, cmd *fsm.PutAuthority) error {
	cluster := view.Cluster()
	ca, err := pki.NewCA(cluster.UUID, cluster.Name, a.store.Now())
	if err != nil {
		return err
	}
	key, err := a.vault.Seal(view, vault.NextCAKey, ca.KeyDER())
	if err != nil {
		return err
	}
	cmd.Roots, cmd.Keys = [][]byte{cluster.Roots[0], ca.CertDER()}, []fsm.Secret{key}
	return nil
}

// promoteCA makes the new CA the signing CA and discards the old CA's key.
func (a *Autopilot) promoteCA(view fsm.View, cmd *fsm.PutAuthority) error {
	if len(cmd.Roots) != 2 {
		return fmt.Errorf("%d CAs are trusted, but two were expected", len(cmd.Roots))
	}
	plain, err := a.vault.Secret(view, vault.NextCAKey)
	if err != nil {
		return err
	}
	key, err := a.vault.Seal(view, vault.CAKey, plain)
	if err != nil {
		return err
	}
	cmd.Roots, cmd.Keys, cmd.Remove = [][]byte{cmd.Roots[1], cmd.Roots[0]}, []fsm.Secret{key}, []string{vault.NextCAKey}
	return nil
}

// dataKeyStep is the next step of replacing a data key: at most one field is set.
type dataKeyStep struct {
	make   bool        // create a new key, because a removed node knows the existing ones
	reseal *fsm.Secret // re-encrypt this secret with the newest key
	remove uint64      // delete this key, which no secret uses any more
}

// planDataKeys returns the next step of data key rotation. keys is ordered oldest first. A removed node has seen the existing
// secrets, but must not be able to decrypt future ones.
func planDataKeys(keys []*fsm.DataKey, secrets []*fsm.Secret, removed []*fsm.Removed) dataKeyStep {
	if len(keys) == 0 {
		return dataKeyStep{}
	}
	newest := keys[len(keys)-1]
	for _, r := range removed {
		if r.Created > newest.Created {
			return dataKeyStep{make: true}
		}
	}
	for _, s := range secrets {
		if s.KeyID != newest.ID {
			return dataKeyStep{reseal: s}
		}
	}
	if len(keys) > 1 {
		return dataKeyStep{remove: keys[0].ID}
	}
	return dataKeyStep{}
}

// replaceDataKey takes one step of rotating the data key and re-encrypting the secrets.
func (a *Autopilot) replaceDataKey(ctx context.Context, view fsm.View) (bool, error) {
	keys := view.DataKeys()
	var cmd fsm.Command
	switch step := planDataKeys(keys, view.Secrets(""), view.RemovedNodes()); {
	case step.make:
		return true, a.addDataKey(ctx, view, keys[len(keys)-1].ID+1)
	case step.reseal != nil:
		plain, err := a.vault.OpenRow(view, step.reseal)
		if err != nil {
			return false, err
		}
		row, err := a.vault.Seal(view, step.reseal.Name, plain)
		if err != nil {
			return false, err
		}
		cmd = &fsm.PutSecret{Name: row.Name, KeyID: row.KeyID, Sealed: row.Sealed, If: fsm.Match(step.reseal.Modified)}
	case step.remove != 0:
		cmd = &fsm.RemoveDataKey{KeyID: step.remove}
	default:
		return false, nil
	}
	_, err := a.Propose(ctx, cmd)
	return true, err
}

const (
	// cookieKeyLife is how long a key encrypts new cookies before it is replaced.
	cookieKeyLife = 7 * 24 * time.Hour
	// maxCookieKeys limits the size of the key ring even if clocks jump.
	maxCookieKeys = 64

	cookieKeyBytes = 32
)

// planCookieKeys returns the next change to a key ring. A key is added when the newest one is older than cookieKeyLife or predates
// removedAt, the revision of the last node removal. The oldest key is removed once no session can still use it, that is, when its
// successor has been in use for the duration longest.
func planCookieKeys(keys []vault.CookieKey, now fsm.Stamp, longest time.Duration, removedAt uint64) (add bool, remove *vault.CookieKey) {
	switch {
	case len(keys) == 0:
		return false, nil // the cluster's first command creates the first key
	case len(keys) > 1 && keys[1].Made.Add(vault.CookieKeyDelay+longest+vault.CookieKeyDelay) <= now:
		return false, &keys[0]
	case len(keys) >= maxCookieKeys && keys[len(keys)-1].Born < removedAt:
		return false, &keys[0] // make room, because the console needs a key that the removed node does not know
	case (keys[len(keys)-1].Made.Add(cookieKeyLife) <= now || keys[len(keys)-1].Born < removedAt) && len(keys) < maxCookieKeys:
		return true, nil // the newest key is too old, or a removed node knows it
	}
	return false, nil
}

// rotateCookieKeys rotates the keys of session cookies. Like rotatePassKeys, it runs before the secrets are re-encrypted, because no
// one can sign in to the console between a removal and the next key.
func (a *Autopilot) rotateCookieKeys(ctx context.Context, view fsm.View) (bool, error) {
	if awaitsDataKey(view) {
		return false, nil
	}
	keys := vault.CookieKeys(view.Secrets(vault.CookieKeyPrefix))
	add, remove := planCookieKeys(keys, fsm.StampOf(a.store.Now()), a.longestSession(view), vault.LastRemoval(view))
	switch {
	case remove != nil:
		_, err := a.Propose(ctx, &fsm.RemoveSecret{Name: remove.Name, If: remove.At})
		return true, err
	case !add:
		return false, nil
	}
	return true, a.addKey(ctx, view, vault.CookieKeyPrefix, keys)
}

// planPassKeys returns the next change to the keys of sign-in cookies. removedAt is the revision of the last node removal. The
// removed node knows all older keys and could impersonate any user, so those keys are removed immediately and their users must sign
// in again.
func planPassKeys(keys []vault.CookieKey, now fsm.Stamp, removedAt uint64) (add bool, remove *vault.CookieKey) {
	switch {
	case len(keys) == 0, keys[len(keys)-1].Born < removedAt:
		return true, nil
	case keys[0].Born < removedAt:
		return false, &keys[0]
	}
	return planCookieKeys(keys, now, fsm.LongestSignIn, 0)
}

// rotatePassKeys rotates the keys of sign-in cookies. It runs before the secrets are re-encrypted, which is slow if there are many.
func (a *Autopilot) rotatePassKeys(ctx context.Context, view fsm.View) (bool, error) {
	if len(view.Providers()) == 0 || awaitsDataKey(view) {
		return false, nil
	}
	keys := vault.CookieKeys(view.Secrets(vault.PassKeyPrefix))
	add, remove := planPassKeys(keys, fsm.StampOf(a.store.Now()), vault.LastRemoval(view))
	switch {
	case remove != nil:
		_, err := a.Propose(ctx, &fsm.RemoveSecret{Name: remove.Name, If: remove.At})
		return true, err
	case !add:
		return false, nil
	}
	return true, a.addKey(ctx, view, vault.PassKeyPrefix, keys)
}

// awaitsDataKey reports whether a removed node still knows the current data key, and could therefore decrypt a new secret.
func awaitsDataKey(view fsm.View) bool {
	keys := view.DataKeys()
	return len(keys) == 0 || keys[len(keys)-1].Created < vault.LastRemoval(view)
}

// addKey generates a key and adds it to the key ring with the given name prefix.
func (a *Autopilot) addKey(ctx context.Context, view fsm.View, prefix string, ring []vault.CookieKey) error {
	plain := make([]byte, cookieKeyBytes)
	if _, err := rand.Read(plain); err != nil {
		return fmt.Errorf("generate a cookie key: %w", err)
	}
	number := uint64(1)
	if len(ring) > 0 {
		number = ring[len(ring)-1].Number + 1
	}
	row, err := a.vault.Seal(view, fmt.Sprintf("%s%04d", prefix, number), plain)
	if err != nil {
		return err
	}
	if _, err = a.Propose(ctx, &fsm.PutSecret{Name: row.Name, KeyID: row.KeyID, Sealed: row.Sealed, If: fsm.Absent}); err != nil {
		return err
	}
	a.Log.Info().Str("key", row.Name).Msg("created a new cookie key; it takes effect in an hour, or immediately if it is the only one")
	return nil
}

// maxWraps is how many copies of a data key, of about 100 bytes each, go into one command.
const maxWraps = 500

// nextRecipients returns up to maxWraps nodes that lack a copy of key. Voters come first, so that the next leader can continue.
func nextRecipients(key *fsm.DataKey, nodes []*fsm.Node, voters []peer.ID) []*fsm.Node {
	has := make(map[peer.ID]bool, len(key.Wraps))
	for _, w := range key.Wraps {
		has[w.Node] = true
	}
	var out []*fsm.Node
	for _, n := range nodes {
		switch {
		case has[n.ID] || !isServer(n) || len(n.SealKey) == 0:
		case slices.Contains(voters, n.ID):
			out = slices.Insert(out, 0, n)
		default:
			out = append(out, n)
		}
	}
	return out[:min(len(out), maxWraps)]
}

// addDataKey creates a data key for all nodes.
func (a *Autopilot) addDataKey(ctx context.Context, view fsm.View, id uint64) error {
	dk, err := pki.NewDataKey(rand.Reader)
	if err != nil {
		return err
	}
	a.Log.Info().Uint64("key", id).Msg("a node was removed: re-encrypting the secrets with a new key")
	if err := a.putDataKey(ctx, id, dk, nextRecipients(&fsm.DataKey{}, view.Nodes(), a.store.Status().Voters)); err != nil {
		return err
	}
	_, err = a.copyDataKeys(ctx, a.store.View()) // Distribute the key now, because a node cannot store secrets until it has its copy.
	return err
}

// copyDataKeys wraps a data key for Raft members that lack it. It precedes all steps that encrypt with the key.
func (a *Autopilot) copyDataKeys(ctx context.Context, view fsm.View) (bool, error) {
	for _, k := range view.DataKeys() {
		if nodes := nextRecipients(k, view.Nodes(), a.store.Status().Voters); len(nodes) > 0 {
			keys, err := a.vault.DataKeys(view)
			if err != nil {
				return false, err
			}
			return true, a.putDataKey(ctx, k.ID, keys[k.ID], nodes)
		}
	}
	return false, nil
}

func (a *Autopilot) putDataKey(ctx context.Context, id uint64, dk pki.DataKey, nodes []*fsm.Node) error {
	wraps, err := vault.WrapForNodes(nodes, id, dk)
	if err == nil {
		_, err = a.Propose(ctx, &fsm.PutDataKey{KeyID: id, Wraps: wraps})
	}
	return err
}

// planAssertionKeys returns the next change to the keys that sign user assertions for engines: the name of a key to add, or a key
// to remove. The keys in ring, which engines fetch from doors, rotate like cookie keys; see planCookieKeys. For certified keys,
// whose certificates are installed in engines, it always keeps the next key ready, and keeps the previous one in case an operator
// switches back.
func planAssertionKeys(
	needs assertion.Needs, ring, certified []vault.CookieKey, now fsm.Stamp, removedAt uint64,
) (add string, remove *vault.CookieKey) {
	name := func(prefix string, number uint64) string { return fmt.Sprintf("%s%04d", prefix, number) }
	switch {
	case needs.Ring && len(ring) == 0:
		return name(vault.AssertionKeyPrefix, 1), nil
	case !needs.Ring && len(ring) > 0:
		return "", &ring[0]
	case needs.Ring:
		// Keep a retired key for two hours, because tokens last minutes and engines cache keys for about an hour.
		more, old := planCookieKeys(ring, now, 2*time.Hour, removedAt)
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
	add, remove := planAssertionKeys(assertion.NeedsOf(view), vault.CookieKeys(view.Secrets(vault.AssertionKeyPrefix)),
		vault.CookieKeys(view.Secrets(vault.AssertionCertificatePrefix)), fsm.StampOf(a.store.Now()), vault.LastRemoval(view))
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
