package setup

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
)

func TestDamagedStoresArePermanent(t *testing.T) {
	dir := t.TempDir()
	stores, err := OpenStores(dir, zerolog.Nop())
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(stores.SetBoot(disk.Boot{Number: 1, Nonce: []byte("n")}), stores.Close()); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, datadir.Raft, "stable.db")
	if err := os.WriteFile(path, []byte("nonsense"), 0o600); err != nil {
		t.Fatal(err)
	}
	_, err = OpenStores(dir, zerolog.Nop())
	if !errors.Is(err, ErrDamaged) || !errors.Is(err, config.ErrPermanent) || !strings.Contains(err.Error(), path) {
		t.Fatalf("%v; want a permanent error that names %s", err, path)
	}
	if stores, err = OpenStores(t.TempDir(), zerolog.Nop()); err != nil {
		t.Fatal(err)
	}
	if err := stores.Close(); err != nil {
		t.Fatal(err)
	}
}
