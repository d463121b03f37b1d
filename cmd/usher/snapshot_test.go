package main

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/cluster/backup"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// saved returns a snapshot as an agent would send it, and its recovery key. The state ends with the commands in more.
func saved(t *testing.T, more ...fsm.Command) ([]byte, pki.RecoveryKey) {
	t.Helper()
	key, err := pki.NewRecoveryKey(rand.Reader)
	testkit.OK(t, err)
	f := fsm.New(fsm.Options{})
	for i, cmd := range append([]fsm.Command{
		&fsm.InitCluster{
			UUID: "7f3c", Name: "prod", Node: fsm.Node{ID: id1, Name: "bi-1", Class: peer.ClassServer, Weight: 100},
			JoinToken: fsm.JoinToken{ID: "jjjjjjjj"}, Token: fsm.Token{ID: "tttttttt"},
			DataKey: fsm.DataKey{ID: 1}, RecoveryPublic: key.Public(),
		},
		&fsm.SetSetting{Key: "log.level", Value: "debug"},
		&fsm.SetSetting{Key: "session.scope", Value: "document"},
		&fsm.PutTask{
			Task: fsm.Task{Name: "nightly", Document: "sales", Cron: "0 4 * * *", Attempts: 3, Timeout: time.Hour, CatchUp: time.Hour},
		},
		&fsm.PutTask{Task: fsm.Task{
			Name: "weekly", Document: "sales", Every: 168 * time.Hour, Attempts: 1, Timeout: time.Minute, CatchUp: time.Hour,
		}},
		&fsm.PauseTask{Name: "weekly", Paused: true, Reason: "year end"},
	}, more...) {
		b, err := fsm.Encode(cmd)
		testkit.OK(t, err)
		entry, err := fsm.EncodeEntry(fsm.Entry{
			Now:   fsm.StampOf(commandtest.Ago(time.Hour)),
			Items: []fsm.Item{{ID: fsm.CommandID{byte(i + 1)}, Known: uint64(i), Command: b}},
		})
		testkit.OK(t, err)
		if res, err := f.Apply(entry); err != nil || res[0].Err() != nil {
			t.Fatalf("Apply: %v, %v; want success", err, res)
		}
	}
	state, err := f.Snapshot()
	testkit.OK(t, err)
	h := backup.Header{
		ClusterID: "7f3c", ClusterName: "prod", Revision: state.Revision(),
		AsOf: state.View().At(), Taken: commandtest.Ago(time.Minute), Node: "bi-1",
		Version: "v0.1.0", FeatureLevel: 1, Rows: state.View().Rows(),
	}
	var b bytes.Buffer
	w, err := backup.NewWriter(&b, h, rand.Reader, func(k []byte) ([]byte, error) { return pki.SealTo(key.Public(), "snapshot", k) })
	testkit.OK(t, err)
	ring := `{"keys":{}}`
	_, err = w.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(ring))), ring...))
	testkit.OK(t, err)
	_, err = state.WriteTo(w)
	testkit.OK(t, err)
	testkit.OK(t, w.Close())
	return b.Bytes(), key
}

// secretWithoutKey makes a snapshot from saved unrestorable, because such a snapshot holds no data keys.
func secretWithoutKey() fsm.Command {
	return &fsm.PutSecret{Name: "cookie-key/0001", KeyID: 1, Sealed: []byte("s")}
}

func TestInspectWithTheKeyRejectsAReadableSnapshotThatDoesNotRestore(t *testing.T) {
	whole, key := saved(t, secretWithoutKey())
	file, keyFile := filepath.Join(t.TempDir(), "snapshot"), filepath.Join(t.TempDir(), "key")
	testkit.OK(t, errors.Join(os.WriteFile(file, whole, 0o600), os.WriteFile(keyFile, []byte(key.Reveal()), 0o600)))
	f := newFixture(t)

	code, stdout, _ := f.Do("snapshot", "inspect", file, "--output", "json")
	if code != command.ExitDone || !strings.Contains(stdout, `"verified": "checksums"`) {
		t.Errorf("inspect without the key: exit %d, %s; want 0, and only checksums verified", code, stdout)
	}
	code, _, stderr := f.Do("snapshot", "inspect", file, "--recovery-key-file", keyFile)
	if code != command.ExitFailed || !strings.Contains(stderr, "cookie-key/0001") {
		t.Errorf("inspect with the key: exit %d, %s; want a failure that names the secret", code, stderr)
	}
}

func TestPanicInATrialRestoreIsAnError(t *testing.T) {
	whole, key := saved(t)
	_, err := setup.TryRestore(bytes.NewReader(whole), key, func() time.Time { panic("a bug") })
	if !errors.Is(err, setup.ErrRestorePanic) {
		t.Errorf("TryRestore() = %v, want ErrRestorePanic", err)
	}
}

