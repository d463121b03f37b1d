package rawio

import (
	"bytes"
	"errors"
	"io"
	"os"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestPipeCopiesAStreamBetweenSockets(t *testing.T) {
	user, from := pair(t)
	to, engine := pair(t)
	sent := bytes.Repeat([]byte("0123456789"), 200_000)
	go func() { _, _ = user.Write(sent); _ = user.CloseWrite() }()
	got := make(chan []byte)
	go func() { b, _ := io.ReadAll(engine); got <- b }()
	p := GetPipe()
	for {
		_, err := p.ReadFrom(from, int64(len(sent)))
		if errors.Is(err, io.EOF) {
			break
		}
		testkit.OK(t, err)
		testkit.OK(t, p.WriteTo(to))
	}
	PutPipe(p)
	_ = to.CloseWrite()
	if b := <-got; !bytes.Equal(b, sent) {
		t.Errorf("%d bytes arrived, want exactly the %d that were sent", len(b), len(sent))
	}
}

func TestPipeTimeoutShowsWhichSideStalled(t *testing.T) {
	user, from := pair(t)
	to, _ := pair(t)
	p := GetPipe()
	defer PutPipe(p)
	_ = from.SetReadDeadline(time.Now().Add(time.Millisecond))
	if _, err := p.ReadFrom(from, 1000); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("ReadFrom a silent source = %v, want ErrDeadlineExceeded", err)
	}
	_ = from.SetReadDeadline(time.Time{})
	go func() { _, _ = io.Copy(user, endless{}) }()
	_ = to.SetWriteDeadline(time.Now().Add(50 * time.Millisecond))
	for {
		_, err := p.ReadFrom(from, 1<<20)
		testkit.OK(t, err)
		if err := p.WriteTo(to); err != nil {
			if !errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("WriteTo a stalled destination = %v, want ErrDeadlineExceeded", err)
			}
			return
		}
	}
}

type endless struct{}

func (endless) Read(p []byte) (int, error) { return len(p), nil }
