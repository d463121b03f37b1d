package snapshot

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/fsm"
)

func TestFeatureLevelRisesOnlyAfterSnapshotIsSaved(t *testing.T) {
	file := filepath.Join(t.TempDir(), "not-a-directory")
	testkit.OK(t, os.WriteFile(file, nil, 0o600))
	for dir, want := range map[string]string{file: "not-a-directory", t.TempDir(): "still writing"} {
		synctest.Test(t, func(t *testing.T) {
			n := node.New("aaaaaaaaaaaaaaaa", fsm.New(fsm.Options{}).View(), time.Now, zerolog.Nop())
			hang := func(context.Context) error { <-t.Context().Done(); return os.Remove(dir) }
			s := NewSaver(Source{Node: n}, dir, hang, prometheus.NewRegistry())
			go s.RunUpgrades(t.Context())
			for range 200 {
				if s.SavedAtLevel(9) {
					t.Fatal("SavedAtLevel = true although no snapshot was saved, want false")
				}
				time.Sleep(time.Second)
			}
			if got := strings.Join(n.Notices.List(time.Now()), ""); !strings.Contains(got, "stays at 9") || !strings.Contains(got, want) {
				t.Errorf("the status says %q, want %q", got, want)
			}
		})
	}
}
