package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
)

func TestBackupWaitsForChangesInWritableFoldersOrNamesThem(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	t.Parallel()
	inBackupSite(t, func(s *backupSite) {
		s.expect(s.Node(1), "library add shared --mode folder", 0)
		s.expect(s.Node(1), "setting set snapshot.keep 2", 0)
		time.Sleep(10 * time.Second)
		s.expect(s.Node(1), "backup $DIR", 0)
		open, err := os.Create(filepath.Join(s.Node(2).Config.Library.Dir, "shared", "open"))
		testkit.OK(s.T, err)
		_, err = open.WriteString("written")
		testkit.OK(s.T, err)
		const gap = `library shared: the latest changes of "open" are not published`
		s.expect(s.Node(1), "backup $DIR", command.ExitIncomplete, gap)
		s.expect(s.Add(), "restore $DIR --drill", command.ExitIncomplete, "this backup is incomplete: "+gap)

		time.AfterFunc(20*time.Second, func() { _ = open.Close() })
		s.expect(s.Node(1), "backup $DIR", 0, "waiting for the changes in library shared")
		if got := s.named("*.usher-snapshot"); len(got) != 3 {
			s.T.Errorf("the directory has %q, want two complete backups and the incomplete one between them", got)
		}
		s.expectFolder(s.rebuild(0), "shared", map[string]string{"open": "written"})
	})
}

func TestBackupIsIncompleteWhileAWritableReplicaIsDown(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	t.Parallel()
	inBackupSite(t, func(s *backupSite) {
		s.JoinNode(s.Add())
		s.WaitVoters(3)
		s.expect(s.Node(1), "library add shared --mode folder", 0)
		time.Sleep(10 * time.Second)
		s.Node(3).Crash()
		s.expect(s.Node(1), "backup $DIR", command.ExitIncomplete, "library shared: a node that does not respond")
	})
}

func TestDrillStartsTheEngineForAppsOnlyIfAsked(t *testing.T) {
	var key, token string
	dir := filepath.Join(t.TempDir(), "backup")
	inBackupSite(t, func(s *backupSite) {
		s.dir, key, token = dir, s.Recovery.Reveal(), s.Token
		s.expect(s.Node(1), "library add apps", 0)
		time.Sleep(10 * time.Second)
		s.put("apps/sales/usher-app.yaml", "keep: 1")
		s.expect(s.Node(1), "backup $DIR", 0)
	})

	const (
		entry   = "apps=http://127.0.0.1:3900" // Without an engine, the node would get no libraries.
		started = "<enable usher-apps><start usher-apps><enable usher><start usher>]"
		held    = "[<disable usher-apps><stop usher-apps><stop usher-apps><enable usher><start usher>]"
	)
	for _, test := range []struct{ flags, file, want string }{
		{"--yes", "", started},
		{"--drill --apps", "", started},
		{"--drill", "", held},
		{"--drill", "engines: ['" + entry + "']\n", held},
	} {
		p := newPackaged(t, test.file)
		p.Vars["USHER_RECOVERY_KEY"], p.Vars["USHER_TOKEN"] = key, token
		p.agent.on("GET /v1/libraries", api.List[api.Library]{})
		p.expect(t, "restore "+dir+" "+test.flags, 0, test.want, entry)
		if got := strings.Contains(p.Out.String(), "usher service start --apps"); got != (test.want == held) {
			t.Errorf("restore %s says how to start the apps: %t, want the opposite", test.flags, got)
		}
	}
}

func TestScheduleChangesTheMachineOnlyAfterAsking(t *testing.T) {
	p, cluster := newPackaged(t, ""), newRestartingAPI(t)
	p.machine.id, p.Vars["USHER_ADDRESS"], p.host.DropIns = "a", cluster.URL, filepath.Join(t.TempDir(), "usher.service.d")
	cluster.on("GET /v1/settings", api.List[api.Setting]{Items: []api.Setting{{Key: "snapshot.libraries", Value: "d*,secret"}}})
	cluster.on("GET /v1/libraries", api.List[api.Library]{Items: []api.Library{
		{Name: "docs", Carriers: []api.Carrier{{Node: ref("a", "a")}}}, {Name: "secret"}, {Name: "logs"},
	}})
	cluster.on("POST /v1/reload", api.ConfigReload{NeedsRestart: []string{"snapshot_dir"}}, api.ConfigReload{})

	top := t.TempDir()
	dir := filepath.Join(top, "100%", "usher")
	p.host.Hidden = []string{filepath.Join(top, "home")}
	p.expect(t, "backup --schedule --yes "+filepath.Join(top, "home", "ada"), command.ExitFailed, "[]", "cannot keep backups in")
	p.expect(t, "backup --schedule "+dir, command.ExitUsage, "[]", "drain and restart a")
	if made, _ := os.ReadDir(top); len(made) > 0 || strings.Contains(p.files(), "snapshot_dir") {
		t.Fatalf("without consent, the command has made %v and written %s", made, p.files())
	}

	// The second run finds that the node still has to restart, and the third that nothing is left to do.
	for _, restarts := range []int{1, 1, 0} {
		p.expect(t, "backup --schedule --yes "+dir, 0, "[<daemon-reload usher>]", "snapshot_dir: "+dir,
			"has no replica: secret.", "snapshot.libraries: logs.")
		if got := strings.Count(cluster.requests(), "POST /v1/nodes/a/restart"); got != restarts {
			t.Errorf("the command has asked for %d restarts, want %d", got, restarts)
		}
	}
	want := "[Service]\nReadWritePaths=\"-" + top + "/100%%/usher\"\n"
	if got := readFiles(t, p.host.DropIns)["backup.conf"]; got != want {
		t.Errorf("the drop-in is %q, want %q", got, want)
	}
}

func TestScheduleDoesNotTakeOverAnotherUsersDirectory(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can give a directory to another user")
	}
	p, dir := newPackaged(t, ""), t.TempDir()
	p.Vars["USHER_ADDRESS"] = p.agent.URL
	testkit.OK(t, os.Chown(p.dir, 12345, -1))
	for _, d := range []string{filepath.Dir(dir), dir} {
		testkit.OK(t, os.Chmod(d, 0o755))
	}
	commandtest.PutFile(t, filepath.Join(dir, "other"), "", 0o600)
	testkit.OK(t, os.Mkdir(filepath.Join(dir, "private"), 0o700))

	p.expect(t, "backup --schedule --yes "+dir, command.ExitFailed, "is not empty")
	p.expect(t, "backup --schedule --yes "+filepath.Join(dir, "private", "usher"), command.ExitFailed, "cannot enter")
}
