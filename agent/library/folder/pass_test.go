package folder

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// change is like files, but the versions must be installed together.
func (b *testFolder) change(pairs ...string) []File {
	all := b.files(pairs)
	for i := range all {
		all[i].Change = 1
	}
	return all
}

// A replacement with every kind of step: a deletion, a new version, a rename, a new directory, and a file that becomes a directory.
func setBefore() []string { return []string{"d/gone", "1", "d/kept", "2", "d/moved", "3", "e", "4"} }
func setAfter() []string {
	return []string{"d/kept", "5", "d/p/new", "6", "d/renamed", "3", "e/f", "7"}
}
func setChange() []string { return append(setAfter(), "d/gone", "", "d/moved", "", "e", "") }

func TestChangeThatLacksOneFileInstallsNoneAndHoldsBackNoOther(t *testing.T) {
	b := open(t, t.TempDir())
	b.put(setBefore()...)
	lacking := b.version("d/lacking", "8")
	lacking.Change = 1
	left, err := b.Put(slices.Concat(b.change(setChange()...), b.files([]string{"other", "9"}), []File{lacking}))
	if err != nil || len(left) != 8 || !slices.ContainsFunc(left, func(f File) bool { return f.Lacks && f.Path == "d/lacking" }) {
		t.Errorf("Put = %v, %v; want the 8 versions of the change left, with d/lacking as the cause", left, err)
	}
	b.want(append(setBefore(), "other", "9")...)
}

func TestInterruptedChangeIsFinishedByTheNextStart(t *testing.T) {
	for _, steps := range []bool{false, true} {
		for at, crashed := 1, true; crashed; at++ {
			dir, left := t.TempDir(), 0
			b := openWith(t, Config{Dir: dir, steps: steps, step: func() {
				if left--; left == 0 {
					panic(crash{})
				}
			}})
			b.put(setBefore()...)
			change := b.change(setChange()...)
			func() {
				defer func() { crashed = recover() != nil }()
				left = at
				_, err := b.Put(change)
				testkit.OK(t, err)
			}()
			left = 0
			b.idx.Close()
			b.root.Close()
			b = &testFolder{t: t, dir: dir}
			var err error
			announced := false
			b.Folder, err = Open(Config{Dir: dir, Library: 7, Log: zerolog.Nop(), steps: steps, Recovering: func() { announced = true }})
			testkit.OK(t, err)
			if at == 2 && !announced || !crashed && announced {
				t.Errorf("after step %d (crashed: %t), Open announced a recovery: %t; want that only for an unfinished change", at, crashed, announced)
			}
			if at == 1 { // The change had not been recorded yet.
				b.want(setBefore()...)
			} else {
				b.want(setAfter()...)
			}
			if aside, err := b.Aside(); t.Failed() || err != nil || len(aside) > 0 || !b.Has(idOf("1")) || !b.Has(idOf("2")) {
				t.Fatalf("after a crash at step %d, %v is set aside (%v); want a whole set, its past versions, and nothing aside", at, aside, err)
			}
			testkit.OK(t, b.Close())
		}
	}
}

func TestChangeThatFailsHalfwayIsUndone(t *testing.T) {
	dir, armed := t.TempDir(), false
	b := openWith(t, Config{Dir: dir, step: func() {
		if text, _ := os.ReadFile(filepath.Join(dir, "d/kept")); armed && string(text) == "5" {
			armed = false
			testkit.OK(t, os.Remove(filepath.Join(dir, "e"))) // A program removes the directory that a later file needs.
		}
	}})
	b.put(setBefore()...)
	change := b.change(setChange()...)
	armed = true
	if left, err := b.Put(change); err == nil || len(left) != len(change) {
		t.Errorf("Put left %d versions, %v; want all %d, and an error", len(left), err, len(change))
	}
	b.want(setBefore()...)
	if left, err := b.Put(change); err != nil || len(left) > 0 {
		t.Errorf("the next Put = %v, %v; want nothing left", left, err)
	}
	b.want(setAfter()...)
}

