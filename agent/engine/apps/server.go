// Package apps is the engine behind "usher engine --apps". It runs the apps in the folders of a directory on demand.
//
//	DIR/sales ── copied when complete ──> version ── copied at each start ──> process <── session <── GET /sales/...
//
// Each app is a document. A session stays with its process. When a process of a new version is ready, the app's earlier processes
// become outdated: they keep only their open pages, and stop when their last user has left. See ADR 0070 and 0121.
package apps

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/wire/gzipped"
	"github.com/ushercluster/usher/agent/wire/resume"
)

// Options configures a Server.
type Options struct {
	Dir        string // has one folder for each app; it need not exist yet
	StateDir   string // for this server alone; if empty, a temporary directory is used
	SecretFile string // protects the engine API; if it is empty, engine.CheckCaller is used instead
	Port       int    // the server's TCP port, which isolated apps cannot use
	Config     *Config
	Environ    []string // the variables that apps inherit
	Log        zerolog.Logger
	Version    string // of usher
	InDemo     bool   // usher demo has started the server, so apps get their secrets even without isolation

	Exit        func()       // begins to end the process; nil if nothing would start it again
	CheckConfig func() error // reads the node's file again; required with Exit

	Simulation *Simulation // nil for this machine
	system     system      // likewise, for the tests of this package
}

// Server is an http.Handler that serves the apps and the engine API.
type Server struct {
	o         Options
	api       http.Handler
	transport *http.Transport
	assets    gzipped.Assets
	temporary bool            // Close removes StateDir
	boot      string          // a prefix that tells this server's cursors from those of an earlier start
	wake      chan struct{}   // requests a scan
	polling   chan struct{}   // held while the processes are queried for session states
	ctx       context.Context // ends with Close
	cancel    context.CancelFunc
	running   sync.WaitGroup

	pages    resume.Pages
	pagesCtx context.Context // outlasts the processes, so that a stop signal does not interrupt the end of a session
	endPages context.CancelFunc

	isolation *engine.Isolation
	abi       int      // the version of Landlock, if apps are isolated
	ports     sync.Map // has a key for each port that an isolated process may use

	turns [2]chan struct{} // each is held by one build: see awaitTurn

	// mu guards the fields below, and every app, version, process and session. It is never held during I/O.
	mu       sync.Mutex
	changed  chan struct{} // closed and replaced by update
	apps     map[string]*app
	packages map[string]*packages // by their directory
	secrets  engine.Secrets
	scanned  time.Time // when the last completed scan began
	serial   int       // the last number given to a process
	saves    uint64    // the last number given to a session state
	owner    int       // the ID of the agent's user, as last found by agentUser
	retiring bool      // see postRetire
	saving   bool      // the agent has requested session states
	locks    *os.File  // see package doclock; nil unless the library for data has files with one writer
	load     float64   // the apps' share of the CPUs
	room     int64     // see spareBytes
}

// Subdirectories of Options.StateDir.
const (
	versionsDir  = "app-versions"
	processesDir = "app-processes"
	logsDir      = "app-logs"
	bookmarksDir = "app-bookmarks" // for Shiny apps that have no replicated data
)

// StoredFolders returns the folders in a state directory that hold copies of apps, or what a later app of the same name would inherit.
func StoredFolders(stateDir string) (dirs []string) {
	for _, name := range []string{versionsDir, bookmarksDir, homesDir, logsDir} {
		dirs = append(dirs, filepath.Join(stateDir, name))
	}
	return dirs
}

