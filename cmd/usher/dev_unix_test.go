//go:build unix

package main

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
)

func newDevFixture(t *testing.T) *fixture {
	t.Helper()
	f := newFixture(t)
	f.DevDir = command.DevDir(filepath.Join(commandtest.ShortTempDir(t), "dev"))
	return f
}

func TestCommandUsesDevAgentOnlyWithoutSignsOfARealCluster(t *testing.T) {
	variable := func(name, value string) func(*fixture) { return func(f *fixture) { f.Vars[name] = value } }
	for name, prepare := range map[string]func(*fixture){
		"nothing": func(f *fixture) {
			commandtest.PutFile(t, filepath.Join(f.Facts.UserDir, "usher", datadir.Lock), "", 0o600)
		},
		"address":        variable("USHER_ADDRESS", "unix:/nowhere"),
		"token":          variable("USHER_TOKEN", "any"),
		"configuration":  variable("USHER_CONFIG", "/nowhere"),
		"data directory": variable("USHER_DATA_DIR", "/nowhere"),
		"socket":         variable("USHER_SOCKET", "/nowhere"),
		"API":            variable("USHER_API", "127.0.0.1:1"),
		"login":          func(f *fixture) { commandtest.PutFile(t, f.LoginFile(), `{"address":"https://a.example"}`, 0o600) },
		"installed":      func(f *fixture) { f.DefaultConfig = commandtest.PutFile(t, filepath.Join(t.TempDir(), "a"), "", 0o600) },
		"stopped node": func(f *fixture) {
			commandtest.PutFile(t, filepath.Join(f.Facts.UserDir, "usher", "node.crt"), "", 0o600)
		},
		"shared DevDir": func(f *fixture) { testkit.OK(t, os.Chmod(string(f.DevDir), 0o750)) },
	} {
		f := newDevFixture(t)
		var asked atomic.Bool
		commandtest.SocketAt(t, filepath.Join(f.DevDir.Data("dev-2"), datadir.Socket), http.HandlerFunc(
			func(w http.ResponseWriter, _ *http.Request) {
				asked.Store(true)
				_, _ = io.WriteString(w, `{"status":"ok"}`)
			}))
		prepare(f)
		// This command only chooses its address, because a real agent may listen at the default one.
		address := ""
		f.Tree = func() []*cli.Command {
			return []*cli.Command{{Name: "where", Action: f.LocalAction(command.Exactly(0), func(c *command.Call) error {
				address = c.API.Address()
				return nil
			})}}
		}
		_, _, stderr := f.Do("where")
		used, said := address == f.DevDir.Address("dev-2"), strings.Contains(stderr, "using the development agent dev-2")
		if want := name == "nothing"; used != want || said != want || asked.Load() && !want {
			t.Errorf("%s: the command chose %q and printed %q; want use of the development agent = %v", name, address, stderr, want)
		}
	}
}

func TestDevAgentRefusesWhatCouldReachARealNodeAndLeavesNothing(t *testing.T) {
	for args, want := range map[string]string{
		"--data-dir d":       "--data-dir cannot be combined with --dev",
		"--config c":         "--config cannot be combined with --dev",
		"--door :80":         "--door cannot be combined with --dev",
		"--join 192.0.2.1":   "joins only others on this machine",
		"--join a.example:1": "joins only others on this machine",
		"--join [::1]":       "no development agent to join",
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newDevFixture(t)
			if code, _, stderr := f.Do(strings.Fields("agent --dev " + args)...); code == 0 || !strings.Contains(stderr, want) {
				t.Errorf("%s: exit %d, %s; want a failure with %q", args, code, stderr, want)
			}
			if _, err := os.Stat(string(f.DevDir)); err == nil {
				t.Errorf("%s left %s, want no directory", args, f.DevDir)
			}
		})
	}
}

func TestDevAgentRefusesADirectoryThatIsALink(t *testing.T) {
	f := newDevFixture(t)
	target := commandtest.ShortTempDir(t)
	testkit.OK(t, os.Symlink(target, string(f.DevDir)))
	code, _, stderr := f.Do("agent", "--dev")
	if left, _ := os.ReadDir(target); code != command.ExitPermanent || len(left) > 0 {
		t.Errorf("exit %d, %s, files %v; want a refusal, and no files", code, stderr, left)
	}
}

func TestAgentReportsAllCollisionsAndDoesNotJoin(t *testing.T) {
	busy := fmt.Errorf("open door: %w", syscall.EADDRINUSE)
	for name, tt := range map[string]struct {
		isNode         bool
		token, reasons string
		code           int
	}{
		"new":           {false, "any", "2 reasons", command.ExitFailed},
		"without token": {false, "", "3 reasons", command.ExitPermanent},
		"node":          {true, "", "2 reasons", command.ExitFailed},
	} {
		f := newFixture(t)
		f.Vars["USHER_JOIN_TOKEN"] = tt.token
		f.machine.has, f.machine.err = tt.isNode, busy
		f.machine.collisions = []error{busy, errors.New("open admin API")}
		code, _, stderr := f.Do("agent", "--join", "127.0.0.1")
		if code != tt.code || len(f.machine.joined) > 0 {
			t.Errorf("%s: exit %d after %d joins, want %d and none", name, code, len(f.machine.joined), tt.code)
		}
		for _, want := range []string{tt.reasons, "open door", "open admin API", "usher agent --dev"} {
			if !strings.Contains(stderr, want) {
				t.Errorf("%s: the agent printed %s, want %q", name, stderr, want)
			}
		}
	}
}

func TestDevAgentThatIsInterruptedWhileItCreatesTheClusterDoesNotRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newDevFixture(t)
		f.Now = sync.OnceValue(func() time.Time { // first called for the cluster's certificates
			f.Signal <- os.Interrupt
			synctest.Wait()
			return commandtest.Now()
		})
		f.machine.err = errors.New("the agent was opened")
		_, _, stderr := f.Do("agent", "--dev")
		if _, err := os.Stat(string(f.DevDir)); err == nil || !strings.Contains(stderr, "interrupted") {
			t.Errorf("the agent printed %s, want it interrupted, and its directory removed", stderr)
		}
	})
}
