package main

import (
	"context"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/clustertest"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
	"github.com/ushercluster/usher/cmd/usher/internal/machine"
)

// backupSite is a cluster of two nodes in fake time. Both have the library docs, and only n2 has the library secret.
type backupSite struct {
	*clustertest.Cluster
	dir    string       // replaces $DIR in command lines
	onSent func(string) // if not nil, gets what a command is about to send
}

func inBackupSite(t *testing.T, check func(*backupSite), prepare ...func(*clustertest.Node)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := &backupSite{Cluster: clustertest.New(t, 2, prepare...), dir: filepath.Join(t.TempDir(), "backup")}
		s.expect(s.Node(1), "node set n2 --tags vault", 0)
		s.expect(s.Node(1), "library add docs", 0)
		s.expect(s.Node(1), "library add secret --tag vault --copies 1", 0)
		time.Sleep(10 * time.Second)

		s.put("docs/a", "a1")
		s.put("docs/b", "b1")
		s.put("secret/s", "s1")
		check(s)
	})
}

type watchedConn struct {
	net.Conn
	onSent func(string)
}

func (c watchedConn) Write(b []byte) (int, error) {
	c.onSent(string(b))
	return c.Conn.Write(b)
}

// expect runs a command on a machine without a service, and looks for texts in its output.
func (s *backupSite) expect(n *clustertest.Node, line string, code int, texts ...string) string {
	s.T.Helper()
	f := newFixture(s.T)
	f.host.Node, f.host.Examiner = machine.NewHost(f.Program).Node, &fakeExaminer{}
	f.Now, f.Poll, f.DefaultConfig = time.Now, 200*time.Millisecond, filepath.Join(s.T.TempDir(), "usher.yaml")
	commandtest.PutFile(s.T, f.DefaultConfig, fmt.Sprintf("data_dir: '%s'\nnode: {name: %s}\ncluster: {bind: '%s'}\n",
		n.Config.DataDir, n.Name, n.Config.Cluster.Bind), 0o600)
	f.Vars["USHER_ADDRESS"], f.Vars["USHER_RECOVERY_KEY"] = "unix:"+n.Config.API.Socket, s.Recovery.Reveal()

	f.Dial = n.Host.DialContext
	if onSent := s.onSent; onSent != nil {
		s.onSent = nil
		f.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := n.Host.DialContext(ctx, network, address)
			return watchedConn{conn, onSent}, err
		}
	}

	args := strings.Fields(line)
	for i := range args {
		args[i] = strings.ReplaceAll(args[i], "$DIR", s.dir)
	}
	got, out, stderr := f.Do(args...)
	if got != code || slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(out+stderr, text) }) {
		s.T.Fatalf("usher %s: exit %d, want %d and %q in:\n%s%s", line, got, code, texts, out, stderr)
	}
	return out
}

// put writes a file through n1. An empty text deletes it.
func (s *backupSite) put(name, text string) {
	s.T.Helper()
	library, path, _ := strings.Cut(name, "/")
	client, change := s.Node(1).API(), api.FileChange{Path: path, Delete: true}
	if text != "" {
		sent, err := client.Upload(s.T.Context(), library, strings.NewReader(text), int64(len(text)))
		testkit.OK(s.T, err)
		change = api.FileChange{Path: path, Content: sent.Content, Size: sent.Size}
	}
	_, err := client.ChangeFiles(s.T.Context(), library, []api.FileChange{change}, nil)
	testkit.OK(s.T, err)
}

// named returns the paths in the backup's directory that match a pattern, oldest first.
func (s *backupSite) named(pattern string) []string {
	all, err := filepath.Glob(filepath.Join(s.dir, pattern))
	testkit.OK(s.T, err)
	return all
}

// lose ends all machines, and returns a new one.
func (s *backupSite) lose() *clustertest.Node {
	for _, n := range s.Up() {
		n.Crash()
	}
	return s.Add()
}

// rebuild restores the cluster on a new machine that has the tag of n2, and returns it.
func (s *backupSite) rebuild(code int, texts ...string) *clustertest.Node {
	s.T.Helper()
	return s.rebuildFrom("$DIR", code, texts...)
}

func (s *backupSite) rebuildFrom(path string, code int, texts ...string) *clustertest.Node {
	s.T.Helper()
	n := s.lose()
	n.Name, n.Config.Node.Name = "n2", "n2"
	s.expect(n, "restore "+path+" --yes", command.ExitIncomplete, "the libraries need a running agent")
	n.Start()
	n.WaitReady()
	s.expect(n, "restore $DIR", code, texts...)
	return n
}

func (s *backupSite) expectFolder(n *clustertest.Node, library string, want map[string]string) {
	s.T.Helper()
	got := readFiles(s.T, filepath.Join(n.Config.Library.Dir, library))
	maps.DeleteFunc(got, func(path, _ string) bool { return strings.HasPrefix(path, ".usher") })
	if !maps.Equal(got, want) {
		s.T.Errorf("%s has %v in library %s, want %v", n.Name, got, library, want)
	}
}

