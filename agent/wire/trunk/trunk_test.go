package trunk

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"
	"golang.org/x/net/nettest"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/transport/memnet"
)

// trunkPair is both sides of a trunk.
type trunkPair struct {
	*Trunk
	server   *Server
	accepted chan *Stream
	ran      chan error
}

func join(dialed, accepted net.Conn) *trunkPair {
	e := &trunkPair{New(dialed), NewServer(zerolog.Nop()), make(chan *Stream, maxStreams), make(chan error, 1)}
	e.server.Serve(accepted, func(s *Stream) { e.accepted <- s })
	go func() { e.ran <- e.Run() }()
	return e
}

func (e *trunkPair) stop() {
	e.Close()
	e.server.Close()
	<-e.ran
}

// open returns both ends of a new stream.
func (e *trunkPair) open() (here, there *Stream) { return e.Open(), <-e.accepted }

// network is the simulated network that carries a trunk, with a delay of one millisecond.
type network struct {
	*memnet.Net
	a, b   *memnet.Host
	writes atomic.Int64 // number of writes by the dialing side
}

type countedConn struct {
	net.Conn
	writes *atomic.Int64
}

func (c countedConn) Write(p []byte) (int, error) {
	c.writes.Add(1)
	return c.Conn.Write(p)
}

func withTrunk(t *testing.T, f func(t *testing.T, e *trunkPair, w *network)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := &network{Net: memnet.New()}
		w.a, w.b = w.Host("a", "10.0.0.1"), w.Host("b", "10.0.0.2")
		w.SetDelay(time.Millisecond)
		l, err := w.b.Listen(t.Context(), "tcp", ":1")
		testkit.OK(t, err)
		defer l.Close()
		dialed, err := w.a.DialContext(t.Context(), "tcp", "10.0.0.2:1")
		testkit.OK(t, err)
		accepted, err := l.Accept()
		testkit.OK(t, err)
		e := join(countedConn{dialed, &w.writes}, accepted)
		defer e.stop()
		if e.State() != Busy {
			t.Errorf("State before the peer's first frame = %d, want Busy", e.State())
		}
		time.Sleep(time.Second)
		f(t, e, w)
	})
}

func write(t *testing.T, s *Stream, p []byte) {
	t.Helper()
	if _, err := s.Write(p); err != nil {
		t.Error(err)
	}
}

func TestStreamBehavesLikeANetConn(t *testing.T) {
	nettest.TestConn(t, func() (net.Conn, net.Conn, func(), error) {
		e := join(net.Pipe())
		here, there := e.open()
		return here, there, e.stop, nil
	})
}

// All streams send at once, in pieces of varying size, to an echo server that reads in different sizes.
func TestConcurrentStreamsNeverMixBytes(t *testing.T) {
	withTrunk(t, func(t *testing.T, e *trunkPair, _ *network) {
		var all sync.WaitGroup
		for i := range 40 {
			source := rand.NewChaCha8([32]byte{byte(i)})
			r := rand.New(source)
			sent, back, piece := make([]byte, r.IntN(3*window)), 1+r.IntN(3*maxData), 1+r.IntN(3*maxData)
			_, _ = source.Read(sent)
			here, there := e.open()
			all.Go(func() { _, _ = io.CopyBuffer(there, there, make([]byte, back)) })
			all.Go(func() {
				for at := 0; at < len(sent); at += piece {
					write(t, here, sent[at:min(at+piece, len(sent))])
				}
			})
			all.Go(func() {
				defer here.Close()
				got := make([]byte, len(sent))
				if _, err := io.ReadFull(here, got); err != nil || !bytes.Equal(got, sent) {
					t.Errorf("stream %d: the echo differs or failed with %v, want the bytes that were sent", i, err)
				}
			})
		}
		all.Wait()
	})
}

