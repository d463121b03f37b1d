package main

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/node/pki"
)

func sampleToken(t *testing.T) string {
	t.Helper()
	token, err := pki.NewAPIToken(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	return token.Reveal()
}

func TestInitGolden(t *testing.T) {
	dir := t.TempDir()
	f := newFixture(t)
	f.fixtureInit(dir)
	args := []string{"init", "--data-dir", dir, "--cluster-name", "prod", "--advertise", "10.0.0.1"}
	code, out, err := f.do(args...)
	text := transcript(args, code, out, err, "")
	code, out, err = f.do(append(args, "--output", "json")...)
	text += "\n" + transcript(append(args, "--output", "json"), code, out, err, "")
	golden(t, "init.txt", strings.ReplaceAll(text, dir, "/data"))
	saved, readErr := os.ReadFile(filepath.Join(dir, datadir.AdminToken))
	if readErr != nil || string(saved) != "usht_admin\n" {
		t.Errorf("saved %q, %v", saved, readErr)
	}
	if info, err := os.Stat(filepath.Join(dir, datadir.AdminToken)); err == nil && !f.facts.Windows && info.Mode().Perm() != 0o600 {
		t.Errorf("mode %v", info.Mode())
	}
}

// fixtureInit sets the fake result of init.
func (f *fixture) fixtureInit(dir string) {
	f.machine.initial = setup.InitResult{
		ConsoleLink: "http://127.0.0.1:14748/console/link/abc",
		ClusterID:   "7f3c0000-0000-4000-8000-000000000000", NodeID: id1, NodeName: "bi-1", Advertise: "10.0.0.1:14747", DataDir: dir,
		AdminToken: "usht_admin", JoinToken: "ushj_join", JoinUses: 10, JoinExpires: testNow().Add(24 * time.Hour), RecoveryKey: "abcde-fghij",
	}
}

type fullDisk struct{}

func (fullDisk) Write([]byte) (int, error) { return 0, syscall.ENOSPC }

// If the recovery key cannot be printed, no one could decrypt the cluster's snapshots, so init must undo its work.
func TestInitThatCannotPrintMakesNoCluster(t *testing.T) {
	f := newFixture(t)
	f.stdout = fullDisk{}
	f.machine.initial = setup.InitResult{RecoveryKey: "abcde-fghij"}
	dir := t.TempDir()
	code, _, err := f.do("init", "--data-dir", dir)
	if code != exitFailed || !strings.Contains(err, "no cluster was created") || f.machine.purged != dir {
		t.Errorf("exit %d, purged %q: %s", code, f.machine.purged, err)
	}
}

func TestLocalFailures(t *testing.T) {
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
		{"init twice", fmt.Errorf("%w: %w", config.ErrPermanent, pki.ErrHasIdentity), false, nil, []string{"init"}, exitPermanent, "next: start the existing node"},
		{"init, a directory that others may read", perm("mode 0777"), false, nil, []string{"init"}, exitPermanent, "next: fix the problem"},
		{"init, full disk", fmt.Errorf("open raft log: %w", syscall.ENOSPC), false, nil, []string{"init"}, exitFailed, "next: free up space"},
		{"init, bad name", nil, false, nil, []string{"init", "--cluster-name", "A B"}, exitUsage, "is not a valid cluster name"},
		{"init, ambiguous address", fmt.Errorf("%w: two", config.ErrAdvertise), false, nil, []string{"init"}, exitPermanent, "next: add --advertise"},
		{"init, agent runs", &pki.LockedError{Path: "x", PID: 1}, false, nil, []string{"init"}, exitFailed, "next: stop the agent"},
		{"init, bad flag value", nil, false, nil, []string{"init", "--bind", "14747"}, exitPermanent, "--bind: cluster.bind: \"14747\" is not a valid address\nnext: "},
		{"join, node there", nil, true, nil, []string{"join", "10.0.0.1"}, exitPermanent, "there is already a node"},
		{"join, no token", nil, false, nil, []string{"join", "10.0.0.1"}, exitPermanent, "next: create one on a node"},
		{"join, refused", &pki.JoinError{Code: pki.JoinExpired, Message: "expired", Next: "make a new one"}, false, map[string]string{"USHER_JOIN_TOKEN": "t"}, []string{"join", "10.0.0.1"}, exitFailed, "next: make a new one"},
		{"join, no quorum", &pki.JoinError{Code: pki.JoinNoQuorum, Message: "no quorum"}, false, map[string]string{"USHER_JOIN_TOKEN": "t"}, []string{"join", "10.0.0.1"}, exitNoQuorum, "no quorum"},
		{"join, bad contact", nil, false, nil, []string{"join", "http://x"}, exitPermanent, "is not a valid address"},
		{"agent, no node", nil, false, nil, []string{"agent"}, exitPermanent, "next: create a cluster with usher init"},
		{"agent, no token", nil, false, nil, []string{"agent", "--join", "10.0.0.1"}, exitPermanent, "there is no join token"},
		{"agent, bad engine", nil, true, nil, []string{"agent", "--engine", "localhost:3838"}, exitPermanent, "--engine: engines: "},
		{"agent, same engine twice", nil, true, nil, []string{"agent", "--engine", "a=http://x:1", "--engine", "a=http://x:2"}, exitPermanent, "two engines are named a"},
		{"agent, no such file", nil, true, nil, []string{"agent", "--config", "/absent/usher.yaml"}, exitPermanent, "next: specify a readable file"},
		{"agent, file of the environment", nil, true, map[string]string{"USHER_CONFIG": "/absent/usher.yaml"}, []string{"agent"}, exitPermanent, "/absent/usher.yaml"},
		{"agent, permanent", perm("the port is taken"), true, nil, []string{"agent"}, exitPermanent, "the port is taken"},
		{"agent, full disk", fmt.Errorf("%w: lock data directory: %w", config.ErrPermanent, syscall.ENOSPC), true, nil, []string{"agent"}, exitFailed, "next: free up space"},
		{"agent, busy port", fmt.Errorf("%w: open door: %w", config.ErrPermanent, syscall.EADDRINUSE), true, nil, []string{"agent"}, exitFailed, "next: stop the program that is using the port"},
		{"agent, low port", fmt.Errorf("%w: open door: %w", config.ErrPermanent, &net.OpError{Op: "listen", Net: "tcp", Err: syscall.EACCES}), true, nil, []string{"agent"}, exitPermanent, "next: ports below 1024"},
		{"agent, passing", errors.New("disk is busy"), true, nil, []string{"agent"}, exitFailed, "disk is busy"},
		{"agent, demo is over", nil, true, nil, []string{"agent", "--demo", "/absent"}, exitPermanent, "is no longer running"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			f := newFixture(t)
			f.machine.err, f.machine.has = tt.err, tt.has
			for k, v := range tt.vars {
				f.vars[k] = v
			}
			code, _, err := f.do(tt.args...)
			if code != tt.code || !strings.Contains(err, tt.want) {
				t.Errorf("exit %d, want %d with %q:\n%s", code, tt.code, tt.want, err)
			}
		})
	}
}

