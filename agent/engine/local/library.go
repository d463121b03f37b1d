package local

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"syscall"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/engine/static"
	"github.com/ushercluster/usher/fsm"
)

// The agent serves a library as an engine, so that grants, forwarding and failover work as for any other. That engine has no port, through
// which programs on this machine could bypass the grants. The state says which files exist, and the replica only supplies their content.

// Replicas gives access to this node's replicas of libraries.
type Replicas interface {
	// Check returns an error unless the replica of a library is open.
	Check(library uint64) error
	// Find returns the published version of a file in a folder, which is empty or ends in a slash. name is as its writer has chosen it.
	Find(v fsm.View, library uint64, folder, name string) (fsm.Version, bool)
	// OpenServed opens published content, and downloads it first if necessary.
	OpenServed(ctx context.Context, library uint64, id fsm.Content, size int64) (io.ReadSeekCloser, error)
}

const (
	// A new engine waits this long for its replica before the first probe, because it would need several probes to recover from a failure.
	replicaWait  = 8 * time.Second
	replicaPause = 100 * time.Millisecond
)

func (s engineSpec) servesLibrary() bool { return s.URL != nil && s.URL.Scheme == fsm.LibraryScheme }

// librarySpec returns the engine for a library, which depends on nothing in the node's configuration.
func librarySpec(c engine.Config) engineSpec {
	c.Builtin, c.API.Off = true, true
	c.Health, c.OwnHealth = engine.Probe{Kind: engine.ProbeTCP}, true
	return engineSpec{Config: c}
}

// libraryServer serves the published files in one folder of a library.
type libraryServer struct {
	options         *Options
	engine          string
	library, folder string
	log             zerolog.Logger
}

func newLibraryServer(o *Options, c engine.Config) *libraryServer {
	s := &libraryServer{options: o, engine: c.Name, log: logs.For(o.Node.Log, "engine").With().Str(logs.Engine, c.Name).Logger()}
	s.library, s.folder = (&fsm.Application{EngineURLs: []string{c.URL.String()}}).Library()
	return s
}

// find returns the ID of the library, or why this node cannot serve it.
func (s *libraryServer) find(v fsm.View) (uint64, error) {
	l := v.Library(s.library)
	switch {
	case v.Cached(): // Such a state lists no files, so each would seem to be missing.
		return 0, errors.New("this node has not caught up with the cluster since its start")
	case l == nil:
		return 0, fmt.Errorf("there is no library %s", s.library)
	}
	return l.ID(), s.options.Replicas().Check(l.ID())
}

func (s *libraryServer) awaitReplica(ctx context.Context) {
	for range replicaWait / replicaPause {
		_, err := s.find(s.options.Node.View())
		if err == nil || cadence.Sleep(ctx, replicaPause) != nil {
			return
		}
	}
}

// dial is an engine.DialFunc. Without a replica it refuses, so that users move to another node as they do from a stopped server.
func (s *libraryServer) dial(context.Context, string, string) (net.Conn, error) {
	_, err := s.find(s.options.Node.View())
	if err != nil {
		return nil, fmt.Errorf("%w: %w", syscall.ECONNREFUSED, err)
	}
	return static.NewConn(s, fsm.HeaderMayRead404), nil
}

// ServeHTTP implements http.Handler.
func (s *libraryServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	err := s.serveFile(w, r)
	if err != nil && r.Context().Err() == nil {
		s.log.Debug().Err(err).Msg("cannot serve a file of a library")
		w.Header().Set("Retry-After", "5")
		http.Error(w, "This file is not available at the moment.", http.StatusServiceUnavailable)
	}
}

func (s *libraryServer) serveFile(w http.ResponseWriter, r *http.Request) error {
	v := s.options.Node.View()
	id, err := s.find(v)
	if err != nil {
		return err
	}

	// The folder is at the application's prefix, whether or not the door strips that.
	prefix := v.Prefixes(fsm.OwnerOf(v.Applications(), s.engine))[0]
	path, isBelow := strings.CutPrefix(r.URL.EscapedPath(), prefix+"/")
	switch {
	case r.URL.Path == prefix:
		http.Redirect(w, r, strings.TrimSuffix(prefix+"/?"+r.URL.RawQuery, "?"), http.StatusTemporaryRedirect)
		return nil
	case !isBelow:
		http.NotFound(w, r)
		return nil
	}

	replicas := s.options.Replicas()
	site := static.Site{
		Prefix: prefix, Start: static.IndexFile,
		Has: func(name string) bool {
			_, isPresent := replicas.Find(v, id, s.folder, name)
			return isPresent
		},
		Open: func(name string) (io.ReadSeekCloser, static.Version, error) {
			version, _ := replicas.Find(v, id, s.folder, name)
			f, err := replicas.OpenServed(r.Context(), id, version.Content, version.Size)
			return f, static.Version{Tag: hex.EncodeToString(version.Content[:16]), Published: version.At.Time()}, err
		},
	}

	// Only the user's door knows the user's grants.
	if r.Header.Get(fsm.HeaderMayRead404) != "" {
		site.NotFound = static.NotFoundFile
	}
	return site.Serve(w, r, "/"+path)
}
