package membership

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/memnet"
)

// poolTest is a pool on one host and a listener on another.
type poolTest struct {
	net     *memnet.Net
	a, b    *memnet.Host
	ln      net.Listener
	pool    *pool
	metrics *metrics
	dials   atomic.Int32
	to      endpoint
}

func testPool(t *testing.T, fn func(t *testing.T, b *poolTest)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New()
		b := &poolTest{net: n, a: n.Host("a", "10.0.0.1"), b: n.Host("b", "10.0.0.2"), to: endpoint{"b", "10.0.0.2:1"}}
		b.listen(t)
		var err error
		b.metrics, err = newMetrics(nil)
		testkit.OK(t, err)
		cfg := Config{Log: zerolog.Nop(), Delivers: delivers, Leads: func(peer.ID) bool { return false }}
		cfg.Dial = func(ctx context.Context, _ peer.ID, addr string, _ bool) (net.Conn, error) {
			b.dials.Add(1)
			return b.a.DialContext(ctx, "tcp", addr)
		}
		b.pool = newPool(cfg, func(conn net.Conn) { _, _ = readFrame(conn) }, b.metrics)
		defer func() {
			b.pool.close()
			b.ln.Close()
			if open := n.Conns(); open != 0 {
				t.Errorf("%d connection ends are still open, want 0", open)
			}
		}()
		fn(t, b)
	})
}

func (b *poolTest) listen(t *testing.T) {
	t.Helper()
	var err error
	b.ln, err = b.b.Listen(t.Context(), "tcp", ":1")
	testkit.OK(t, err)
}

func (b *poolTest) send(t *testing.T, packet string) {
	t.Helper()
	testkit.OK(t, b.pool.send(b.to, []byte(packet)))
}

func (b *poolTest) accept(t *testing.T) net.Conn {
	t.Helper()
	conn, err := b.ln.Accept()
	testkit.OK(t, err)
	return conn
}

func wantPacket(t *testing.T, conn net.Conn, want string) {
	t.Helper()
	conn.SetReadDeadline(time.Now().Add(time.Second))
	if got, err := readFrame(conn); err != nil || string(got) != want {
		t.Fatalf("readFrame = %q, %v, want %q", got, err, want)
	}
}

// value reads a counter.
func value(t *testing.T, c prometheus.Collector) int {
	t.Helper()
	r := prometheus.NewRegistry()
	r.MustRegister(c)
	families, err := r.Gather()
	testkit.OK(t, err)
	return int(families[0].GetMetric()[0].GetCounter().GetValue())
}

func (b *poolTest) dropped(t *testing.T, reason string) int {
	t.Helper()
	return value(t, b.metrics.dropped.WithLabelValues(reason))
}

func TestPoolKeepsConnectionUntilIdle(t *testing.T) {
	testPool(t, func(t *testing.T, b *poolTest) {
		b.send(t, "one")
		conn := b.accept(t)
		defer conn.Close()
		wantPacket(t, conn, "one")
		for range 5 {
			time.Sleep(idleTimeout - time.Second)
			b.send(t, "more")
			wantPacket(t, conn, "more")
		}
		if n := b.dials.Load(); n != 1 {
			t.Errorf("%d dials, want 1", n)
		}
		time.Sleep(idleTimeout + time.Second)
		if _, err := readFrame(conn); err == nil {
			t.Error("an idle connection stayed open, want it closed")
		}
		if n := len(b.pool.senders); n != 0 {
			t.Errorf("%d idle senders remain, want 0", n)
		}
		b.send(t, "again")
		second := b.accept(t)
		defer second.Close()
		wantPacket(t, second, "again")
	})
}

func TestPoolDropsPacketsInsteadOfBlockingWhenQueueIsFull(t *testing.T) {
	testPool(t, func(t *testing.T, b *poolTest) {
		b.net.Cut(b.a, b.b)
		began := time.Now()
		b.send(t, "x")
		synctest.Wait() // the sender hangs in its dial
		for range 3 * queueLength {
			b.send(t, "x")
		}
		if time.Since(began) != 0 {
			t.Errorf("sending took %v, want no wait", time.Since(began))
		}
		if got, want := b.dropped(t, droppedQueue), 2*queueLength; got != want {
			t.Errorf("%d dropped for a full queue, want %d", got, want)
		}
		time.Sleep(packetDialTimeout + time.Millisecond)
		if got := b.dropped(t, droppedDial); got == 0 || b.dials.Load() != 1 {
			t.Errorf("%d packets were dropped by %d failed dials, want some, by one dial", got, b.dials.Load())
		}
	})
}

