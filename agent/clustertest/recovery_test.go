package clustertest

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/oidc"
	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/cluster/snapshot"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/agent/node/vault"
	"github.com/ushercluster/usher/fsm"
)

// TestSnapshotRestoresClusterAfterAllDisksAreLost saves a snapshot through any node, loses every machine, and restores it
// on others. Files are changed as Windows allows it, which is stricter than Unix.
func TestSnapshotRestoresClusterAfterAllDisksAreLost(t *testing.T) {
	t.Cleanup(durable.LikeWindows()) // affects the whole process, so this test cannot run in parallel
	synctest.Test(t, func(t *testing.T) {
		// Configure a cluster, save a snapshot through a follower, and lose all machines.
		c := New(t, 3)
		l := c.WaitCentral()
		_, err := l.API().SetSetting(t.Context(), "session.scope", "document")
		testkit.OK(t, err)
		_, err = l.API().PutTask(t.Context(), "nightly", api.TaskSpec{Document: "sales", Cron: "0 3 * * *"})
		testkit.OK(t, err)
		c.succeeds(l.API().PutProvider(t.Context(), "corp", api.ProviderChange{
			ProviderSpec: api.ProviderSpec{Issuer: "https://corp.example", ClientID: "usher", Allow: []string{oidc.Everybody}},
		}))
		c.Eventually(time.Minute, "a key for sign-ins", func() bool { return len(l.Agent.View().Secrets(vault.PassKeyPrefix)) == 1 })
		c.WaitSame()
		var file bytes.Buffer
		follower := c.Node(1)
		if follower == l {
			follower = c.Node(2)
		}
		testkit.OK(t, follower.API().Snapshot(t.Context(), &file))
		revision := follower.Agent.View().Revision()
		for _, n := range c.Up() {
			n.Crash()
		}
		if bytes.Contains(file.Bytes(), []byte("session.scope")) {
			t.Error("the snapshot contains plain text, want it encrypted")
		}

		// A restore needs the right key, a complete file and an empty data directory.
		wrong, err := pki.NewRecoveryKey(rand.Reader)
		testkit.OK(t, err)
		m := c.Add()
		m.Config.API.Listen = m.Host.IP() + ":14748" // use TCP to check the old token, because the Unix socket ignores tokens
		restore := func(key pki.RecoveryKey, b []byte) (setup.InitResult, error) {
			return setup.Restore(t.Context(), m.Config, setup.RestoreOptions{From: bytes.NewReader(b), Key: key, By: "root", Now: time.Now})
		}
		if _, err := restore(wrong, file.Bytes()); !errors.Is(err, snapshot.ErrRecoveryKey) {
			t.Fatalf("Restore with another key: %v, want ErrRecoveryKey", err)
		}
		if _, err := restore(c.Recovery, file.Bytes()[:file.Len()-1]); err == nil || strings.Count(err.Error(), "damaged") != 1 {
			t.Fatalf("Restore of a truncated file: %v, want \"damaged\" once", err)
		}
		r, err := restore(c.Recovery, file.Bytes())
		testkit.OK(t, err)
		if _, err := restore(c.Recovery, file.Bytes()); !errors.Is(err, pki.ErrHasIdentity) {
			t.Fatalf("a second Restore: %v, want ErrHasIdentity", err)
		}

		// Two nodes join, and the new cluster has the old configuration.
		c.join = r.JoinToken
		m.Start()
		m.WaitReady()
		for range 2 {
			n := c.Add()
			n.Config.Cluster.Join = []string{m.Host.IP() + ":14747"}
			_, err := setup.Join(t.Context(), n.Config, setup.JoinOptions{Token: c.join, Network: n.Host})
			testkit.OK(t, err)
			n.Start()
			n.WaitReady()
		}
		c.WaitVoters(3)
		v := m.Agent.View()
		if fsm.SessionScope.In(v) != "document" || v.Task("nightly") == nil || v.Revision() <= revision {
			t.Errorf("scope %q, task %v, revision %d after %d; want document, the task and a later revision",
				fsm.SessionScope.In(v), v.Task("nightly"), v.Revision(), revision)
		}
		if len(v.Nodes()) != 3 || v.Cluster().UUID == "" {
			t.Errorf("the restored cluster has %d nodes, want 3 and a UUID", len(v.Nodes()))
		}
		// The restore must replace the sign-in keys, because the old cluster's nodes know them and could impersonate any user.
		if keys := v.Secrets(vault.PassKeyPrefix); len(keys) != 1 || keys[0].Created <= v.Cluster().Created {
			t.Errorf("there are %d sign-in keys, want one that the new cluster has made", len(keys))
		}
		// The first administrator's token is still valid.
		if who, err := tokenClient(c, m, c.Token).Whoami(t.Context()); err != nil {
			t.Errorf("Whoami with the old token = %+v, %v; want success", who, err)
		}
		if who, err := tokenClient(c, m, c.Token+"x").Whoami(t.Context()); err == nil {
			t.Errorf("Whoami with a wrong token = %+v, want an error", who)
		}

		// A machine of the old cluster cannot join.
		old := c.Node(1)
		old.Config.Cluster.Join = []string{m.Host.IP() + ":14747"}
		old.Start()
		time.Sleep(20 * time.Second)
		if got := len(m.Agent.View().Nodes()); got != 3 || !m.Agent.Status().Quorum() {
			t.Errorf("with the old machine back, there are %d nodes, want 3 and a quorum", got)
		}
		old.Crash()
	})
}

