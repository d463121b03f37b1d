package h2_test

import (
	"bytes"
	"io"
	"net"
	"net/http"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// slowLine is the server's end of a connection that buffers all writes and delivers 32 KiB per second. Undelivered data is lost on
// Close, as it would be when the client's next frame hits a closed socket.
type slowLine struct {
	net.Conn
	mu      sync.Mutex
	waiting bytes.Buffer
}

func (l *slowLine) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.waiting.Write(p)
}

func (*slowLine) SetWriteDeadline(time.Time) error { return nil }

// carry delivers the buffered data until the connection is closed or the test ends.
func (l *slowLine) carry(over <-chan struct{}) {
	for {
		l.mu.Lock()
		p := bytes.Clone(l.waiting.Next(4 << 10))
		l.mu.Unlock()
		if len(p) > 0 {
			if _, err := l.Conn.Write(p); err != nil {
				return
			}
		}
		select {
		case <-over:
			return
		case <-time.After(time.Second / 8):
		}
	}
}

const downloadSize = 2 << 20 // a minute on a slowLine

func download(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(make([]byte, downloadSize)) }

// overSlowLine connects a second client over a slowLine and requests the download. Its windows are so large that it sends no
// updates.
func overSlowLine(first *frameClient) (u *frameClient, leave func()) {
	far, near := net.Pipe()
	line, over := &slowLine{Conn: far}, make(chan struct{})
	go line.carry(over)
	first.server.Serve(line)
	u = &frameClient{
		t: first.t, nc: near, frames: http2.NewFramer(near, near), greeted: first.greeted,
		answers: map[uint32]*received{}, windows: map[uint32]int{},
	}
	u.fields = hpack.NewEncoder(&u.block)
	_, _ = io.WriteString(near, http2.ClientPreface)
	testkit.OK(u.t, u.frames.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1 << 30}))
	testkit.OK(u.t, u.frames.WriteWindowUpdate(0, 1<<30))
	u.head(1, true)
	go u.read()
	synctest.Wait()
	return u, func() { close(over); _ = near.Close() }
}

// A client that is still downloading must not be dropped for missing a ping that is queued behind the data.
func TestSlowDownloadIsNotDroppedForMissedPing(t *testing.T) {
	withServer(t, download, nil, func(first *frameClient) {
		u, leave := overSlowLine(first)
		defer leave()
		time.Sleep(70 * time.Second)
		if a := u.answer(1); len(a.body) != downloadSize || !a.ended || u.endedBy() >= 0 {
			t.Errorf("received %d of %d bytes with close code %d, want all and the connection open", len(a.body), downloadSize, u.endedBy())
		}
	})
}

// A graceful shutdown waits until the client has received the response, not just until the kernel has buffered it.
func TestGracefulShutdownWaitsForSlowDownload(t *testing.T) {
	withServer(t, download, nil, func(first *frameClient) {
		u, leave := overSlowLine(first)
		defer leave()
		first.server.GoAway()
		time.Sleep(70 * time.Second)
		if a := u.answer(1); len(a.body) != downloadSize || !a.ended || u.endedBy() != 0 {
			t.Errorf("received %d of %d bytes with close code %d, want all and a clean close", len(a.body), downloadSize, u.endedBy())
		}
	})
}

// A stopping server waits until the client confirms that it has everything, or until it has had enough time.
func TestStoppingServerWaitsForClientToReceiveEverything(t *testing.T) {
	for silent, want := range map[bool]time.Duration{false: 64 * time.Second, true: 2 * time.Minute} {
		withServer(t, download, nil, func(first *frameClient) {
			u, leave := overSlowLine(first)
			defer leave()
			u.mu.Lock()
			u.silent = silent
			u.mu.Unlock()
			began := time.Now()
			first.server.AwaitReading(first.t.Context())
			first.server.Close()
			if a, took := u.answer(1), time.Since(began); !a.ended || took < want || took > want+time.Second {
				t.Errorf("silent %v: received %d of %d bytes in %v, want all in %v", silent, len(a.body), downloadSize, took, want)
			}
		})
	}
}
