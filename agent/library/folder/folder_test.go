package folder

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/library/content"
)

var when = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

// testFolder is a folder under test.
type testFolder struct {
	*Folder
	t   *testing.T
	dir string
	rev uint64
}

func open(t *testing.T, dir string) *testFolder {
	t.Helper()
	return openWith(t, Config{Dir: dir})
}

func openWith(t *testing.T, cfg Config) *testFolder {
	t.Helper()
	cfg.Library, cfg.Name, cfg.Log = 7, "documents", zerolog.Nop()
	f, err := Open(cfg)
	testkit.OK(t, err)
	b := &testFolder{f, t, cfg.Dir, 0}
	t.Cleanup(func() { b.Close() })
	return b
}

func idOf(text string) content.ID {
	id, _, err := content.Sum(strings.NewReader(text))
	if err != nil {
		panic(err)
	}
	return id
}

// version returns a version with the given text, or a deletion if the text is empty.
func (b *testFolder) version(path, text string) File {
	b.rev++
	if text == "" {
		return File{Path: path, Revision: b.rev, Deleted: true}
	}
	return File{Path: path, Revision: b.rev, Content: idOf(text), Size: int64(len(text)), Changed: when}
}

func (b *testFolder) receive(text string) {
	b.t.Helper()
	in, err := b.Receive(b.t.Context(), idOf(text), int64(len(text)))
	testkit.OK(b.t, err)
	if in == nil {
		return
	}
	_, err = io.WriteString(in, text[in.Offset():])
	testkit.OK(b.t, err)
	_, _, err = in.Finish()
	testkit.OK(b.t, err)
}

// files takes pairs of path and text, stores the texts in the folder, and returns their versions.
func (b *testFolder) files(pairs []string) (all []File) {
	b.t.Helper()
	for i := 0; i < len(pairs); i += 2 {
		if pairs[i+1] != "" {
			b.receive(pairs[i+1])
		}
		all = append(all, b.version(pairs[i], pairs[i+1]))
	}
	return all
}

// put installs files, given as pairs of path and text.
func (b *testFolder) put(pairs ...string) {
	b.t.Helper()
	all := b.files(pairs)
	testkit.OK(b.t, b.Keep(b.rev))
	if missing, err := b.Put(all); err != nil || len(missing) > 0 {
		b.t.Fatalf("Put = %v, %v; want nothing left", missing, err)
	}
}

// writeDirectly writes a file to the folder, as another program would.
func (b *testFolder) writeDirectly(path, text string) {
	b.t.Helper()
	name := filepath.Join(b.dir, path)
	testkit.OK(b.t, errors.Join(os.MkdirAll(filepath.Dir(name), 0o755), os.WriteFile(name, []byte(text), 0o600)))
}

// want checks the folder's visible files against pairs of path and text.
func (b *testFolder) want(pairs ...string) {
	b.t.Helper()
	got := map[string]string{}
	err := filepath.WalkDir(b.dir, func(name string, d fs.DirEntry, err error) error {
		if d.Name() == own {
			return fs.SkipDir
		}
		if d.IsDir() {
			return err
		}
		text, err := os.ReadFile(name)
		rel, _ := filepath.Rel(b.dir, name)
		got[filepath.ToSlash(rel)] = string(text)
		return err
	})
	testkit.OK(b.t, err)
	for i := 0; i < len(pairs); i += 2 {
		if got[pairs[i]] != pairs[i+1] {
			b.t.Errorf("%s has %q, want %q", pairs[i], got[pairs[i]], pairs[i+1])
		}
		delete(got, pairs[i])
	}
	if len(got) > 0 {
		b.t.Errorf("the folder also has %v, want no other files", got)
	}
}

// aside returns the texts of the files that were set aside, by path.
func (b *testFolder) aside() map[string]string {
	b.t.Helper()
	kept := map[string]string{}
	all, err := b.Aside()
	testkit.OK(b.t, err)
	for _, a := range all {
		text, err := os.ReadFile(filepath.Join(b.dir, a.Kept))
		testkit.OK(b.t, err)
		kept[a.Path] = string(text)
	}
	return kept
}

func TestFilesAreListedInOrderAcrossIndexPages(t *testing.T) {
	b := open(t, t.TempDir())
	var records []record
	var want []File
	for i := range 2*pageSize + 1 {
		want = append(want, b.version(fmt.Sprintf("%04d", i), ""))
		records = append(records, record{File: want[i]})
	}
	testkit.OK(t, b.idx.end(nil, records))
	for _, c := range []struct {
		after string
		n     int
		want  []File
	}{
		{"", 3 * pageSize, want},
		{"0000", 3 * pageSize, want[1:]},
		{"0000a", pageSize + 1, want[1 : pageSize+2]},
		{"z", 1, nil},
	} {
		if got, err := b.Files(c.after, c.n); err != nil || !slices.Equal(got, c.want) {
			t.Errorf("Files(%q, %d) returned %d files and %v, want %d in order", c.after, c.n, len(got), err, len(c.want))
		}
	}
}

