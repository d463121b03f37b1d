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
	maxBehind = 8 << 20 // bytes that are read from one file in a round; earlier ones are skipped
	markBytes = 1 << 10
)

// position says how far a file has been read. Files are recognized by the bytes before that point, because rotation renames, copies
// or truncates them, file systems reuse inode numbers, and many logs begin with the same header.
type position struct {
	Offset int64  `json:"offset"`
	Mark   uint32 `json:"mark"`
	Size   int64  `json:"size"`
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
func resume(f io.ReaderAt, name string, known map[string]position) (offset int64) {
	if p := known[name]; p.Offset > 0 && markAt(f, p.Offset) == p.Mark {
		return p.Offset
	}
	for _, p := range known {
		if p.Offset > offset && markAt(f, p.Offset) == p.Mark {
			offset = p.Offset
		}
	}
	return offset
}

// tail passes the new lines of the files that changed after since to emit, as UTF-8, and returns the new positions. If emit fails, the
// next call repeats those lines.
func tail(names []string, since time.Time, known map[string]position, emit func(name, text string) error) (map[string]position, error) {
	next := map[string]position{}
	var errs []error
	for _, name := range slices.Backward(names) { // app.log.1 is older than app.log.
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
	if err != nil || !os.SameFile(info, listed) {
		return known[name], err
	}
	size := info.Size()
	offset := min(resume(f, name, known), size)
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
	return position{end, markAt(f, end), size}, err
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
		raw = bytes.ReplaceAll(raw, []byte{0}, nil) // copytruncate leaves a hole if the writer keeps its offset.
		encoding, _ = charset.Detect(bytes.NewReader(raw))
	}
	b, _ := io.ReadAll(encoding.Reader(bytes.NewReader(raw)))
	return strings.ReplaceAll(string(b), "\r\n", "\n"), used
}
