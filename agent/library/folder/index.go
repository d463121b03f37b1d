package folder

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"time"

	"go.etcd.io/bbolt"

	"github.com/ushercluster/usher/agent/library/content"
)

// index is the database of the files in the folder. Every update is durable when it returns. It has these buckets:
//
//	files      PATH -> record
//	contents   CONTENT PATH -> empty; used to find a file by its content
//	swaps      N -> exchange
//	proposed   PATH 0 CONTENT -> record of a local change that is being published; a deletion has no CONTENT
//	revisions  NAME -> number
type index struct {
	indexFile
	saw atomic.Uint64 // revision that the next update stores under the key newest
}

var (
	bucketFiles     = []byte("files")
	bucketContents  = []byte("contents")
	bucketSwaps     = []byte("swaps")
	bucketProposed  = []byte("proposed")
	bucketRevisions = []byte("revisions")
)

// Keys in the revisions bucket.
var (
	newest   = []byte("newest")   // revision of the newest state that this replica has acted on
	complete = []byte("complete") // all versions up to this revision are installed
	shared   = []byte("shared")   // 1 if users may write to the folder
	unknown  = []byte("unknown")  // isLost or isGiven if the folder may contain files without a record
	history  = []byte("history")  // History.ID of the revisions in the index; older releases have not stored it
)

// record describes a file at the time when it was installed or discovered.
type record struct {
	File
	// The file's metadata at that time: see Stat. Older releases stored only Seen, so their files are hashed once.
	Seen    time.Time `json:"seen"`
	Inode   uint64    `json:"inode,omitempty"`
	Touched int64     `json:"touched,omitempty"`

	Merged *merge `json:"merged,omitempty"` // replaces the metadata if the version includes a write-ahead log
}

// exchange is the journal entry for replacing one file with another.
type exchange struct {
	Want   File   `json:"want"`
	Had    record `json:"had"`
	Change int    `json:"change,omitempty"` // see File.Change
}

// Reasons that the folder may contain files without a record, as stored under the key unknown.
const (
	isLost  = 1 // the index was lost, so files that the cluster does not list may have been deleted from it long ago
	isGiven = 2 // an operator is adding the folder's files, so files that the cluster does not list are new
)

// indexTrust says how far an existing index can be trusted.
type indexTrust int

const (
	indexValid indexTrust = iota // the index describes this folder
	indexLost                    // the index does not apply, and the folder contains files
	indexGiven                   // the index does not apply, and an operator is adding the folder's files to the library
	indexEmpty                   // the index does not apply, and the folder is empty
)

// openIndex opens the index and clears it if it does not describe this folder. A damaged index is renamed and replaced with an
// empty one, which causes the files to be indexed again.
func openIndex(root *os.Root, know indexTrust) (*index, error) {
	if _, err := root.Lstat(indexDB); errors.Is(err, os.ErrNotExist) && know == indexValid { // The marker is there, but not the index.
		know = indexLost
	}
	x, err := readIndex(root, know)
	if err == nil || errors.Is(err, ErrInUse) {
		return x, err
	}
	if e := root.Rename(indexDB, indexDB+damaged); e != nil {
		return nil, errors.Join(err, e)
	}
	return readIndex(root, max(know, indexLost))
}

// damaged is the suffix given to an unreadable index file.
const damaged = ".damaged"

func readIndex(root *os.Root, know indexTrust) (*index, error) {
	x := new(index)
	if err := x.open(root); err != nil {
		return nil, err
	}
	err := x.update(func(t *bbolt.Tx) error {
		for _, name := range [][]byte{bucketFiles, bucketContents, bucketSwaps, bucketProposed, bucketRevisions} {
			if know != indexValid && t.Bucket(name) != nil {
				if err := t.DeleteBucket(name); err != nil {
					return err
				}
			}
			if _, err := t.CreateBucketIfNotExists(name); err != nil {
				return err
			}
		}
		why := map[indexTrust]uint64{indexLost: isLost, indexGiven: isGiven}[know]
		if why != 0 {
			return t.Bucket(bucketRevisions).Put(unknown, binary.BigEndian.AppendUint64(nil, why))
		}
		return nil
	})
	if err != nil {
		return nil, errors.Join(err, x.Close())
	}
	return x, nil
}

func (x *index) view(read func(*bbolt.Tx) error) error { return x.transact(x.db.View, read) }

// update runs a write transaction, which also stores the revision that Folder.Decide has deferred.
func (x *index) update(change func(*bbolt.Tx) error) error {
	return x.transact(x.db.Update, func(t *bbolt.Tx) error {
		if err := change(t); err != nil {
			return err
		}
		saw, b := x.saw.Load(), t.Bucket(bucketRevisions)
		if saw <= number(b.Get(newest)) {
			return nil
		}
		return b.Put(newest, binary.BigEndian.AppendUint64(nil, saw))
	})
}

