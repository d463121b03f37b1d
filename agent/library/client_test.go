package library

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/fsm/peer"
)

// In this test, the server sends the end of each chunked response a moment after its last JSON value. A client that stopped reading at
// that value would lose the connection, and would need a TLS handshake for every request.
func TestClientReusesConnections(t *testing.T) {
	ids := make([]content.ID, 1)
	for name, test := range map[string]struct {
		response string
		call     func(context.Context, *client) error
	}{
		"offer": {`{"disk":1}` + "\n", func(ctx context.Context, c *client) error {
			_, err := c.offer(ctx, "b", offer{}, func(offerLine) {})
			return err
		}},
		"small files": {"\x00\x00\x00\x02ab", func(ctx context.Context, c *client) error {
			return c.smallFiles(ctx, "b", 1, ids, func(content.ID, []byte) error { return nil })
		}},
		"missing files": {"[]\n", func(ctx context.Context, c *client) error {
			_, err := c.lackedBy(ctx, "b", 1, ids)
			return err
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var dials atomic.Int32
				var servers sync.WaitGroup
				defer servers.Wait()
				c := newClient(func(context.Context, peer.ID) (net.Conn, error) {
					dials.Add(1)
					near, far := net.Pipe()
					servers.Go(func() { respondInChunks(far, test.response, 3) })
					return near, nil
				})
				defer c.Close()
				for range 3 {
					testkit.OK(t, test.call(t.Context(), c))
				}
				if n := dials.Load(); n != 1 {
					t.Errorf("three requests used %d connections, want 1", n)
				}
			})
		})
	}
}

// A node that has lost power and restarted resets an old connection only when the next request arrives.
func TestOfferIsRetriedOnAStaleConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var servers sync.WaitGroup
		defer servers.Wait()
		c := newClient(func(context.Context, peer.ID) (net.Conn, error) {
			near, far := net.Pipe()
			servers.Go(func() { respondInChunks(far, `{"disk":1}`, 1) })
			return near, nil
		})
		defer c.Close()
		for i := range 2 {
			if line, err := c.offer(t.Context(), "b", offer{}, func(offerLine) {}); err != nil || line.Disk != 1 {
				t.Errorf("offer number %d = disk %d, %v; want disk 1", i+1, line.Disk, err)
			}
		}
	})
}

// respondInChunks responds to n requests on conn with body, and ends each response a millisecond later. It closes conn after
// reading one more request.
func respondInChunks(conn net.Conn, body string, n int) {
	defer conn.Close()
	requests := bufio.NewReader(conn)
	for ; ; n-- {
		r, err := http.ReadRequest(requests)
		if err != nil {
			return
		}
		_, _ = io.Copy(io.Discard, r.Body)
		if n == 0 {
			return
		}
		fmt.Fprintf(conn, "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n", len(body), body)
		time.Sleep(time.Millisecond)
		fmt.Fprint(conn, "0\r\n\r\n")
	}
}