func TestFailedRestoreLeavesNoPartOfANode(t *testing.T) {
	for name, tt := range map[string]struct {
		more    []fsm.Command
		now     func() time.Time
		blocked string // a file that cannot be written
	}{
		"unrestorable snapshot": {more: []fsm.Command{secretWithoutKey()}, now: time.Now},
		"panic":                 {now: func() time.Time { panic("a bug") }},
		"failed write":          {now: time.Now, blocked: datadir.Authorities},
	} {
		t.Run(name, func(t *testing.T) {
			var cfg config.Config
			cfg.DataDir, cfg.Node.Name = filepath.Join(t.TempDir(), "data"), "n1"
			cfg.Cluster.Bind, cfg.API.Listen = "127.0.0.1:14747", "127.0.0.1:14748"
			if tt.blocked != "" {
				testkit.OK(t, os.MkdirAll(filepath.Join(cfg.DataDir, tt.blocked, "in the way"), 0o700))
			}

			whole, key := saved(t, tt.more...)
			_, err := setup.Restore(t.Context(), cfg, setup.RestoreOptions{From: bytes.NewReader(whole), Key: key, Now: tt.now})
			if err == nil {
				t.Fatal("Restore() succeeded, want an error")
			}
			left, err := os.ReadDir(cfg.DataDir)
			if err != nil || len(left) != 1 || left[0].Name() != datadir.Lock {
				t.Errorf("the data directory has %v (%v), want only the lock file", left, err)
			}

			whole, key = saved(t)
			_, err = setup.Restore(t.Context(), cfg, setup.RestoreOptions{From: bytes.NewReader(whole), Key: key, Now: time.Now})
			testkit.OK(t, err)
		})
	}
}

func TestSnapshotCanBeSavedInspectedAndRestored(t *testing.T) {
	whole, key := saved(t)
	other, err := pki.NewRecoveryKey(rand.Reader)
	testkit.OK(t, err)
	dir := t.TempDir()
	file, keyFile, otherFile := filepath.Join(dir, "prod.snapshot"), filepath.Join(dir, "key"), filepath.Join(dir, "other")
	damaged, data := filepath.Join(dir, "damaged"), filepath.Join(dir, "data")
	for path, text := range map[string]string{
		keyFile: key.Reveal(), otherFile: other.Reveal(), damaged: string(whole[:len(whole)-1]), filepath.Join(data, ".keep"): "",
	} {
		testkit.OK(t, errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600)))
	}
	client := newFakeAPI(t)
	f := newFixture(t)
	f.fakeInitResult(data)
	f.machine.initial.Libraries = []setup.Library{{Name: "documents", Files: 3, Bytes: 5 << 30}}
	client.fill()
	client.on("GET /v1/snapshot", whole)
	client.on("POST /v1/settings/import", api.Settings{})
	client.on("PUT /v1/tasks/weekly", api.Task{Name: "weekly"})
	client.on("POST /v1/tasks/weekly/pause", api.Task{Name: "weekly"})
	for _, name := range []string{"quick", "report", "tell"} {
		client.on("DELETE /v1/tasks/"+name, struct{}{})
	}
	var text strings.Builder
	for _, args := range [][]string{
		{"snapshot", "save", file},
		{"snapshot", "save", file},
		{"snapshot", "save", file, "--force", "--stale", "--output", "json"},
		{"snapshot", "inspect", file},
		{"snapshot", "inspect", file, "--recovery-key-file", keyFile},
		{"snapshot", "inspect", file, "--recovery-key-file", keyFile, "--output", "json"},
		{"snapshot", "inspect", file, "--recovery-key-file", otherFile},
		{"snapshot", "inspect", damaged},
		{"snapshot", "inspect", keyFile},
		{"snapshot", "restore", file, "--data-dir", data, "--advertise", "10.0.0.1"},
		{"snapshot", "restore", file, "--recovery-key-file", keyFile, "--data-dir", data, "--advertise", "10.0.0.1", "--cluster-name", "again"},
		{"snapshot", "restore", file, "--drill", "--recovery-key-file", keyFile, "--data-dir", data, "--advertise", "10.0.0.1"},
		{"snapshot", "restore", file, "--drill", "--over", "--recovery-key-file", keyFile, "--yes"},
		{"snapshot", "restore", file, "--over", "--recovery-key-file", keyFile},
		{"snapshot", "restore", file, "--over", "--recovery-key-file", keyFile, "--yes"},
		{"snapshot", "restore", file, "--over", "--recovery-key-file", keyFile, "--yes", "--output", "json"},
	} {
		text.WriteString(runCommand(t, f, client, args...) + "\n")
	}
	client.on("GET /v1/status", api.Status{Cluster: api.ClusterRef{ID: "other", Name: "test"}})
	for _, args := range [][]string{
		{"snapshot", "restore", file, "--over", "--recovery-key-file", keyFile, "--yes"},
		{"snapshot", "restore", file, "--over", "--foreign", "--recovery-key-file", keyFile, "--yes"},
		{"snapshot", "restore", file, "--over", "--cluster-name", "x", "--recovery-key-file", keyFile},
		{"snapshot", "restore", file, "--cluster-name", "A B", "--recovery-key-file", keyFile},
		{"snapshot", "save", ""},
		{"snapshot", "save", dir},
		{"snapshot", "save", filepath.Join(dir, "absent", "x")},
	} {
		text.WriteString(runCommand(t, f, client, args...) + "\n")
	}
	commandtest.Golden(t, "snapshot.txt", strings.ReplaceAll(text.String(), dir, "/dir"))
	if info, err := os.Stat(file); err != nil || !f.Facts.Windows && info.Mode().Perm() != 0o600 {
		t.Errorf("Stat(snapshot) = %v, %v, want mode 0600", info, err)
	}
	entries, err := os.ReadDir(dir)
	if err != nil || len(entries) != 5 {
		t.Errorf("the directory has %v (%v), want 5 entries and no temporary file", entries, err)
	}
	client.on("GET /v1/snapshot", whole[:len(whole)/2])
	code, _, stderr := f.Do("snapshot", "save", filepath.Join(dir, "cut"))
	if code != command.ExitFailed || !strings.Contains(stderr, "incomplete") {
		t.Errorf("save of a truncated snapshot: exit %d, %s; want a failure that says incomplete", code, stderr)
	}
	if _, err := os.Stat(filepath.Join(dir, "cut")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("Stat(truncated snapshot) = %v, want no such file", err)
	}
}