func TestPoolBacksOffFromDeadNode(t *testing.T) {
	testPool(t, func(t *testing.T, b *poolTest) {
		b.ln.Close() // dials are refused from now on
		for range 600 {
			b.send(t, "x")
			time.Sleep(100 * time.Millisecond)
		}
		// The backoff doubles, so dials happen after about 0, 0.5, 1.5, 3.5, 7.5, 15.5, ... seconds.
		if n := b.dials.Load(); n < 10 || n > 12 {
			t.Errorf("%d dials to a dead node in a minute, want 10 to 12", n)
		}
		if b.dropped(t, droppedBackoff) == 0 {
			t.Error("no packet was dropped during the backoff, want some")
		}
		b.listen(t)
		b.pool.reconnect(b.to.id) // as when gossip reports that the node is back
		synctest.Wait()
		b.send(t, "back")
		conn := b.accept(t)
		defer conn.Close()
		wantPacket(t, conn, "back")
	})
}

func TestPoolReplacesHungConnection(t *testing.T) {
	testPool(t, func(t *testing.T, b *poolTest) {
		b.send(t, "one")
		hung := b.accept(t)
		defer hung.Close()
		b.pool.reconnect("somebody else")
		synctest.Wait()
		b.send(t, "same")
		wantPacket(t, hung, "one")
		wantPacket(t, hung, "same")
		b.pool.reconnect(b.to.id)
		synctest.Wait()
		b.send(t, "two")
		conn := b.accept(t)
		defer conn.Close()
		wantPacket(t, conn, "two")
	})
}

func TestPoolNoticesClosedConnection(t *testing.T) {
	testPool(t, func(t *testing.T, b *poolTest) {
		b.send(t, "one")
		conn := b.accept(t)
		time.Sleep(2 * minConnLifetime)
		conn.Close()
		synctest.Wait()
		b.send(t, "two") // this packet must go to a new connection, not to the closed one
		conn = b.accept(t)
		wantPacket(t, conn, "two")
		conn.Close() // an immediate close counts as a refusal
		synctest.Wait()
		b.send(t, "three")
		synctest.Wait()
		if got := b.dropped(t, droppedBackoff); got != 1 || b.dials.Load() != 2 {
			t.Errorf("%d packets were dropped after %d dials, want 1 after 2", got, b.dials.Load())
		}
	})
}

func TestWriteToPeerThatDoesNotReadTimesOut(t *testing.T) {
	testPool(t, func(t *testing.T, b *poolTest) {
		packet := strings.Repeat("x", maxFrame)
		for range 17 { // more than the connection's 1 MiB window
			b.send(t, packet)
		}
		conn := b.accept(t)
		defer conn.Close()
		time.Sleep(packetWriteTimeout + time.Millisecond)
		if b.dropped(t, droppedWrite) == 0 {
			t.Error("the write to a peer that does not read is still blocked, want it to time out")
		}
	})
}

func TestFlushSendsQueuedPacketsBeforeClose(t *testing.T) {
	testPool(t, func(t *testing.T, b *poolTest) {
		b.net.SetDelay(50 * time.Millisecond)
		b.send(t, "bye")
		b.pool.flush(t.Context())
		b.pool.close()
		conn := b.accept(t)
		defer conn.Close()
		wantPacket(t, conn, "bye")
		if err := b.pool.send(b.to, []byte("late")); !errors.Is(err, net.ErrClosed) {
			t.Errorf("send after close = %v, want net.ErrClosed", err)
		}
	})
}

func TestFlushReturnsWhenItsContextEnds(t *testing.T) {
	testPool(t, func(t *testing.T, b *poolTest) {
		b.net.Cut(b.a, b.b)
		b.send(t, "never")
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		began := time.Now()
		b.pool.flush(ctx)
		if took := time.Since(began); took != time.Second {
			t.Errorf("flush took %v, want 1s", took)
		}
	})
}

func TestSenderIsNotRetiredWhilePacketsAreQueued(t *testing.T) {
	testPool(t, func(t *testing.T, b *poolTest) {
		s := newSender(b.pool, b.to)
		s.queue <- item{packet: []byte("x")}
		if b.pool.retire(s) {
			t.Error("retire = true while a packet is queued, want false")
		}
		<-s.queue
		if !b.pool.retire(s) {
			t.Error("retire = false for an idle sender, want true")
		}
	})
}
