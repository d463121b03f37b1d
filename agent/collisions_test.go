package agent

import (
	"errors"
	"net"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/pki"
)

func TestCollisionsNamesTheDirectoryAndEveryBusyPort(t *testing.T) {
	cfg := config.Config{DataDir: filepath.Join(t.TempDir(), "data")}
	cfg.Cluster.Bind = "127.0.0.1:0"
	cfg.Door.Listen = "192.0.2.1:0" // an address that the machine may get later
	testkit.OK(t, errors.Join(Collisions(t.Context(), cfg)...))

	dir, err := pki.OpenDir(cfg.DataDir)
	testkit.OK(t, err)
	lock, err := dir.Lock()
	testkit.OK(t, err)
	defer lock.Close()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.OK(t, err)
	defer ln.Close()
	for _, addr := range []*string{&cfg.Cluster.Bind, &cfg.Door.Listen, &cfg.Door.Redirect, &cfg.Door.DNS, &cfg.API.Listen} {
		*addr = ln.Addr().String()
	}
	got := errors.Join(Collisions(t.Context(), cfg)...)
	for _, want := range []string{"data directory", "--bind:", "--door:", "--door-redirect:", "--dns:", "--api:"} {
		if got == nil || !strings.Contains(got.Error(), want) {
			t.Errorf("Collisions = %v, want %q among them", got, want)
		}
	}
}
