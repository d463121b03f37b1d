package folder

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"

	"github.com/ushercluster/usher/agent/library/content"
)

const (
	partial   = ".part" // at the end of a name: the file is not whole
	copying   = ".copy" // likewise, and it can be copied again
	uploading = "new-"  // at the beginning: its content is not known yet

	bufferSize   = 256 << 10
	syncAlone    = 1 << 20  // files from that size on are synced one by one, smaller ones together
	syncTogether = 16       // from so many on, one flush of the file system is faster
	lookEvery    = 64 << 20 // bytes after which the room is looked at again: others write, too
	leastFree    = 256 << 20
	leastShare   = 50 // a fiftieth of the disk stays free, too
)

// SpaceError means that a file does not fit.
type SpaceError struct {
	Dir        string
	Size, Free int64 // bytes
}

func (e *SpaceError) Error() string {
	return fmt.Sprintf("%s has room for %d bytes, and the file has %d: make room, or give the library another folder", e.Dir, e.Free, e.Size)
}

// Incoming is a file that arrives. Its bytes are named when it is whole.
type Incoming struct {
	f     *Folder
	file  *os.File
	sum   *content.Hasher
	want  content.ID // zero: any
	named content.ID
	name  string
	ended chan struct{}
	since int64 // bytes since the room was looked at
}

// Create begins a file that may have any content.
func (f *Folder) Create(size int64) (*Incoming, error) {
	if err := f.checkRoom(size); err != nil {
		return nil, err
	}
	name := fmt.Sprintf("%s/%s%s%s", incoming, uploading, randomText(), partial)
	file, err := f.root.OpenFile(name, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o666)
	if err != nil {
		return nil, err
	}
	return &Incoming{f: f, file: file, sum: content.New(), name: name}, nil
}

