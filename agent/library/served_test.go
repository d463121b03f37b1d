package library

import (
	"context"
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"
)

type closeRecorder struct {
	io.ReadSeeker
	isClosed bool
}

func (c *closeRecorder) Close() error {
	c.isClosed = true
	return nil
}

func TestReaderDoesNotWaitForAStuckDiskBeyondItsDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for delay, want := range map[time.Duration]error{time.Second: nil, time.Hour: context.DeadlineExceeded} {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			file, began := new(closeRecorder), time.Now()
			_, err := untilDone(ctx, func() (io.ReadSeekCloser, error) { time.Sleep(delay); return file, nil })
			if waited := time.Since(began); !errors.Is(err, want) || waited != min(delay, time.Minute) {
				t.Errorf("an open that takes %v returned %v after %v, want %v", delay, err, waited, want)
			}

			cancel()
			time.Sleep(2 * time.Hour)
			synctest.Wait()
			if file.isClosed != (want != nil) {
				t.Errorf("after an open that took %v, the file is closed: %t; want that only if nobody got it", delay, file.isClosed)
			}
		}
	})
}