func TestRenamingFilesNeedsNoSpace(t *testing.T) {
	free := int64(1 << 20)
	b := openWith(t, Config{Dir: t.TempDir(), Space: func(string) (int64, int64, error) { return free, 0, nil }})
	var before, change, after []string
	for i := range 3 {
		old, renamed, text := fmt.Sprint("old/", i), fmt.Sprint("new/", i), fmt.Sprint("text ", i)
		before, change, after = append(before, old, text), append(change, old, "", renamed, text), append(after, renamed, text)
	}
	b.put(before...)
	free = 0
	if left, err := b.Put(b.change(change...)); err != nil || len(left) > 0 {
		t.Errorf("Put on a full disk = %v, %v; want nothing left", left, err)
	}
	b.want(after...)
}

func TestVersionInASharedFolderSurvivesAnImmediateOverwrite(t *testing.T) {
	b := open(t, t.TempDir())
	if left, err := b.PutShared(b.files([]string{"a.db", "uploaded"}), 1); err != nil || len(left) > 0 {
		t.Fatalf("PutShared = %v, %v; want nothing left", left, err)
	}
	b.writeDirectly("a.db", "half a transaction")
	if !b.Has(idOf("uploaded")) {
		t.Error("the folder has lost the published version, want a second copy from the start")
	}
}

// BenchmarkReplacement reports how long a reader can see a mix while files in ten directories are replaced by ones with other names.
func BenchmarkReplacement(b *testing.B) {
	for _, n := range []int{1_000, 10_000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			var steps []time.Time
			f, err := Open(Config{Dir: b.TempDir(), Log: zerolog.Nop(), step: func() { steps = append(steps, time.Now()) }})
			testkit.OK(b, err)
			defer f.Close()
			var old []File
			var mixes []time.Duration
			for round := range b.N + 1 {
				b.StopTimer()
				var set []File
				for i := range n {
					text := fmt.Sprint(round, " ", i)
					testkit.OK(b, f.root.WriteFile(incoming+"/"+idOf(text).String(), []byte(text), 0o600))
					name := fmt.Sprintf("sales/p=%d/%d-%d", i%10, round, i)
					set = append(set, File{Path: name, Revision: uint64(round + 1), Content: idOf(text), Size: int64(len(text)), Change: 1})
				}
				if steps = nil; round > 0 {
					b.StartTimer()
				}
				if left, err := f.Put(append(old, set...)); err != nil || len(left) > 0 {
					b.Fatalf("Put left %d versions, %v; want none", len(left), err)
				}
				if round > 0 { // The steps are the record of the change, n preparations, the pass of 2n renames, and the cleanup.
					mixes = append(mixes, steps[1+3*n].Sub(steps[1+n]))
				}
				old = nil
				for _, file := range set {
					old = append(old, File{Path: file.Path, Revision: file.Revision + 1, Deleted: true, Change: 1})
				}
			}
			slices.Sort(mixes)
			b.ReportMetric(mixes[len(mixes)/2].Seconds()*1000, "mixed-ms")
			b.ReportMetric(mixes[0].Seconds()*1000, "least-mixed-ms")
		})
	}
}

func TestMarkersAreInstalledAfterTheFilesThatTheyAnnounce(t *testing.T) {
	dir := t.TempDir()
	has := func(name string) bool {
		_, err := os.Stat(filepath.Join(dir, name))
		return err == nil
	}
	b := openWith(t, Config{Dir: dir, step: func() {
		if (has("d/_SUCCESS") || has("d/_log/1")) && !has("d/part") {
			t.Error("a marker is in the folder before d/part")
		}
	}})
	_, err := b.Put(b.change("d/_SUCCESS", "1", "d/_log/1", "2", "d/part", "3"))
	testkit.OK(t, err)
}
