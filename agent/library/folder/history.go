package folder

import (
	"encoding/binary"
	"errors"

	"go.etcd.io/bbolt"
)

// History is the series of revisions that began when a cluster was created, or last restored or recovered. Two histories use the same
// revisions for different changes, so an index belongs to exactly one.
type History struct {
	ID       uint64
	Until    uint64 // see fsm.Library
	Restored uint64
	Reached  uint64 // a revision that the cluster has committed since the folder was opened
}

// Follow makes the index belong to h. If it belonged to another history, its revisions from h.Restored on mean nothing in h. They are
// moved into the gap that the restore has left, where they count as versions that the restore has lost. If there is no gap, the files
// are disowned. saw is the result of Newest from before h.Reached was committed.
func (f *Folder) Follow(h History, saw uint64) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	was := f.idx.revision(history)
	switch {
	case was == h.ID:
		return nil
	// An older release has not recorded the history, so it is known to be another only if the index is ahead of a restored cluster.
	case was == 0 && (h.Restored == 0 || saw <= h.Reached):
		return f.idx.setRevision(history, h.ID)
	}
	last := max(h.Restored, 1) - 1
	var moved []record
	err := f.idx.each("", func(r record) bool {
		if r.Revision > last {
			r.Revision = last
			moved = append(moved, r)
		}
		return true
	})
	if err != nil {
		return err
	}
	return f.idx.update(func(t *bbolt.Tx) error {
		for _, r := range moved {
			if err := put(t, r); err != nil {
				return err
			}
		}
		b := t.Bucket(bucketRevisions)
		set := func(key []byte, n uint64) error { return b.Put(key, binary.BigEndian.AppendUint64(nil, n)) }
		return errors.Join(set(history, h.ID), set(newest, h.Reached), set(complete, min(number(b.Get(complete)), h.Until)))
	})
}