func TestPutInstallsReplacesAndDeletesFiles(t *testing.T) {
	b := open(t, t.TempDir())
	b.put("a/b.csv", "one", "c.csv", "two", "same.csv", "one")
	b.want("a/b.csv", "one", "c.csv", "two", "same.csv", "one")
	info, err := os.Stat(filepath.Join(b.dir, "c.csv"))
	if err != nil || !info.ModTime().Equal(when) {
		t.Errorf("the file's time is %v, %v; want the version's time %v", info.ModTime(), err, when)
	}
	b.put("a/b.csv", "", "c.csv", "three")
	b.want("c.csv", "three", "same.csv", "one")
	if _, err := os.Stat(filepath.Join(b.dir, "a")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Stat of the emptied directory = %v, want fs.ErrNotExist", err)
	}
	b.put("d/moved.csv", "two") // The content comes from past.
	b.want("c.csv", "three", "same.csv", "one", "d/moved.csv", "two")
	missing, err := b.Put([]File{b.version("e.csv", "nobody has it")})
	if err != nil || len(missing) != 1 {
		t.Errorf("Put without the content = %v, %v; want the file left, and no error", missing, err)
	}
}

func TestPutSetsAsideFilesOfOtherPrograms(t *testing.T) {
	b := open(t, t.TempDir())
	b.put("a.csv", "one", "gone.csv", "two")
	b.writeDirectly("a.csv", "mine")
	b.writeDirectly("new.csv", "mine too")
	b.writeDirectly("gone.csv", "and this")
	b.writeDirectly("folder.csv/in.csv", "in it")
	b.writeDirectly("file", "in the way")
	b.put("a.csv", "three", "new.csv", "four", "gone.csv", "", "folder.csv", "five", "file/x.csv", "six")
	b.want("a.csv", "three", "new.csv", "four", "folder.csv", "five", "file/x.csv", "six")
	kept := b.aside()
	for path, text := range map[string]string{
		"a.csv": "mine", "new.csv": "mine too", "gone.csv": "and this", "folder.csv/in.csv": "in it", "file": "in the way",
	} {
		if kept[path] != text {
			t.Errorf("%s was set aside as %q, want %q", path, kept[path], text)
		}
	}
}

func TestPutDoesNotCopyContentFromLocallyModifiedFile(t *testing.T) {
	b := open(t, t.TempDir())
	b.put("a.csv", "one")
	b.writeDirectly("a.csv", "eno")
	missing, err := b.Put([]File{b.version("copy.csv", "one")})
	if err != nil || len(missing) != 1 {
		t.Errorf("Put of the overwritten content = %v, %v; want the file left, and no error", missing, err)
	}
	b.want("a.csv", "eno")
}

func TestOpenRefusesForeignOrUnmountedFolderUnlessConfirmed(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	disk := Disk{1}
	other := filepath.Join(t.TempDir(), "other")
	open(t, other).Close()
	for _, tt := range []struct {
		name string
		make func(b *testFolder)
		cfg  Config
		want error
	}{
		{"new", nil, Config{Library: 7}, nil},
		{"not mounted", nil, Config{Library: 7, Disk: disk}, ErrNotMounted},
		{"files of others", func(b *testFolder) { b.writeDirectly("a", "a") }, Config{Library: 7}, ErrNotEmpty},
		{"confirmed", func(b *testFolder) { b.writeDirectly("a", "a") }, Config{Library: 7, Adopt: true}, nil},
		{"confirmed though empty", nil, Config{Library: 7, Disk: disk, Adopt: true}, nil},
	} {
		t.Run(tt.name, func(t *testing.T) {
			b := &testFolder{t: t, dir: t.TempDir()}
			if tt.make != nil {
				tt.make(b)
			}
			tt.cfg.Dir = b.dir
			f, err := Open(tt.cfg)
			if !errors.Is(err, tt.want) {
				t.Fatalf("Open = %v, want %v", err, tt.want)
			}
			if err != nil {
				if _, err := os.Stat(filepath.Join(b.dir, marker)); !errors.Is(err, fs.ErrNotExist) {
					t.Errorf("Stat of the marker in a refused folder = %v, want fs.ErrNotExist", err)
				}
				return
			}
			if _, err := Open(tt.cfg); !tt.cfg.Adopt && !errors.Is(err, ErrInUse) {
				t.Errorf("Open by a second agent = %v, want ErrInUse", err)
			}
			was := f.Disk()
			testkit.OK(t, f.Close())
			tt.cfg.Disk, tt.cfg.Adopt = was, false
			if f, err = Open(tt.cfg); err != nil || f.Disk() != was {
				t.Fatalf("Open after Close = %v, want no error and the disk ID %v", err, was)
			}
			f.Close()
			tt.cfg.Library = 8
			if _, err := Open(tt.cfg); !errors.Is(err, ErrOther) {
				t.Errorf("Open for another library = %v, want ErrOther", err)
			}
		})
	}
}

