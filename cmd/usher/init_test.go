package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/admin/doctor"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
	"github.com/ushercluster/usher/cmd/usher/internal/machine"
)

func sampleToken(t *testing.T) string {
	t.Helper()
	token, err := pki.NewAPIToken(rand.Reader)
	testkit.OK(t, err)
	return token.Reveal()
}

func TestInitPrintsItsResultAndSavesTheAdminToken(t *testing.T) {
	dir := t.TempDir()
	f := newFixture(t)
	f.fakeInitResult(dir)
	args := []string{"init", "--data-dir", dir, "--cluster-name", "prod", "--advertise", "10.0.0.1"}
	code, out, err := f.Do(args...)
	text := transcript(args, code, out, err, "")
	code, out, err = f.Do(append(args, "--output", "json")...)
	text += "\n" + transcript(append(args, "--output", "json"), code, out, err, "")
	commandtest.Golden(t, "init.txt", strings.ReplaceAll(text, dir, "/data"))
	saved, readErr := os.ReadFile(filepath.Join(dir, datadir.AdminToken))
	if readErr != nil || string(saved) != "usht_admin\n" {
		t.Errorf("init saved the token %q (%v), want usht_admin", saved, readErr)
	}
	if info, err := os.Stat(filepath.Join(dir, datadir.AdminToken)); err == nil && !f.Facts.Windows && info.Mode().Perm() != 0o600 {
		t.Errorf("the admin token's file has mode %v, want 0600", info.Mode())
	}
}

// fakeInitResult sets the fake result of init.
func (f *fixture) fakeInitResult(dir string) {
	f.machine.initial = setup.InitResult{
		ConsoleLink: "http://127.0.0.1:14748/console/link/abc",
		ClusterID:   "7f3c0000-0000-4000-8000-000000000000", NodeID: id1, NodeName: "bi-1", Advertise: "10.0.0.1:14747", DataDir: dir,
		AdminToken: "usht_admin", JoinToken: "ushj_join", JoinUses: 10,
		JoinExpires: commandtest.Now().Add(24 * time.Hour), RecoveryKey: "abcde-fghij",
	}
}

type fullDisk struct{}

func (fullDisk) Write([]byte) (int, error) { return 0, syscall.ENOSPC }

// If the recovery key cannot be printed, no one could decrypt the cluster's snapshots, so init must undo its work.
func TestInitThatCannotPrintMakesNoCluster(t *testing.T) {
	f := newFixture(t)
	f.Stdout = fullDisk{}
	f.machine.initial = setup.InitResult{RecoveryKey: "abcde-fghij"}
	dir := t.TempDir()
	code, _, err := f.Do("init", "--data-dir", dir)
	if code != command.ExitFailed || !strings.Contains(err, "no cluster was created") || f.machine.purged != dir {
		t.Errorf("init: exit %d, purged %q, %s; want a failure that purges the data directory", code, f.machine.purged, err)
	}
}

