package folder

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/library/content"
)

// The test simulates a power failure at each step by truncating unsynced files. Every version that Keep confirmed must survive, and
// readers must see only complete files.
func TestConfirmedVersionsSurvivePowerFailures(t *testing.T) {
	for seed := range testtier.Size[uint64](3, 10) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			powerCuts(t, rand.New(rand.NewPCG(seed, 2)))
		})
	}
}

func powerCuts(t *testing.T, rng *rand.Rand) {
	dir, left := t.TempDir(), 0
	b := &testFolder{t: t, dir: dir}
	reopen := func() {
		t.Helper()
		f, err := Open(Config{Dir: dir, Library: 7, Name: "documents", Log: zerolog.Nop(), step: func() {
			if left--; left == 0 {
				panic(crash{})
			}
		}})
		testkit.OK(t, err)
		b.Folder = f
	}
	arrived := map[string]fs.FileInfo{} // the received files, by their names in the incoming directory
	cut := func() {
		for _, name := range b.unsynced {
			err := filepath.WalkDir(dir, func(at string, d fs.DirEntry, err error) error {
				if err != nil || !d.Type().IsRegular() {
					return err
				}
				if info, err := d.Info(); err == nil && arrived[name] != nil && os.SameFile(info, arrived[name]) {
					return os.Truncate(at, info.Size()/2)
				}
				return nil
			})
			testkit.OK(t, err)
		}
		testkit.OK(t, errors.Join(b.idx.Close(), b.root.Close()))
	}
	survive := func(do func()) {
		defer func() {
			if p := recover(); p != nil {
				if _, ok := p.(crash); !ok {
					panic(p)
				}
				left = 0
				cut()
				reopen()
			}
		}()
		do()
	}
	reopen()
	paths, promised := []string{"a", "b", "d/c"}, map[string]bool{}
	for i := range 25 {
		var files []File
		var texts []string
		var ids []content.ID
		for _, p := range paths {
			text := fmt.Sprintf("text %d", rng.IntN(8))
			files, texts, ids = append(files, b.version(p, text)), append(texts, text), append(ids, idOf(text))
		}
		left = rng.IntN(50) // 0 means no crash
		survive(func() {
			for _, text := range texts {
				b.receive(text)
				name := incoming + "/" + idOf(text).String()
				if info, err := b.root.Lstat(name); err == nil {
					arrived[name] = info
				}
			}
			if i%2 == 0 { // Odd rounds skip Keep, like a download of an already published version.
				testkit.OK(t, b.Keep(b.rev, ids...))
				for _, text := range texts {
					promised[text] = true
				}
				if rng.IntN(4) == 0 {
					panic(crash{})
				}
			}
			_, err := b.Put(files)
			testkit.OK(t, err)
			for _, text := range texts {
				promised[text] = true
			}
		})
		left = 0
		for text := range promised {
			file, err := b.Open(idOf(text))
			if err != nil {
				t.Fatalf("after %d rounds, Open of %q = %v, want no error", i, text, err)
			}
			is, err := io.ReadAll(file)
			file.Close()
			if err != nil || string(is) != text {
				t.Fatalf("after %d rounds, reading a version = %q, %v; want %q", i, is, err, text)
			}
		}
		for _, p := range paths {
			if is, err := os.ReadFile(filepath.Join(dir, p)); err == nil && !strings.HasPrefix(string(is), "text ") {
				t.Fatalf("after %d rounds, a reader of %s sees %q, want a whole version", i, p, is)
			}
		}
	}
	b.Close()
}

// TestDeletionSparesDirectoryOrLinkAtItsPath turns a file into a directory and back. Deleting one must not delete the other.
func TestDeletionSparesDirectoryOrLinkAtItsPath(t *testing.T) {
	b := open(t, t.TempDir())
	b.put("a", "one")
	b.put("a", "", "a/b", "two")
	b.want("a/b", "two")
	b.put("a", "") // Repeat the deletion, as after a restart.
	b.want("a/b", "two")
	b.put("a/b", "", "a", "three")
	b.want("a", "three")

	b.put("d/x", "four")
	testkit.OK(t, os.RemoveAll(filepath.Join(b.dir, "d")))
	b.writeDirectly("d", "mine")
	b.put("d/x", "")
	b.want("a", "three", "d", "mine")

	b.put("e/x", "five", "f/x", "six")
	testkit.OK(t, errors.Join(os.RemoveAll(filepath.Join(b.dir, "e")), os.Symlink("f", filepath.Join(b.dir, "e"))))
	b.put("e/x", "")
	if text, err := os.ReadFile(filepath.Join(b.dir, "f/x")); err != nil || string(text) != "six" {
		t.Errorf("after a deletion through a link, its target holds %q, %v; want six", text, err)
	}
}

