package output

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
)

// Page is a part of a run's output. Offsets start at 0 and count every byte written, including bytes that are no longer stored.
type Page struct {
	Text []byte // at most KeptBytes; may begin and end within a line or a character
	From int64  // offset of Text; greater than requested if earlier bytes were discarded
	Next int64  // offset for the next read; never less than From
	Done bool   // the run is over, and nothing comes after Text
}

// Read returns a run's output from the given offset to its current end. It can be called during the run: a caller that continues
// from Next misses nothing unless it falls more than KeptBytes behind. After a restart, all earlier runs are reported as done.
//
// The error is fs.ErrNotExist if this node has no output for the run: it ran elsewhere, its file was removed for newer ones, or it
// ended without output.
func (s *Store) Read(fence uint64, from int64) (Page, error) {
	s.mu.Lock()
	t := s.live[fence]
	s.mu.Unlock()
	if t != nil {
		if p, ok, err := t.page(from); ok {
			return p, wrapRead(fence, err)
		}
	}
	f, err := os.Open(s.path(fence))
	if err != nil {
		return Page{}, wrapRead(fence, err)
	}
	defer f.Close()
	printed, err := readHead(f)
	if err != nil {
		return Page{}, wrapRead(fence, err)
	}
	p, err := readPage(f, printed, from)
	p.Done = err == nil
	return p, wrapRead(fence, err)
}

func wrapRead(fence uint64, err error) error {
	if err != nil {
		return fmt.Errorf("read output of run %d: %w", fence, err)
	}
	return nil
}

// readPage reads the stored output starting at offset from. printed is the total number of bytes written; if it is 0, f may be nil.
func readPage(f io.ReaderAt, printed, from int64) (Page, error) {
	from = min(max(from, printed-KeptBytes, 0), printed)
	text := make([]byte, printed-from)
	for done := int64(0); done < int64(len(text)); {
		at := (from + done) % ringBytes
		part := text[done:min(int64(len(text)), done+ringBytes-at)]
		if _, err := f.ReadAt(part, headBytes+at); err != nil {
			return Page{}, fmt.Errorf("its file is damaged: %w", err)
		}
		done += int64(len(part))
	}
	return Page{Text: text, From: from, Next: printed}, nil
}

// headBytes is the length of the first line: 20 digits and a line break.
const headBytes = 21

func writeHead(f io.WriterAt, printed int64) error {
	_, err := f.WriteAt(fmt.Appendf(nil, "%020d\n", printed), 0)
	return err
}

// readHead returns the total number of bytes written. It returns 0 for an incomplete header, which means that the process was
// killed while creating the file.
func readHead(f io.ReaderAt) (int64, error) {
	b := make([]byte, headBytes)
	if _, err := f.ReadAt(b, 0); errors.Is(err, io.EOF) {
		return 0, nil
	} else if err != nil {
		return 0, fmt.Errorf("its file is damaged: %w", err)
	}
	printed, err := strconv.ParseUint(strings.TrimSuffix(string(b), "\n"), 10, 63)
	if err != nil {
		return 0, fmt.Errorf("its file is damaged: %w", err)
	}
	return int64(printed), nil
}