func TestQueuedFramesShareOneWrite(t *testing.T) {
	withTrunk(t, func(t *testing.T, e *trunkPair, w *network) {
		stuck, _ := e.open()
		var all []*Stream
		for range 100 {
			here, _ := e.open()
			all = append(all, here)
		}
		w.Cut(w.a, w.b)
		write(t, stuck, make([]byte, window))
		for range 40 { // Fill the network's buffers.
			write(t, e.Open(), make([]byte, window))
			synctest.Wait()
		}
		before := w.writes.Load()
		for _, s := range all {
			write(t, s, []byte("GET"))
			synctest.Wait()
		}
		if e.State() != Busy {
			t.Errorf("State with a backlog = %d, want Busy", e.State())
		}
		w.HealAll()
		time.Sleep(time.Second)
		if n := w.writes.Load() - before; n != 1 {
			t.Errorf("the queued frames took %d writes, want 1", n)
		}
	})
}

func TestUnreadStreamDoesNotBlockOtherStreams(t *testing.T) {
	withTrunk(t, func(t *testing.T, e *trunkPair, _ *network) {
		slow, source := e.open()
		_ = source.SetWriteDeadline(time.Now().Add(time.Second))
		if n, err := source.Write(make([]byte, 10*window)); n != window || !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("Write to a stream that is not read = %d, %v; want one window and a timeout", n, err)
		}
		here, there := e.open()
		write(t, there, []byte("ok"))
		if n, err := here.Read(make([]byte, 9)); n != 2 || err != nil {
			t.Errorf("Read on another stream = %d, %v; want 2", n, err)
		}
		_, err := io.ReadFull(slow, make([]byte, creditStep))
		testkit.OK(t, err)
		_ = source.SetWriteDeadline(time.Now().Add(time.Second))
		if n, _ := source.Write(make([]byte, window)); n != creditStep {
			t.Errorf("Write after %[2]d bytes were read = %[1]d, want as many", n, creditStep)
		}
	})
}

// A response without a length ends with its stream, so a broken trunk must not look like an orderly close.
func TestClosedStreamIsDistinguishableFromBrokenOne(t *testing.T) {
	for name, c := range map[string]struct {
		end   func(*trunkPair, *network, *Stream)
		whole bool
	}{
		"closed":             {func(_ *trunkPair, _ *network, s *Stream) { s.Close() }, true},
		"the trunk is reset": {func(_ *trunkPair, w *network, _ *Stream) { w.Break(w.a, w.b) }, false},
		"the server closes":  {func(e *trunkPair, _ *network, _ *Stream) { e.server.Close() }, false},
	} {
		t.Run(name, func(t *testing.T) {
			withTrunk(t, func(t *testing.T, e *trunkPair, w *network) {
				here, there := e.open()
				if !here.Quiet() {
					t.Error("Quiet of a new stream = false, want true")
				}
				write(t, there, []byte("last words"))
				time.Sleep(time.Second)
				if here.Quiet() {
					t.Error("Quiet with unread data = true, want false")
				}
				c.end(e, w, there)
				time.Sleep(time.Second)
				if got, err := io.ReadAll(here); string(got) != "last words" || (err == nil) != c.whole {
					t.Errorf("ReadAll = %q, %v; want the last words, and no error: %v", got, err, c.whole)
				}
				if _, err := here.Write([]byte("x")); err == nil || here.Quiet() {
					t.Error("the ended stream accepts writes or is quiet, want it unusable")
				}
			})
		})
	}
}

func TestFullTrunkOpensStreamsOnlyAfterOthersClose(t *testing.T) {
	withTrunk(t, func(t *testing.T, e *trunkPair, _ *network) {
		var here, there *Stream
		for range maxStreams - 1 {
			here, _ = e.open()
		}
		_, there = e.open()
		if e.Open() != nil {
			t.Fatal("Open on a full trunk returned a stream, want nil")
		}
		here.Close()
		there.Close()
		time.Sleep(time.Second)
		if first, second, third := e.Open(), e.Open(), e.Open(); first == nil || second == nil || third != nil {
			t.Errorf("after two streams were closed, three calls of Open = %p, %p, %p; want two streams and nil", first, second, third)
		}
		if time.Sleep(time.Second); e.State() != Ready {
			t.Errorf("State = %d, want Ready", e.State())
		}
	})
}

