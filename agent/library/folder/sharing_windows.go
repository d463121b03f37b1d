package folder

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"unsafe"

	"golang.org/x/sys/windows"
)

const shareAll = windows.FILE_SHARE_READ | windows.FILE_SHARE_WRITE | windows.FILE_SHARE_DELETE

var reOpenFile = windows.NewLazySystemDLL("kernel32.dll").NewProc("ReOpenFile")

// reopen opens an open file again with other rights. It uses no path, so a link cannot lead it out of the folder.
func reopen(file *os.File, access, share, flags uintptr) (windows.Handle, error) {
	h, _, err := reOpenFile.Call(file.Fd(), access, share, flags)
	runtime.KeepAlive(file)
	if windows.Handle(h) == windows.InvalidHandle {
		return 0, err
	}
	return windows.Handle(h), nil
}

func (*Folder) isFlocked(string) bool { return false }

// withAccess calls do with a handle to a file that has the given rights. If do is nil, it only tries to get them.
func (f *Folder) withAccess(name string, access uintptr, do func(windows.Handle) error) error {
	file, err := f.root.Open(name)
	if err != nil {
		return err
	}
	defer file.Close()
	h, err := reopen(file, access, shareAll, 0)
	if err != nil {
		return err
	}
	if do != nil {
		err = do(h)
	}
	return errors.Join(err, windows.CloseHandle(h))
}

func isSharingViolation(err error) bool {
	return errors.Is(err, windows.ERROR_SHARING_VIOLATION) || errors.Is(err, windows.ERROR_LOCK_VIOLATION)
}

// lockProbe returns the default for Config.Locked. Renaming a file needs the same right as deleting it.
func (f *Folder) lockProbe() func(string) bool {
	return func(name string) bool { return isSharingViolation(f.withAccess(name, windows.DELETE, nil)) }
}

// writersOf briefly opens a file without admitting writers, which Windows refuses if there is one.
func writersOf(file *os.File) Writers {
	h, err := reopen(file, windows.GENERIC_READ, shareAll&^windows.FILE_SHARE_WRITE, 0)
	switch {
	case isSharingViolation(err):
		return SomeWriters
	case err != nil, windows.CloseHandle(h) != nil:
		return UnknownWriters
	}
	return NoWriters
}

// replaceLinked is swapIn without a moment in which the target is missing: a hard link preserves the old file while a single rename
// replaces it. It reports false if it has changed nothing. A file that is renamed to the target between those two calls would be
// lost, so folders that users write to do not use it.
func (f *Folder) replaceLinked(name, to string) (bool, error) {
	old := name + replaced
	link := func(windows.Handle) error { return f.root.Link(to, old) }
	// The link is made only if the target may be deleted, because a link to a locked file could not be removed again.
	if f.Shared() || f.withAccess(to, windows.DELETE, link) != nil {
		return false, nil
	}
	// The rename fails if the target is read-only, for example. Remove the link, so that nothing has changed.
	if f.rename(name, to) != nil {
		return false, f.remove(old)
	}
	return true, f.rename(old, name)
}

// These constants of winioctl.h request an opportunistic lock.
const (
	fsctlRequestOplock = 0x90240
	oplockReadHandle   = 1 | 2 // OPLOCK_LEVEL_CACHE_READ and OPLOCK_LEVEL_CACHE_HANDLE
)

// oplock is the memory that Windows uses until an opportunistic lock ends.
type oplock struct {
	windows.Overlapped
	version, size uint16 // These four fields are REQUEST_OPLOCK_INPUT_BUFFER.
	level, flags  uint32
	output        [24]byte
}

// Yield closes a library file as soon as another program writes to it or wants it for itself. That program then waits a moment
// instead of failing, and reads fail with fs.ErrClosed. The caller must call stop. Yield does nothing for logs, which are read while
// they grow, or if the file system grants no opportunistic lock.
func Yield(file *os.File) (stop func()) {
	if name := filepath.ToSlash(file.Name()); IsLog(name) || strings.Contains(name, own+"/") {
		return func() {}
	}
	h, err := reopen(file, windows.GENERIC_READ, shareAll, windows.FILE_FLAG_OVERLAPPED)
	if err != nil {
		return func() {}
	}
	lock := &oplock{version: 1, size: 12, level: oplockReadHandle, flags: 1}
	var n uint32
	err = windows.DeviceIoControl(h, fsctlRequestOplock, (*byte)(unsafe.Pointer(&lock.version)), uint32(lock.size),
		&lock.output[0], uint32(len(lock.output)), &n, &lock.Overlapped)
	// A granted lock leaves the request pending, so any other result means that there is no lock.
	if !errors.Is(err, windows.ERROR_IO_PENDING) {
		_ = windows.CloseHandle(h)
		return func() {}
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		if windows.GetOverlappedResult(h, &lock.Overlapped, &n, true) == nil {
			_ = file.Close()
		}
		_ = windows.CloseHandle(h) // This lets the other program continue.
	}()
	return func() {
		_ = windows.CancelIoEx(h, &lock.Overlapped) // This cancels only this request, even if h has been closed and reused.
		<-ended
	}
}

// isOwnedByAgent is not needed on Windows, where the agent changes no modes.
func isOwnedByAgent(os.FileInfo) bool { return false }

// AccessAdvice says how to let the agent use a file or directory that it is denied.
func (*Folder) AccessAdvice(string) string { return "give the service's account the permission Modify" }
