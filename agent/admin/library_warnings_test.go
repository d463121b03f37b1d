package admin

import (
	"bytes"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

func TestLibraryWarnings(t *testing.T) { synctest.Test(t, testLibraryWarnings) }

func testLibraryWarnings(t *testing.T) {
	r := newTestCluster(t)
	r.seedLibrary() // with one file of 8 bytes
	c := r.client(n2, r.tok.viewer)
	for _, tt := range []struct {
		name    string
		quota   int64
		missing int
		want    []string // severity and ID
	}{
		{"no quota", 0, 0, nil},
		{"room", 11, 0, nil},
		{"80 %", 10, 0, []string{"warning library_quota/sales"}},
		{"full", 8, 0, []string{"critical library_quota/sales"}},
		{"a file is missing", 0, 1, []string{"warning library_missing/sales"}},
	} {
		r.tr.must(t, &fsm.PutLibrary{Name: "sales", Copies: 2, Least: 1, Quota: tt.quota})
		r.tr.must(t, &fsm.ReportCarrier{Node: n1, Library: r.tr.fsm.View().Library("sales").ID(), Disk: bytes.Repeat([]byte{1}, 16), Folder: "/srv/usher/sales", Missing: tt.missing})
		all, err := c.Warnings(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, w := range all.Items {
			if w.Object.Kind == "library" {
				got = append(got, w.Severity+" "+w.ID)
			}
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: %v, want %v", tt.name, got, tt.want)
		}
	}
}

// TestCopyWarnings checks that one node shows the warnings that another has reported about its replica.
func TestCopyWarnings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		r.seedLibrary()
		c := r.client(n2, r.tok.viewer)
		r.tr.must(t, &fsm.PutLibrary{Name: "sales", Mode: fsm.ModeFolder, Copies: 2, Least: 1})
		packed := fsm.PackWarnings([]fsm.CarrierWarning{{Code: api.WarnLibraryUnpublished, Text: "one"}, {Code: api.WarnLibrarySetAside, Text: "two"}})
		for _, tt := range []struct {
			reported, problem, warning string
			ids                        []string
			unpublished                int
		}{
			{packed, "", "one; two", []string{"library_set_aside/sales/alpha", "library_unpublished/sales/alpha"}, 1},
			{fsm.PackWarnings([]fsm.CarrierWarning{{Code: api.WarnLibrarySetAside, Text: "two"}}), "", "two", []string{"library_set_aside/sales/alpha"}, 0},
			{"the disk is full", "the disk is full", "", []string{"library_behind/sales/alpha"}, 1},
			{"", "", "", nil, 0},
		} {
			r.tr.must(t, &fsm.ReportCarrier{
				Node: n1, Library: r.tr.fsm.View().Library("sales").ID(), Disk: bytes.Repeat([]byte{1}, 16), Folder: "/srv/usher/sales", Problem: tt.reported,
			})
			all, err := c.Warnings(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			var ids []string
			for _, w := range all.Items {
				if w.Object.Kind == "library" {
					ids = append(ids, w.ID)
				}
			}
			if h, err := c.Health(t.Context()); err != nil || h.Status != api.HealthOK || h.UnpublishedFolders != tt.unpublished {
				t.Errorf("%q: health %+v, %v", tt.reported, h, err)
			}
			l, err := c.Library(t.Context(), "sales")
			if err != nil || !slices.Equal(ids, tt.ids) || l.Carriers[0].Problem != tt.problem || l.Carriers[0].Warning != tt.warning {
				t.Errorf("%q: warnings %v, copies %+v, %v", tt.reported, ids, l.Carriers, err)
			}
		}
	})
}
