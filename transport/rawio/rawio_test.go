package rawio

import (
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"testing"
	"time"
)

// pair returns the two ends of a connection over loopback.
func pair(t *testing.T) (here, there *net.TCPConn) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	out, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	in, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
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

func TestWriterWrites(t *testing.T) {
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
					t.Errorf("%q: %d, %v", piece, n, err)
				}
			}
			for _, p := range [][2]string{{"", ""}, {"", ", a"}, {" pa", ""}, {"ir, ", "and the last"}} {
				head := append(make([]byte, 0, len(p[0])+3), p[0]...) // with spare capacity
				if n, err := w.WriteBoth(head, []byte(p[1])); n != len(p[0])+len(p[1]) || err != nil {
					t.Errorf("%q: %d, %v", p, n, err)
				}
			}
			c.to.Close()
			if all := <-got; all != said {
				t.Errorf("%q has arrived", all)
			}
			if n, err := w.Write([]byte("x")); n != 0 || !errors.Is(err, net.ErrClosed) && !errors.Is(err, io.ErrClosedPipe) {
				t.Errorf("after Close: %d, %v", n, err)
			}
		})
	}
	if through.bytes != len(said)+1 {
		t.Errorf("the wrapper saw %d bytes: it was passed by", through.bytes)
	}
}

func TestWriterHeedsDeadlines(t *testing.T) {
	here, _ := pair(t)
	w := NewWriter(here)
	_ = here.SetWriteDeadline(time.Unix(1, 0))
	if n, err := w.Write([]byte("x")); n != 0 || !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("%d, %v", n, err)
	}
	_ = here.SetWriteDeadline(time.Time{})
	if n, err := w.Write([]byte("x")); n != 1 || err != nil {
		t.Errorf("without one: %d, %v", n, err)
	}
}

func TestYieldBackoff(t *testing.T) {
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
				t.Fatalf("%s: none after %v", c.name, got)
			}
			if h.ShouldYield() {
				got = append(got, wait)
				h.Record(c.found(wait))
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: %v, want %v", c.name, got, c.want)
		}
	}
}