func TestUninstallableVersionDoesNotBlockOthers(t *testing.T) {
	b := open(t, t.TempDir())
	long := strings.Repeat("long", 100)
	files := b.files([]string{"a", "one", long, "two", "z", "three"})
	left, err := b.Put(files)
	if err == nil || len(left) != 1 || left[0].Path != long {
		t.Errorf("Put = %v, %v; want only the long path left, and an error", left, err)
	}
	b.want("a", "one", "z", "three")
	if !b.Has(idOf("two")) {
		t.Error("Has = false for the version that was not installed, want true")
	}
	b.put("short", "two")
	b.want("a", "one", "z", "three", "short", "two")
}

// TestWritesToReplacedFileAreSetAside writes to an open file after it was replaced. The data must be neither lost nor mistaken for the old
// version.
func TestWritesToReplacedFileAreSetAside(t *testing.T) {
	b := open(t, t.TempDir())
	b.put("a.csv", "one", "b.csv", "two")
	var writers []*os.File
	for _, name := range []string{"a.csv", "b.csv"} {
		file, err := b.root.OpenFile(name, os.O_WRONLY, 0) // Unlike os.OpenFile, this allows renames on Windows.
		testkit.OK(t, err)
		writers = append(writers, file)
	}
	b.put("a.csv", "three", "b.csv", "four")
	for i, file := range writers {
		_, err := fmt.Fprintf(file, "my %d", i)
		testkit.OK(t, errors.Join(err, file.Close()))
	}
	if b.Has(idOf("one")) {
		t.Error("Has = true for a past version that was overwritten, want false")
	}
	if missing, err := b.Put([]File{b.version("a.csv", "one")}); err != nil || len(missing) != 1 {
		t.Errorf("Put of the overwritten past version = %v, %v; want it left as missing", missing, err)
	}
	_, err := b.Sweep(func(map[content.ID]bool) {})
	testkit.OK(t, err)
	b.want("a.csv", "three", "b.csv", "four")
	var kept []string
	for _, text := range b.aside() {
		kept = append(kept, text)
	}
	if len(kept) != 2 || !strings.HasPrefix(kept[0], "my ") || !strings.HasPrefix(kept[1], "my ") {
		t.Errorf("set aside %q, want both writers' texts", kept)
	}
}

func TestContentCannotBeConfirmedAsStoredWhileSweepRemovesIt(t *testing.T) {
	b := open(t, t.TempDir())
	b.receive("one")
	_, err := b.Sweep(func(map[content.ID]bool) {
		if b.sweeping.TryRLock() {
			t.Error("Keep's lock is free during Sweep, want it held")
		}
	})
	testkit.OK(t, err)
	if err := b.Keep(1, idOf("one")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Keep of swept content = %v, want fs.ErrNotExist", err)
	}
}

func TestPutCopiesContentFromWhicheverDuplicateIsStillIntact(t *testing.T) {
	b := open(t, t.TempDir())
	b.put("a", "same", "b", "same", "c", "same")
	testkit.OK(t, os.Remove(filepath.Join(b.dir, "a")))
	b.writeDirectly("b", "emas")
	b.put("d", "same")
	b.want("b", "emas", "c", "same", "d", "same")
}

func TestPutInstallsSameContentAtManyPaths(t *testing.T) {
	b := open(t, t.TempDir())
	var pairs []string
	for i := range 200 {
		pairs = append(pairs, fmt.Sprint(i), "same")
	}
	b.put(pairs...)
	b.want(pairs...)
	b.put("0", "other")
	b.put("0", "same", "1", "other")
	pairs[3] = "other"
	b.want(pairs...)
}

