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
	partial   = ".part" // suffix of an incomplete download or upload
	copying   = ".copy" // suffix of an incomplete local copy, which is safe to delete
	uploading = "new-"  // prefix of a file whose content ID is not known yet

	bufferSize      = 256 << 10
	syncAlone       = 1 << 20   // files of at least this size are synced individually, smaller ones in batches
	syncTogether    = 16        // for this many files or more, syncing the whole file system is faster
	writeOutEvery   = 8 << 20   // bytes after which the disk begins to write them, so that the final sync has less to wait for
	checkSpaceEvery = 64 << 20  // bytes between checks of the free space, which other programs also use
	leastFree       = 256 << 20 // bytes that stay free on the disk
	leastShare      = 50        // at least a fiftieth of the disk also stays free
)

// SpaceError means that the disk has too little free space for a file.
type SpaceError struct {
	Dir        string
	Size, Free int64 // bytes
}

func (e *SpaceError) Error() string {
	return fmt.Sprintf("%s has %d bytes available, but %d are needed: free some space, or move the library to another folder", e.Dir,
		e.Free, e.Size)
}

// Incoming is a file that is being received. Finish stores it under its content ID.
type Incoming struct {
	f     *Folder
	file  *os.File
	sum   *content.Hasher
	want  content.ID // expected content; zero accepts any
	named content.ID
	name  string
	ended chan struct{}
	since int64 // bytes written since the free space was checked
}

// Create starts receiving a file whose content ID is not known in advance.
func (f *Folder) Create(size int64) (*Incoming, error) {
	if err := f.checkSpace(size); err != nil {
		return nil, err
	}
	name := fmt.Sprintf("%s/%s%s%s", incoming, uploading, randomText(), partial)
	file, err := f.root.OpenFile(name, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o666)
	if err != nil {
		return nil, err
	}
	return &Incoming{f: f, file: file, sum: content.New(), name: name}, nil
}

// Receive starts receiving the given content, or resumes an interrupted transfer (see Offset). It waits while another goroutine is
// receiving the same content. It returns nil if the folder already has the content.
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

// resume opens the partial file and hashes the bytes that it already holds.
func (in *Incoming) resume(size int64) (err error) {
	if in.file, err = in.f.root.OpenFile(in.name, os.O_RDWR|os.O_CREATE, 0o666); err != nil {
		return err
	}
	if info, err := in.file.Stat(); err != nil {
		return err
	} else if info.Size() == 0 {
		// There is usually nothing to resume. Skip allocating the buffer, which costs more than receiving a small file.
		return in.f.checkSpace(size)
	}
	if _, err := io.CopyBuffer(struct{ io.Writer }{in.sum}, struct{ io.Reader }{in.file}, make([]byte, bufferSize)); err != nil {
		return err
	}
	if in.Offset() > size { // The partial file is too long to be this content, so start over.
		in.sum = content.New()
		if err := in.file.Truncate(0); err != nil {
			return err
		}
		if _, err := in.file.Seek(0, io.SeekStart); err != nil {
			return err
		}
	}
	return in.f.checkSpace(size - in.Offset())
}

// Offset returns the number of bytes received so far.
func (in *Incoming) Offset() int64 { return in.sum.Size() }

// Write implements io.Writer.
func (in *Incoming) Write(p []byte) (int, error) {
	n, err := in.file.Write(p)
	in.sum.Write(p[:n]) //nolint:errcheck // it never fails
	return n, in.wrote(n, len(p), err)
}

// wrote takes the result of writing size bytes, and returns a *SpaceError if the disk is full or nearly full.
func (in *Incoming) wrote(n, size int, err error) error {
	if in.since%writeOutEvery+int64(n) >= writeOutEvery {
		startWriteOut(in.file)
	}

	if in.since += int64(n); err == nil && in.since >= checkSpaceEvery {
		in.since = 0
		err = in.f.checkSpace(1)
	}
	if isFull(err) {
		err = &SpaceError{in.f.cfg.Dir, in.Offset() + int64(size), 0}
	}
	return err
}

