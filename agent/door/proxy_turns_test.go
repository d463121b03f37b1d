package door

import (
	"io"
	"net/http"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

func TestHTTP2UploadWaitsForItsTurnOnlyWhileItsConnectionSendsAnother(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	const size, pieces = 1 << 20, 128
	for _, isRemote := range []bool{false, true} {
		for othersSend, want := range map[bool]int{true: http.StatusOK, false: http.StatusRequestTimeout} {
			bubble(t, 2, func(s *testCluster) {
				b, at := s.bound()
				defer b.closeConnections()
				if isRemote {
					at = s.nodes[0]
				}
				l, err := at.host.Listen(t.Context(), "tcp", http2Port)
				testkit.OK(t, err)
				go serveHTTP2(at.door, l)
				client := &http.Client{Transport: s.bothProtocols()}
				defer client.CloseIdleConnections()

				// upload sends one piece at once, and the others a second apart after a pause.
				upload := func(pause time.Duration) (status int) {
					source, sink := io.Pipe()
					sent := make(chan struct{})
					go func() {
						defer close(sent)
						for range pieces {
							_, _ = sink.Write(make([]byte, size/pieces)) // The status shows a failure.
							time.Sleep(pause)
							pause = time.Second
						}
						_ = sink.Close()
					}()
					defer func() { _ = source.Close(); <-sent }()

					r := b.request(at, "/")
					r.Method, r.Body, r.ContentLength = http.MethodPost, source, size
					resp, err := client.Do(r)
					if err != nil {
						return 0
					}
					_, _ = io.Copy(io.Discard, resp.Body)
					_ = resp.Body.Close()
					return resp.StatusCode
				}

				waiting := make(chan int)
				go func() { waiting <- upload(2 * time.Minute) }()
				time.Sleep(time.Second)
				if othersSend {
					upload(time.Second)
				}
				if got := <-waiting; got != want {
					t.Errorf("remote %v, another upload %v: the one that pauses got %d, want %d", isRemote, othersSend, got, want)
				}
			})
		}
	}
}
