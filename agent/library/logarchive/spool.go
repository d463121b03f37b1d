package logarchive

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"github.com/ushercluster/usher/agent/base/durable"
)

const (
	maxSpool = 2 * maxFile // bytes of each kind, so that one busy log cannot displace the others
	growing  = ".new"
	frozen   = ".frozen"
)

var errSpoolFull = errors.New("too many lines are waiting to be archived")

// spool holds unpublished lines in files named KIND/HOUR.new. A file is renamed to HOUR.frozen before it is published, so a retry
// sends the same bytes and can recognize them in the archive.
type spool struct {
	dir string
	mu  sync.Mutex
}

// add appends whole lines durably.
func (s *spool) add(kind Kind, hour string, lines []byte) error {
	if len(lines) == 0 {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	dir := filepath.Join(s.dir, string(kind))
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if sizeOf(dir) > maxSpool {
		return errSpoolFull
	}
	f, err := os.OpenFile(filepath.Join(dir, hour+growing), os.O_CREATE|os.O_RDWR|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	if info, err := f.Stat(); err == nil && info.Size() > 0 && string(readAt(f, info.Size()-1, 1)) != "\n" {
		lines = append([]byte{'\n'}, lines...) // A crash or a full disk has cut the last line short, so end it first.
	}
	_, err = f.Write(lines)
	return errors.Join(err, f.Sync(), f.Close())
}

func sizeOf(dir string) (size int64) {
	entries, _ := os.ReadDir(dir) // freeze reports an unreadable directory.
	for _, e := range entries {
		if info, err := e.Info(); err == nil {
			size += info.Size()
		}
	}
	return size
}

// freeze returns the files to publish, by hour. If an hour still has a frozen file, its newer lines wait for the next call.
func (s *spool) freeze(kind Kind) (map[string]string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	dir, out := filepath.Join(s.dir, string(kind)), map[string]string{}
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, e := range entries { // HOUR.frozen sorts before HOUR.new, so an hour's frozen file is found before it could be overwritten.
		name := filepath.Join(dir, e.Name())
		if hour, ok := strings.CutSuffix(e.Name(), frozen); ok {
			out[hour] = name
		} else if hour, ok := strings.CutSuffix(e.Name(), growing); ok && out[hour] == "" {
			out[hour] = filepath.Join(dir, hour+frozen)
			if err := durable.Rename(name, out[hour]); err != nil {
				return nil, err
			}
		}
	}
	return out, nil
}

// wholeLines returns the lines of text that end within its first limit bytes.
func wholeLines(text []byte, limit int) []byte {
	return text[:bytes.LastIndexByte(text[:min(len(text), limit)], '\n')+1]
}
