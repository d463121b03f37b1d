package folder

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"runtime/debug"
	"sync/atomic"
	"time"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/ushercluster/usher/agent/library/content"
)

// index is what the node knows of the folder. Every change of it is on the disk when it returns.
//
//	files     PATH           -> record
//	contents  CONTENT PATH   -> nothing: where to find bytes
//	swaps     N              -> exchange
//	proposed  PATH 0 CONTENT -> record, of what others have written and is being published; without content: a deletion
//	revisions NAME           -> number
type index struct {
	db     *bbolt.DB
	saw    atomic.Uint64 // newest, as of the next change
	broken atomic.Bool   // it has to be made anew: see guard
}

var (
	bucketFiles     = []byte("files")
	bucketContents  = []byte("contents")
	bucketSwaps     = []byte("swaps")
	bucketProposed  = []byte("proposed")
	bucketRevisions = []byte("revisions")
)

// Revisions that the index remembers.
var (
	newest   = []byte("newest")   // of a state by which anything was decided
	complete = []byte("complete") // up to which every version is in place
	shared   = []byte("shared")   // 1: people may write to the folder
	unknown  = []byte("unknown")  // there may be files without a record: isLost, or isGiven
)

// record is a file as it was put in place, or found there.
type record struct {
	File
	// The file's metadata at that time: see Stat. Older releases stored only Seen, so their files are hashed once.
	Seen    time.Time `json:"seen"`
	Inode   uint64    `json:"inode,omitempty"`
	Touched int64     `json:"touched,omitempty"`
}

// exchange is a change of places that has begun.
type exchange struct {
	Want File   `json:"want"`
	Had  record `json:"had"`
}

// Values of unknown.
const (
	isLost  = 1 // files that the cluster does not have may have been deleted long ago
	isGiven = 2 // they are new
)

// knowledge is what an index that was found can know of the folder.
type knowledge int

const (
	knowsAll     knowledge = iota // it is the folder's
	knowsWrong                    // it is another's, and there are files
	knowsGiven                    // likewise, and an operator gives them to the library
	knowsNothing                  // likewise, and there are none
)

// openIndex opens the index, and empties one that is not this folder's. A damaged one is put aside: the files are looked
// through anew.
func openIndex(root *os.Root, know knowledge) (*index, error) {
	if _, err := root.Lstat(indexDB); errors.Is(err, os.ErrNotExist) && know == knowsAll {
		know = knowsWrong
	}
	x, err := readIndex(root, know)
	if err == nil || errors.Is(err, ErrInUse) {
		return x, err
	}
	if e := root.Rename(indexDB, indexDB+damaged); e != nil {
		return nil, errors.Join(err, e)
	}
	return readIndex(root, max(know, knowsWrong))
}

// damaged ends the name of an index that could not be read.
const damaged = ".damaged"

func readIndex(root *os.Root, know knowledge) (*index, error) {
	x := new(index)
	err := x.guard(func() (err error) {
		// The free pages are written, too: to find them by looking at all, bbolt starts a goroutine, where nobody could catch
		// its panic over a damaged one.
		x.db, err = bbolt.Open(indexDB, 0o600, &bbolt.Options{
			Timeout: time.Second, FreelistType: bbolt.FreelistMapType,
			OpenFile: func(_ string, flag int, mode os.FileMode) (*os.File, error) {
				return root.OpenFile(indexDB, flag, mode)
			},
		})
		return err
	})
	if errors.Is(err, bolterrors.ErrTimeout) {
		return nil, ErrInUse
	}
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", indexDB, err)
	}
	err = x.update(func(t *bbolt.Tx) error {
		for _, name := range [][]byte{bucketFiles, bucketContents, bucketSwaps, bucketProposed, bucketRevisions} {
			if know != knowsAll && t.Bucket(name) != nil {
				if err := t.DeleteBucket(name); err != nil {
					return err
				}
			}
			if _, err := t.CreateBucketIfNotExists(name); err != nil {
				return err
			}
		}
		why := map[knowledge]uint64{knowsWrong: isLost, knowsGiven: isGiven}[know]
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

func (x *index) view(read func(*bbolt.Tx) error) error {
	return x.guard(func() error { return x.db.View(read) })
}

func (x *index) update(change func(*bbolt.Tx) error) error {
	return x.guard(func() error {
		return x.db.Update(func(t *bbolt.Tx) error {
			if err := change(t); err != nil {
				return err
			}
			saw, b := x.saw.Load(), t.Bucket(bucketRevisions)
			if saw <= number(b.Get(newest)) {
				return nil
			}
			return b.Put(newest, binary.BigEndian.AppendUint64(nil, saw))
		})
	})
}

// guard makes errors of what bbolt panics over: damaged pages, and a disk that fails below the mapped file. Neither is a
// reason to end the agent, with all that it serves.
func (x *index) guard(do func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			x.broken.Store(true)
			err = fmt.Errorf("%s is damaged: %v", indexDB, p)
		}
	}()
	return do()
}

