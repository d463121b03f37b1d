package disk

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/rs/zerolog"
	"go.etcd.io/bbolt"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// TestCorruptBoltFileIsRejectedOrHarmless corrupts both bbolt files in many ways. Each corruption must either hit unused space and
// have no effect, or cause a *DamageError that names the file. A panic in one of bbolt's goroutines would crash the test.
func TestCorruptBoltFileIsRejectedOrHarmless(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	whole := written(t)
	random := rand.New(rand.NewPCG(1, 2))
	noise := func(n int) []byte {
		b := make([]byte, n)
		for i := range b {
			b[i] = byte(random.Uint32())
		}
		return b
	}
	for _, name := range []string{stableFile, filepath.Join(walDirName, metadb.FileName)} {
		good, err := os.ReadFile(filepath.Join(whole, name))
		testkit.OK(t, err)
		try := func(what string, b []byte) bool {
			t.Helper()
			dir := filepath.Join(t.TempDir(), "raft")
			testkit.OK(t, os.CopyFS(dir, os.DirFS(whole)))
			testkit.OK(t, os.WriteFile(filepath.Join(dir, name), b, 0o600))
			return opensTheSame(t, dir, name+": "+what)
		}
		refused := 0
		for off := 0; off < len(good); off += 2048 {
			for what, bad := range map[string][]byte{
				"zeros": make([]byte, 64), "ones": bytes.Repeat([]byte{0xff}, 64), "noise": noise(64),
			} {
				b := bytes.Clone(good)
				copy(b[off:], bad)
				if !try(fmt.Sprintf("64 bytes of %s at %d", what, off), b) {
					refused++
				}
			}
		}
		if refused < 9 { // the two meta pages and at least one leaf page must be checked
			t.Errorf("%s: %d corrupt files were rejected, want at least 9", name, refused)
		}
		for _, n := range []int{0, 1, 15, 79, 80, 4096, 4200, 8191, 8192, 12288, 16383} {
			if try(fmt.Sprintf("cut to %d bytes", n), good[:n]) {
				t.Errorf("%s truncated to %d of %d bytes was opened, want a DamageError", name, n, len(good))
			}
		}
		for range 120 { // flip single bits in bytes that hold data
			b := bytes.Clone(good)
			i := random.IntN(len(b))
			for b[i] == 0 {
				i = random.IntN(len(b))
			}
			b[i] ^= 1 << random.IntN(8)
			if _, err := parseBolt(b); err == nil && random.IntN(4) == 0 {
				try(fmt.Sprintf("a bit at %d", i), b)
			}
		}
	}
}

// opensTheSame checks that the stores open with unchanged contents. It returns false if they fail with a *DamageError.
func opensTheSame(t *testing.T, dir, what string) bool {
	t.Helper()
	s, err := open(dir, zerolog.Nop(), smallSegment)
	if err != nil {
		if d, ok := errors.AsType[*DamageError](err); !ok || !strings.HasPrefix(d.Path, dir) {
			t.Fatalf("%s: open = %v, want a *DamageError", what, err)
		}
		return false
	}
	defer s.Close()
	boot, err := s.LastBoot()
	term, terr := s.Stable.GetUint64(keyTerm)
	vote, verr := s.Stable.Get(keyVoteCand)
	last, lerr := s.Logs.LastIndex()
	if err := errors.Join(err, terr, verr, lerr); err != nil {
		t.Fatalf("%s: read the opened stores: %v, want no error", what, err)
	}
	got := fmt.Sprint(boot.Number, string(boot.Nonce), term, string(vote), last)
	if want := fmt.Sprint(7, "nonce", 3, "bbbb", lastEntry); got != want {
		t.Fatalf("%s: opened with %s, want %s", what, got, want)
	}
	testkit.OK(t, s.SetBoot(Boot{Number: 8, Nonce: []byte("next")}))
	testkit.OK(t, s.Logs.StoreLogs(entries(last+1, 1, 3)))
	return true
}

func TestDirectoryInPlaceOfDatabaseIsRejected(t *testing.T) {
	for _, name := range []string{stableFile, filepath.Join(walDirName, metadb.FileName)} {
		dir := written(t)
		path := filepath.Join(dir, name)
		testkit.OK(t, os.Remove(path))
		testkit.OK(t, os.Mkdir(path, 0o700))
		if opensTheSame(t, dir, name+" is a directory") {
			t.Errorf("%s is a directory and was opened, want a DamageError", name)
		}
	}
}

// TestPanicWhileOpeningBecomesDamageError tests the fallback for corruption that the validation misses.
func TestPanicWhileOpeningBecomesDamageError(t *testing.T) {
	err := panicsAsErrors("file", func() error { panic("assertion failed") })
	if d, ok := errors.AsType[*DamageError](err); !ok || d.Path != "file" {
		t.Fatalf("panicsAsErrors after a panic = %v, want a DamageError for the file", err)
	}
	if err := panicsAsErrors("file", func() error { return fs.ErrExist }); !errors.Is(err, fs.ErrExist) {
		t.Fatalf("panicsAsErrors = %v, want the function's own error", err)
	}
}

