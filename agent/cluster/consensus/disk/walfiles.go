package disk

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"sync/atomic"

	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/types"
	"go.etcd.io/bbolt"

	"github.com/ushercluster/usher/agent/base/durable"
)

// walFiles is raft-wal's file system with two changes. It avoids raft-wal's own directory sync, which fails on Windows
// (hashicorp/raft-wal#42), and it syncs no more metadata than necessary; see syncData.
type walFiles struct{ *walfs.FS }

// Create implements types.VFS.
func (w walFiles) Create(dir, name string, size uint64) (types.WritableFile, error) {
	f, err := w.FS.Create(dir, name, size)
	if err != nil {
		return nil, err
	}
	made, ok := f.(*walfs.File)
	if !ok {
		return nil, errors.Join(errors.New("raft-wal created a file of an unexpected type"), f.Close())
	}
	return &segmentFile{File: &made.File, dir: dir}, nil
}

// OpenWriter implements types.VFS.
func (walFiles) OpenWriter(dir, name string) (types.WritableFile, error) {
	f, err := os.OpenFile(filepath.Join(dir, name), os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	return &segmentFile{File: f, dir: dir}, nil
}

// Delete implements types.VFS.
func (walFiles) Delete(dir, name string) error {
	if err := durable.Remove(filepath.Join(dir, name)); err != nil {
		return err
	}
	return durable.SyncDir(dir)
}

// segmentFile is a log segment whose first Sync also flushes its metadata and directory. Nothing in it is acknowledged before then.
type segmentFile struct {
	*os.File
	dir   string
	named atomic.Bool
}

// Sync implements types.WritableFile.
func (s *segmentFile) Sync() error {
	if s.named.Load() {
		return syncData(s.File)
	}
	if err := s.File.Sync(); err != nil {
		return err
	}
	if err := durable.SyncDir(s.dir); err != nil {
		return err
	}
	s.named.Store(true)
	return nil
}

// makeMeta creates wal-meta.db if it is missing. If raft-wal created it, it would sync the directory, which fails on Windows.
func makeMeta(dir string) error {
	path := filepath.Join(dir, metadb.FileName)
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return makeBolt(path, metadb.MetaBucket, metadb.StableBucket)
}

// makeBolt atomically creates a bbolt file with empty buckets. A crash must not leave an empty file, because our validation treats
// that as corruption, whereas bbolt treats it as a new database.
func makeBolt(path string, buckets ...string) error {
	fresh := path + ".new"
	if err := os.RemoveAll(fresh); err != nil {
		return err
	}
	db, err := bbolt.Open(fresh, 0o600, boltOptions())
	if err != nil {
		return err
	}
	err = db.Update(func(tx *bbolt.Tx) error {
		for _, name := range buckets {
			if _, err := tx.CreateBucket([]byte(name)); err != nil {
				return err
			}
		}
		return nil
	})
	if err := errors.Join(err, db.Close()); err != nil {
		return err
	}
	return durable.Rename(fresh, path)
}