// Named returns the content ID of the received bytes. Write must not be called afterwards.
func (in *Incoming) Named() content.ID {
	if in.named == (content.ID{}) {
		in.named = in.sum.ID()
	}
	return in.named
}

// ErrDamaged means that received or copied data does not match its content ID.
var ErrDamaged = errors.New("the received data does not match its checksum")

// Finish verifies the complete file and stores it under its content ID. It is not necessarily durable until Keep has returned.
func (in *Incoming) Finish() (content.ID, int64, error) {
	id, size := in.Named(), in.sum.Size()
	if in.want != (content.ID{}) && id != in.want {
		in.remove()
		return id, size, ErrDamaged
	}
	name := incoming + "/" + id.String()
	var err error
	in.f.storeBlocks(id, in.sum.Blocks())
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

// Close abandons an unfinished transfer. If the content ID is known, the partial file stays so that the transfer can resume.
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
	in.f.remove(in.name) //nolint:errcheck // a leftover partial file is hashed again before use
	in.release()
}

// release lets other goroutines receive the same content.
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

// Retain calls keep, which must make later sweeps spare the content. It first waits for a sweep in progress, which may have found an
// earlier copy unneeded, and would remove a new one under the same name.
func (f *Folder) Retain(id content.ID, keep func(content.ID)) {
	f.sweeping.RLock()
	defer f.sweeping.RUnlock()
	keep(id)
}

// Keep makes all finished transfers durable. The content then stays until Sweep finds it unneeded. Keep fails with fs.ErrNotExist
// if any of the given content is missing. revision is the revision of the state that requires the content.
func (f *Folder) Keep(revision uint64, all ...content.ID) error {
	f.sweeping.RLock()
	defer f.sweeping.RUnlock()
	if err := f.syncArrived(); err != nil {
		return err
	}
	if err := f.syncDir(incoming); err != nil {
		return fmt.Errorf("sync received files: %w", err)
	}
	for _, id := range all {
		if !f.Has(id) {
			return fmt.Errorf("content %s: %w", id, fs.ErrNotExist)
		}
	}
	return f.SawRevision(revision)
}

// syncArrived syncs all finished transfers, after waiting for any sync in progress. On failure it removes the files so that they
// are fetched again, because a second fsync could wrongly report success.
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
	return fmt.Errorf("sync received files: %w", err)
}

