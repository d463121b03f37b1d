package disk

import (
	"path/filepath"
	"testing"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/fsm"
)

func TestNoSurvivorInEmptyStores(t *testing.T) {
	stores, err := Open(filepath.Join(t.TempDir(), "raft"), zerolog.Nop())
	if err != nil {
		t.Fatal(err)
	}
	defer stores.Close()
	if s, err := stores.ReadSurvivor(); err == nil {
		t.Errorf("found %+v", s)
	}
	if err := stores.BootstrapFrom("x", Survivor{State: fsm.New(fsm.Options{})}); err != nil {
		t.Errorf("empty stores refuse: %v", err)
	}
}
