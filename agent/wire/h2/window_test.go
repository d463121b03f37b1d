package h2_test

import (
	"net"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/wire/h2"
)

// Streams that are not admitted share one window, because nothing else limits the memory of delayed or rejected requests.
func TestUnadmittedStreamsShareOneWindow(t *testing.T) {
	delay := func(c *h2.Config) { c.Delay = func(net.Conn) time.Duration { return time.Second } }
	with(t, echo, delay, func(u *user) {
		piece, sent := make([]byte, 16<<10), 0
		for i := range uint32(8) {
			u.head(2*i+1, false, ":method: POST", ":scheme: https", ":authority: a", ":path: /")
			for range 16 {
				if synctest.Wait(); 1<<16-1+u.window(0)-sent >= len(piece) {
					u.must(u.frames.WriteData(2*i+1, false, piece))
					sent += len(piece)
				}
			}
		}
		if sent != 1<<20 {
			t.Errorf("the connection has taken %d bytes", sent)
		}
	})
}

// Even if all other streams have filled their windows, the last one can send.
func TestFullStreamsBlockNoOther(t *testing.T) {
	handler := func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/stalls" {
			<-r.Context().Done()
			return
		}
		echo(w, r)
	}
	admitAll := func(c *h2.Config) {
		start := c.Start
		c.Start = func(x *h2.Conn) h2.Exchange { x.Admit(time.Minute, 0); return start(x) }
	}
	with(t, handler, admitAll, func(u *user) {
		piece, sent := make([]byte, 16<<10), 0
		send := func(stream uint32, path string, pieces int) {
			u.head(stream, false, ":method: POST", ":scheme: https", ":authority: a", ":path: "+path)
			for range pieces {
				if synctest.Wait(); 1<<16-1+u.window(0)-sent < len(piece) {
					t.Fatalf("stream %d finds the connection's window closed", stream)
				}
				u.must(u.frames.WriteData(stream, false, piece))
				sent += len(piece)
			}
		}
		for i := range uint32(99) {
			send(2*i+1, "/stalls", 16)
		}
		send(199, "/", 64)
	})
}
