//go:build unix

package main

import (
	"context"
	"embed"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/ushercluster/usher/scripts/kit/cluster"
)

// Each application has its own host name, by which the doors route to it.
const (
	builtin = "bi.example"
	jupyter = "jupyter.example"
	shiny   = "shiny.example"
)

var hosts = []string{builtin, jupyter, shiny, appsHost}

//go:embed files
var files embed.FS

// server is a third-party engine process.
type server struct {
	*cluster.Process
	url  string
	path string // the path of its readiness check
}

// startServers starts the applications that are on PATH, and reports the others as skipped.
func (t *trial) startServers(ctx context.Context) error {
	if err := os.CopyFS(t.dir, files); err != nil {
		return err
	}
	notebooks := filepath.Join(t.dir, "files", "notebooks")
	if installed("jupyter-lab") {
		s, err := t.startServer(ctx, "jupyter", "/api", func(port string) []string {
			return []string{"jupyter-lab", "--allow-root", "--no-browser", "--ip=127.0.0.1", "--port=" + port, "--ServerApp.port_retries=0",
				"--ServerApp.allow_remote_access=True", "--IdentityProvider.token=", "--ServerApp.root_dir=" + notebooks,
				"--ServerApp.jpserver_extensions=headers=True", "--LabApp.expose_app_in_browser=True", "--LabApp.news_url=None"}
		})
		if err != nil {
			return err
		}
		t.jupyter = s
	}
	if installed("shiny") {
		for i := 1; i < nodes; i++ {
			s, err := t.startServer(ctx, fmt.Sprintf("shiny%d", i+1), "/headers", func(port string) []string {
				return []string{"shiny", "run", "--port", port, filepath.Join(t.dir, "files", "app.py")}
			})
			if err != nil {
				return err
			}
			t.shiny = append(t.shiny, s)
		}
	}
	for _, s := range t.servers() {
		if err := cluster.Until(ctx, stepWithin, s.Name+" serves", s.serves); err != nil {
			return err
		}
	}
	return nil
}

// installed reports whether a program is on the PATH, and reports its part as skipped if it is not.
func installed(program string) bool {
	_, err := exec.LookPath(program)
	if err != nil {
		fmt.Printf("SKIPPED: %s is not installed; put it or micromamba on the PATH\n", program)
	}
	return err == nil
}

func (t *trial) startServer(ctx context.Context, name, path string, command func(port string) []string) (*server, error) {
	at, err := cluster.FreePorts(ctx, 1)
	if err != nil {
		return nil, err
	}
	_, port, err := net.SplitHostPort(at[0])
	if err != nil {
		return nil, err
	}
	home := filepath.Join(t.dir, name)
	s := &server{url: "http://" + at[0], path: path, Process: &cluster.Process{
		Name: name, Args: command(port), Log: home + ".log",
		Env: []string{"HOME=" + home, "PYTHONPATH=" + filepath.Join(t.dir, "files"), "PYTHONDONTWRITEBYTECODE=1"},
	}}
	return s, errors.Join(os.Mkdir(home, 0o700), s.Start())
}

func (s *server) serves(ctx context.Context) error {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, s.url+s.path, http.NoBody)
	if err != nil {
		return err
	}
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		return fmt.Errorf("%w; end of its log: %s", err, s.Words())
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s%s: %s", s.url, s.path, resp.Status)
	}
	return nil
}

func (t *trial) servers() []*server {
	all := slices.Clone(t.shiny)
	if t.jupyter != nil {
		all = append(all, t.jupyter)
	}
	return all
}

// stopServers kills Shiny, and stops Jupyter gracefully so that it shuts down its kernels.
func (t *trial) stopServers() (err error) {
	for _, s := range t.shiny {
		err = errors.Join(err, s.Kill(context.Background()))
	}
	if t.jupyter != nil {
		err = errors.Join(err, t.jupyter.Stop(context.Background()))
	}
	return err
}

// writeDocuments writes two documents for the built-in engine and returns their directory.
func (t *trial) writeDocuments() (dir string, err error) {
	dir = filepath.Join(t.dir, "documents")
	if err := os.Mkdir(dir, 0o700); err != nil {
		return "", err
	}
	for _, name := range []string{"sales", "finance"} {
		if err := os.WriteFile(filepath.Join(dir, name+".csv"), []byte("region,amount\nnorth,1\nsouth,2\n"), 0o600); err != nil {
			return "", err
		}
	}
	return dir, nil
}

// url returns the public URL of path at host.
func (t *trial) url(host, path string) string {
	_, port, _ := strings.Cut(t.balancer.Address(), ":")
	return "https://" + net.JoinHostPort(host, port) + path
}