func TestRecoverPrintsItsConsequencesOrWhyItRefuses(t *testing.T) {
	var text strings.Builder
	found := setup.Recovery{
		Cluster: "prod", Node: "bi-3", Revision: 812, AsOf: commandtest.Ago(time.Hour),
		LastIndex: 900, LastTerm: 7, Voters: 3, Backup: "/data/before-recovery-20300102T030405",
		Others: []setup.OtherServer{
			{ID: id1, Name: "bi-1", Addr: "10.0.0.1:14747", Voter: true, Answers: true, Revision: 811, LastIndex: 899, LastTerm: 7},
			{ID: id2, Name: "bi-2", Addr: "10.0.0.2:14747", Voter: true, Error: "connection refused"},
		},
	}
	for _, tt := range []struct {
		args []string
		set  func(*fakeMachine)
	}{
		{[]string{"recover"}, func(*fakeMachine) {}},
		{[]string{"recover", "--yes"}, func(*fakeMachine) {}},
		{[]string{"recover", "--yes", "--ignore", "bi-1", "--output", "json"}, func(m *fakeMachine) { m.recovery.Others = m.recovery.Others[1:] }},
		{[]string{"recover", "--yes"}, func(m *fakeMachine) { m.recovery.Finished = true }},
		{[]string{"recover", "--yes"}, func(m *fakeMachine) { m.err = setup.ErrQuorumAnswers }},
		{[]string{"recover", "--yes", "--ignore", "bi-9"}, func(m *fakeMachine) { m.err = fmt.Errorf("%w: bi-9: %w", config.ErrPermanent, setup.ErrNoOther) }},
		{[]string{"recover", "--yes"}, func(m *fakeMachine) { m.err = setup.ErrNewerSurvivor }},
		{[]string{"recover", "--yes"}, func(m *fakeMachine) { m.err = setup.ErrDisowned }},
		{[]string{"recover", "--yes", "--data-dir", "/data"}, func(m *fakeMachine) { m.err, m.recovery.Recovery = pki.ErrNoIdentity, setup.Recovery{} }},
		{[]string{"recover", "--yes", "--data-dir", "/data"}, func(m *fakeMachine) { m.err, m.recovery.Recovery = fs.ErrNotExist, setup.Recovery{} }},
		{[]string{"recover", "--yes"}, func(m *fakeMachine) { m.err = &pki.LockedError{Path: "/data", PID: 7} }},
		{[]string{"recover", "--yes"}, func(m *fakeMachine) { m.err = setup.ErrDamaged }},
		{[]string{"recover", "--yes"}, func(m *fakeMachine) { m.recovery.Voters, m.recovery.Others = 1, nil }},
		{[]string{"recover", "bi-1"}, func(*fakeMachine) {}},
	} {
		f := newFixture(t)
		f.machine.recovery.Recovery = found
		tt.set(f.machine)
		code, out, err := f.Do(tt.args...)
		text.WriteString(transcript(tt.args, code, out, err, "") + "\n")
		if i := f.machine.recovery.Ignored; strings.Contains(strings.Join(tt.args, " "), "--ignore") != (len(i) == 1) {
			t.Errorf("%v ignored the nodes %v, want one only with --ignore", tt.args, i)
		}
	}
	commandtest.Golden(t, "recover.txt", text.String())
}