func TestCorruptValueInStableStoreFailsItsChecksum(t *testing.T) {
	dir := written(t)
	s := reopened(t, dir)
	db := s.Stable.(stableDB).db
	b, err := db.Get(keyTerm)
	testkit.OK(t, err)
	b[7]++
	testkit.OK(t, db.Set(keyTerm, b))
	if _, err := s.Stable.GetUint64(keyTerm); err == nil {
		t.Error("GetUint64 of a corrupt term succeeded, want an error")
	}
	testkit.OK(t, s.Close())
	if opensTheSame(t, dir, "a changed term") {
		t.Error("the stores opened with a corrupt term, want a DamageError")
	}
}

// FuzzParseBolt checks that bbolt can open every file that passes validation. It modifies a valid file in two places, and
// optionally fixes the checksums of the meta pages.
func FuzzParseBolt(f *testing.F) {
	dir := written(f)
	var whole [][]byte
	for _, name := range []string{stableFile, filepath.Join(walDirName, metadb.FileName)} {
		b, err := os.ReadFile(filepath.Join(dir, name))
		testkit.OK(f, err)
		whole = append(whole, b)
	}
	f.Add(false, true, uint16(0), []byte{}, uint16(0), []byte{})
	for page := range uint16(8) {
		f.Add(true, false, page*4096+8, []byte{2, 0, 0xff, 0xff}, page*4096, []byte{1})
		f.Add(false, true, page*4096+16, []byte{1, 0, 0, 0}, page*4096+32, []byte{1})
	}
	f.Fuzz(func(t *testing.T, stable, sums bool, off uint16, bad []byte, off2 uint16, bad2 []byte) {
		b := bytes.Clone(whole[1])
		if stable {
			b = bytes.Clone(whole[0])
		}
		copy(b[int(off)%len(b):], bad)
		copy(b[int(off2)%len(b):], bad2)
		for page := 0; sums && page < 2; page++ {
			meta := b[page*os.Getpagesize()+boltHeader:][:boltMeta]
			h := fnv.New64a()
			h.Write(meta[:56])
			binary.NativeEndian.PutUint64(meta[56:], h.Sum64())
		}
		found, err := parseBolt(b)
		if err != nil {
			return
		}
		path := filepath.Join(t.TempDir(), "db")
		testkit.OK(t, os.WriteFile(path, b, 0o600))
		for _, noSync := range []bool{false, true} {
			db, err := bbolt.Open(path, 0o600, &bbolt.Options{NoFreelistSync: noSync, NoSync: true})
			if err != nil {
				t.Fatalf("bbolt.Open of a file that parseBolt accepts = %v, want success", err)
			}
			got := buckets{}
			err = db.View(func(tx *bbolt.Tx) error {
				return tx.ForEach(func(name []byte, b *bbolt.Bucket) error {
					keys := map[string][]byte{}
					got[string(name)] = keys
					return b.ForEach(func(k, v []byte) error {
						keys[string(k)] = bytes.Clone(v)
						return nil
					})
				})
			})
			testkit.OK(t, err)
			if diff := cmp.Diff(maps.Clone(found), got); diff != "" && !noSync {
				t.Fatalf("contents (-parseBolt +bbolt):\n%s", diff)
			}
			testkit.OK(t, db.Update(func(tx *bbolt.Tx) error {
				b, err := tx.CreateBucketIfNotExists([]byte("new"))
				if err != nil {
					return err
				}
				return b.Put([]byte("k"), make([]byte, 5000))
			}))
			testkit.OK(t, db.Close())
		}
	})
}

// TestParseBoltReadsLargeTreeAndChecksKeyOrder parses a tree with branch pages and multi-page values, and checks that keys out of
// order are rejected.
func TestParseBoltReadsLargeTreeAndChecksKeyOrder(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	path := filepath.Join(t.TempDir(), "db")
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{NoSync: true})
	testkit.OK(t, err)
	want := buckets{"b": {}}
	testkit.OK(t, db.Update(func(tx *bbolt.Tx) error {
		b, err := tx.CreateBucket([]byte("b"))
		if err != nil {
			return err
		}
		for i := range 2000 {
			k, v := fmt.Sprintf("key-%05d", i), bytes.Repeat([]byte{byte(i)}, 20)
			if i%500 == 0 {
				v = bytes.Repeat(v, 500)
			}
			want["b"][k] = v
			if err := b.Put([]byte(k), v); err != nil {
				return err
			}
		}
		return nil
	}))
	testkit.OK(t, db.Close())
	file, err := os.ReadFile(path)
	testkit.OK(t, err)
	got, err := parseBolt(file)
	testkit.OK(t, err)
	if diff := cmp.Diff(want, got); diff != "" {
		t.Fatalf("parseBolt (-want +got):\n%s", diff)
	}
	for n := 0; ; n++ { // a key may occur in both a leaf and a branch
		at := bytes.Index(file, []byte("key-00"))
		if at < 0 {
			if n < 1000 {
				t.Fatalf("only %d keys were found in the file, want at least 1000", n)
			}
			break
		}
		file[at] = 'K' // change this occurrence, so that the next search finds another one
		if n%8 != 0 {
			continue
		}
		b := bytes.Clone(file)
		b[at] = 'l'
		b = bytes.ReplaceAll(b, []byte("Key-"), []byte("key-"))
		if _, err := parseBolt(b); err == nil {
			t.Fatalf("parseBolt accepted a key out of order at offset %d, want an error", at)
		}
	}
}