func TestStartupFailuresHaveExitCodeAndNextStep(t *testing.T) {
	perm := func(text string) error { return fmt.Errorf("%w: %s", config.ErrPermanent, text) }
	tests := []struct {
		name string
		err  error
		has  bool
		vars map[string]string
		args []string
		code int
		want string // expected in standard error
	}{
		{"init twice", fmt.Errorf("%w: %w", config.ErrPermanent, pki.ErrHasIdentity), false, nil, []string{"init"}, command.ExitPermanent, "next: start the existing node"},
		{"init, a directory that others may read", perm("mode 0777"), false, nil, []string{"init"}, command.ExitPermanent, "next: fix the problem"},
		{"init, full disk", fmt.Errorf("open raft log: %w", syscall.ENOSPC), false, nil, []string{"init"}, command.ExitFailed, "next: free up space"},
		{"init, bad name", nil, false, nil, []string{"init", "--cluster-name", "A B"}, command.ExitUsage, "is not a valid cluster name"},
		{"init, ambiguous address", fmt.Errorf("%w: two", config.ErrAdvertise), false, nil, []string{"init"}, command.ExitPermanent, "next: add --advertise"},
		{"init, agent runs", &pki.LockedError{Path: "x", PID: 1}, false, nil, []string{"init"}, command.ExitFailed, "next: stop the agent"},
		{"init, bad flag value", nil, false, nil, []string{"init", "--bind", "14747"}, command.ExitPermanent, "--bind: cluster.bind: \"14747\" is not a valid address\nnext: "},
		{"join, node there", nil, true, nil, []string{"join", "10.0.0.1"}, command.ExitPermanent, "there is already a node"},
		{"join, no token", nil, false, nil, []string{"join", "10.0.0.1"}, command.ExitPermanent, "next: create one on a node"},
		{"join, refused", &pki.JoinError{Code: pki.JoinExpired, Message: "expired", Next: "make a new one"}, false, map[string]string{"USHER_JOIN_TOKEN": "t"}, []string{"join", "10.0.0.1"}, command.ExitFailed, "next: make a new one"},
		{"join, no quorum", &pki.JoinError{Code: pki.JoinNoQuorum, Message: "no quorum"}, false, map[string]string{"USHER_JOIN_TOKEN": "t"}, []string{"join", "10.0.0.1"}, command.ExitNoQuorum, "no quorum"},
		{"join, bad contact", nil, false, nil, []string{"join", "http://x"}, command.ExitPermanent, "is not a valid address"},
		{"agent, no node", nil, false, nil, []string{"agent"}, command.ExitPermanent, "next: create a cluster with usher init"},
		{"agent, no token", nil, false, nil, []string{"agent", "--join", "10.0.0.1"}, command.ExitPermanent, "there is no join token"},
		{"agent, bad engine", nil, true, nil, []string{"agent", "--engine", "localhost:3838"}, command.ExitPermanent, "--engine: engines: "},
		{"agent, same engine twice", nil, true, nil, []string{"agent", "--engine", "a=http://x:1", "--engine", "a=http://x:2"}, command.ExitPermanent, "two engines are named a"},
		{"agent, no such file", nil, true, nil, []string{"agent", "--config", "/absent/usher.yaml"}, command.ExitPermanent, "next: specify a readable file"},
		{"agent, file of the environment", nil, true, map[string]string{"USHER_CONFIG": "/absent/usher.yaml"}, []string{"agent"}, command.ExitPermanent, "/absent/usher.yaml"},
		{"agent, permanent", perm("the port is taken"), true, nil, []string{"agent"}, command.ExitPermanent, "the port is taken"},
		{"agent, full disk", fmt.Errorf("%w: lock data directory: %w", config.ErrPermanent, syscall.ENOSPC), true, nil, []string{"agent"}, command.ExitFailed, "next: free up space"},
		{"agent, busy port", fmt.Errorf("%w: open door: %w", config.ErrPermanent, syscall.EADDRINUSE), true, nil, []string{"agent"}, command.ExitFailed, "next: stop the program that is using the port"},
		{"agent, low port", fmt.Errorf("%w: open door: %w", config.ErrPermanent, &net.OpError{Op: "listen", Net: "tcp", Err: syscall.EACCES}), true, nil, []string{"agent"}, command.ExitPermanent, "next: ports below 1024"},
		{"agent, passing", errors.New("disk is busy"), true, nil, []string{"agent"}, command.ExitFailed, "disk is busy"},
		{"agent, demo is over", nil, true, nil, []string{"agent", "--demo", "/absent"}, command.ExitPermanent, "is no longer running"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			f := newFixture(t)
			f.machine.err, f.machine.has = tt.err, tt.has
			maps.Copy(f.Vars, tt.vars)
			code, _, err := f.Do(tt.args...)
			if code != tt.code || !strings.Contains(err, tt.want) {
				t.Errorf("%v: exit %d, want %d with %q:\n%s", tt.args, code, tt.code, tt.want, err)
			}
		})
	}
}

