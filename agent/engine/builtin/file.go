package builtin

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"time"
)

// settleTime is how long a file without a final line break must stay unchanged to be considered complete. Many programs omit that
// line break, but it is also missing while a program is still writing a number.
const settleTime = 5 * time.Second

// LoadFile is like Load for a file that may still be being written. It fails if the file changes while it is read. If the last line
// has no line break, LoadFile waits until the file has been unchanged for a few seconds.
func LoadFile(ctx context.Context, f *os.File, limit int64) (*Table, error) {
	before, err := f.Stat()
	if err != nil {
		return nil, fmt.Errorf("open document: %w", err)
	}
	return loadFile(ctx, f, before, limit, time.Now, nil)
}

// loadFile implements LoadFile, given the file's earlier Stat result, a clock and a progress reporter.
func loadFile(ctx context.Context, f *os.File, before fs.FileInfo, limit int64, now func() time.Time, p *progress) (*Table, error) {
	t, err := load(ctx, f, limit, p)
	if err != nil {
		return nil, err
	}
	if t.cutOff != nil && now().Sub(before.ModTime()) < settleTime {
		if err := wait(ctx, settleTime); err != nil {
			return nil, err
		}
	}
	after, err := f.Stat()
	switch {
	case err != nil:
		return nil, fmt.Errorf("check document: %w", err)
	case sameVersion(before, after):
		return t, nil
	case t.cutOff != nil:
		return nil, t.cutOff
	}
	return nil, errChanged
}

// sameVersion reports whether two Stat results have the same size and modification time.
func sameVersion(a, b fs.FileInfo) bool {
	return a.Size() == b.Size() && a.ModTime().Equal(b.ModTime())
}

// wait sleeps for d. If ctx ends first, it returns the cause.
func wait(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
