package fsm

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

func TestFileVersionsSurvivePacking(t *testing.T) {
	all := []Version{
		{Revision: 9, Executable: true, Content: Content{1, 2}, Size: 1 << 40, Changed: -5, At: 7, By: "token:abcd", Fence: 3, Disks: []uint64{4, 1 << 30}, Was: 6},
		{Revision: 8, Deleted: true, At: 6, By: "local:root"},
		{Revision: 1, Content: Content{3}, Disks: []uint64{1}},
	}
	f := &File{Packed: packVersions(all)}
	if diff := cmp.Diff(all, f.Versions()); diff != "" {
		t.Errorf("Versions() (-want +got):\n%s", diff)
	}
	if v, there := f.Present(); !there || v.Revision != 9 {
		t.Errorf("Present() = %+v, %v, want revision 9", v, there)
	}
}

func TestRetentionKeepsNewestAndDailyVersions(t *testing.T) {
	at := func(day, hour int) Version {
		return Version{At: StampOf(time.Date(2026, 3, day, hour, 0, 0, 0, time.UTC))}
	}
	all := []Version{at(9, 5), at(9, 4), at(9, 3), at(9, 2), at(8, 9), at(8, 8), at(6, 1), at(5, 3), at(5, 2), at(4, 1)}
	want := []Version{at(9, 5), at(9, 4), at(9, 3), at(8, 9), at(6, 1), at(5, 3)}
	if diff := cmp.Diff(want, retainedVersions(all)); diff != "" {
		t.Errorf("retainedVersions (-want +got):\n%s", diff)
	}
}

func TestFoldPathIgnoresCaseButNotAccents(t *testing.T) {
	for _, same := range [][]string{
		{"Sales/EU.qvw", "sales/eu.QVW"}, {"Straße", "STRAßE"}, {"ÄÖÜ", "äöü"}, {"Σας", "ΣΑΣ"}, {"K", "k", "\u212a"},
	} {
		for _, s := range same {
			if FoldPath(s) != FoldPath(same[0]) {
				t.Errorf("FoldPath(%q) differs from FoldPath(%q), want them equal", s, same[0])
			}
		}
	}
	if FoldPath("a") == FoldPath("ä") {
		t.Error("FoldPath(a) equals FoldPath(ä), want them different")
	}
}

func TestRandomPublicationsMatchAModel(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for seed := range uint64(10) {
		rng := rand.New(rand.NewPCG(seed, 7))
		r := newReplica(t).init()
		r.must(&PutLibrary{Name: "l", Copies: 1, Least: 1})
		l := r.f.View().Library("l").ID()
		r.must(&ReportCarrier{Node: nodeID(1), Library: l, Disk: diskID('1'), Folder: "/f"})
		disk := r.f.View().Carriers(l)[0].Number
		model := map[string]int64{}
		names := []string{"a", "b", "B", "d/a", "d/b", "D/c", "d/e/f", "b/x"}
		for i := range 200 {
			next, changes := maps.Clone(model), []FileChange(nil)
			for _, name := range names {
				switch _, there := next[name]; rng.IntN(6) {
				case 0:
					next[name] = int64(i + 1)
					changes = append(changes, put(name, int64(i+1)))
				case 1:
					if there {
						delete(next, name)
						changes = append(changes, FileChange{Path: name, Deleted: true})
					}
				}
			}
			if len(changes) == 0 {
				continue
			}
			rng.Shuffle(len(changes), func(i, j int) { changes[i], changes[j] = changes[j], changes[i] })
			id := PublicationID{byte(i), 1}
			r.must(&StageFiles{Node: nodeID(1), Publication: id, Library: l, Changes: changes})
			res := r.do(&PublishFiles{Library: "l", Publication: Publication{ID: id, Files: len(changes), Disks: []uint64{disk}}})
			if possible := fitsAnyDisk(next); possible != (res.Code == "") {
				t.Fatalf("seed %d, step %d: publishing %v to %v returned %q, want success: %v", seed, i, model, next, res.Message, possible)
			}
			if res.Code == "" {
				model = next
			} else {
				r.must(&UnstageFiles{Node: nodeID(1), Publication: id})
			}
			got, bytes := map[string]int64{}, int64(0)
			for f := range r.f.View().FilesBelow(l, "", "") {
				if v, there := f.Present(); there {
					got[f.Path] = v.Size
					bytes += v.Size
				}
			}
			row := r.f.View().Library("l")
			if !maps.Equal(got, model) || row.Files != len(model) || row.Bytes != bytes {
				t.Fatalf("seed %d, step %d: the library has %v (%d files, %d bytes), want %v", seed, i, got, row.Files, row.Bytes, model)
			}
		}
	}
}