func TestFullDiskRejectsNewFilesButAllowsDeletions(t *testing.T) {
	free := int64(10 << 30)
	b := openWith(t, Config{Dir: t.TempDir(), Space: func(string) (int64, int64, error) { return free, 10 << 30, nil }})
	b.put("a", "one", "b", "two")
	free = 100 << 20
	var full *SpaceError
	if _, err := b.Create(1 << 20); !errors.As(err, &full) {
		t.Errorf("Create = %v, want a SpaceError", err)
	}
	if _, err := b.Receive(t.Context(), idOf("three"), 5); !errors.As(err, &full) {
		t.Errorf("Receive = %v, want a SpaceError", err)
	}
	left, err := b.Put([]File{b.version("c", "one"), b.version("b", "")})
	if !errors.As(err, &full) || len(left) != 1 || left[0].Path != "c" {
		t.Errorf("Put of a copy and a deletion = %v, %v; want only the copy left, and a SpaceError", left, err)
	}
	b.want("a", "one")
	in, err := b.Create(0) // The size is unknown.
	testkit.OK(t, err)
	defer in.Close()
	_, err = io.Copy(struct{ io.Writer }{in}, io.LimitReader(zeros{}, 1<<30))
	if !errors.As(err, &full) || in.Offset() > 2*checkSpaceEvery {
		t.Errorf("an endless upload ended after %d bytes with %v, want a SpaceError within %d", in.Offset(), err, 2*checkSpaceEvery)
	}
}

type zeros struct{}

func (zeros) Read(p []byte) (int, error) { clear(p); return len(p), nil }

func TestDiskFillingDuringWriteReturnsSpaceError(t *testing.T) {
	device, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Skip("this system has no full device")
	}
	b := open(t, t.TempDir())
	in, err := b.Create(0)
	testkit.OK(t, err)
	defer in.Close()
	in.file.Close()
	in.file = device
	var full *SpaceError
	if _, err := in.Write([]byte("one")); !errors.As(err, &full) {
		t.Errorf("Write = %v, want a SpaceError", err)
	}
}

// The test checks recovery without an index. Files that match a version are adopted. Other files that a version replaces or deletes are
// set aside, and so are the remains of an exchange.
func TestLostIndexIsRebuiltWithoutLosingFiles(t *testing.T) {
	dir := t.TempDir()
	b := open(t, dir)
	b.put("a", "one", "b", "two", "c", "three")
	testkit.OK(t, b.Close())
	b.writeDirectly(swap+"/1", "in between")
	testkit.OK(t, os.Remove(filepath.Join(dir, indexDB)))
	again := open(t, dir)
	again.rev = b.rev
	if !again.Unknown() {
		t.Fatal("Unknown = false without the index, want true")
	}
	testkit.OK(t, again.Survey(t.Context(), func(File) bool { return true }))
	again.put("a", "one", "b", "new", "c", "")
	again.want("a", "one", "b", "new")
	kept := again.aside()
	if kept["b"] != "two" || kept["c"] != "three" || kept["interrupted-1"] != "in between" || len(kept) != 3 {
		t.Errorf("set aside %q, want the old b and c, and the remains of the exchange", kept)
	}
}

// A folder belongs to another cluster's library, which has the same ID but a different creation time. Open must refuse the folder. If the
// folder is adopted, Open must forget the other cluster's revisions.
func TestAdoptingAnotherClustersFolderDiscardsItsIndex(t *testing.T) {
	dir := t.TempDir()
	b := openWith(t, Config{Dir: dir, Born: 1})
	b.put("a", "one")
	testkit.OK(t, errors.Join(b.SawRevision(1_000_000), b.SetComplete(1_000_000), b.Close()))
	openWith(t, Config{Dir: dir, Born: 1}).Close()
	cfg := Config{Dir: dir, Library: 7, Born: 2, Now: time.Now}
	if _, err := Open(cfg); !errors.Is(err, ErrOther) {
		t.Fatalf("Open = %v, want ErrOther", err)
	}
	cfg.Adopt = true
	f, err := Open(cfg)
	testkit.OK(t, err)
	defer f.Close()
	if f.Newest() != 0 || f.Complete() != 0 || !f.Unknown() {
		t.Errorf("Newest = %d, Complete = %d and Unknown = %t; want 0, 0 and true", f.Newest(), f.Complete(), f.Unknown())
	}
}