func (x *index) revision(name []byte) (rev uint64) {
	//nolint:errcheck // it fails only when the index is closed or broken, and then every change to the folder fails too
	x.view(func(t *bbolt.Tx) error {
		rev = number(t.Bucket(bucketRevisions).Get(name))
		return nil
	})
	return rev
}

func number(b []byte) uint64 {
	if len(b) != 8 {
		return 0
	}
	return binary.BigEndian.Uint64(b)
}

func (x *index) setRevision(name []byte, rev uint64) error {
	return x.update(func(t *bbolt.Tx) error {
		return t.Bucket(bucketRevisions).Put(name, binary.BigEndian.AppendUint64(nil, rev))
	})
}

// lookup returns the record for each path, or a zero record if there is none.
func (x *index) lookup(paths []string) ([]record, error) { return x.lookupIn(bucketFiles, paths) }

func (x *index) lookupIn(bucket []byte, keys []string) (out []record, err error) {
	err = x.view(func(t *bbolt.Tx) error {
		for _, p := range keys {
			var r record
			if b := t.Bucket(bucket).Get([]byte(p)); b != nil {
				if err := json.Unmarshal(b, &r); err != nil {
					return fmt.Errorf("%w: %s: %w", errIndexDamaged, p, err)
				}
			}
			out = append(out, r)
		}
		return nil
	})
	return out, err
}

// pageSize is the number of records that each reads per transaction.
const pageSize = 250

// each calls yield for the records whose paths sort later than after, in order, until yield returns false. It calls yield between
// transactions, so that a long iteration does not block other users of the index.
func (x *index) each(after string, yield func(record) bool) error {
	for {
		page, err := x.page(after)
		if err != nil || len(page) == 0 {
			return err
		}
		for _, r := range page {
			if !yield(r) {
				return nil
			}
		}
		after = page[len(page)-1].Path
	}
}

// page returns up to pageSize records whose paths sort later than after.
func (x *index) page(after string) (page []record, err error) {
	err = x.view(func(t *bbolt.Tx) error {
		c := t.Bucket(bucketFiles).Cursor()
		for k, v := c.Seek([]byte(after + "\x00")); k != nil && len(page) < pageSize; k, v = c.Next() {
			var r record
			if err := json.Unmarshal(v, &r); err != nil {
				return fmt.Errorf("%w: %s: %w", errIndexDamaged, k, err)
			}
			// Take the path from the key, because JSON alters names that are not UTF-8, and the next page must start after the exact key.
			r.Path = string(k)
			page = append(page, r)
		}
		return nil
	})
	return page, err
}

// next returns the first record with the given content whose path sorts later than after. The file may have changed since it was
// recorded.
func (x *index) next(id content.ID, after string) (r record, ok bool) {
	from := append(id[:], after...)
	//nolint:errcheck // it fails only when the index is closed or broken; then nothing is found
	x.view(func(t *bbolt.Tx) error {
		c := t.Bucket(bucketContents).Cursor()
		k, _ := c.Seek(from)
		if after != "" && bytes.Equal(k, from) {
			k, _ = c.Next()
		}
		if len(k) <= len(id) || content.ID(k[:len(id)]) != id {
			return nil
		}
		ok = true
		return json.Unmarshal(t.Bucket(bucketFiles).Get(k[len(id):]), &r)
	})
	return r, ok && r.Path != ""
}

// agree takes the records of files that were just hashed, and stores their current metadata so that they need not be hashed again. It
// skips files whose content differs from the version in the index.
func (x *index) agree(all []record) error {
	if len(all) == 0 {
		return nil
	}
	return x.update(func(t *bbolt.Tx) error {
		for _, r := range all {
			var had record
			if json.Unmarshal(t.Bucket(bucketFiles).Get([]byte(r.Path)), &had) != nil || !had.is(r.File) {
				continue
			}
			r.File = had.File
			if err := put(t, r); err != nil {
				return err
			}
		}
		return nil
	})
}

// disagree is called when a file no longer has the content that r records. It stops the index from offering the file as a source of that
// content, unless the file's record has changed since r was read.
func (x *index) disagree(r record) error {
	return x.update(func(t *bbolt.Tx) error {
		var is record
		if json.Unmarshal(t.Bucket(bucketFiles).Get([]byte(r.Path)), &is) == nil && is.Content == r.Content && is.stat() == r.stat() {
			return t.Bucket(bucketContents).Delete(append(r.Content[:], r.Path...))
		}
		return nil
	})
}

// disown clears the revision of the given files, so that they are set aside when a version replaces them.
func (x *index) disown(paths []string) error {
	return x.update(func(t *bbolt.Tx) error {
		for _, p := range paths {
			var is record
			b := t.Bucket(bucketFiles).Get([]byte(p))
			if b == nil {
				continue
			}
			if err := json.Unmarshal(b, &is); err != nil {
				return fmt.Errorf("%w: %s: %w", errIndexDamaged, p, err)
			}
			is.Revision = 0
			if err := put(t, is); err != nil {
				return err
			}
		}
		return nil
	})
}