func TestRestoreBringsBackWhatANodeWithoutAReplicaHasSaved(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	t.Parallel()
	inBackupSite(t, func(s *backupSite) {
		s.expect(s.Node(1), "setting set log.level debug", 0)
		s.expect(s.Node(1), "backup $DIR", 0, "docs", "secret")
		s.expect(s.Node(1), "restore $DIR --yes", command.ExitPermanent, "there is already a node")

		first := s.lose()
		s.expect(first, "restore $DIR", command.ExitUsage, "is the old one gone")
		said := s.expect(first, "restore $DIR --yes", command.ExitIncomplete, "usher.yaml", "usher agent --join")
		first.Start()
		first.WaitReady()
		s.expect(first, "restore $DIR", command.ExitIncomplete, "library secret: it awaits a node with an engine and the tag vault")
		s.expect(first, "setting get log.level", 0, "debug")
		s.expectFolder(first, "docs", map[string]string{"a": "a1", "b": "b1"})

		// A newer backup in the directory, and a change since, do not disturb the rest of the restore.
		s.expect(first, "backup $DIR", 0)
		s.expect(first, "file remove docs/b --yes", 0)
		second := s.Add()
		second.Config.Node.Name, second.Config.Cluster.Join = "n2", []string{first.Config.Cluster.Bind}
		token := strings.Fields(said[strings.Index(said, "ushj_"):])[0]
		_, err := setup.Join(s.T.Context(), second.Config, setup.JoinOptions{Token: token, Network: second.Host})
		testkit.OK(s.T, err)
		second.Start()
		second.WaitReady()

		s.expect(first, "restore $DIR", 0)
		s.expectFolder(second, "secret", map[string]string{"s": "s1"})
		s.expectFolder(first, "docs", map[string]string{"a": "a1"})
	})
}

func TestRepeatedBackupLinksUnchangedFilesAndKeepsGenerations(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	t.Parallel()
	inBackupSite(t, func(s *backupSite) {
		s.expect(s.Node(1), "setting set snapshot.keep 2", 0)
		s.expect(s.Node(1), "backup $DIR", 0)
		s.expect(s.Node(1), "library remove secret --yes", 0)
		for i := range 3 {
			s.put("docs/a", fmt.Sprint("a", i))
			s.expect(s.Node(1+i%2), "backup $DIR", 0)
		}

		kept := s.named("libraries/docs/*")
		if snapshots := s.named("*.usher-snapshot"); len(snapshots) != 2 || len(kept) != 2 || len(s.named("libraries/secret")) > 0 {
			s.T.Fatalf("the directory has %q and %q, want two backups and none of the removed library", snapshots, kept)
		}
		for path, want := range map[string]bool{"a": false, "b": true} {
			older, _ := os.Stat(filepath.Join(kept[0], "files", path))
			newer, _ := os.Stat(filepath.Join(kept[1], "files", path))
			if got := os.SameFile(older, newer); got != want {
				s.T.Errorf("the backups share the file %s: %t, want %t", path, got, want)
			}
		}
	})
}

func TestBackupVerifyDoesNotLinkADamagedFile(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	t.Parallel()
	inBackupSite(t, func(s *backupSite) {
		s.expect(s.Node(1), "backup $DIR", 0)
		name := s.named("libraries/docs/*/files/a")[0]
		info, err := os.Stat(name)
		testkit.OK(s.T, err)
		commandtest.PutFile(s.T, name, "xx", 0o600)
		testkit.OK(s.T, os.Chtimes(name, info.ModTime(), info.ModTime()))

		s.expect(s.Node(1), "backup $DIR --verify", 0)
		s.expectFolder(s.rebuild(0), "docs", map[string]string{"a": "a1", "b": "b1"})
	})
}

func TestPartialBackupDeletesNoneAndRestoreLeavesTheChoiceToTheOperator(t *testing.T) {
	t.Parallel()
	inBackupSite(t, func(s *backupSite) {
		s.JoinNode(s.Add())
		s.WaitVoters(3)
		s.expect(s.Node(1), "setting set snapshot.keep 1", 0)
		s.expect(s.Node(1), "backup $DIR", 0)
		s.put("secret/s", "s2")
		s.Node(2).Crash()
		s.expect(s.Node(1), "backup $DIR", command.ExitIncomplete, "library secret")
		if got := s.named("*.usher-snapshot"); len(got) != 2 {
			s.T.Fatalf("the directory has %q, want both backups", got)
		}

		both, spare := s.named("*.usher-snapshot"), s.Add()
		s.expect(spare, "restore $DIR --drill", command.ExitUsage, "it lacks files of library secret", both[0], both[1])
		s.expect(spare, "restore "+both[0]+" --drill", command.ExitIncomplete, "This is a drill")
		s.expectFolder(s.rebuildFrom(both[0], 0), "secret", map[string]string{"s": "s1"})
	})
}