func TestFolderWithDamagedMarkerCanBeAdopted(t *testing.T) {
	b := open(t, t.TempDir())
	b.put("a", "one")
	testkit.OK(t, b.Close())
	b.writeDirectly(marker, "{")
	cfg := Config{Dir: b.dir, Library: 7}
	if _, err := Open(cfg); err == nil {
		t.Fatal("Open with a damaged marker succeeded, want an error")
	}
	cfg.Adopt = true
	f, err := Open(cfg)
	testkit.OK(t, err)
	f.Close()
}

func TestCheckDetectsDamagedMarker(t *testing.T) {
	b := open(t, t.TempDir())
	b.put("a", "one")
	testkit.OK(t, b.Check())
	b.writeDirectly(marker, "")
	if err := b.Check(); !errors.Is(err, ErrOwnRemoved) {
		t.Errorf("Check = %v, want ErrOwnRemoved", err)
	}
}

// If the index update fails after an installation, the next Put records the file and sets nothing aside.
func TestPutRecoversFromFailedIndexUpdate(t *testing.T) {
	b := open(t, t.TempDir())
	b.put("a", "one")
	files := b.files([]string{"a", "two", "b", "three"})
	b.cfg.step = func() {
		if text, err := os.ReadFile(filepath.Join(b.dir, "b")); err == nil && string(text) == "three" {
			b.idx.Close()
		}
	}
	if left, err := b.Put(files); err == nil || len(left) != 2 {
		t.Fatalf("Put with a closed index = %v, %v; want both files left, and an error", left, err)
	}
	b.cfg.step = func() {}
	var err error
	b.idx, err = openIndex(b.root.Root, indexValid)
	testkit.OK(t, err)
	if left, err := b.Put(files); err != nil || len(left) != 0 || len(b.moved) != 0 {
		t.Errorf("the second Put = %v, %v, with the unrecorded moves %v; want nothing left", left, err, b.moved)
	}
	b.put("a", "four")
	b.want("a", "four", "b", "three")
	if kept := b.aside(); len(kept) != 0 {
		t.Errorf("set aside %v, want nothing", kept)
	}
}

func TestCopyAbortedByShutdownIsRepeatedAtNextStart(t *testing.T) {
	dir := t.TempDir()
	b := open(t, dir)
	b.put("a", "one")
	b.Interrupt()
	if left, err := b.Put([]File{b.version("b", "one")}); !errors.Is(err, errInterrupted) || len(left) != 1 {
		t.Errorf("Put after Interrupt = %v, %v; want the file left, and errInterrupted", left, err)
	}
	testkit.OK(t, b.Close())
	again := open(t, dir)
	again.rev = b.rev
	again.put("b", "one")
	again.want("a", "one", "b", "one")
}

func TestDamagedIndexIsRebuiltWithoutLosingFiles(t *testing.T) {
	for name, damage := range map[string]func(b []byte){
		"all of it":        func(b []byte) { clear(b) },
		"all but the head": func(b []byte) { clear(b[2*os.Getpagesize():]) },
		"other bytes": func(b []byte) {
			for i := range b[2*os.Getpagesize():] {
				b[2*os.Getpagesize()+i] = byte(i * 7)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			// If bbolt panics in Open, the file stays mapped. Windows cannot delete it then, which t.TempDir would report.
			dir, err := os.MkdirTemp("", "usher-index")
			testkit.OK(t, err)
			defer os.RemoveAll(dir)
			b := open(t, dir)
			b.put("a", "one", "b", "two")
			testkit.OK(t, b.Close())
			file := filepath.Join(dir, indexDB)
			text, err := os.ReadFile(file)
			testkit.OK(t, err)
			damage(text)
			testkit.OK(t, os.WriteFile(file, text, 0o600))
			var again *testFolder
			for range 3 { // Damage that is detected after Open is repaired by the next Open.
				f, err := Open(Config{Dir: dir, Library: 7, Name: "documents", Log: zerolog.Nop()})
				if err != nil {
					continue
				}
				again = &testFolder{f, t, dir, b.rev}
				if _, err := again.Files("", 10); err == nil && again.Check() == nil {
					break
				}
				again.Close()
				again = nil
			}
			if again == nil {
				t.Fatal("the folder is unusable after three calls of Open, want a new index")
			}
			defer again.Close()
			if !again.Unknown() {
				t.Fatal("Unknown = false with a new index, want true")
			}
			testkit.OK(t, again.Survey(t.Context(), func(File) bool { return true }))
			again.put("a", "one", "b", "three")
			again.want("a", "one", "b", "three")
			if kept := again.aside(); kept["b"] != "two" {
				t.Errorf("set aside %q, want the old b", kept)
			}
		})
	}
}