func TestReceiveResumesAndVerifiesPartialTransfer(t *testing.T) {
	b := open(t, t.TempDir())
	const text = "first half, second half"
	in, err := b.Receive(t.Context(), idOf(text), int64(len(text)))
	testkit.OK(t, err)
	if _, err := io.WriteString(in, text[:12]); err != nil {
		t.Fatal(err)
	}
	testkit.OK(t, in.Close())
	if in, err = b.Receive(t.Context(), idOf(text), int64(len(text))); err != nil || in.Offset() != 12 {
		t.Fatalf("Receive resumes at %d, %v; want 12", in.Offset(), err)
	}
	_, err = io.WriteString(in, "something else")
	testkit.OK(t, err)
	if _, _, err := in.Finish(); !errors.Is(err, ErrDamaged) || b.Has(idOf(text)) {
		t.Errorf("Finish with wrong bytes = %v, want ErrDamaged and no stored content", err)
	}
	b.receive(text)
	if !b.Has(idOf(text)) {
		t.Error("Has = false after a complete transfer, want true")
	}
	if n, err := b.Sweep(func(map[content.ID]bool) {}); err != nil || n != 1 || b.Has(idOf(text)) {
		t.Errorf("Sweep = %d, %v; want the one unneeded file removed", n, err)
	}
}

// crash is the panic value that simulates a crash.
type crash struct{}

// The test simulates crashes at random steps of random publications while other programs write too. Every version must eventually be
// installed, readers must see only complete files, and nothing that the other programs wrote may be lost.
func TestCrashesDuringPutLoseNothing(t *testing.T) {
	for seed := range testtier.Size[uint64](4, 20) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			crashes(t, rand.New(rand.NewPCG(seed, 1)), seed%4 == 3)
		})
	}
}

func crashes(t *testing.T, rng *rand.Rand, steps bool) {
	dir, paths := t.TempDir(), []string{"a", "b", "d/c", "d/e"}
	texts := map[string]bool{}    // texts that a reader may see
	others := map[string]bool{}   // texts of other programs, which must be preserved
	target := map[string]string{} // the cluster's files
	left := 0
	step := func() {
		if left--; left == 0 {
			panic(crash{})
		}
		for _, p := range paths {
			if text, err := os.ReadFile(filepath.Join(dir, p)); err == nil && !texts[string(text)] {
				t.Fatalf("a reader of %s sees %q, want a whole version", p, text)
			}
		}
	}
	b := &testFolder{t: t, dir: dir}
	reopen := func() {
		t.Helper()
		f, err := Open(Config{Dir: dir, Library: 7, Name: "documents", Log: zerolog.Nop(), step: step, steps: steps})
		testkit.OK(t, err)
		b.Folder = f
	}
	survive := func(do func()) {
		defer func() {
			if p := recover(); p != nil {
				if _, ok := p.(crash); !ok {
					panic(p)
				}
				b.idx.Close()
				b.root.Close()
				reopen()
			}
		}()
		do()
	}
	reopen()
	for i := range 30 {
		var files []File
		left = 0
		for _, p := range paths {
			switch rng.IntN(4) {
			case 0:
				target[p] = fmt.Sprintf("text %d", rng.IntN(6))
			case 1:
				target[p] = ""
			case 2:
				if rng.IntN(4) == 0 && !strings.Contains(p, "/") {
					text := fmt.Sprintf("others %d %s", i, p)
					if was, err := os.ReadFile(filepath.Join(dir, p)); err == nil {
						delete(others, string(was)) // The other program overwrites its own text.
					}
					texts[text], others[text] = true, true
					b.writeDirectly(p, text)
				}
			}
			texts[target[p]] = true
		}
		for p, text := range target {
			if text != "" {
				b.receive(text)
			}
			files = append(files, b.version(p, text))
		}
		left = rng.IntN(60)              // 0 means no crash
		survive(func() { b.Put(files) }) //nolint:errcheck // it crashes
	}
	left = 0
	var pairs []string
	for p, text := range target {
		pairs = append(pairs, p, text)
	}
	for range paths { // Content that another program changed has to be fetched again.
		files := b.files(pairs)
		if missing, err := b.Put(files); err != nil {
			t.Fatal(err)
		} else if len(missing) == 0 {
			break
		}
	}
	for _, p := range paths {
		text, _ := os.ReadFile(filepath.Join(dir, p))
		if string(text) != target[p] {
			t.Errorf("in the end %s has %q, want %q", p, text, target[p])
		}
	}
	var all bytes.Buffer
	if err := filepath.WalkDir(dir, func(name string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() {
			text, _ := os.ReadFile(name)
			fmt.Fprintf(&all, "%s\n", text)
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
	for text := range others {
		if !strings.Contains(all.String(), text+"\n") {
			t.Errorf("another program's text %q is lost, want it preserved", text)
		}
	}
	b.Close()
}
