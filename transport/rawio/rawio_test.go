package rawio

import (
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// pair returns the two ends of a connection over loopback.
func pair(t *testing.T) (here, there *net.TCPConn) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.OK(t, err)
	defer ln.Close()
	out, err := net.Dial("tcp", ln.Addr().String())
	testkit.OK(t, err)
	in, err := ln.Accept()
	testkit.OK(t, err)
	t.Cleanup(func() { in.Close(); out.Close() })
	return in.(*net.TCPConn), out.(*net.TCPConn)
}

// counted wraps a socket, so it does not qualify as a Socket.
type counted struct {
	*net.TCPConn
	bytes int
}

func (c *counted) Write(p []byte) (int, error) {
	c.bytes += len(p)
	return c.TCPConn.Write(p)
}

const said = "one and another, a pair, and the last"

func TestWriterDeliversToSocketsAndOtherConnections(t *testing.T) {
	here, there := pair(t)
	wrapped, beyond := pair(t)
	through := &counted{TCPConn: wrapped}
	a, b := net.Pipe()
	for _, c := range []struct {
		name string
		to   net.Conn
		from io.ReadCloser
	}{{"socket", here, there}, {"wrapped socket", through, beyond}, {"no socket", a, b}} {
		t.Run(c.name, func(t *testing.T) {
			got := make(chan string, 1)
			go func() {
				all, _ := io.ReadAll(c.from)
				got <- string(all)
			}()
			w := NewWriter(c.to)
			for _, piece := range []string{"one", "", " and another"} {
				if n, err := w.Write([]byte(piece)); n != len(piece) || err != nil {
					t.Errorf("Write(%q) = %d, %v, want all of it written", piece, n, err)
				}
			}
			for _, p := range [][2]string{{"", ""}, {"", ", a"}, {" pa", ""}, {"ir, ", "and the last"}} {
				// The spare capacity lets WriteBoth copy the start of the second part into head.
				head := append(make([]byte, 0, len(p[0])+3), p[0]...)
				if n, err := w.WriteBoth(head, []byte(p[1])); n != len(p[0])+len(p[1]) || err != nil {
					t.Errorf("WriteBoth(%q) = %d, %v, want all of it written", p, n, err)
				}
			}
			c.to.Close()
			if all := <-got; all != said {
				t.Errorf("%q arrived, want %q", all, said)
			}
			if n, err := w.Write([]byte("x")); n != 0 || !errors.Is(err, net.ErrClosed) && !errors.Is(err, io.ErrClosedPipe) {
				t.Errorf("Write after Close = %d, %v, want 0 and an error that it is closed", n, err)
			}
		})
	}
	if through.bytes != len(said)+1 {
		t.Errorf("the wrapper saw %d bytes, want all %d", through.bytes, len(said)+1)
	}
}

func TestWriterObeysDeadlines(t *testing.T) {
	here, _ := pair(t)
	w := NewWriter(here)
	_ = here.SetWriteDeadline(time.Unix(1, 0))
	if n, err := w.Write([]byte("x")); n != 0 || !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("Write after the deadline = %d, %v, want 0 and ErrDeadlineExceeded", n, err)
	}
	_ = here.SetWriteDeadline(time.Time{})
	if n, err := w.Write([]byte("x")); n != 1 || err != nil {
		t.Errorf("Write without a deadline = %d, %v, want 1", n, err)
	}
}

func TestYieldBackoffYieldsLessOftenWhileReadsFindNothing(t *testing.T) {
	always := func(int) bool { return true }
	never := func(int) bool { return false }
	for _, c := range []struct {
		name  string
		found func(wait int) bool
		want  []int // the waits that are preceded by a yield
	}{
		{"always in time", always, []int{0, 1, 2, 3, 4, 5, 6, 7, 8, 9}},
		{"never in time", never, []int{0, 2, 6, 14, 30, 62, 126, 254, 382, 510, 638}}, // The backoff is capped.
		{"in time later", func(wait int) bool { return wait > 10 }, []int{0, 2, 6, 14, 15, 16, 17}},
		{"late once", func(wait int) bool { return wait != 2 }, []int{0, 1, 2, 4, 5, 6}},
	} {
		var h YieldBackoff
		var got []int
		for wait := 0; len(got) < len(c.want); wait++ {
			if wait > 1000 {
				t.Fatalf("%s: the yields stopped after %v, want %v", c.name, got, c.want)
			}
			if h.ShouldYield() {
				got = append(got, wait)
				h.Record(c.found(wait))
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: yielded before the waits %v, want %v", c.name, got, c.want)
		}
	}
}
