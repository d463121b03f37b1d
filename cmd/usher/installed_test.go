package main

import (
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/admin/doctor"
	"github.com/ushercluster/usher/agent/node/pki"
)

// installed writes an installed configuration file, and returns the data directory that it names.
func (f *fixture) installed(t *testing.T, more string) (dir string) {
	t.Helper()
	dir = t.TempDir()
	f.defaultConfig = filepath.Join(t.TempDir(), "usher.yaml")
	if err := os.WriteFile(f.defaultConfig, []byte("data_dir: "+dir+"\nnode: {name: installed}\n"+more), 0o600); err != nil {
		t.Fatal(err)
	}
	return dir
}

// Without any flags, the recovery commands act on the node that the service runs.
func TestCommandsWorkOnTheInstalledNode(t *testing.T) {
	key, err := pki.NewRecoveryKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "snapshot")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	other := filepath.Join(t.TempDir(), "other.yaml")
	if err := os.WriteFile(other, []byte("node: {name: other}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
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
				f.vars["USHER_JOIN_TOKEN"], f.vars["USHER_RECOVERY_KEY"], f.vars["USHER_ADDRESS"] = "ushj_x", key.Reveal(), "unix:/absent.sock"
				f.machine.has, f.machine.err = command[0] == "leave", errors.New("that is enough")
				if key, value, is := strings.Cut(named.env, "="); is {
					f.vars[key] = value
				}
				_, _, err := f.do(append(append([]string{}, command...), named.args...)...)
				if command[0] == "leave" {
					if (f.machine.purged == dir) != (named.want == "installed") {
						t.Errorf("purged %s, installed is %s: %s", f.machine.purged, dir, err)
					}
				} else if got := f.machine.cfg.Node.Name; got != named.want {
					t.Errorf("worked on the node %q, want %q: %s", got, named.want, err)
				}
				if messages := strings.Contains(err, f.defaultConfig); messages != (named.want == "installed") {
					t.Errorf("said which file: %v\n%s", messages, err)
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
	if code, out, err := f.do("status"); code != 0 {
		t.Errorf("exit %d: %s%s", code, out, err)
	}
}

// Under systemd, the suggested next step is to start the service, not to run an agent as root.
func TestNextStepIsTheService(t *testing.T) {
	for _, tt := range []struct {
		unit *doctor.Unit
		want []string
	}{
		{&doctor.Unit{Load: "loaded"}, []string{"systemctl enable --now usher", "usher join 10.0.0.1:14747 && systemctl enable --now usher"}},
		{&doctor.Unit{Load: "not-found"}, []string{"  usher agent\n", "usher agent --join 10.0.0.1:14747"}},
		{nil, []string{"  usher agent\n", "usher agent --join 10.0.0.1:14747"}},
	} {
		f := newFixture(t)
		f.fixtureInit(f.installed(t, ""))
		f.host.examiner = &fakeExaminer{unit: tt.unit}
		code, out, err := f.do("init")
		for _, want := range tt.want {
			if code != 0 || !strings.Contains(out, want) {
				t.Errorf("exit %d, without %q:\n%s%s", code, want, out, err)
			}
		}
	}
}
