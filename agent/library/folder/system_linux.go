package folder

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// exchangeFiles swaps two files atomically.
func exchangeFiles(a *os.File, nameA string, b *os.File, nameB string) error {
	return renameat2(a, nameA, b, nameB, unix.RENAME_EXCHANGE)
}

// moveNew renames a file, and fails if the target exists.
func moveNew(from *os.File, name string, to *os.File, newName string) error {
	return renameat2(from, name, to, newName, unix.RENAME_NOREPLACE)
}

// moveFile renames a file, replacing any existing target.
func moveFile(from *os.File, name string, to *os.File, newName string) error {
	return renameat2(from, name, to, newName, 0)
}

func renameat2(from *os.File, name string, to *os.File, newName string, flags uint) error {
	err := unix.Renameat2(int(from.Fd()), name, int(to.Fd()), newName, flags)
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOSYS) { // The file system or the kernel does not support the call.
		return fmt.Errorf("%w: %w", errors.ErrUnsupported, err)
	}
	if err != nil {
		return &os.LinkError{Op: "renameat2", Old: name, New: newName, Err: err}
	}
	return nil
}

// isReadOnly reports whether the agent may not add or remove files in a directory.
func isReadOnly(dir string) bool {
	return errors.Is(unix.Faccessat2(unix.AT_FDCWD, dir, unix.W_OK|unix.X_OK, unix.AT_EACCESS), unix.EACCES)
}

// writersOf takes a read lease and releases it at once. The kernel refuses the lease while any process has the file open for
// writing. Leasing another user's file requires CAP_LEASE.
func writersOf(file *os.File) Writers {
	err := setLease(file, unix.F_RDLCK)
	switch {
	case errors.Is(err, unix.EAGAIN):
		return SomeWriters
	case err != nil:
		return DeniedWriters
	}
	if err := setLease(file, unix.F_UNLCK); err != nil {
		return UnknownWriters
	}
	return NoWriters
}

// Limits of delayWriters.
const (
	leaseTries = 200
	leasePause = 5 * time.Millisecond
	maxLease   = 5 * time.Second
)

// delayWriters takes a read lease as soon as no process has a file open for writing. Until admit is called, or maxLease has passed,
// the kernel makes any such open wait. SQLite's own lock would make a writer without a busy timeout fail instead. admit reports
// whether the lease has lasted, and may be called repeatedly.
func delayWriters(ctx context.Context, file *os.File) (admit func() bool) {
	err := setLease(file, unix.F_RDLCK)
	for try := 0; errors.Is(err, unix.EAGAIN) && try < leaseTries && ctx.Err() == nil; try++ {
		time.Sleep(leasePause)
		err = setLease(file, unix.F_RDLCK)
	}
	if err != nil {
		return func() bool { return false }
	}
	limit := time.AfterFunc(maxLease, func() { _ = setLease(file, unix.F_UNLCK) }) // Closing the file also ends the lease.
	return sync.OnceValue(func() bool { return limit.Stop() && setLease(file, unix.F_UNLCK) == nil })
}

// setLease is safe to call while the file is being closed.
func setLease(file *os.File, kind int) error {
	raw, err := file.SyscallConn()
	if err != nil {
		return err
	}
	closed := raw.Control(func(fd uintptr) { _, err = unix.FcntlInt(fd, unix.F_SETLEASE, kind) })
	return errors.Join(closed, err)
}

// startWriteOut makes the kernel begin to write a file's changes, and replaces no sync. It must not wait for the result, because it
// would then consume the error that the sync has to report.
func startWriteOut(file *os.File) {
	_ = unix.SyncFileRange(int(file.Fd()), 0, 0, unix.SYNC_FILE_RANGE_WRITE)
}

// syncSystem syncs the whole file system that contains dir.
func syncSystem(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(unix.Syncfs(int(d.Fd())), d.Close())
}

// identity returns a file's inode number, its status change time in nanoseconds, and whether it has other hard links.
func identity(info fs.FileInfo) (inode uint64, touched int64, linked bool) {
	s, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return 0, 0, false
	}
	return s.Ino, s.Ctim.Nano(), s.Nlink > 1
}

// createdAt returns when a file was created, in Unix nanoseconds, or 0 if it cannot be examined. If the file system does not record
// that, the modification time stands in for it.
func createdAt(name string) int64 {
	var s unix.Statx_t
	if unix.Statx(unix.AT_FDCWD, name, unix.AT_SYMLINK_NOFOLLOW, unix.STATX_BTIME|unix.STATX_MTIME, &s) != nil {
		return 0
	}

	at := s.Mtime
	if s.Mask&unix.STATX_BTIME != 0 {
		at = s.Btime
	}
	return time.Unix(at.Sec, int64(at.Nsec)).UnixNano()
}

