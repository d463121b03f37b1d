package folder

import (
	"errors"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// The test checks that after the damage no call hangs or trusts the index, and that the next Open starts a new index. A truncated file
// causes the same memory fault as a disk error.
func TestCallsFailAfterIndexIsDamagedUntilFolderIsReopened(t *testing.T) {
	for name, damage := range map[string]func(b *testFolder, file string, older []byte) error{
		"truncated":   func(_ *testFolder, file string, _ []byte) error { return os.Truncate(file, 0) },
		"overwritten": func(_ *testFolder, file string, older []byte) error { return os.WriteFile(file, older, 0o600) },
		"unreadable record": func(b *testFolder, _ string, _ []byte) error {
			err := b.idx.update(func(tx *bbolt.Tx) error { return tx.Bucket(bucketFiles).Put([]byte("a"), make([]byte, 8)) })
			_, lookupErr := b.idx.lookup([]string{"a"})
			return errors.Join(err, ignore(lookupErr, errIndexDamaged))
		},
		"truncated during an update": func(b *testFolder, file string, _ []byte) error {
			if b.idx.update(func(tx *bbolt.Tx) error { return errors.Join(os.Truncate(file, 0), drop(tx, "a")) }) == nil {
				return errors.New("the update succeeded")
			}
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			b := open(t, t.TempDir())
			file := filepath.Join(b.dir, indexDB)
			b.put("a", "one")
			older, err := os.ReadFile(file)
			b.put("a", "two")
			testkit.OK(t, errors.Join(err, damage(b, file, older)))
			var users sync.WaitGroup
			for range 4 {
				users.Go(func() {
					if files, err := b.Files("", 10); err == nil {
						t.Errorf("Files = %v, want an error", files)
					}
				})
				users.Go(func() {
					if b.SetComplete(2) == nil {
						t.Error("SetComplete succeeded, want an error")
					}
				})
			}
			users.Wait()
			if b.Check() == nil {
				t.Error("Check succeeded, want an error")
			}
			testkit.OK(t, b.Close())
			again := open(t, b.dir)
			if !again.Unknown() {
				t.Error("Unknown = false after reopening, want true")
			}
			again.want("a", "two")
		})
	}
}