func TestTrunkIsBusyDuringLargeBody(t *testing.T) {
	withTrunk(t, func(t *testing.T, e *trunkPair, _ *network) {
		_, there := e.open()
		for _, step := range []struct {
			bytes int
			later time.Duration
			want  State
		}{{maxData - 1, busyAfterFullFrame / 2, Ready}, {maxData, busyAfterFullFrame / 2, Busy}, {1, busyAfterFullFrame, Ready}} {
			write(t, there, make([]byte, step.bytes))
			if time.Sleep(step.later); e.State() != step.want {
				t.Errorf("%v after %d bytes: state %d, want %d", step.later, step.bytes, e.State(), step.want)
			}
		}
	})
}

func TestSilentTrunkIsRetiredButKeepsItsStreams(t *testing.T) {
	withTrunk(t, func(t *testing.T, e *trunkPair, w *network) {
		here, there := e.open()
		for range 3 * lostAfter {
			e.Check(true)
			if time.Sleep(time.Second); e.State() != Ready {
				t.Fatalf("State of a trunk that responds to pings = %d, want Ready", e.State())
			}
		}
		w.Cut(w.a, w.b)
		for i := range 3 * lostAfter { // The peer is silent on other connections too.
			if e.Check(false); (e.State() == Retired) != (i >= 2) {
				t.Errorf("check %d: state %d, want Retired from the third check on", i, e.State())
			}
		}
		e.Check(true)
		w.HealAll()
		write(t, there, []byte("late"))
		if _, err := here.Read(make([]byte, 9)); err != nil || e.Open() != nil {
			t.Errorf("Read on a retired trunk = %v, want nil and no new streams", err)
		}
	})
}

func TestShutdownWaitsForLastResponse(t *testing.T) {
	withTrunk(t, func(t *testing.T, e *trunkPair, w *network) {
		here, there := e.open()
		e.server.Retire()
		if time.Sleep(time.Second); e.Open() != nil {
			t.Error("a retired trunk opens a stream, want nil")
		}
		w.Cut(w.a, w.b)
		write(t, there, make([]byte, window))
		there.Close()
		time.AfterFunc(deliveryTimeout/2, w.HealAll)
		began := time.Now()
		e.server.Shutdown(context.Background())
		e.server.Close()
		if took := time.Since(began); took < deliveryTimeout/2 || took > deliveryTimeout/2+time.Second {
			t.Errorf("Shutdown took %v, want it to end when the network heals after %v", took, deliveryTimeout/2)
		}
		if got, err := io.ReadAll(here); len(got) != window || err != nil {
			t.Errorf("ReadAll = %d bytes, %v; want %d", len(got), err, window)
		}
	})
}

func TestShutdownDoesNotWaitForIdleTrunk(t *testing.T) {
	withTrunk(t, func(t *testing.T, e *trunkPair, w *network) {
		_, there := e.open()
		write(t, there, []byte("long ago"))
		time.Sleep(deliveryTimeout)
		w.Cut(w.a, w.b)
		began := time.Now()
		if e.server.Shutdown(context.Background()); time.Since(began) > 0 {
			t.Errorf("Shutdown took %v, want it to return at once", time.Since(began))
		}
	})
}

func TestTrunkEndsIfTooMuchUnsentDataIsQueued(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	withTrunk(t, func(t *testing.T, e *trunkPair, w *network) {
		w.Cut(w.a, w.b)
		body := make([]byte, window)
		for range 3 * maxOut / window {
			s := e.Open()
			if s == nil {
				return
			}
			_, _ = s.Write(body)
			s.Close()
		}
		t.Error("the trunk queued three times maxOut for closed streams, want it to end")
	})
}

func TestHalfCloseEndsOnlyOneDirection(t *testing.T) {
	withTrunk(t, func(t *testing.T, e *trunkPair, _ *network) {
		here, there := e.open()
		for _, way := range []struct{ from, to *Stream }{{here, there}, {there, here}} {
			go func() {
				write(t, way.from, nil) // An empty write must not end the stream.
				write(t, way.from, make([]byte, 3*window))
				if err := way.from.CloseWrite(); err != nil {
					t.Error(err)
				}
			}()
			if got, err := io.ReadAll(way.to); len(got) != 3*window || err != nil {
				t.Errorf("read %d bytes, want %d: %v", len(got), 3*window, err)
			}
			if _, err := way.from.Write([]byte("x")); err == nil || way.to.Quiet() {
				t.Error("a half-closed stream can still be reused, want it unusable for writing")
			}
		}
	})
}