// notifier reports what has happened in a folder's directories. It is polled, so it needs no goroutine. Events are only a reason to
// scan a path early or to publish later, so a lost one merely delays a change. All paths are relative to the folder.
type notifier struct {
	top      string           // the folder
	fd       int              // the inotify instance; negative if the system has refused to create one
	watches  map[string]int32 // by directory, as of the last scan
	dirs     map[int32]string // the reverse of watches
	stale    map[int32]bool   // watches that the whole scan in progress has not added again
	unclosed map[entry]bool   // files that have been written to, and not closed since
	named    map[entry]bool   // what the events since the last scan have named
}

// maxNamed limits the size of notifier.named. Further events count as lost.
const maxNamed = 10_000

// lostEvents is the watch of the event with which the kernel reports an overflow of its queue.
const lostEvents = -1

// entry names a file by its directory's watch, which survives a rename of the directory.
type entry struct {
	watch int32
	name  string
}

func newNotifier(top string) notifier {
	fd, err := unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC)
	if err != nil {
		fd = -1
	}
	return notifier{top, fd, map[string]int32{}, map[int32]string{}, map[int32]bool{}, map[entry]bool{}, map[entry]bool{}}
}

// restart drains the events before a whole scan, which then adds all directories again.
func (n notifier) restart() {
	n.drain()
	for watch := range n.dirs {
		n.stale[watch] = true
	}
	clear(n.watches)
	clear(n.dirs)
	clear(n.named)
}

// prune ends a whole scan. It removes the watches of directories that have left the folder, because each user has a limited number.
func (n notifier) prune() {
	for watch := range n.stale {
		if _, found := n.dirs[watch]; !found {
			unix.InotifyRmWatch(n.fd, uint32(watch)) //nolint:errcheck,gosec // the watch of a deleted directory is already gone
		}
	}
	clear(n.stale)
}

// take returns the paths that events have named since the last call of take or restart, and whether that list is complete.
func (n notifier) take(pathOf func(dir, base string) string) (names []string, complete bool) {
	n.drain()
	for e := range n.named {
		if dir, ok := n.dirs[e.watch]; ok { // Otherwise the directory has left the folder.
			if e.name != "" { // Otherwise the event concerns the directory itself.
				dir = pathOf(dir, e.name)
			}
			names = append(names, dir)
		}
	}
	complete = !n.named[entry{watch: lostEvents}]
	clear(n.named)
	return names, complete
}

// add watches a directory and reports whether that worked. Adding a directory again has no effect.
func (n notifier) add(dir string) bool {
	const events = unix.IN_CREATE | unix.IN_DELETE | unix.IN_MOVE | unix.IN_MODIFY | unix.IN_ATTRIB | unix.IN_CLOSE_WRITE
	watch, err := unix.InotifyAddWatch(n.fd, filepath.Join(n.top, onDisk(dir)), events|unix.IN_ONLYDIR)
	if n.watches[dir] = int32(watch); err == nil {
		n.dirs[int32(watch)] = dir
	}
	return err == nil
}

// drain reads the queued events and reports whether there were any.
func (n notifier) drain() (some bool) {
	var buf [16 << 10]byte
	for range 256 { // The limit keeps a busy writer from holding the caller in this loop forever.
		size, err := unix.Read(n.fd, buf[:])
		if err != nil || size <= 0 {
			break
		}
		n.note(buf[:size])
		some = true
	}
	return some
}

// note updates named and unclosed from a sequence of inotify_event structures.
func (n notifier) note(events []byte) {
	for len(events) >= unix.SizeofInotifyEvent {
		mask, end := binary.NativeEndian.Uint32(events[4:]), unix.SizeofInotifyEvent+int(binary.NativeEndian.Uint32(events[12:]))
		file := entry{int32(binary.NativeEndian.Uint32(events)), unix.ByteSliceToString(events[unix.SizeofInotifyEvent:end])}
		if len(n.named) < maxNamed {
			n.named[file] = true
		} else {
			n.named[entry{watch: lostEvents}] = true
		}
		switch events = events[end:]; {
		case mask&unix.IN_Q_OVERFLOW != 0: // Events were lost, and some of them may have reported that a file was closed.
			clear(n.unclosed)
		case mask == unix.IN_MODIFY:
			n.unclosed[file] = true
		case mask != unix.IN_ATTRIB:
			delete(n.unclosed, file)
		}
	}
}

// isUnclosed reports whether the events up to the last drain show a write to a file, but no close after it.
func (n notifier) isUnclosed(name string) bool {
	return n.unclosed[entry{n.watches[filepath.Dir(name)], baseOnDisk(name)}]
}

func (n notifier) close() {
	if n.fd >= 0 {
		unix.Close(n.fd) //nolint:errcheck // nothing was written
	}
}