func TestRestoreDoesNotDropNewerWorkForOneMissingFile(t *testing.T) {
	t.Parallel()
	inBackupSite(t, func(s *backupSite) {
		s.expect(s.Node(1), "backup $DIR", 0)
		s.put("docs/a", "a2")
		s.put("secret/s", "s2")
		s.expect(s.Node(1), "backup $DIR", 0)
		testkit.OK(s.T, os.Remove(s.named("libraries/secret/*/files/s")[1]))

		all := s.named("*.usher-snapshot")
		s.expect(s.Add(), "restore $DIR --yes", command.ExitUsage, all[0], all[1])
		n := s.rebuildFrom(all[1], command.ExitIncomplete, "library secret")
		s.expectFolder(n, "docs", map[string]string{"a": "a2", "b": "b1"})
	})
}

func TestRestoreSkipsDamagedBackupsAndNamesACorruptFile(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	t.Parallel()
	inBackupSite(t, func(s *backupSite) {
		s.expect(s.Node(1), "backup $DIR", 0)
		s.put("docs/a", "a2")
		s.expect(s.Node(1), "backup $DIR", 0)
		s.put("docs/a", "a3")
		s.expect(s.Node(1), "backup $DIR", 0)
		testkit.OK(s.T, os.Truncate(s.named("*.usher-snapshot")[2], 1000))
		commandtest.PutFile(s.T, s.named("libraries/secret/*/files/s")[0], "xx", 0o600)

		n := s.rebuild(command.ExitIncomplete, "another backup of the damaged")
		s.expectFolder(n, "docs", map[string]string{"a": "a2", "b": "b1"})
	})
}

func TestBackupHasOneMomentOfALibraryThatChangesMeanwhile(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	t.Parallel()
	for saves, want := range map[int]map[string]string{
		1:  {"a": "a1", "b": "b1"},   // the snapshot's moment
		30: {"a": "a31", "c": "new"}, // the library no longer has that version
	} {
		inBackupSite(t, func(s *backupSite) {
			s.put("docs/a", "a0") // The first version of a day stays longer.
			s.put("docs/a", "a1")
			done := false
			s.onSent = func(request string) {
				if strings.HasPrefix(request, "GET /v1/libraries/docs/files") && !done {
					done = true
					time.Sleep(time.Second)
					for i := range saves {
						s.put("docs/a", fmt.Sprint("a", i+2))
					}
					s.put("docs/b", "")
					s.put("docs/c", "new")
				}
			}
			s.expect(s.Node(1), "backup $DIR", 0)
			s.expectFolder(s.rebuild(0), "docs", want)
		})
	}
}

func TestRestoreTakesAScheduledBackup(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	t.Parallel()
	dir := t.TempDir()
	inBackupSite(t, func(s *backupSite) {
		s.dir = dir
		time.Sleep(2 * time.Minute)
		s.expect(s.Node(1), "backup $DIR", command.ExitFailed, "is the snapshot_dir of node")

		n := s.rebuild(0)
		s.expectFolder(n, "docs", map[string]string{"a": "a1", "b": "b1"})
		s.expectFolder(n, "secret", map[string]string{"s": "s1"})
	}, func(n *clustertest.Node) { n.Config.SnapshotDir = dir })
}

func TestBackupAndRestoreRefuseWhatCannotWork(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	t.Parallel()
	inBackupSite(t, func(s *backupSite) {
		n := s.Node(1)
		s.expect(n, "backup "+filepath.Join(n.Config.DataDir, "snapshots"), command.ExitFailed, "is the snapshot_dir of node n1")
		s.expect(n, "backup "+filepath.Join(n.Config.Library.Dir, "docs", "in"), command.ExitFailed, "in the folder of a library")
		s.expect(n, "backup schedule", command.ExitUsage, "usher backup DIR --schedule")
		spare := s.Add()
		s.expect(spare, "restore "+s.T.TempDir(), command.ExitFailed, "is not a backup")
		s.expect(n, "backup $DIR", 0)

		lock, err := pki.LockDir(s.dir)
		testkit.OK(s.T, err)
		s.expect(n, "backup $DIR", command.ExitFailed, "another backup is writing")
		testkit.OK(s.T, lock.Close())

		// The old key would open the older backup.
		s.expect(n, "snapshot key rotate --yes", 0)
		s.expect(n, "backup $DIR", 0)
		s.expect(spare, "restore $DIR --yes", command.ExitFailed, "does not open this snapshot")
		s.expect(spare, "restore "+s.named("*.usher-snapshot")[0]+" --yes", command.ExitIncomplete, "usher snapshot key rotate")
	})
}