func TestSecondCopiesResumeOnceDiskHasSpace(t *testing.T) {
	free := int64(10 << 30)
	b := openWith(t, Config{Dir: t.TempDir(), Space: func(string) (int64, int64, error) { return free, 10 << 30, nil }})
	b.put("a", "one")
	w, err := b.Watch()
	testkit.OK(t, err)
	defer w.Close()
	free = 0
	var full *SpaceError
	if _, err := w.Hold(); !errors.As(err, &full) {
		t.Fatalf("Hold on a full disk = %v, want a SpaceError", err)
	}
	free = 10 << 30
	if more, err := w.Hold(); more || err != nil {
		t.Fatalf("Hold with free space = %v, %v; want false and no error", more, err)
	}
	if _, err := os.Stat(filepath.Join(b.dir, past, idOf("one").String())); err != nil {
		t.Error(err)
	}
}

// Older releases stored no inode numbers. Each file is hashed once, which finds earlier changes too.
func TestIndexWithoutInodesIsUpgradedByHashing(t *testing.T) {
	b := open(t, t.TempDir())
	b.put("same", "one", "changed", "two", "replaced", "six")
	b.writeDirectly("changed", "owt")
	testkit.OK(t, os.Chtimes(filepath.Join(b.dir, "changed"), when, when))
	had, err := b.idx.lookup([]string{"same", "changed", "replaced"})
	for i := range had {
		had[i].Inode, had[i].Touched = 0, 0
	}
	testkit.OK(t, errors.Join(err, b.idx.end(nil, had)))
	if b.put("replaced", "new"); len(b.aside()) > 0 || !b.Has(idOf("six")) {
		t.Errorf("Put set aside %v, want the old file kept as a past version", b.aside())
	}
	w, err := b.Watch()
	testkit.OK(t, err)
	defer w.Close()
	var examine Scan
	for range 2 {
		if examine, err = w.Scan(t.Context()); err == nil {
			_, _, err = b.Verify(examine.Changes)
		}
		testkit.OK(t, err)
	}
	info, err := os.Stat(filepath.Join(b.dir, "changed"))
	testkit.OK(t, err)
	if statOf(info).Inode != 0 && (len(examine.Changes) != 1 || examine.Changes[0].Path != "changed") {
		t.Errorf("Scan found %+v, want only the changed file", examine.Changes)
	}
}

// A directory entry is an empty file that stands for a directory. It exists only in the library, but backups and moves read it like any
// other file.
func TestNewDiskServesEmptyContentForDirectoryPlaceholder(t *testing.T) {
	b := open(t, t.TempDir())
	if left, err := b.Put([]File{{Path: "inbox/.usher-directory", Revision: 1, Content: idOf("")}}); err != nil || len(left) > 0 {
		t.Fatalf("Put = %v, %v; want nothing left", left, err)
	}
	if !b.isFolder("inbox") || !b.Has(idOf("")) {
		t.Errorf("the directory exists: %v, the content exists: %v; want both", b.isFolder("inbox"), b.Has(idOf("")))
	}
}

func TestCopyIsNotProtectedInTheMiddleOfASweep(t *testing.T) {
	b := open(t, t.TempDir())
	b.put("a.csv", "one")
	_, err := b.Take(t.Context(), "a.csv", func(content.ID) {
		if b.sweeping.TryLock() {
			b.sweeping.Unlock()
			t.Error("a sweep can run while a copy is being protected, want it to come before or after")
		}
	})
	testkit.OK(t, err)
}