func TestSurvivorRecoversAfterTwoOfThreeDisksAreLost(t *testing.T) {
	t.Cleanup(durable.LikeWindows()) // affects the whole process, so this test cannot run in parallel
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		l := c.WaitCentral()
		_, err := l.API().SetSetting(t.Context(), "session.scope", "document")
		testkit.OK(t, err)
		time.Sleep(time.Second)
		survivor := c.Node(3)
		recover := func(confirm func(setup.Recovery) error) (setup.Recovery, error) {
			return setup.Recover(t.Context(), survivor.Config, setup.RecoverOptions{Network: survivor.Host, By: "root", Confirm: confirm})
		}
		yes := func(setup.Recovery) error { return nil }

		// Recover refuses while the agent runs, while the others have a quorum, and without a confirmation.
		var held *pki.LockedError
		if _, err := recover(yes); !errors.As(err, &held) {
			t.Fatalf("Recover while the agent runs: %v, want a LockedError", err)
		}
		survivor.Crash()
		r, err := recover(yes)
		if !errors.Is(err, setup.ErrQuorumAnswers) || !r.Others[0].Answers || r.Others[0].Revision == 0 || r.Others[0].LastIndex == 0 ||
			r.Others[0].LastTerm == 0 {
			t.Fatalf("Recover while the others run: %v, %+v; want ErrQuorumAnswers and their positions", err, r)
		}
		c.Node(1).Crash()
		c.Node(2).Crash()
		no := errors.New("no")
		if _, err := recover(func(setup.Recovery) error { return no }); !errors.Is(err, no) {
			t.Fatalf("Recover without a confirmation: %v, want the error of Confirm", err)
		}
		if _, err := os.Stat(filepath.Join(survivor.Config.DataDir, "raft.recovered")); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("stat raft.recovered before the confirmation: %v, want ErrNotExist", err)
		}

		// The survivor keeps a backup, and becomes a cluster of one with the old state.
		r, err = recover(yes)
		testkit.OK(t, err)
		if len(r.Others) != 2 || r.Others[0].Answers || r.Voters != 3 || r.Revision == 0 || r.LastIndex == 0 {
			t.Errorf("Recover() = %+v, want three voters, two silent others, and the survivor's position", r)
		}
		for _, name := range []string{"raft", "state.cache"} {
			if _, err := os.Stat(filepath.Join(r.Backup, name)); err != nil {
				t.Errorf("stat the backup: %v", err)
			}
		}
		survivor.Start()
		survivor.WaitReady()
		c.Eventually(electedWithin, "a central node", func() bool { return survivor.Agent.Status().IsLeader })
		v := survivor.Agent.View()
		if fsm.SessionScope.In(v) != "document" || len(v.Nodes()) != 1 || len(v.RemovedNodes()) != 2 || v.Revision() <= r.Revision {
			t.Errorf("scope %q, %d nodes, %d removed, revision %d after %d; want document, 1, 2 and a later revision",
				fsm.SessionScope.In(v), len(v.Nodes()), len(v.RemovedNodes()), v.Revision(), r.Revision)
		}
		_, err = survivor.API().SetSetting(t.Context(), "session.scope", "browser")
		testkit.OK(t, err)

		// A node that was considered lost comes back, and exits because it was removed.
		c.Node(1).Start()
		if err := c.Node(1).Ended(); err == nil || !strings.Contains(err.Error(), "removed") {
			t.Logf("the old machine: %v", err)
		}
		if got := fsm.SessionScope.In(survivor.Agent.View()); got != "browser" {
			t.Errorf("after the old machine's return, session.scope is %q, want browser", got)
		}

		// New nodes can join.
		token, err := survivor.API().CreateJoinToken(t.Context(), api.JoinTokenSpec{})
		testkit.OK(t, err)
		c.join = token.Token
		for range 2 {
			n := c.Add()
			n.Config.Cluster.Join = []string{survivor.Host.IP() + ":14747"}
			_, err := setup.Join(t.Context(), n.Config, setup.JoinOptions{Token: c.join, Network: n.Host})
			testkit.OK(t, err)
			n.Start()
			n.WaitReady()
		}
		c.WaitVoters(3)
	})
}

