package library

import (
	"fmt"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/fsm"
)

// TestMetrics checks the gauges, and that obsolete series are deleted.
func TestMetrics(t *testing.T) {
	reg := prometheus.NewRegistry()
	m := newMetrics(reg)
	look := func() (out []string) {
		t.Helper()
		all, err := reg.Gather()
		if err != nil {
			t.Fatal(err)
		}
		for _, f := range all {
			for _, s := range f.GetMetric() {
				out = append(out, fmt.Sprint(f.GetName()[len("usher_library_"):], " ", s.GetLabel()[0].GetValue(), " ", s.GetGauge().GetValue()))
			}
		}
		slices.Sort(out)
		return out
	}
	row := func(id uint64, name string, quota int64) *fsm.Library {
		return &fsm.Library{Meta: fsm.Meta{Created: id}, Name: name, Files: 2, Bytes: 8, Quota: quota}
	}
	m.show([]*fsm.Library{row(1, "a", 10), row(2, "b", 0)}, map[uint64]int{1: 1})
	if diff := cmp.Diff([]string{"bytes a 8", "bytes b 8", "files a 2", "files b 2", "missing_files a 1", "quota_bytes a 10"}, look()); diff != "" {
		t.Error(diff)
	}
	m.show([]*fsm.Library{row(1, "a", 0)}, nil)
	if diff := cmp.Diff([]string{"bytes a 8", "files a 2"}, look()); diff != "" {
		t.Error(diff)
	}
}
