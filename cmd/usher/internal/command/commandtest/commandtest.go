// Package commandtest provides a fake environment for testing commands.
package commandtest

import (
	"bytes"
	"context"
	"errors"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/fsm/peer"
)

// Golden is like testkit.Golden for the named file in testdata.
func Golden(t *testing.T, name, got string) {
	t.Helper()
	testkit.Golden(t, filepath.Join("testdata", name), got)
}

// Now returns the fixed time that a Fixture's clock shows.
func Now() time.Time { return time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC) }

// Ago returns the time that is d before Now.
func Ago(d time.Duration) time.Time { return Now().Add(-d) }

// Fixture is a program with a fake environment and no commands.
type Fixture struct {
	*command.Program
	Out, Err bytes.Buffer
	Vars     map[string]string
	Signal   chan os.Signal
}

// Do runs one command line and returns its output.
func (f *Fixture) Do(args ...string) (code int, out, err string) {
	f.Out.Reset()
	f.Err.Reset()
	code = f.Run(args)
	return code, f.Out.String(), f.Err.String()
}

// NewFixture returns a fixture whose directories are removed when the test ends.
func NewFixture(t testing.TB) *Fixture {
	t.Helper()
	f := &Fixture{Vars: map[string]string{}, Signal: make(chan os.Signal, 4)}
	f.Program = &command.Program{
		Stdin: strings.NewReader(""), Stdout: &f.Out, Stderr: &f.Err,
		// GOGC counts as set, so that no test tunes the collector. The runtime would call the tuner from outside a test's fake time.
		Env:   func(k string) (string, bool) { v, ok := f.Vars[k]; return v, ok || k == "GOGC" },
		Facts: config.Facts{UserDir: t.TempDir(), Hostname: "bi-1"},
		Now:   Now, Signals: f.Signal, Executable: "/usr/bin/usher",
		Build: command.Build{Version: "v0.1.0", Commit: "abc", Go: "go1.26", Platform: "test/test"}, Poll: time.Millisecond,
		ConfigDir: t.TempDir(),
	}
	return f
}

// ShortTempDir is like t.TempDir without the test's name, because the path of a socket has room for about 100 bytes.
func ShortTempDir(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "k")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

// PutFile writes a file with its directories, and returns its path.
func PutFile(t *testing.T, path, text string, mode os.FileMode) string {
	t.Helper()
	testkit.OK(t, errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), mode)))
	return path
}

// SocketAt serves the API on a Unix socket.
func SocketAt(t *testing.T, path string, h http.Handler) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	ln, err := net.Listen("unix", path)
	if err != nil {
		t.Skip("no Unix sockets here:", err)
	}
	srv := &http.Server{Handler: h} //nolint:gosec // only the test connects
	t.Cleanup(func() { _ = srv.Close() })
	go func() { _ = srv.Serve(ln) }()
}

// Agent is a fake agent that runs until it is stopped. It can also simulate a hang.
type Agent struct {
	Started      chan struct{}
	ReadyChan    chan struct{}
	StoppingChan chan struct{}
	Reloads      atomic.Int64
	Saving       atomic.Bool
	Restarts     bool // Run returns at once, as for a planned restart
	Hang         bool
	Release      chan struct{} // closing it lets a hanging Run return
	Err          error
}

// Run closes Started and blocks until ctx is canceled. If Hang is set, it then waits for Release.
func (r *Agent) Run(ctx context.Context) error {
	close(r.Started)
	if r.Restarts {
		return nil
	}
	<-ctx.Done()
	if r.Hang {
		<-r.Release
	}
	return r.Err
}

// Reload counts the call.
func (r *Agent) Reload(context.Context) (api.ConfigReload, error) {
	r.Reloads.Add(1)
	return api.ConfigReload{}, nil
}

// Ready returns ReadyChan.
func (r *Agent) Ready() <-chan struct{} { return r.ReadyChan }

// Stopping returns StoppingChan.
func (r *Agent) Stopping() <-chan struct{} { return r.StoppingChan }

// Saves returns Saving.
func (r *Agent) Saves() bool { return r.Saving.Load() }

// ID returns a fixed node ID.
func (r *Agent) ID() peer.ID { return "aaaaaaaaaaaaaaaa" }

// Addrs returns fixed addresses.
func (r *Agent) Addrs() agent.Addrs {
	return agent.Addrs{Cluster: "10.0.0.1:14747", Advertise: "10.0.0.1:14747", Door: "10.0.0.1:8080", API: "127.0.0.1:14748"}
}

// NewAgent returns an Agent that is not ready yet.
func NewAgent() *Agent {
	return &Agent{Started: make(chan struct{}), ReadyChan: make(chan struct{}), StoppingChan: make(chan struct{})}
}