// A node with a missing certificate is not mistaken for an empty directory, and does not join as a new node.
func TestAgentWithMissingCertificateDoesNotJoinAgain(t *testing.T) {
	tests := []struct {
		name  string
		files []string
		args  []string
		want  string
	}{
		{"never a node", nil, nil, "next: create a cluster with usher init"},
		{"a node has run", []string{"node.id", "node.key", "ca.pem", "raft"}, nil, "node.crt is missing"},
		{"and has a token", []string{"raft"}, []string{"--join", "10.0.0.1"}, "node.crt is missing"},
		{"a node was made", []string{"node.id", "node.key", "ca.pem"}, nil, "node.crt is missing"},
		{"a join was cut short", []string{"node.id", "node.key", "join.pending", "ca.pem"}, nil, "next: create a cluster with usher init"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			f := newFixture(t)
			f.Vars["USHER_JOIN_TOKEN"] = "ushj_x"
			dir := t.TempDir()
			for _, name := range tt.files {
				testkit.OK(t, os.WriteFile(filepath.Join(dir, name), nil, 0o600))
			}
			code, _, err := f.Do(append([]string{"agent", "--data-dir", dir}, tt.args...)...)
			if code != command.ExitPermanent || !strings.Contains(err, tt.want) || len(f.machine.joined) > 0 {
				t.Errorf("agent: exit %d, joined %d times, %s; want no join, and a permanent failure with %q",
					code, len(f.machine.joined), err, tt.want)
			}
		})
	}
}

func TestJoinSendsTheTokenToTheGivenAddresses(t *testing.T) {
	f := newFixture(t)
	f.Stdin = strings.NewReader("ushj_secret\n")
	code, out, err := f.Do("join", "10.0.0.1", "10.0.0.2:9", "--join-token-file", "-", "--output", "json")
	var a machine.JoinResult
	if code != 0 || json.Unmarshal([]byte(out), &a) != nil || a.ClusterName != "prod" {
		t.Fatalf("join: exit %d, %s%s; want exit 0 and the cluster prod as JSON", code, out, err)
	}
	if len(f.machine.joined) != 1 || f.machine.joined[0].Token != "ushj_secret" {
		t.Errorf("Join was called with %+v, want one call with the token", f.machine.joined)
	}
	if got := strings.Join(f.machine.cfg.Cluster.Join, " "); got != "10.0.0.1 10.0.0.2:9" {
		t.Errorf("join contacted %s, want both addresses", got)
	}
	if !strings.Contains(err, "asking 10.0.0.1") {
		t.Errorf("join printed %q, want its progress", err)
	}
}

func TestJoinKeepsTheCauseOfAFailureOnTheTerminal(t *testing.T) {
	f := newFixture(t)
	f.Stdin, f.Terminal.Err = strings.NewReader("ushj_secret\n"), true
	f.machine.joining = func(context.Context) error {
		f.machine.joined[0].Progress("10.0.0.1:14747: i/o timeout")
		f.machine.joined[0].Progress("not joined yet; trying again in 1s")
		return context.Canceled
	}
	if _, _, err := f.Do("join", "10.0.0.1", "--join-token-file", "-"); !strings.Contains(err, "i/o timeout\n") {
		t.Errorf("join printed %q, want the cause on a line that the next message does not replace", err)
	}
}

// installed writes an installed configuration file, and returns the data directory that it names.
func (f *fixture) installed(t *testing.T, more string) (dir string) {
	t.Helper()
	dir = t.TempDir()
	f.DefaultConfig = filepath.Join(t.TempDir(), "usher.yaml")
	testkit.OK(t, os.WriteFile(f.DefaultConfig, []byte("data_dir: "+dir+"\nnode: {name: installed}\n"+more), 0o600))
	return dir
}

