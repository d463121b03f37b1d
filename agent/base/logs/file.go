package logs

import (
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
)

const (
	fileBytes = 20 << 20
	oldFiles  = 5
)

// File is a log file that is rotated by size. Its predecessors are PATH.1, the newest, to PATH.5. Writes must not be concurrent,
// so put a Queue in front of it. Close may be called during a Write, which may be stuck on a disk.
type File struct {
	path  string
	limit int64
	left  int64 // bytes until the next rotation
	file  atomic.Pointer[os.File]
}

// OpenFile opens a log file for appending, and creates it and its directory if necessary.
func OpenFile(path string) (*File, error) {
	f := &File{path: path, limit: fileBytes}
	return f, f.open()
}

func (f *File) open() error {
	if info, err := os.Lstat(f.path); err == nil && !info.Mode().IsRegular() { // rotation would rename a link or a device
		return fmt.Errorf("%s is not a regular file", f.path)
	}
	if err := os.MkdirAll(filepath.Dir(f.path), 0o700); err != nil {
		return err
	}
	file, err := os.OpenFile(f.path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	f.file.Store(file)
	f.left = f.limit
	if info, err := file.Stat(); err == nil {
		f.left -= info.Size()
	}
	return nil
}

// Write implements io.Writer. It never splits p between two files.
func (f *File) Write(p []byte) (int, error) {
	if f.file.Load() != nil && f.left < int64(len(p)) {
		f.rotate()
	}
	if f.file.Load() == nil {
		if err := f.open(); err != nil {
			return 0, err
		}
		f.left = max(f.left, f.limit/20) // If the rotation has failed, do not retry it for every line.
	}
	n, err := f.file.Load().Write(p)
	f.left -= int64(n)
	return n, err
}

// rotate closes the file and renames it. On Windows, that fails while a viewer has one of the files open, and the log then keeps
// growing. Only the files before the first unused number are renamed, so repeated attempts do not delete the oldest files.
func (f *File) rotate() {
	_ = f.Close()
	names := []string{f.path}
	for n := 1; n <= oldFiles; n++ {
		names = append(names, fmt.Sprintf("%s.%d", f.path, n))
		if _, err := os.Lstat(names[n]); err != nil {
			break
		}
	}
	for n := len(names) - 1; n > 0; n-- {
		if os.Rename(names[n-1], names[n]) != nil {
			return
		}
	}
}

// Close closes the file.
func (f *File) Close() error {
	if file := f.file.Swap(nil); file != nil {
		return file.Close()
	}
	return nil
}