// Receive begins a file whose content is known, or goes on where it was interrupted: see Offset. It waits while another
// receives the same. When the bytes are here it returns nil.
func (f *Folder) Receive(ctx context.Context, id content.ID, size int64) (*Incoming, error) {
	ended := make(chan struct{})
	for {
		f.receiving.Lock()
		other := f.writing[id]
		if other == nil {
			f.writing[id] = ended
		}
		f.receiving.Unlock()
		if other == nil {
			break
		}
		select {
		case <-other:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
	in := &Incoming{f: f, sum: content.New(), want: id, name: incoming + "/" + id.String() + partial, ended: ended}
	if f.Has(id) {
		in.release()
		return nil, nil
	}
	if err := in.resume(size); err != nil {
		return nil, errors.Join(err, in.Close())
	}
	return in, nil
}

// resume opens the file and sums what it has.
func (in *Incoming) resume(size int64) (err error) {
	if in.file, err = in.f.root.OpenFile(in.name, os.O_RDWR|os.O_CREATE, 0o666); err != nil {
		return err
	}
	if info, err := in.file.Stat(); err != nil {
		return err
	} else if info.Size() == 0 { // as nearly always, and a buffer costs more than a small file
		return in.f.checkRoom(size)
	}
	if _, err := io.CopyBuffer(struct{ io.Writer }{in.sum}, struct{ io.Reader }{in.file}, make([]byte, bufferSize)); err != nil {
		return err
	}
	if in.Offset() > size { // it is something else
		in.sum = content.New()
		if err := in.file.Truncate(0); err != nil {
			return err
		}
		if _, err := in.file.Seek(0, io.SeekStart); err != nil {
			return err
		}
	}
	return in.f.checkRoom(size - in.Offset())
}

// Offset is how many bytes are here.
func (in *Incoming) Offset() int64 { return in.sum.Size() }

// Write implements io.Writer.
func (in *Incoming) Write(p []byte) (int, error) {
	n, err := in.file.Write(p)
	in.sum.Write(p[:n]) //nolint:errcheck // it never fails
	if in.since += int64(n); err == nil && in.since >= lookEvery {
		in.since = 0
		err = in.f.checkRoom(1)
	}
	if isFull(err) {
		err = &SpaceError{in.f.cfg.Dir, in.Offset() + int64(len(p)), 0}
	}
	return n, err
}

// Named is what the bytes are called. Nothing may be written afterwards.
func (in *Incoming) Named() content.ID {
	if in.named == (content.ID{}) {
		in.named = in.sum.ID()
	}
	return in.named
}

// ErrDamaged means that bytes arrived that are not those that were asked for.
var ErrDamaged = errors.New("the bytes that arrived are others than those that were asked for")

// Finish names the whole file. Keep makes it outlast a power cut.
func (in *Incoming) Finish() (content.ID, int64, error) {
	id, size := in.Named(), in.sum.Size()
	if in.want != (content.ID{}) && id != in.want {
		in.remove()
		return id, size, ErrDamaged
	}
	name := incoming + "/" + id.String()
	var err error
	if size >= syncAlone {
		err = in.file.Sync()
	}
	err = errors.Join(err, in.file.Close())
	in.file = nil
	if err == nil {
		err = in.f.rename(in.name, name)
	}
	if err != nil {
		in.remove()
		return id, size, err
	}
	if size < syncAlone {
		in.f.receiving.Lock()
		in.f.unsynced = append(in.f.unsynced, name)
		in.f.receiving.Unlock()
	}
	in.release()
	return id, size, nil
}

// Close gives up. What has arrived of a known content stays, to go on from there.
func (in *Incoming) Close() error {
	var err error
	if in.file != nil {
		err = in.file.Close()
		in.file = nil
		if in.want == (content.ID{}) {
			err = errors.Join(err, in.f.remove(in.name))
		}
	}
	in.release()
	return err
}

func (in *Incoming) remove() {
	if in.file != nil {
		in.file.Close()
		in.file = nil
	}
	in.f.remove(in.name) //nolint:errcheck // a part that stays is summed again before it is used
	in.release()
}

// release lets others receive the same content.
func (in *Incoming) release() {
	if in.ended == nil {
		return
	}
	in.f.receiving.Lock()
	delete(in.f.writing, in.want)
	in.f.receiving.Unlock()
	close(in.ended)
	in.ended = nil
}

// Keep promises to keep all that was finished, until Sweep: it returns when that is on the disk. It fails with
// fs.ErrNotExist when one of the contents is not here. revision is that of the state by which it was asked for.
func (f *Folder) Keep(revision uint64, all ...content.ID) error {
	f.sweeping.RLock()
	defer f.sweeping.RUnlock()
	if err := f.syncArrived(); err != nil {
		return err
	}
	if err := f.syncDir(incoming); err != nil {
		return fmt.Errorf("keep what arrived: %w", err)
	}
	for _, id := range all {
		if !f.Has(id) {
			return fmt.Errorf("content %s: %w", id, fs.ErrNotExist)
		}
	}
	return f.SawRevision(revision)
}

// syncArrived writes what was finished to the disk, and waits for others who are at it. What cannot be written has to come
// again: after an error a second sync says that all is well.
func (f *Folder) syncArrived() error {
	f.syncing.Lock()
	defer f.syncing.Unlock()
	f.receiving.Lock()
	names := f.unsynced
	f.unsynced = nil
	f.receiving.Unlock()
	err := f.syncFiles(names)
	if err == nil {
		return nil
	}
	for _, name := range names {
		if e := f.remove(name); !errors.Is(e, fs.ErrNotExist) {
			err = errors.Join(err, e)
		}
	}
	return fmt.Errorf("keep what arrived: %w", err)
}

func (f *Folder) syncFiles(names []string) error {
	if len(names) >= syncTogether {
		if err := syncSystem(f.cfg.Dir); !errors.Is(err, errors.ErrUnsupported) {
			return err
		}
	}
	for _, name := range names {
		file, err := f.root.OpenFile(name, os.O_RDWR, 0)
		if errors.Is(err, fs.ErrNotExist) { // it is in place, and was synced with it
			continue
		}
		if err != nil {
			return err
		}
		if err := errors.Join(file.Sync(), file.Close()); err != nil {
			return err
		}
	}
	return nil
}

// SawRevision notes the revision of a state by which something was decided. An older state decides nothing: see Newest.
func (f *Folder) SawRevision(rev uint64) error {
	if rev <= f.idx.revision(newest) {
		return nil
	}
	return f.idx.setRevision(newest, rev)
}

// Decide is SawRevision for a state by which files are put in place: it is noted together with them, before they are.
func (f *Folder) Decide(rev uint64) {
	if rev > f.idx.saw.Load() {
		f.idx.saw.Store(rev)
	}
}

// Newest is the latest revision by which anything was decided here.
func (f *Folder) Newest() uint64 { return f.idx.revision(newest) }

// Has reports whether a file's bytes are here.
func (f *Folder) Has(id content.ID) bool {
	if info, err := f.root.Lstat(incoming + "/" + id.String()); err == nil && info.Mode().IsRegular() {
		return true
	}
	file, err := f.Open(id)
	if err != nil {
		return false
	}
	file.Close()
	return true
}

// Open opens a file by its content, wherever it is. One that others may have changed is summed before; whoever needs to be
// sure sums what it reads.
func (f *Folder) Open(id content.ID) (*os.File, error) {
	f.moving.RLock()
	file, doubtful := f.find(id)
	f.moving.RUnlock()
	for _, d := range doubtful {
		if file == nil && f.isStill(id, d) {
			file = d.file
			continue
		}
		d.file.Close()
	}
	if file == nil && id == content.New().ID() { // Directory entries have this content, and no file that holds it.
		return f.root.OpenFile(own+"/empty", os.O_RDONLY|os.O_CREATE, 0o600)
	}
	if file == nil {
		return nil, fmt.Errorf("content %s: %w", id, fs.ErrNotExist)
	}
	return file, nil
}

// found is a file that had a content, and was touched since.
type found struct {
	file *os.File
	info fs.FileInfo
	was  record // zero: it is a past version
}

// find opens a file that has a content, or else those that may have it.
func (f *Folder) find(id content.ID) (sure *os.File, doubtful []found) {
	for _, name := range []string{incoming + "/" + id.String(), f.moved[id].Path} {
		if file, info := f.openRegular(name); file != nil {
			if is := f.moved[id]; is.Path != name || is.Revision == 0 || is.describes(info) {
				return file, nil
			}
			file.Close()
		}
	}
	if file, info := f.openRegular(past + "/" + id.String()); file != nil {
		if isSealed(info) {
			return file, nil
		}
		doubtful = append(doubtful, found{file: file, info: info})
	}
	for r, ok := f.idx.next(id, ""); ok; r, ok = f.idx.next(id, r.Path) {
		if info, err := f.root.Lstat(r.Path); err != nil || !info.Mode().IsRegular() { // to open a pipe would wait for its writer
			continue
		}
		file, info := f.openRegular(r.Path)
		if file == nil {
			continue
		}
		if r.describes(info) {
			for _, d := range doubtful {
				d.file.Close()
			}
			return file, nil
		}
		if info.Size() != r.Size || len(doubtful) == maxDoubtful {
			file.Close()
			continue
		}
		doubtful = append(doubtful, found{file, info, r})
	}
	return nil, doubtful
}

// maxDoubtful bounds how many files are open to find one.
const maxDoubtful = 8

func (f *Folder) openRegular(name string) (*os.File, fs.FileInfo) {
	if name == "" {
		return nil, nil
	}
	file, err := f.root.Open(name)
	if err != nil {
		return nil, nil
	}
	info, err := file.Stat()
	if err != nil || !info.Mode().IsRegular() {
		file.Close()
		return nil, nil
	}
	return file, info
}

// isStill sums a file, and notes what it found for the next time.
func (f *Folder) isStill(id content.ID, d found) bool {
	is, _, err := content.Sum(reader{d.file, f})
	if err != nil {
		return false
	}
	switch {
	case d.was.Path == "":
	case is != id:
		err = f.idx.disagree(d.was)
	case d.was.Size >= syncAlone: // Hashing a small file again is cheaper than writing the index.
		now := recordOf(d.was.File, statOf(d.info))
		now.Executable = statOf(d.info).Executable
		err = f.idx.agree([]record{now})
	}
	if err != nil {
		f.cfg.Log.Debug().Err(err).Str("file", d.was.Path).Msg("it is summed again the next time")
	}
	_, err = d.file.Seek(0, io.SeekStart)
	return is == id && err == nil
}

// checkRoom reports a *SpaceError if the disk would be nearly full with so many bytes more.
func (f *Folder) checkRoom(size int64) error {
	if room := f.Room(); size > room {
		return &SpaceError{f.cfg.Dir, size, room}
	}
	return nil
}

// Room is for how many bytes there is room, with some to spare: a disk that is full breaks more than libraries.
func (f *Folder) Room() int64 {
	free, total, err := f.cfg.space(f.cfg.Dir)
	if err != nil { // then writing will tell
		return math.MaxInt64
	}
	return max(0, free-max(min(leastFree, total/4), total/leastShare))
}