// Without any flags, the recovery commands act on the node that the service runs.
func TestCommandsWorkOnTheInstalledNode(t *testing.T) {
	key, err := pki.NewRecoveryKey(rand.Reader)
	testkit.OK(t, err)
	file := filepath.Join(t.TempDir(), "snapshot")
	testkit.OK(t, os.WriteFile(file, nil, 0o600))
	other := filepath.Join(t.TempDir(), "other.yaml")
	testkit.OK(t, os.WriteFile(other, []byte("node: {name: other}\n"), 0o600))
	for _, command := range [][]string{
		{"init"}, {"join", "10.0.0.1"}, {"agent", "--join", "10.0.0.1"}, {"recover", "--yes"},
		{"snapshot", "restore", file}, {"leave", "--purge", "--yes"},
	} {
		for _, named := range []struct {
			how  string
			args []string
			env  string
			want string // the node's name, or "" for the host name
		}{
			{"nothing", nil, "", "installed"},
			{"--config", []string{"--config", other}, "", "other"},
			{"USHER_CONFIG", nil, "USHER_CONFIG=" + other, "other"},
			{"--data-dir", []string{"--data-dir", t.TempDir()}, "", "bi-1"},
			{"USHER_DATA_DIR", nil, "USHER_DATA_DIR=" + t.TempDir(), "bi-1"},
		} {
			t.Run(command[0]+" and "+named.how, func(t *testing.T) {
				f := newFixture(t)
				dir := f.installed(t, "")
				f.Vars["USHER_JOIN_TOKEN"], f.Vars["USHER_RECOVERY_KEY"], f.Vars["USHER_ADDRESS"] = "ushj_x", key.Reveal(), "unix:/absent.sock"
				f.machine.has, f.machine.err = command[0] == "leave", errors.New("that is enough")
				if key, value, is := strings.Cut(named.env, "="); is {
					f.Vars[key] = value
				}
				_, _, err := f.Do(append(append([]string{}, command...), named.args...)...)
				if command[0] == "leave" {
					if (f.machine.purged == dir) != (named.want == "installed") {
						t.Errorf("leave purged %s, want the installed %s only if no other node is named: %s", f.machine.purged, dir, err)
					}
				} else if got := f.machine.cfg.Node.Name; got != named.want {
					t.Errorf("worked on the node %q, want %q: %s", got, named.want, err)
				}
				if messages := strings.Contains(err, f.DefaultConfig); messages != (named.want == "installed") {
					t.Errorf("the messages name the installed file: %v, want the opposite\n%s", messages, err)
				}
			})
		}
	}
}

// API commands find the installed agent, wherever it listens.
func TestClientFindsTheInstalledAgent(t *testing.T) {
	f := newFixture(t)
	client := newFakeAPI(t)
	client.fill()
	f.installed(t, fmt.Sprintf("api: {socket: 'off', listen: '%s'}\n", strings.TrimPrefix(client.URL, "http://")))
	if code, out, err := f.Do("status"); code != 0 {
		t.Errorf("status: exit %d, %s%s; want exit 0", code, out, err)
	}
}

// Under systemd, the suggested next step is to start the service, not to run an agent as root.
func TestInitSuggestsTheServiceIfItIsInstalled(t *testing.T) {
	for _, tt := range []struct {
		unit *doctor.Unit
		want []string
	}{
		{&doctor.Unit{Load: "loaded"}, []string{"sudo usher service start\n", "usher join --start 10.0.0.1:14747\n"}},
		{&doctor.Unit{Load: "not-found"}, []string{"  usher agent\n", "usher agent --join 10.0.0.1:14747"}},
		{nil, []string{"  usher agent\n", "usher agent --join 10.0.0.1:14747"}},
	} {
		f := newFixture(t)
		f.fakeInitResult(f.installed(t, ""))
		f.host.Examiner = &fakeExaminer{unit: tt.unit}
		code, out, err := f.Do("init")
		for _, want := range tt.want {
			if code != 0 || !strings.Contains(out, want) {
				t.Errorf("init: exit %d, want 0 and %q:\n%s%s", code, want, out, err)
			}
		}
	}
}

