package folder

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/library/content"
)

// blockText returns a text with one whole block for each letter, and a short last one.
func blockText(letters string) (text string) {
	for _, letter := range letters {
		text += strings.Repeat(string(letter), content.BlockSize)
	}
	return text + "end"
}

// assemble receives a version with the blocks of base, and takes the rest from source.
func (b *testFolder) assemble(file File, list content.Blocks, base content.ID, source string) error {
	in, err := b.Receive(b.t.Context(), file.Content, file.Size)
	if in == nil {
		return err
	}
	defer in.Close()
	fetch := func(end int64) error {
		b.cfg.step()
		_, err := io.WriteString(in, source[in.Offset():end])
		return err
	}
	if err := errors.Join(in.Reuse(b.t.Context(), base, list, fetch, func(int) {}), fetch(file.Size)); err != nil {
		return err
	}
	_, _, err = in.Finish()
	return err
}

func blocksOf(text string) content.Blocks {
	h := content.New()
	io.WriteString(h, text)
	h.ID()
	return h.Blocks()
}

// The test stops the folder at each step of a block transfer and of the installation. A power failure also damages the partial file and
// the list of hashes, which are not synced. The default tier combines each step with one state of the previous version, in turn.
func TestBlockTransferSurvivesKillsAndPowerFailures(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	old, next, damaged := blockText("ab"), blockText("ax"), blockText("?b")
	base, list := idOf(old), blocksOf(next)
	file := File{Path: "file", Revision: 2, Content: list.ID(), Size: int64(len(next)), Changed: when}
	for step, stopped := 1, true; stopped; step++ {
		for i := range testtier.Size(1, 6) {
			previous, powerCut := []string{old, damaged, ""}[(step+i)%3], (step+i)%2 == 1
			dir, left := t.TempDir(), 0
			b := openWith(t, Config{Dir: dir, step: func() {
				if left--; left == 0 {
					panic(crash{})
				}
			}})
			b.put("file", old)
			if previous == "" {
				testkit.OK(t, os.Remove(filepath.Join(dir, "file")))
			} else if previous != old {
				b.writeDirectly("file", previous)
			}
			install := func() error {
				if err := b.assemble(file, list, base, next); err != nil {
					return err
				}
				testkit.OK(t, b.Keep(file.Revision, file.Content))
				_, err := b.Put([]File{file})
				return err
			}
			func() {
				defer func() {
					p := recover()
					if _, stopped = p.(crash); p != nil && !stopped {
						panic(p)
					}
				}()
				left = step
				testkit.OK(t, install())
			}()
			testkit.OK(t, errors.Join(b.idx.Close(), b.root.Close()))
			for _, name := range []string{incoming + "/" + file.Content.String() + partial, blocks + "/" + file.Content.String()} {
				name = filepath.Join(dir, name)
				if info, err := os.Stat(name); err == nil && powerCut { // The size reached the disk, but half the data did not.
					testkit.OK(t, errors.Join(os.Truncate(name, info.Size()/2), os.Truncate(name, info.Size())))
				}
			}
			b = open(t, dir)
			if is, _ := os.ReadFile(filepath.Join(dir, "file")); string(is) != previous && string(is) != next {
				t.Fatalf("after a stop at step %d, a reader sees %d bytes that are neither version, want a whole one", step, len(is))
			}
			err := install()
			if powerCut && errors.Is(err, ErrDamaged) {
				err = install()
			}
			if is, _ := os.ReadFile(filepath.Join(dir, "file")); err != nil || string(is) != next {
				t.Fatalf("after a stop at step %d, the transfer = %v with %d bytes installed, want the new version", step, err, len(is))
			}
			testkit.OK(t, errors.Join(b.Close(), os.RemoveAll(dir)))
		}
	}
}

func TestAssembledFileIsVerifiedAgainstItsContentID(t *testing.T) {
	b, old, next := open(t, t.TempDir()), blockText("ab"), blockText("ax")
	b.put("file", old)
	file := b.version("file", next)
	for name, tt := range map[string]struct {
		list   content.Blocks
		source string
	}{"wrong bytes": {blocksOf(next), blockText("a?")}, "wrong hashes": {blocksOf(old), next}} {
		if err := b.assemble(file, tt.list, idOf(old), tt.source); !errors.Is(err, ErrDamaged) || b.Has(file.Content) {
			t.Errorf("assembling with %s = %v, want ErrDamaged and no file", name, err)
		}
	}
}

func TestBlockHashesAreSweptWithTheirVersion(t *testing.T) {
	b, old, next := open(t, t.TempDir()), blockText("a"), blockText("b")
	b.put("file", old, "small", "text")
	b.put("file", next)
	_, err := b.Sweep(func(unneeded map[content.ID]bool) { delete(unneeded, idOf(next)) })
	testkit.OK(t, err)
	if left, err := fs.ReadDir(b.root.FS(), blocks); len(left) != 1 || b.BlocksOf(idOf(next)).Len() != 2 {
		t.Errorf("after Sweep, the lists of hashes are %v, %v; want only that of the current version", left, err)
	}
}

func TestCopyOfChangedFileIsNamedByItsOwnBytes(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	old := blockText("ab")
	lastByte := old[:2*content.BlockSize-1] + "x" + old[2*content.BlockSize:]
	for name, tt := range map[string]struct {
		stored string // the second copy of the agreed version
		sealed bool
		next   string
	}{
		"the last byte of a block has changed":         {old, true, lastByte},
		"the file has shrunk":                          {old, true, blockText("a")},
		"the file has grown":                           {old, true, blockText("abc")},
		"the second copy is damaged":                   {blockText("?"), true, lastByte},
		"a program has written to the second copy too": {lastByte, false, lastByte},
	} {
		b := open(t, t.TempDir())
		b.put("file", old)
		second := past + "/" + idOf(old).String()
		if b.writeDirectly(second, tt.stored); tt.sealed {
			b.seal(second)
		}
		b.writeDirectly("file", tt.next)
		file, err := b.Take(t.Context(), "file", func(content.ID) {})
		testkit.OK(t, err)
		copied, _ := os.ReadFile(filepath.Join(b.dir, incoming, idOf(tt.next).String()))
		if string(copied) != tt.next || file.Size != int64(len(tt.next)) || b.BlocksOf(file.Content) == nil {
			t.Errorf("%s: Take = %+v with a copy of %d bytes, want the file's own ID, bytes and block hashes", name, file, len(copied))
		}
	}
}
