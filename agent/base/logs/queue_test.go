package logs

import (
	"bytes"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

func TestQueueCountsWhatAStalledReaderMisses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out bytes.Buffer
		var drops Drops
		reading := make(chan struct{})
		q := NewQueue(writerFunc(func(p []byte) (int, error) {
			<-reading
			if !bytes.HasSuffix(p, []byte("\n")) || len(p) > atomicWrite && bytes.Count(p, []byte("\n")) > 1 {
				t.Errorf("a write of %d bytes may mix with those of another queue", len(p))
			}
			return out.Write(p)
		}), &drops)
		var reported uint64
		q.Resumed = func(n uint64) { reported += n }
		const lines = 4000
		for i := range lines {
			fmt.Fprintf(q, "%05d %s\n", i, strings.Repeat("x", i*7%6000))
		}
		close(reading)
		q.Close(time.Second)
		written, last := uint64(0), ""
		for line := range strings.Lines(out.String()) {
			if line <= last {
				t.Fatalf("line %.5s follows line %.5s", line, last)
			}
			written, last = written+1, line
		}
		if drops.Count() == 0 || written+drops.Count() != lines || reported != drops.Count() {
			t.Errorf("%d written, %d dropped, %d reported", written, drops.Count(), reported)
		}
	})
}

// TestQueueDoesNotLogAboutABrokenPipe guards against a loop in which each failed line causes another one.
func TestQueueDoesNotLogAboutABrokenPipe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var drops Drops
		writes, notified := 0, 0
		drops.Notify(func() { notified++ })
		q := NewQueue(writerFunc(func([]byte) (int, error) { writes++; return 0, io.ErrClosedPipe }), &drops)
		q.Resumed = func(uint64) { fmt.Fprintln(q, "lines were dropped") }
		for range 3 {
			if _, err := fmt.Fprintln(q, "a line"); err != nil {
				t.Error(err)
			}
			synctest.Wait()
		}
		q.Close(time.Second)
		if writes != 3 || drops.Count() != 3 || notified != 3 {
			t.Errorf("%d writes, %d dropped, %d notifications", writes, drops.Count(), notified)
		}
	})
}
