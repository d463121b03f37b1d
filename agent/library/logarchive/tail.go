package logarchive

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/charset"
)

const (
	maxBehind = 8 << 20  // bytes that are read from one file in a round; earlier ones are skipped
	markBytes = 1 << 10  // bytes before an offset that identify a file
	maxRepeat = 64 << 10 // size up to which a file is read again if only its time has changed
)

// position says how far a file has been read. Files are recognized by the bytes before that point, because rotation renames, copies or
// truncates them, and file systems reuse inode numbers. Different logs can have the same bytes, though, for example after two identical
// crashes, so the name or time must match too.
type position struct {
	Offset   int64  `json:"offset"`
	Mark     uint32 `json:"mark"`
	Size     int64  `json:"size"`
	Modified int64  `json:"modified,omitempty"` // Unix nanoseconds
}

// readAt returns as many of the requested bytes as it can read.
func readAt(f io.ReaderAt, offset, n int64) []byte {
	b := make([]byte, n)
	got, _ := f.ReadAt(b, offset)
	return b[:got]
}

func markAt(f io.ReaderAt, offset int64) uint32 {
	n := min(offset, markBytes)
	return crc32.ChecksumIEEE(readAt(f, offset-n, n))
}

// resume returns the offset of a file's first unread byte, even if the file was read under another name.
// If in doubt, it repeats lines rather than losing them.
func resume(f io.ReaderAt, name string, info os.FileInfo, known map[string]position) (offset int64) {
	p, modified := known[name], info.ModTime().UnixNano()
	// A small file with the same size and a new time may have been written again with the same text, so it is read again.
	rewritten := p.Modified != 0 && p.Modified != modified && p.Offset == info.Size() && p.Offset <= maxRepeat
	if p.Offset > 0 && !rewritten && markAt(f, p.Offset) == p.Mark {
		return p.Offset
	}
	for old, p := range known {
		if old != name && p.Offset > offset && markAt(f, p.Offset) == p.Mark && (p.Modified == modified || isRotation(old, name, p)) {
			offset = p.Offset
		}
	}
	return offset
}

// isRotation reports whether name is probably the result of rotating the log file old, which was read up to p. If old is a.log, then
// a.log.1 always qualifies. a-2030.log qualifies only if a.log no longer holds the lines that were read, because otherwise it is more
// likely the log of another process.
func isRotation(old, name string, p position) bool {
	extends := func(prefix string) bool {
		rest, ok := strings.CutPrefix(filepath.Base(name), prefix)
		return ok && strings.IndexAny(rest, ".-_") == 0
	}
	base := filepath.Base(old)
	if extends(base) {
		return true
	}
	if !extends(strings.TrimSuffix(base, filepath.Ext(base))) || filepath.Base(name) == base {
		return false
	}
	if info, err := os.Lstat(old); err != nil || !info.Mode().IsRegular() {
		return true
	}
	f, err := os.Open(old)
	if err != nil {
		return false
	}
	defer f.Close()
	return markAt(f, p.Offset) != p.Mark
}

// tail passes the new lines of the files that changed after since to emit, as UTF-8, and returns the new positions. If emit fails, the
// next call repeats those lines.
func tail(names []string, since time.Time, known map[string]position, emit func(name, text string) error) (map[string]position, error) {
	next := map[string]position{}
	var errs []error
	for _, name := range slices.Backward(names) { // Go backward to read older lines first: app.log.1 is older than app.log.
		// Links are not followed: a user who can write to the directory could point one at a file that only the agent may read.
		info, err := os.Lstat(name)
		compressed := slices.Contains([]string{".gz", ".bz2", ".xz", ".zst", ".zip"}, filepath.Ext(name))
		if err != nil || compressed || info.IsDir() || info.ModTime().Before(since) {
			continue
		}
		if next[name], err = tailFile(name, info, known, emit); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", name, err))
		}
	}
	return next, errors.Join(errs...)
}

func tailFile(name string, listed os.FileInfo, known map[string]position, emit func(name, text string) error) (position, error) {
	if !listed.Mode().IsRegular() {
		return position{}, errors.New("it is not a regular file, and links are not followed")
	}
	f, err := os.Open(name)
	if err != nil {
		return known[name], err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil || !os.SameFile(info, listed) { // Skip a file that has been replaced since it was listed, because it may now be a link.
		return known[name], err
	}
	size := info.Size()
	offset := min(resume(f, name, info, known), size)
	start := max(offset, (size-maxBehind)&^1) // UTF-16 needs an even offset.
	raw := make([]byte, size-start)
	if _, err := f.ReadAt(raw, start); err != nil {
		return known[name], err
	}
	text, used := decode(readAt(f, 0, 2), raw, known[name].Size == size)
	end := start + int64(used)
	if err = emit(name, text); err != nil {
		end = offset
	} else if start > offset && len(known) > 0 {
		err = fmt.Errorf("%d bytes were skipped, because the file grew too fast", start-offset)
	}
	return position{end, markAt(f, end), size, info.ModTime().UnixNano()}, err
}

// decode converts the whole lines in raw, and returns their length in the file. head is the file's beginning. An unfinished line is
// included only if the file is idle.
func decode(head, raw []byte, idle bool) (text string, used int) {
	encoding, _ := charset.Detect(bytes.NewReader(head)) // Reading from memory cannot fail.
	newline, wide := map[charset.Encoding]string{charset.UTF16LE: "\n\x00", charset.UTF16BE: "\x00\n"}[encoding]
	if !wide {
		newline = "\n"
	}
	used = len(raw) - len(raw)%len(newline)
	for !idle && used > 0 && string(raw[used-len(newline):used]) != newline {
		used -= len(newline)
	}
	if raw = raw[:used]; !wide {
		// Drop the zero bytes that logrotate's copytruncate leaves if the writer keeps its offset.
		raw = bytes.ReplaceAll(raw, []byte{0}, nil)
		encoding, _ = charset.Detect(bytes.NewReader(raw))
	}
	b, _ := io.ReadAll(encoding.Reader(bytes.NewReader(raw)))
	return strings.ReplaceAll(string(b), "\r\n", "\n"), used
}
