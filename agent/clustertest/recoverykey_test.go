package clustertest

import (
	"bytes"
	"crypto/rand"
	"errors"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/cluster/snapshot"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
)

func TestReplacedRecoveryKeyOpensOnlyEarlierSnapshots(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, ctx := New(t, 2), t.Context()
		n := c.WaitCentral()
		time.Sleep(90 * time.Second) // Each node saves its daily snapshot.
		key, err := pki.NewRecoveryKey(rand.Reader)
		testkit.OK(t, err)
		oldID, newID := fsm.RecoveryKeyID(c.Recovery.Public()), fsm.RecoveryKeyID(key.Public())

		// Only a usable key replaces the current one, once, and the audit log records it.
		for name, unusable := range map[string][]byte{"missing": nil, "short": {9}, "of low order": make([]byte, 32)} {
			_, err := n.API().RotateRecoveryKey(ctx, api.RecoveryKeyChange{PublicKey: unusable, Replaces: oldID})
			if !isCode(err, fsm.CodeInvalid) {
				t.Errorf("rotate to a key that is %s: %v, want invalid", name, err)
			}
		}
		got, err := n.API().RotateRecoveryKey(ctx, api.RecoveryKeyChange{PublicKey: key.Public(), Replaces: oldID})
		if got.RecoveryKeyID != newID {
			t.Fatalf("rotate: key %q, %v; want %s", got.RecoveryKeyID, err, newID)
		}
		late := api.RecoveryKeyChange{PublicKey: c.Recovery.Public(), Replaces: oldID}
		if _, err := n.API().RotateRecoveryKey(ctx, late); !isCode(err, fsm.CodeConflict) {
			t.Errorf("a delayed rotation: %v, want a conflict", err)
		}
		if want := "from " + oldID + " to " + newID; !slices.ContainsFunc(slices.Collect(n.Agent.View().Audit(0)), func(a *fsm.Audit) bool {
			return a.Action == "recovery-key.replace" && a.Detail == want && a.Code == ""
		}) {
			t.Errorf("the audit log has no row %q", want)
		}

		// Each snapshot opens only with the key that was current when it was saved.
		time.Sleep(150 * time.Second)
		var newest []byte
		for _, n := range c.Up() {
			files := n.savedSnapshots(t)
			if len(files) != 2 {
				t.Fatalf("%s has the snapshots %q, want one for each key", n.Name, files)
			}
			for i, keys := range [][2]pki.RecoveryKey{{c.Recovery, key}, {key, c.Recovery}} {
				newest, err = os.ReadFile(files[i])
				testkit.OK(t, err)
				c.succeeds(snapshot.Open(bytes.NewReader(newest), keys[0]))
				want := "needs key " + fsm.RecoveryKeyID(keys[0].Public())
				if _, err := snapshot.Open(bytes.NewReader(newest), keys[1]); !errors.Is(err, snapshot.ErrRecoveryKey) ||
					!strings.Contains(err.Error(), want) {
					t.Errorf("open %s with the other key: %v, want %q", files[i], err, want)
				}
			}
		}
		l, err := n.API().SavedSnapshots(ctx)
		if len(l.Items) != 4 || l.Items[0].RecoveryKeyID != newID || l.Items[3].RecoveryKeyID != oldID {
			t.Errorf("list snapshots: %+v, %v; want two with key %s, then two with %s", l.Items, err, newID, oldID)
		}

		// The new key restores the newest snapshot.
		m := c.Add()
		c.succeeds(setup.Restore(ctx, m.Config, setup.RestoreOptions{From: bytes.NewReader(newest), Key: key, Now: time.Now}))
		m.Start()
		m.WaitReady()
		if got, err := m.API().Cluster(ctx); got.RecoveryKeyID != newID {
			t.Errorf("the restored cluster has key %q (%v), want %s", got.RecoveryKeyID, err, newID)
		}
	})
}