// Close closes the index.
func (x *index) Close() error { return x.guard(x.db.Close) }

func (x *index) revision(name []byte) (rev uint64) {
	//nolint:errcheck // it fails only when the index is closed, and nobody decides anything then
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

// look returns the records of paths; a path without one has a zero record.
func (x *index) look(paths []string) ([]record, error) { return x.lookIn(bucketFiles, paths) }

func (x *index) lookIn(bucket []byte, keys []string) (out []record, err error) {
	err = x.view(func(t *bbolt.Tx) error {
		for _, p := range keys {
			var r record
			if b := t.Bucket(bucket).Get([]byte(p)); b != nil {
				if err := json.Unmarshal(b, &r); err != nil {
					return fmt.Errorf("%s: %s: %w", indexDB, p, err)
				}
			}
			out = append(out, r)
		}
		return nil
	})
	return out, err
}

// each goes through the records in the order of their paths, from the one behind after on, until yield is false.
func (x *index) each(after string, yield func(record) bool) error {
	return x.view(func(t *bbolt.Tx) error {
		c := t.Bucket(bucketFiles).Cursor()
		k, v := c.Seek([]byte(after))
		if k != nil && string(k) == after && after != "" {
			k, v = c.Next()
		}
		for ; k != nil; k, v = c.Next() {
			var r record
			if err := json.Unmarshal(v, &r); err != nil {
				return fmt.Errorf("%s: %s: %w", indexDB, k, err)
			}
			if !yield(r) {
				return nil
			}
		}
		return nil
	})
}

// next is the first file, from the one behind after on, that has a content, or had it when it was put there.
func (x *index) next(id content.ID, after string) (r record, ok bool) {
	from := append(id[:], after...)
	//nolint:errcheck // it fails only when the index is closed; then nothing is found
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

// agree stores new metadata for files that were hashed. It skips those that differ from their recorded version.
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

// disagree notes that a file no longer has its recorded content, unless it has been recorded again since r was read.
func (x *index) disagree(r record) error {
	return x.update(func(t *bbolt.Tx) error {
		var is record
		if json.Unmarshal(t.Bucket(bucketFiles).Get([]byte(r.Path)), &is) == nil && is.Content == r.Content && is.stat() == r.stat() {
			return t.Bucket(bucketContents).Delete(append(r.Content[:], r.Path...))
		}
		return nil
	})
}

// disown makes files strangers: what takes their place sets them aside.
func (x *index) disown(paths []string) error {
	return x.update(func(t *bbolt.Tx) error {
		for _, p := range paths {
			var is record
			b := t.Bucket(bucketFiles).Get([]byte(p))
			if b == nil {
				continue
			}
			if err := json.Unmarshal(b, &is); err != nil {
				return fmt.Errorf("%s: %s: %w", indexDB, p, err)
			}
			is.Revision = 0
			if err := put(t, is); err != nil {
				return err
			}
		}
		return nil
	})
}

// begin notes exchanges and returns their numbers.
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

// end forgets exchanges and stores what is there now.
func (x *index) end(numbers []uint64, now []record) error {
	return x.update(func(t *bbolt.Tx) error {
		for _, n := range numbers {
			if err := t.Bucket(bucketSwaps).Delete(binary.BigEndian.AppendUint64(nil, n)); err != nil {
				return err
			}
		}
		for _, r := range now {
			if err := errors.Join(put(t, r), decided(t, r.Path)); err != nil {
				return err
			}
		}
		return nil
	})
}

// propose notes what is being published.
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

// proposalKey tells apart what somebody has saved one after the other.
func proposalKey(f File) string {
	if f.Deleted {
		return f.Path + "\x00"
	}
	return f.Path + "\x00" + string(f.Content[:])
}

// withdraw forgets what propose noted.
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

// decided forgets all proposals for a path: a version has come.
func decided(t *bbolt.Tx, path string) error {
	b, begin := t.Bucket(bucketProposed), []byte(path+"\x00")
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
	if err := json.Unmarshal(b, &old); err == nil { // else it has no place in contents to look for
		if err := t.Bucket(bucketContents).Delete(append(old.Content[:], path...)); err != nil {
			return err
		}
	}
	return files.Delete([]byte(path))
}

// begun are the exchanges that a crash interrupted.
func (x *index) begun() (out map[uint64]exchange, err error) {
	out = map[uint64]exchange{}
	err = x.view(func(t *bbolt.Tx) error {
		return t.Bucket(bucketSwaps).ForEach(func(k, v []byte) error {
			var e exchange
			if err := json.Unmarshal(v, &e); err != nil {
				return fmt.Errorf("%s: exchange %x: %w", indexDB, k, err)
			}
			out[binary.BigEndian.Uint64(k)] = e
			return nil
		})
	})
	return out, err
}
