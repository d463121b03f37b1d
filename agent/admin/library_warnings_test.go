package admin

import (
	"bytes"
	"slices"
	"testing"
	"testing/synctest"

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