// TestRecoveryIsRefusedIfAnotherNodeWasAlreadyRecovered checks that recover notices a cluster that was already recovered elsewhere. If
// the other nodes are started anyway, both sides must report the split.
func TestRecoveryIsRefusedIfAnotherNodeWasAlreadyRecovered(t *testing.T) {
	testtier.Slow(t, "two halves of a cluster dial each other for a minute")
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		c.WaitCentral()
		recover := func(n *Node, ignore ...string) error {
			_, err := setup.Recover(t.Context(), n.Config, setup.RecoverOptions{
				Network: n.Host, By: "root", Ignore: ignore, Confirm: func(setup.Recovery) error { return nil },
			})
			return err
		}
		for i := 1; i <= 3; i++ {
			c.Node(i).Crash()
		}
		one := c.Node(3)
		if err := recover(one, "nobody"); err == nil || !strings.Contains(err.Error(), "nobody") {
			t.Errorf("Recover that ignores an unknown node: %v, want an error that names it", err)
		}
		testkit.OK(t, recover(one))
		one.Start()
		one.WaitReady()
		if err := recover(c.Node(2)); !errors.Is(err, setup.ErrDisowned) {
			t.Errorf("Recover on a second survivor: %v, want ErrDisowned", err)
		}
		c.Node(1).Start()
		c.Node(2).Start()
		time.Sleep(time.Minute)
		for n, want := range map[*Node]string{
			c.Node(1): "there are two clusters", c.Node(2): "there are two clusters", one: "a removed node is still running",
		} {
			st, err := n.API().Status(t.Context(), api.Stale())
			if err != nil || !strings.Contains(strings.Join(st.Warnings, "\n"), want) {
				t.Errorf("the status of %s: %v, warnings %q; want %q", n.Host.Name(), err, st.Warnings, want)
			}
		}
	})
}

// TestInterruptedRecoveryCanBeFinished lets the machine lose power between the last two steps.
func TestInterruptedRecoveryCanBeFinished(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		n := c.Node(1)
		n.Crash()
		dir := n.Config.DataDir
		testkit.OK(t, os.Rename(filepath.Join(dir, "raft"), filepath.Join(dir, "raft.recovered")))
		if _, err := agent.New(n.Config, agent.Options{Network: n.Host}); err == nil || !strings.Contains(err.Error(), "usher recover") {
			t.Errorf("agent.New after an interrupted recovery: %v, want a hint at usher recover", err)
		}
		r, err := setup.Recover(t.Context(), n.Config, setup.RecoverOptions{Network: n.Host})
		if err != nil || !r.Finished {
			t.Fatalf("Recover() = %+v, %v; want it finished", r, err)
		}
		n.Start()
		n.WaitReady()
	})
}

// keepThreeSnapshots has snapshots saved every four minutes, and three of them kept.
func (n *Node) keepThreeSnapshots(t *testing.T) {
	t.Helper()
	for key, value := range map[string]string{"snapshot.interval": "4m", "snapshot.keep": "3"} {
		_, err := n.API().SetSetting(t.Context(), key, value)
		testkit.OK(t, err)
	}
}