// fitsAnyDisk reports whether the paths can coexist on a case-insensitive file system.
func fitsAnyDisk(files map[string]int64) bool {
	spelled, isFile := map[string]string{}, map[string]bool{}
	for path := range files {
		for i := range path + "/" {
			if i < len(path) && path[i] != '/' {
				continue
			}
			part := path[:i]
			key := strings.ToUpper(part)
			if as, ok := spelled[key]; ok && (as != part || isFile[key] || i == len(path)) {
				return false
			}
			spelled[key] = part
			isFile[key] = i == len(path)
		}
	}
	return true
}

// manyFiles returns a state whose library 5 has the given number of files, each with five past versions.
func manyFiles(t testing.TB, files int) *FSM {
	t.Helper()
	f := New(Options{})
	txn := f.db.Txn(true)
	for i := range files {
		all := make([]Version, 6)
		for j := range all {
			all[j] = Version{
				Revision: uint64(i*6 + 10 - j), Content: Content{byte(i), byte(i >> 8), byte(i >> 16), byte(j)}, Size: int64(i) * 1000,
				Changed: StampOf(time.Date(2026, 1, j+1, 0, 0, i, i, time.UTC)),
				At:      StampOf(time.Date(2026, 1, j+1, 0, 1, i, i, time.UTC)), By: "token:abcdefgh", Disks: []uint64{100, 200, 300},
			}
		}
		row := &File{
			Meta: Meta{uint64(i + 1), uint64(i*6 + 10)}, Library: 5,
			Path: fmt.Sprintf("region-%02d/sales/report-%06d.qvw", i%50, i), Packed: packVersions(all),
		}
		testkit.OK(t, txn.Insert(tableFiles, row))
	}
	txn.Commit()
	f.publish()
	return f
}

func TestFilesSinceFindsLatestChangesInALargeLibrary(t *testing.T) {
	files := testtier.Size(MaxFiles/100, MaxFiles)
	latest := slices.Collect(manyFiles(t, files).View().FilesSince(5, uint64((files-3)*6+10)))
	if len(latest) != 2 {
		t.Errorf("FilesSince returned %d files, want 2", len(latest))
	}
}

// BenchmarkGoalFileMemory checks that the largest number of files, with five past versions each, takes at most 200 MiB.
func BenchmarkGoalFileMemory(b *testing.B) {
	const goal = 200 << 20
	var used int64
	for b.Loop() {
		before := heapInUse()
		f := manyFiles(b, MaxFiles)
		used = heapInUse() - before
		runtime.KeepAlive(f)
	}
	b.ReportMetric(float64(used>>20), "MiB")
	if used > goal {
		b.Errorf("%d files take %d MiB, want at most %d", MaxFiles, used>>20, goal>>20)
	}
}

func heapInUse() int64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

// FuzzCarrierWarnings checks that any text fits into a report and cannot forge or hide a warning.
func FuzzCarrierWarnings(f *testing.F) {
	for _, text := range []string{"", "two words", "a\nforged line", "M\xe4rz", strings.Repeat("ä", 600), warningsHeader + " \n"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		(&Carrier{Problem: text}).Warnings()

		var c ReportCarrier
		c.SetWarnings([]CarrierWarning{{"first", text}, {"second", text}, {"third", "short"}})
		got, all := c.WarningList, ""
		for _, w := range got {
			all += " " + w.Code + " " + w.Text
		}
		isValid := len(all) <= maxProblemBytes && utf8.ValidString(all) && !strings.Contains(all, "\n")
		if !isValid || len(got) != 3 || got[0].Code != "first" || got[2] != (CarrierWarning{"third", "short"}) {
			t.Errorf("the report has the warnings %q, want all three in one line of valid, bounded text", got)
		}
	})
}
