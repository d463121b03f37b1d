package snapshot

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/fsm"
)

func TestLevelWaitsForItsSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "not-a-directory")
		if err := os.WriteFile(file, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		n := node.New("aaaaaaaaaaaaaaaa", fsm.New(fsm.Options{}).View(), time.Now, zerolog.Nop())
		s := NewSaver(Source{Node: n}, file, nil, prometheus.NewRegistry())
		go s.RunUpgrades(t.Context())
		for range 200 {
			if s.SavedAtLevel(9) {
				t.Fatal("the level may rise without a snapshot")
			}
			time.Sleep(time.Second)
		}
		if got := strings.Join(n.Notices.List(time.Now()), ""); !strings.Contains(got, "stays at 9") {
			t.Errorf("the status says %q", got)
		}
	})
}