// Open starts a server. The caller must close it.
func Open(o Options) (*Server, error) {
	if o.Simulation != nil {
		o.system = o.Simulation
	} else if o.system == nil {
		o.system = &localSystem{}
	}
	s := &Server{
		o: o, boot: rand.Text(), wake: make(chan struct{}, 1), polling: make(chan struct{}, 1), changed: make(chan struct{}),
		apps: map[string]*app{}, owner: engine.UnknownUser,
		packages: map[string]*packages{}, turns: [2]chan struct{}{make(chan struct{}, 1), make(chan struct{}, 1)},
		// Idle connections are closed before the apps close them, which would fail a POST. Gunicorn does so after 2 seconds.
		transport: &http.Transport{
			DialContext: o.system.dial, DisableCompression: true, MaxIdleConnsPerHost: 32, IdleConnTimeout: time.Second,
			MaxResponseHeaderBytes: 64 << 10, Proxy: allowDelivery,
		},
	}
	if err := s.prepare(); err != nil {
		return nil, err
	}
	if err := s.expectSecrets(); err != nil {
		return nil, err
	}
	s.api = s.routes()
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.pagesCtx, s.endPages = context.WithCancel(context.Background())
	scanner := newScanner(s)
	s.running.Go(scanner.run)
	s.running.Go(s.maintain)
	return s, nil
}

// prepare checks the options and empties the directory of processes.
func (s *Server) prepare() (err error) {
	o := &s.o
	if o.SecretFile != "" {
		if _, err := engine.ReadSecret(o.SecretFile); err != nil {
			return err
		}
	}
	if o.Dir, err = filepath.Abs(o.Dir); err != nil {
		return err
	}
	if s.temporary = o.StateDir == ""; s.temporary {
		if o.StateDir, err = os.MkdirTemp("", "usher-apps-"); err != nil {
			return err
		}
	}
	if o.StateDir, err = filepath.Abs(o.StateDir); err != nil {
		return err
	}
	if rel, err := filepath.Rel(o.Dir, o.StateDir); err == nil && filepath.IsLocal(rel) {
		return fmt.Errorf("the state directory %s must be outside %s", o.StateDir, o.Dir)
	}
	if err := s.prepareIsolation(); err != nil {
		return err
	}
	left, _ := os.ReadDir(filepath.Join(o.StateDir, processesDir)) // It is empty unless the engine was killed.
	for _, e := range left {
		s.keepWritten(filepath.Join(o.StateDir, processesDir, e.Name()))
	}
	s.remove(filepath.Join(o.StateDir, processesDir))

	for _, dir := range []string{processesDir, versionsDir, logsDir, homesDir, refusedDir, discardedDir} {
		err = errors.Join(err, os.MkdirAll(filepath.Join(o.StateDir, dir), 0o700))
	}
	return err
}

// unlock makes a tree removable. Apps can leave read-only directories, for example by unpacking an archive.
func unlock(dir string) {
	_ = filepath.WalkDir(dir, func(path string, d os.DirEntry, err error) error {
		if err == nil && d.IsDir() {
			_ = os.Chmod(path, 0o700) //nolint:gosec // a directory; its removal reports any failure
		}
		return nil
	})
}

func (s *Server) remove(dir string) {
	unlock(dir)
	if err := os.RemoveAll(dir); err != nil {
		s.o.Log.Warn().Err(err).Msg("cannot remove a copy of an app")
	}
}

// Close stops all processes and waits for them.
func (s *Server) Close() error {
	s.locked(s.cancel) // Once the lock is released, nothing starts a goroutine.
	s.running.Wait()
	s.endPages()
	s.transport.CloseIdleConnections()
	_ = s.locks.Close() // It may be nil, and is only read.
	if s.temporary {
		return os.RemoveAll(s.o.StateDir)
	}
	return nil
}

// ServeHTTP implements http.Handler.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if strings.HasPrefix(r.URL.EscapedPath(), engine.DefaultPrefix) {
		s.api.ServeHTTP(w, r)
	} else {
		s.serveApp(w, r)
	}
}

func (s *Server) locked(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

// update calls f with the lock held, and wakes the callers of await.
func (s *Server) update(f func()) {
	s.locked(func() {
		f()
		close(s.changed)
		s.changed = make(chan struct{})
	})
}

// await calls done with the lock held, now and after each update, until it returns true. It returns false if ctx or the server ends.
func (s *Server) await(ctx context.Context, done func() bool) (ok bool) {
	for {
		var changed <-chan struct{}
		s.locked(func() { ok, changed = s.ctx.Err() == nil && done(), s.changed })
		if ok {
			return true
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		case <-s.ctx.Done():
			return false
		}
	}
}