func TestJoinTokenSuggestsTheServiceIfItIsInstalled(t *testing.T) {
	f, server := newFixture(t), newFakeAPI(t)
	f.Vars["USHER_ADDRESS"] = server.URL
	f.installed(t, "")
	f.host.Examiner = &fakeExaminer{unit: &doctor.Unit{Load: "loaded"}}
	server.on("POST /v1/join-tokens", api.NewJoinToken{Token: "ushj_x", Contacts: []string{"10.0.0.1:14747", "[fd00::2]:14747"}})
	const want = "  sudo usher join --start 10.0.0.1:14747 '[fd00::2]:14747'\n"
	if code, out, err := f.Do("join-token", "create"); code != 0 || !strings.Contains(out, want) {
		t.Errorf("join-token create: exit %d, %s%s; want exit 0 and %q", code, out, err, want)
	}
}

func TestLeaveRemovesAndPurgesOnlyTheLocalNode(t *testing.T) {
	api := newFakeAPI(t)
	api.fill()
	f := newFixture(t)
	f.Vars["USHER_ADDRESS"] = api.URL
	t.Run("purge", func(t *testing.T) {
		f.machine.id, f.machine.held = id1, 3 // the first three purges fail, as if the agent were still stopping
		code, out, err := f.Do("leave", "--purge", "--yes", "--data-dir", "/data")
		if code != 0 || f.machine.purged != "/data" || !strings.Contains(api.requests(), "DELETE /v1/nodes/"+string(id1)) {
			t.Errorf("leave --purge: exit %d, purged %q, %s%s; want the node removed and /data purged", code, f.machine.purged, out, err)
		}
	})
	t.Run("the agent that answers is another node", func(t *testing.T) {
		f.machine.id, f.machine.purged = id2, ""
		code, _, err := f.Do("leave", "--purge", "--yes")
		if code != command.ExitFailed || f.machine.purged != "" || strings.Contains(api.requests(), "DELETE") {
			t.Errorf("leave --purge: exit %d, purged %q, %s; want a failure that changes nothing", code, f.machine.purged, err)
		}
	})
	t.Run("without purge", func(t *testing.T) {
		f.machine.purged = ""
		code, _, err := f.Do("leave", "--yes")
		if code != 0 || f.machine.purged != "" || !strings.Contains(api.requests(), "DELETE") {
			t.Errorf("leave: exit %d, purged %q, %s; want the node removed and nothing purged", code, f.machine.purged, err)
		}
	})
	t.Run("no agent", func(t *testing.T) {
		f.Vars["USHER_ADDRESS"] = "unix:/absent.sock"
		if code, _, _ := f.Do("leave", "--yes"); code != command.ExitUnreachable {
			t.Errorf("leave: exit %d, want %d", code, command.ExitUnreachable)
		}
		if code, _, err := f.Do("leave", "--purge", "--yes"); code != command.ExitFailed || !strings.Contains(err, "there is no node in") {
			t.Errorf("leave --purge without a node: exit %d, %s; want a failure that says so", code, err)
		}
		f.machine.has = true
		if code, _, err := f.Do("leave", "--purge"); code != command.ExitUsage || f.machine.purged != "" {
			t.Errorf("leave --purge without --yes: exit %d, %s; want a usage error and nothing purged", code, err)
		}
		if code, _, err := f.Do("leave", "--purge", "--yes", "--data-dir", "/data"); code != 0 || f.machine.purged != "/data" {
			t.Errorf("leave --purge --yes: exit %d, purged %q, %s; want exit 0 and /data purged", code, f.machine.purged, err)
		}
	})
	t.Run("the agent does not end", func(t *testing.T) {
		f.machine.held = 1 << 20
		if code, _, err := f.Do("leave", "--purge", "--yes"); code != command.ExitFailed || !strings.Contains(err, "next: stop the agent") {
			t.Errorf("leave --purge: exit %d, %s; want a failure that says to stop the agent", code, err)
		}
	})
}