// begin records exchanges that are about to start and returns their numbers.
func (x *index) begin(all []exchange) (numbers []uint64, err error) {
	if len(all) == 0 {
		return nil, nil
	}
	err = x.update(func(t *bbolt.Tx) error {
		b := t.Bucket(bucketSwaps)
		for _, e := range all {
			n, err := b.NextSequence()
			if err != nil {
				return err
			}
			text, err := json.Marshal(e)
			if err != nil {
				return err
			}
			if err := b.Put(binary.BigEndian.AppendUint64(nil, n), text); err != nil {
				return err
			}
			numbers = append(numbers, n)
		}
		return nil
	})
	return numbers, err
}

// end deletes finished exchanges and stores the records of the files that are now installed.
func (x *index) end(numbers []uint64, now []record) error {
	return x.update(func(t *bbolt.Tx) error {
		for _, n := range numbers {
			if err := t.Bucket(bucketSwaps).Delete(binary.BigEndian.AppendUint64(nil, n)); err != nil {
				return err
			}
		}
		for _, r := range now {
			if err := errors.Join(dropProposals(t, r.File), put(t, r)); err != nil {
				return err
			}
		}
		return nil
	})
}

// propose records local changes that are being published.
func (x *index) propose(all []record) error {
	return x.update(func(t *bbolt.Tx) error {
		for _, r := range all {
			text, err := json.Marshal(r)
			if err != nil {
				return err
			}
			if err := t.Bucket(bucketProposed).Put([]byte(proposalKey(r.File)), text); err != nil {
				return err
			}
		}
		return nil
	})
}

// proposalKey includes the content ID, so that successive saves of the same file get different keys.
func proposalKey(f File) string {
	if f.Deleted {
		return f.Path + "\x00"
	}
	return f.Path + "\x00" + string(f.Content[:])
}

// withdraw deletes records that propose has stored.
func (x *index) withdraw(all []File) error {
	return x.update(func(t *bbolt.Tx) error {
		for _, f := range all {
			if err := t.Bucket(bucketProposed).Delete([]byte(proposalKey(f))); err != nil {
				return err
			}
		}
		return nil
	})
}

// dropProposals deletes the proposals that can no longer take effect, before the record of a newly installed version is stored. Those
// with other contents survive a touch.
func dropProposals(t *bbolt.Tx, file File) error {
	b, begin := t.Bucket(bucketProposed), []byte(file.Path+"\x00")
	var had record
	if file.Since != 0 && json.Unmarshal(t.Bucket(bucketFiles).Get([]byte(file.Path)), &had) == nil && had.Origin() == file.Since {
		begin = []byte(proposalKey(file))
	}
	var old [][]byte
	c := b.Cursor()
	for k, _ := c.Seek(begin); bytes.HasPrefix(k, begin); k, _ = c.Next() {
		old = append(old, bytes.Clone(k))
	}
	for _, k := range old {
		if err := b.Delete(k); err != nil {
			return err
		}
	}
	return nil
}

func (x *index) forget(paths []string) error {
	return x.update(func(t *bbolt.Tx) error {
		for _, p := range paths {
			if err := drop(t, p); err != nil {
				return err
			}
		}
		return nil
	})
}

func put(t *bbolt.Tx, r record) error {
	if err := drop(t, r.Path); err != nil {
		return err
	}
	text, err := json.Marshal(r)
	if err != nil {
		return err
	}
	if err := t.Bucket(bucketFiles).Put([]byte(r.Path), text); err != nil || r.Deleted {
		return err
	}
	return t.Bucket(bucketContents).Put(append(r.Content[:], r.Path...), nil)
}

func drop(t *bbolt.Tx, path string) error {
	files := t.Bucket(bucketFiles)
	b := files.Get([]byte(path))
	if b == nil {
		return nil
	}
	var old record
	// The entry in bucketContents can be deleted only if the record is readable, because the record has its key.
	if err := json.Unmarshal(b, &old); err == nil {
		if err := t.Bucket(bucketContents).Delete(append(old.Content[:], path...)); err != nil {
			return err
		}
	}
	return files.Delete([]byte(path))
}

// begun returns the exchanges that a crash interrupted.
func (x *index) begun() (out map[uint64]exchange, err error) {
	out = map[uint64]exchange{}
	err = x.view(func(t *bbolt.Tx) error {
		return t.Bucket(bucketSwaps).ForEach(func(k, v []byte) error {
			var e exchange
			if err := json.Unmarshal(v, &e); err != nil {
				return fmt.Errorf("%w: exchange %x: %w", errIndexDamaged, k, err)
			}
			out[binary.BigEndian.Uint64(k)] = e
			return nil
		})
	})
	return out, err
}