func TestSnapshotListReportsEachFailedNodesOwnError(t *testing.T) {
	f, server := newFixture(t), newFakeAPI(t)
	server.on("GET /v1/snapshots", api.List[api.SavedSnapshot]{
		Missing: []api.Ref{ref(id1, "bi-1")}, Failures: []string{"bi-1: permission denied"}, Failed: []api.Ref{ref(id1, "bi-1")},
	})
	got := runCommand(t, f, server, "snapshot", "list")
	if !strings.Contains(got, "exit 6") || !strings.Contains(got, "bi-1: permission denied") || strings.Contains(got, "did not respond") {
		t.Errorf("snapshot list:\n%s\nwant exit 6 with the node's own error", got)
	}
}

// Special files such as /dev/null are not replaced. The test uses a socket.
func TestOnlyOrdinaryFilesAreReplaced(t *testing.T) {
	synctest.Test(t, testOnlyOrdinaryFilesAreReplaced)
}

func testOnlyOrdinaryFilesAreReplaced(t *testing.T) {
	f, api := agentFixture(t)
	b, _ := saved(t)
	api.on("GET /v1/snapshot", b)
	path := filepath.Join(t.TempDir(), "s")
	commandtest.SocketAt(t, path, nil)
	for _, line := range [][]string{
		{"snapshot", "save", "--force", path},
		{"debug", "--force", "--seconds", "1", "--output-file", path},
	} {
		code, _, err := f.Do(line...)
		if code != command.ExitFailed || !strings.Contains(err, "is not a regular file") {
			t.Errorf("%s over a socket: exit %d, %s; want a failure because it is not a regular file", line[0], code, err)
		}
		if info, err := os.Lstat(path); err != nil || info.Mode()&fs.ModeSocket == 0 {
			t.Errorf("after %s, Lstat = %v, %v, want the socket kept", line[0], info, err)
		}
	}
}

func TestSnapshotGoesToStandardOutputOnlyIfItIsComplete(t *testing.T) {
	whole, _ := saved(t)
	temp := t.TempDir()
	t.Setenv("TMPDIR", temp)
	synctest.Test(t, func(t *testing.T) {
		for _, tt := range []struct {
			name       string
			sent, want []byte
			terminal   bool
			code       int
		}{
			{"complete", whole, whole, false, 0},
			{"truncated", whole[:len(whole)-1], nil, false, command.ExitFailed},
			{"to a terminal", whole, nil, true, command.ExitUsage},
		} {
			f, client := agentFixture(t)
			client.on("GET /v1/snapshot", tt.sent)
			f.Terminal.Out = tt.terminal
			if code, out, stderr := f.Do("snapshot", "save", "-"); code != tt.code || out != string(tt.want) {
				t.Errorf("snapshot save -, %s: exit %d, %d bytes, %s; want exit %d and %d bytes",
					tt.name, code, len(out), stderr, tt.code, len(tt.want))
			}
		}
	})
	if left, _ := filepath.Glob(filepath.Join(temp, "usher-snapshot-*")); len(left) > 0 {
		t.Errorf("snapshot save - left %v, want no temporary file", left)
	}
}

func TestDirectoryInPlaceOfASnapshotListsTheNewestFirst(t *testing.T) {
	dir := t.TempDir()
	newest, older, oldest := "2b-20300103T000000Z.usher-snapshot", "ff-20300102T000000Z.usher-snapshot", "1a-20300101T000000Z.usher-snapshot"
	for _, name := range []string{newest, older, oldest, newest + ".part"} {
		testkit.OK(t, os.WriteFile(filepath.Join(dir, name), nil, 0o600))
	}
	want := "its newest snapshots are " + newest + ", " + older + ", " + oldest + "\n"
	if code, _, stderr := newFixture(t).Do("snapshot", "inspect", dir); code != command.ExitFailed || !strings.Contains(stderr, want) {
		t.Errorf("snapshot inspect DIR: exit %d, %s; want a failure with %s", code, stderr, want)
	}
}

func TestSnapshotSaveWithoutAQuorumOffersTheStaleState(t *testing.T) {
	f, server := newFixture(t), newFakeAPI(t)
	server.on("GET /v1/snapshot", refused(503, api.CodeNoQuorum, "no quorum", "bring a majority back"))
	got := runCommand(t, f, server, "snapshot", "save", filepath.Join(t.TempDir(), "s"))
	if !strings.Contains(got, "exit 3") || !strings.Contains(got, "FILE --stale") {
		t.Errorf("snapshot save:\n%s\nwant exit 3 and a mention of --stale", got)
	}
}
