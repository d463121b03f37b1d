package membership

import (
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// dialAs connects to a node's port from another node's machine.
func (nd *node) dialAs(t *testing.T, from *node, port string) net.Conn {
	t.Helper()
	conn, err := from.host.DialContext(t.Context(), "tcp", net.JoinHostPort(nd.host.IP(), port))
	testkit.OK(t, err)
	synctest.Wait()
	return conn
}

// ended reports whether the other side closes conn within d.
func ended(conn net.Conn, d time.Duration) bool {
	conn.SetReadDeadline(time.Now().Add(d))
	_, err := io.Copy(io.Discard, conn)
	return !errors.Is(err, os.ErrDeadlineExceeded)
}

func TestMalformedOrSilentInboundConnectionIsClosed(t *testing.T) {
	for name, tc := range map[string]struct {
		send  []byte
		after time.Duration
	}{
		"packet too large":  {[]byte{0, 1, 0, 1}, 0},
		"empty packet":      {[]byte{0, 0, 0, 0}, 0},
		"silence":           {nil, packetIdleTimeout},
		"half a packet":     {[]byte{0, 0, 0, 9, 'x'}, packetIdleTimeout},
		"nonsense, silence": {appendFrame(nil, []byte("\xff nonsense")), packetIdleTimeout},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t)
				defer c.stop()
				nd, other := c.add(), c.add()
				nd.start()
				conn := nd.dialAs(t, other, packetPort)
				defer conn.Close()
				_, err := conn.Write(tc.send)
				testkit.OK(t, err)
				if tc.after > 0 && ended(conn, tc.after-time.Millisecond) {
					t.Error("the connection was closed before its idle timeout, want it open")
				}
				if !ended(conn, 2*time.Millisecond) {
					t.Error("the connection is still open, want it closed")
				}
			})
		})
	}
}

func TestOldestConnectionsAreClosedIfPeerOpensTooMany(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		defer c.stop()
		nd, other, third := c.add(), c.add(), c.add()
		nd.start()
		var conns []net.Conn
		for range packetsPerPeer + 2 {
			conns = append(conns, nd.dialAs(t, other, packetPort))
		}
		conns = append(conns, nd.dialAs(t, third, packetPort)) // another peer's connection is unaffected
		for i, conn := range conns {
			if got, want := ended(conn, time.Millisecond), i < 2; got != want {
				t.Errorf("connection %d: closed = %v, want %v", i, got, want)
			}
			conn.Close()
		}
		synctest.Wait()
		if left := len(nd.m.transport.in.byPeer); left != 0 {
			t.Errorf("%d peers are still tracked, want 0", left)
		}
	})
}

func TestInboundStreamsAreLimitedInNumber(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		defer c.stop()
		nd, other := c.add(), c.add()
		nd.start()
		var conns []net.Conn
		for range maxStreams + 1 {
			conns = append(conns, nd.dialAs(t, other, streamPort))
		}
		if !ended(conns[maxStreams], time.Millisecond) {
			t.Error("the stream beyond maxStreams is open, want it closed")
		}
		if ended(conns[0], time.Millisecond) {
			t.Error("the first stream was closed, want it open")
		}
		time.Sleep(streamTimeout) // memberlist times the streams out
		another := nd.dialAs(t, other, streamPort)
		if ended(another, time.Millisecond) {
			t.Error("a new stream was refused after the others ended, want it accepted")
		}
		for _, conn := range append(conns, another) {
			conn.Close()
		}
	})
}

func TestStreamReadsABoundedNumberOfBytes(t *testing.T) {
	a, b := net.Pipe()
	defer b.Close()
	closed := 0
	s := newStream(a, func() error { closed++; return a.Close() })
	go func() {
		chunk := make([]byte, 1<<20)
		for {
			if _, err := b.Write(chunk); err != nil {
				return
			}
		}
	}()
	if n, err := io.Copy(io.Discard, s); n != maxStreamBytes || err != nil {
		t.Errorf("read %d bytes, %v, want maxStreamBytes", n, err)
	}
	s.Close()
	s.Close()
	if closed != 1 {
		t.Errorf("the connection was closed %d times, want once", closed)
	}
}