// A node with a missing certificate is not mistaken for an empty directory, and does not join as a new node.
func TestLostCertificate(t *testing.T) {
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
			f.vars["USHER_JOIN_TOKEN"] = "ushj_x"
			dir := t.TempDir()
			for _, name := range tt.files {
				if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
					t.Fatal(err)
				}
			}
			code, _, err := f.do(append([]string{"agent", "--data-dir", dir}, tt.args...)...)
			if code != exitPermanent || !strings.Contains(err, tt.want) || len(f.machine.joined) > 0 {
				t.Errorf("exit %d, joined %d times: %s", code, len(f.machine.joined), err)
			}
		})
	}
}

func TestJoin(t *testing.T) {
	f := newFixture(t)
	f.stdin = strings.NewReader("ushj_secret\n")
	code, out, err := f.do("join", "10.0.0.1", "10.0.0.2:9", "--join-token-file", "-", "--output", "json")
	var a joinResult
	if code != 0 || json.Unmarshal([]byte(out), &a) != nil || a.ClusterName != "prod" {
		t.Fatalf("exit %d: %s%s", code, out, err)
	}
	if len(f.machine.joined) != 1 || f.machine.joined[0].Token != "ushj_secret" {
		t.Errorf("joined %+v", f.machine.joined)
	}
	if got := strings.Join(f.machine.cfg.Cluster.Join, " "); got != "10.0.0.1 10.0.0.2:9" {
		t.Errorf("asked %s", got)
	}
	if !strings.Contains(err, "asking 10.0.0.1") {
		t.Errorf("no progress: %q", err)
	}
}
