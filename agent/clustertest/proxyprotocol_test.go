package clustertest

import (
	"bufio"
	"context"
	"io"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// With the PROXY protocol enabled, a door serves only connections from trusted proxies that send the header. It does so immediately
// after a restart, because the trusted networks are cached.
func TestProxyProtocolNeedsHeaderFromTrustedProxy(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, func(n *Node) { n.Config.Door.ProxyProtocol = true })
		n := c.Node(1)
		status := func(header string) int {
			conn, err := c.User.DialContext(context.Background(), "tcp", n.Config.Door.Listen)
			testkit.OK(t, err)
			defer conn.Close()
			_, _ = io.WriteString(conn, header+"GET /usher/status HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
			_ = conn.SetReadDeadline(time.Now().Add(10 * time.Second))
			resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
			if err != nil {
				return 0
			}
			resp.Body.Close()
			return resp.StatusCode
		}
		const header = "PROXY TCP4 192.0.2.7 198.51.100.1 51234 80\r\n"
		if got := status(header); got != 0 {
			t.Errorf("before the proxy is trusted: status %d, want a closed connection", got)
		}
		set(t, n, "door.trusted_networks", "10.9.9.0/24")
		c.Settle()
		if got := status(header); got != http.StatusOK {
			t.Errorf("through the trusted proxy: status %d, want 200", got)
		}
		if got := status(""); got != 0 {
			t.Errorf("without a header: status %d, want a closed connection", got)
		}
		time.Sleep(time.Minute) // wait until the state cache is written
		n.Stop()
		n.Start()
		n.WaitReady()
		if got := status(header); got == 0 {
			t.Error("after a restart, the door closed the proxy's connection, want a response")
		}
	})
}
