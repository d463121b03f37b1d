//go:build linux

package endurance

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/scripts/kit/cluster"
)

const (
	nodes     = 3
	within    = 2 * time.Minute // a guard against a step that never ends
	appsHost  = "apps.example"
	keyHeader = "X-Client-Key"
	documents = "documents" // the library that the built-in engines serve
)

// site is three agents, each with the built-in engine and an engine for apps. Only the last door has TLS.
type site struct {
	*cluster.Cluster
	dir     string
	trust   *tls.Config
	engines []*cluster.Process // for apps, one for each agent
	backend *httptest.Server   // the engine of the applications that come and go
	// uploading receives a value when the backend has the start of an upload.
	uploading chan struct{}
}

// open starts everything. The caller must call close, even after an error.
func (s *site) open(ctx context.Context, binary string) error {
	s.uploading = make(chan struct{})
	s.backend = httptest.NewServer(http.HandlerFunc(s.serveBackend))
	ports, err := cluster.FreePorts(ctx, nodes)
	if err != nil {
		return err
	}
	cfg := cluster.Config{Binary: binary, Dir: s.dir, Nodes: nodes, Libraries: true, Flags: []string{"--documents", "library:" + documents}}
	for _, at := range ports {
		cfg.Engines = append(cfg.Engines, "builtin apps=http://"+at)
	}
	cfg.Env = []string{"GODEBUG=memprofilerate=16384"} // The default of 512 KiB is too coarse for heaps of 10 MB.
	if s.Cluster, err = cluster.New(ctx, cfg); err != nil {
		return err
	}
	door, err := cluster.NewCertificate(s.dir)
	if err != nil {
		return err
	}
	if s.trust, err = cluster.Trusting(door.Cert); err != nil {
		return err
	}
	s.Agents[nodes-1].Args = append(s.Agents[nodes-1].Args, "--door-cert", door.Cert, "--door-key", door.Key)
	config := filepath.Join(s.dir, "apps.yaml") // empty, so that the machine's own file does not apply
	if err := os.WriteFile(config, nil, 0o600); err != nil {
		return err
	}
	for i, a := range s.Agents {
		e := &cluster.Process{Name: a.Name + "-apps", Log: filepath.Join(s.dir, a.Name+"-apps.log"), Args: []string{
			binary, "engine", "--apps", filepath.Join(a.Libraries(), "apps"), "--listen", ports[i], "--apps-config", config,
			"--state-dir", filepath.Join(a.Top(), "apps"),
		}}
		s.engines = append(s.engines, e)
		if err := e.StartAt(ctx, ports[i]); err != nil {
			return err
		}
	}
	if err := s.Gather(ctx); err != nil {
		return err
	}
	return s.configure(ctx)
}

// configure shortens the retention of sessions, traces and runs, so that the benchmark includes their removal.
func (s *site) configure(ctx context.Context) error {
	err := s.KnowUsers(ctx, "")
	for key, value := range map[string]string{
		"session.idle_timeout": "3s", "session.max_life": "10s", "session.affinity": "1m", "scheduler.history_total": "50",
		"door.client_key_header": keyHeader, "door.show_node": "true", "session.save_every": "1s",
	} {
		_, failed := s.Agents[0].Client.SetSetting(ctx, key, value)
		err = errors.Join(err, failed)
	}
	_, failed := s.Agents[0].Client.PutLibrary(ctx, documents, api.LibrarySpec{})
	return errors.Join(err, failed, usher(ctx, s.Agents[0], "library", "add", "apps"),
		usher(ctx, s.Agents[0], "application", "add", "apps", "--host", appsHost, "--engines", "apps", "--preset", "apps",
			"--setting", "session.idle_timeout=3s"))
}

func (s *site) close(ctx context.Context) (err error) {
	for _, e := range s.engines {
		err = errors.Join(err, e.Stop(ctx))
	}
	if s.Cluster != nil {
		err = errors.Join(err, s.Close())
	}
	s.backend.Close()
	return err
}

// serveBackend serves an endless /download, reads an /upload, and responds to other paths with its name.
func (s *site) serveBackend(w http.ResponseWriter, r *http.Request) {
	switch r.URL.Path {
	case "/download":
		_, _ = w.Write(make([]byte, 64<<10)) // the client may be gone already
		_ = http.NewResponseController(w).Flush()
		<-r.Context().Done()
	case "/upload":
		select {
		case s.uploading <- struct{}{}:
		case <-time.After(within): // the round has failed
		}
		_, _ = io.Copy(io.Discard, r.Body) // it ends with an error when the client leaves
	default:
		_, _ = io.WriteString(w, "backend")
	}
}

// usher runs a command against an agent, and returns an error unless it succeeds.
func usher(ctx context.Context, a *cluster.Agent, args ...string) error {
	said, err := a.Usher(ctx, args...)
	if err == nil && said.Status != 0 {
		err = fmt.Errorf("%s: %s%s", said.Line, said.Out, said.Err)
	}
	return err
}

// pause returns err after a delay, unless it is nil. It slows down a poll of cluster.Until that is costly.
func pause(ctx context.Context, err error) error {
	if err != nil {
		_ = cadence.Sleep(ctx, 200*time.Millisecond) // Until notices the end of ctx
	}
	return err
}