func (f *Folder) syncFiles(names []string) error {
	if len(names) >= syncTogether {
		if err := syncSystem(f.cfg.Dir); !errors.Is(err, errors.ErrUnsupported) {
			return err
		}
	}
	for _, name := range names {
		file, err := f.root.OpenFile(name, os.O_RDWR, 0)
		if errors.Is(err, fs.ErrNotExist) { // The file has been installed meanwhile, and was synced then.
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

// SawRevision durably records that the replica has acted on the state at revision rev. Older states must be ignored from then on:
// see Newest.
func (f *Folder) SawRevision(rev uint64) error {
	if rev <= f.idx.revision(newest) {
		return nil
	}
	return f.idx.setRevision(newest, rev)
}

// Decide records that the replica is acting on the state at revision rev. Unlike SawRevision, it does not write to the disk. The revision
// is stored with the next index update, which Put makes before it installs any file.
func (f *Folder) Decide(rev uint64) {
	if rev > f.idx.saw.Load() {
		f.idx.saw.Store(rev)
	}
}

// Newest returns the revision of the newest state that this replica has acted on.
func (f *Folder) Newest() uint64 { return f.idx.revision(newest) }

// Has reports whether the folder has the given content.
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

// Open opens a file with the given content, wherever in the folder it is stored. A file that another program may have changed is
// hashed first. It can still change afterwards, so a caller that needs certainty must hash what it reads.
func (f *Folder) Open(id content.ID) (*os.File, error) {
	f.moving.RLock()
	file, doubtful := f.find(id)
	f.moving.RUnlock()
	for _, d := range doubtful {
		if file == nil && f.stillHas(id, d) {
			file = d.file
			continue
		}
		d.file.Close()
	}
	// Empty content is always available, because directory entries have it although no file holds it.
	if file == nil && id == content.New().ID() {
		return f.root.OpenFile(own+"/empty", os.O_RDONLY|os.O_CREATE, 0o600)
	}
	if file == nil {
		return nil, fmt.Errorf("content %s: %w", id, fs.ErrNotExist)
	}
	return file, nil
}

// found is a file that once had the wanted content but whose metadata has changed since.
type found struct {
	file *os.File
	info fs.FileInfo
	was  record // zero for a past version
}

// find opens a file that is known to have the content. If there is none, it opens the files that may have it.
func (f *Folder) find(id content.ID) (sure *os.File, doubtful []found) {
	for _, name := range []string{incoming + "/" + id.String(), f.moved[id].Path} {
		if file, info := f.openRegular(name); file != nil {
			// Trust a file that Put has just installed only if its metadata is unchanged, because a user may have written to it. A file in
			// incoming needs no such check, and neither does one in swap, whose record has no revision.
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
		// Read only regular files, because opening a pipe would block until it has a writer.
		if info, err := f.root.Lstat(r.Path); err != nil || !info.Mode().IsRegular() {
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

// maxDoubtful limits how many candidate files find keeps open.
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

// stillHas hashes a file and reports whether it still has the content. It records the result in the index to avoid hashing again.
func (f *Folder) stillHas(id content.ID, d found) bool {
	is, _, err := content.Sum(reader{d.file, f})
	if err != nil {
		return false
	}
	switch {
	case d.was.Path == "": // A past version has no record, so there is nothing to update.
	case is != id:
		err = f.idx.disagree(d.was)
	// Update only a large file's record, because hashing a small file again is cheaper than writing the index.
	case d.was.Size >= syncAlone:
		now := recordOf(d.was.File, statOf(d.info))
		now.Executable = statOf(d.info).Executable
		err = f.agree([]record{now})
	}
	if err != nil {
		f.cfg.Log.Debug().Err(err).Str("file", d.was.Path).Msg("cannot update the index; the file will be hashed again")
	}
	_, err = d.file.Seek(0, io.SeekStart)
	return is == id && err == nil
}

// checkSpace returns a *SpaceError if writing size more bytes would leave the disk nearly full.
func (f *Folder) checkSpace(size int64) error {
	room := f.FreeSpace()
	if size > room && f.cfg.Reclaim != nil {
		f.cfg.Reclaim()
		room = f.FreeSpace()
	}
	if size > room {
		return &SpaceError{f.cfg.Dir, size, room}
	}
	return nil
}

// CheckRoom returns a *SpaceError unless the disk has room for all of some missing content, whose sizes it takes. Receiving a part of a
// change would only use up the space that smaller changes need.
func (f *Folder) CheckRoom(sizes map[content.ID]int64) error {
	sum := int64(0)
	for id, size := range sizes {
		if info, err := f.root.Lstat(incoming + "/" + id.String() + partial); err == nil {
			size -= min(size, info.Size())
		}
		sum += size
	}
	return f.checkSpace(sum)
}

// FreeSpace returns the number of bytes that the library may still write. It leaves a reserve, because a full disk would also break
// other services.
func (f *Folder) FreeSpace() int64 {
	free, total, err := f.cfg.Space(f.cfg.Dir)
	if err != nil { // Assume that there is space, and let the write fail otherwise.
		return math.MaxInt64
	}
	return max(0, free-max(min(leastFree, total/4), total/leastShare))
}

// CheckSpace applies the same reserve to a directory outside a library, such as a backup.
func CheckSpace(dir string, size int64) error {
	return (&Folder{cfg: Config{Dir: dir, Space: diskSpace}}).checkSpace(size)
}
