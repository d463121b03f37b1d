package folder

import (
	"context"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"runtime"
	"time"

	"github.com/ushercluster/usher/agent/library/content"
)

// Take copies a file that another program wrote to incoming, where other nodes can fetch it. It calls keep with the content ID
// before it stores the copy under that ID. Take fails with content.ErrChanged if the file changes during the copy, unless it is a
// growing log, and with ErrJournal if it is a database in the middle of a change. A failed copy is deleted at once.
func (f *Folder) Take(ctx context.Context, name string, keep func(content.ID)) (File, error) {
	return f.takeCopy(ctx, name, keep, false)
}

// TakeBusy is Take for a file that changes too often. On Linux, it waits briefly for a moment in which no program has the file open for
// writing. It then delays every program that opens the file for writing, until the copy ends or for at most five seconds.
func (f *Folder) TakeBusy(ctx context.Context, name string, keep func(content.ID)) (File, error) {
	return f.takeCopy(ctx, name, keep, !IsLog(name))
}

func (f *Folder) takeCopy(ctx context.Context, name string, keep func(content.ID), busy bool) (File, error) {
	if err := f.share(name); err != nil {
		return File{}, err
	}
	if IsDirEntry(name) {
		return File{Path: name, Content: content.New().ID(), Changed: f.cfg.Now(), Taken: dirStat()}, nil
	}
	if log, start := f.openLog(name); log != nil {
		defer log.Close()
		return f.takeMerged(ctx, name, log, start, keep)
	}
	from, err := f.root.Open(name)
	if err != nil {
		return File{}, asChanged(name, err)
	}
	defer from.Close()
	defer Yield(from)()
	admit := func() bool { return false }
	if busy {
		admit = delayWriters(ctx, from)
		defer admit()
	}
	info, err := from.Stat()
	if err != nil {
		return File{}, asChanged(name, err)
	}
	before := statOf(info)
	if f.HasJournal(name) {
		return File{}, &fs.PathError{Op: "read", Path: name, Err: ErrJournal}
	}
	in, err := f.Create(before.Size)
	if err != nil {
		return File{}, err
	}
	defer in.Close()
	buffer := make([]byte, min(before.Size+1, bufferSize))
	source := io.LimitReader(steadyReader{ctx, from, before, IsLog(name)}, before.Size)
	if err = in.copyBlocks(source, name, before.Size); err == nil {
		_, err = io.CopyBuffer(struct{ io.Writer }{in}, source, buffer)
	}
	if err != nil {
		return File{}, asChanged(name, err)
	}
	f.cfg.step()
	whole := in.Offset() == before.Size && f.isStill(name, before)
	file := File{
		Path: name, Content: in.Named(), Size: before.Size, Changed: time.Unix(0, before.Changed), Executable: before.Executable,
		Taken: before, Closed: admit(),
	}
	// If writers were kept out during the copy, reading the file again is unnecessary.
	if !whole || !file.Closed && !f.isConfirmed(file) {
		return File{}, &fs.PathError{Op: "read", Path: name, Err: content.ErrChanged}
	}
	f.Retain(file.Content, keep)
	if _, _, err := in.Finish(); err != nil {
		return File{}, err
	}
	return file, nil
}

// ShareChange gives the group access to a changed file, as Take would, and updates c.Stat. The next scan would otherwise mistake the new
// mode for another write.
func (f *Folder) ShareChange(c *Change) {
	if info, err := f.root.Lstat(c.Path); err != nil || info.Mode()&0o040 != 0 || statOf(info) != c.Stat {
		return
	}
	_ = f.share(c.Path) // Take tries again, and reports a failure.
	if info, err := f.root.Lstat(c.Path); err == nil {
		c.Stat.Touched = statOf(info).Touched
	}
}

// share gives the group the access to a file and its directories that it has on the other replicas. A task that moves its output from
// mktemp would otherwise hide it from the engines of its own node. It cannot change what another user owns, and ignores that.
func (f *Folder) share(name string) error {
	if info, err := f.root.Lstat(own); runtime.GOOS == "windows" || err != nil || info.Mode()&0o010 == 0 {
		return nil // Only the agent's user can use this folder.
	}
	for ; name != "."; name = path.Dir(name) {
		info, err := f.root.Lstat(name)
		if err != nil || info.Mode()&0o040 != 0 || !info.IsDir() && !info.Mode().IsRegular() {
			continue
		}
		group := f.receivedGroupMode()
		if group == 0 {
			return nil
		}
		// The group may execute what the owner may. chmod would clear a directory's setgid bit unless it is repeated.
		err = f.root.Chmod(name, info.Mode()&(fs.ModePerm|fs.ModeSetgid)|group|info.Mode()&0o100>>3)
		if ignore(err, fs.ErrNotExist) != nil && isOwnedByAgent(info) {
			return fmt.Errorf("make %s readable for the engines: %w; if the agent's unit has RestrictSUIDSGID, remove it", name, err)
		}
	}
	return nil
}

// receivedGroupMode returns the group's permissions for the files that this folder receives, which its default ACL decides.
func (f *Folder) receivedGroupMode() fs.FileMode {
	in, err := f.Create(0)
	if err != nil {
		return 0
	}
	defer in.Close()
	info, err := in.file.Stat()
	if err != nil {
		return 0
	}
	return info.Mode() & 0o060
}

// isStill reports whether a file has kept its metadata and has no journal. A log may have grown.
func (f *Folder) isStill(name string, before Stat) bool {
	info, err := f.root.Lstat(name)
	if err != nil {
		return false
	}
	after := statOf(info)
	return (after == before || IsLog(name) && after.Inode == before.Inode && after.Size > before.Size) && !f.HasJournal(name)
}

// isConfirmed reads a database again and compares it with its copy, because writes within one tick of the file system's clock leave
// the same metadata. It is true for other files.
func (f *Folder) isConfirmed(taken File) bool {
	if !f.hasOneWriter(taken.Path) && !f.isDatabase(taken.Path) {
		return true
	}
	is, err := f.read(taken.Path)
	return err == nil && is.is(taken) && is.stat() == taken.Taken
}

// steadyReader reads a file until ctx is canceled or the file changes, so that a hopeless copy ends early.
type steadyReader struct {
	ctx    context.Context
	file   *os.File
	before Stat
	grows  bool // the file is a log, so reading continues even if it changes
}

func (r steadyReader) Read(p []byte) (int, error) {
	if r.ctx.Err() != nil {
		return 0, context.Cause(r.ctx)
	}
	if info, err := r.file.Stat(); err == nil && !r.grows && statOf(info) != r.before {
		return 0, &fs.PathError{Op: "read", Path: r.file.Name(), Err: content.ErrChanged}
	}
	return r.file.Read(p)
}
