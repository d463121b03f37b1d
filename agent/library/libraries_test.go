package library

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
)

func TestMetricsShowLibrariesAndDropObsoleteSeries(t *testing.T) {
	reg := prometheus.NewRegistry()
	m := newMetrics(reg)
	gather := func() (out []string) {
		t.Helper()
		all, err := reg.Gather()
		testkit.OK(t, err)
		for _, f := range all {
			for _, s := range f.GetMetric() {
				name := f.GetName()[len("usher_library_"):]
				out = append(out, fmt.Sprint(name, " ", s.GetLabel()[0].GetValue(), " ", s.GetGauge().GetValue()))
			}
		}
		slices.Sort(out)
		return out
	}
	row := func(id uint64, name string, quota int64) *fsm.Library {
		return &fsm.Library{Meta: fsm.Meta{Created: id}, Name: name, Files: 2, Bytes: 8, Quota: quota}
	}
	m.show([]*fsm.Library{row(1, "a", 10), row(2, "b", 0)}, map[uint64]int{1: 1})
	want := []string{"bytes a 8", "bytes b 8", "files a 2", "files b 2", "missing_files a 1", "quota_bytes a 10"}
	if diff := cmp.Diff(want, gather()); diff != "" {
		t.Errorf("series of two libraries (-want +got):\n%s", diff)
	}
	m.show([]*fsm.Library{row(1, "a", 0)}, nil)
	if diff := cmp.Diff([]string{"bytes a 8", "files a 2"}, gather()); diff != "" {
		t.Errorf("series after removing a library, a quota and a replica (-want +got):\n%s", diff)
	}
}

// A change that cannot affect a library causes no work in its folder, but a run that waits for that revision still begins at once.
func TestUnrelatedStateChangeDoesNotWakeTheReplica(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		m := c.machine(1)
		m.start(c)
		c.awaitReplicas(1)
		synctest.Wait()
		r, err := m.replicaOf(c.library().ID())
		testkit.OK(t, err)
		before := r.appliedRevision()
		changed := c.mustApply(&fsm.SetSetting{Key: "log.level", Value: "debug"}).Revision
		synctest.Wait()
		if got := r.appliedRevision(); got != before {
			t.Errorf("a setting made the replica advance from revision %d to %d, want it to stay", before, got)
		}

		began := time.Now()
		if err := r.waitFor(t.Context(), changed); err != nil {
			t.Errorf("waitFor a past revision = %v, want no error", err)
		}
		waited := make(chan error)
		go func() { waited <- r.waitFor(t.Context(), changed+1) }()
		synctest.Wait()
		c.mustApply(&fsm.SetSetting{Key: "log.level", Value: "warn"})
		if err := <-waited; err != nil {
			t.Errorf("waitFor a future revision = %v, want no error", err)
		}
		if took := time.Since(began); took != 0 {
			t.Errorf("the waits took %s, want no time", took)
		}
	})
}