func TestAutomaticSnapshotsFollowIntervalAndRetentionSettings(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		n := c.Node(1)
		n.keepThreeSnapshots(t)
		saved := func() []string { return n.savedSnapshots(t) }
		left := filepath.Join(n.Config.DataDir, "snapshots", n.Agent.ID().Short()+"-19991231T235959Z.usher-snapshot.part")
		testkit.OK(t, os.MkdirAll(filepath.Dir(left), 0o700))
		testkit.OK(t, os.WriteFile(left, []byte("cut short"), 0o600))
		time.Sleep(3 * time.Minute)
		first := saved()
		if len(first) != 1 {
			t.Fatalf("after three minutes, the files are %v, want one snapshot and no partial file", first)
		}
		time.Sleep(12 * time.Minute)
		files := saved()
		if len(files) != 3 || files[0] == first[0] {
			t.Fatalf("after a quarter of an hour, the files are %v, want three newer ones", files)
		}
		f, err := os.Open(files[2])
		testkit.OK(t, err)
		defer f.Close()
		s, err := snapshot.Open(f, c.Recovery)
		testkit.OK(t, err)
		if s.Header.Unconfirmed || time.Since(s.Header.Taken) > 8*time.Minute || fsm.TextKey(fsm.SnapshotKeep).In(s.State.View()) != "3" {
			t.Errorf("the newest snapshot has the header %+v, want a recent, confirmed one with the settings", s.Header)
		}
		_, err = n.API().SetSetting(t.Context(), "snapshot.interval", "0s")
		testkit.OK(t, err)
		time.Sleep(12 * time.Minute)
		if again := saved(); len(again) != 3 || again[2] != files[2] {
			t.Errorf("with snapshot.interval = 0, the files are %v, want no new one", again)
		}
	})
}

func TestFutureDatedSnapshotsDoNotDisplaceNewOnes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		n := c.Node(1)
		n.keepThreeSnapshots(t)
		dir := filepath.Join(n.Config.DataDir, "snapshots")
		testkit.OK(t, os.MkdirAll(dir, 0o700))
		for day := 1; day <= 3; day++ {
			name := n.Agent.ID().Short() + "-" + time.Now().AddDate(0, 0, day).UTC().Format("20060102T150405Z") + ".usher-snapshot"
			testkit.OK(t, os.WriteFile(filepath.Join(dir, name), nil, 0o600))
		}
		synctest.Sleep(13*time.Minute + 30*time.Second) // between two rounds of the saver
		files := n.savedSnapshots(t)
		if len(files) != 3 {
			t.Fatalf("the snapshots are %v, want three", files)
		}
		for _, path := range files {
			if info, err := os.Stat(path); err != nil || info.Size() == 0 {
				t.Errorf("%s is dated in the future and was kept, want it pruned", path)
			}
		}

		// An unwritable directory is reported while it lasts.
		testkit.OK(t, os.RemoveAll(dir))
		testkit.OK(t, os.WriteFile(dir, nil, 0o600))
		synctest.Sleep(5 * time.Minute)
		warned := func() bool {
			st, err := n.API().Status(t.Context())
			return err == nil && strings.Contains(strings.Join(st.Warnings, "\n"), "cannot save snapshots")
		}
		if !warned() {
			t.Error("the status has no warning about the unwritable directory, want one")
		}
		testkit.OK(t, os.Remove(dir))
		time.Sleep(5 * time.Minute)
		if warned() {
			t.Error("the status still warns after the directory was fixed, want no warning")
		}
	})
}

func TestSnapshotWithoutQuorumIsOptInAndLabeled(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		c.Node(1).Crash()
		c.Node(2).Crash()
		n := c.Node(3)
		time.Sleep(5 * time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var b bytes.Buffer
		var p *api.Problem
		if err := n.API().Snapshot(ctx, &b); !errors.As(err, &p) || p.Code != api.CodeNoQuorum || b.Len() != 0 {
			t.Errorf("Snapshot without a quorum: %v, %d bytes; want no_quorum and none", err, b.Len())
		}
		testkit.OK(t, n.API().Snapshot(ctx, &b, api.Stale()))
		s, err := snapshot.Open(&b, c.Recovery)
		if err != nil || !s.Header.Unconfirmed {
			t.Errorf("open the stale snapshot: %v, %+v; want it marked as unconfirmed", err, s)
		}
	})
}

// savedSnapshots returns the paths of the node's automatic snapshots.
func (n *Node) savedSnapshots(t *testing.T) []string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(n.Config.DataDir, "snapshots", "*"))
	if err != nil {
		t.Error(err)
	}
	return files
}

func tokenClient(c *Cluster, n *Node, token string) *api.Client {
	c.T.Helper()
	client, err := api.NewClient(api.ClientConfig{Address: "http://" + n.Config.API.Listen, Token: token, Dial: n.Host.DialContext})
	testkit.OK(c.T, err)
	c.T.Cleanup(client.Close)
	return client
}
