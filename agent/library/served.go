package library

import (
	"bytes"
	"context"
	"fmt"
	"io"

	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/fsm"
)

// Finding and opening a small file costs more than sending it, so served files of up to maxKeptFile bytes stay in memory.
const (
	maxKeptFile = 64 << 10
	maxKept     = 16 << 20 // bytes of all libraries
)

type keptFile struct{ *bytes.Reader }

func (keptFile) Close() error { return nil }

// OpenServed is like Open, for content that is read again and again. It returns once ctx has ended, even if the disk does not respond.
func (l *Libraries) OpenServed(ctx context.Context, library uint64, id fsm.Content, size int64) (io.ReadSeekCloser, error) {
	if kept := l.served.Get(id); kept != nil {
		return keptFile{bytes.NewReader(kept)}, nil
	}

	return untilDone(ctx, func() (io.ReadSeekCloser, error) { return l.openAndKeep(ctx, library, id, size) })
}

// untilDone returns the result of open, or the cause of ctx if that ends first. A system call cannot be canceled, so open may outlive it.
func untilDone(ctx context.Context, open func() (io.ReadSeekCloser, error)) (io.ReadSeekCloser, error) {
	var f io.ReadSeekCloser
	opened := make(chan error)
	go func() {
		var err error
		f, err = open()
		select {
		case opened <- err:
		case <-ctx.Done():
			if err == nil {
				_ = f.Close() // Nobody has read it.
			}
		}
	}()

	select {
	case err := <-opened:
		return f, err
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

func (l *Libraries) openAndKeep(ctx context.Context, library uint64, id fsm.Content, size int64) (io.ReadSeekCloser, error) {
	f, err := l.Open(ctx, library, id, size)
	if err != nil {
		return nil, err
	}
	if size > maxKeptFile {
		return f, nil
	}
	defer f.Close()

	data := make([]byte, size)
	if _, err := io.ReadFull(f, data); err != nil {
		return nil, fmt.Errorf("read a served file: %w", err)
	}

	// A program may be rewriting the file in a writable folder, and the wrong bytes must not outlast that.
	if sum, _, _ := content.Sum(bytes.NewReader(data)); sum == content.ID(id) {
		l.served.Add(id, data, maxKept)
	}
	return keptFile{bytes.NewReader(data)}, nil
}
