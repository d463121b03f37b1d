package tunnel

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/transport/memnet"
)

// memoryTunnel is a running tunnel with both its ends.
type memoryTunnel struct {
	*testing.T
	*Tunnel
	browser, engine net.Conn
	began           time.Time
	group           *Group
	done            chan struct{}
	stats           Stats
	err             error
	after           time.Duration // from start to end
}

func inMemory(t *testing.T, cfg Config, fn func(r *memoryTunnel)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New()
		h := n.Host("h", "10.0.0.1")
		r := &memoryTunnel{T: t, began: time.Now(), done: make(chan struct{})}
		r.browser, cfg.Client = tcpPair(t, h)
		cfg.Server, r.engine = tcpPair(t, h)
		cfg.End = func(s Stats, err error) {
			r.stats, r.err, r.after = s, err, time.Since(r.began)
			close(r.done)
		}
		r.group = Open(nil)
		r.group.Start(cfg, func(tun *Tunnel) { r.Tunnel = tun })
		fn(r)
		r.browser.Close()
		r.engine.Close()
		<-r.done
		r.group.Close()
		if got := n.Conns(); got != 0 {
			t.Errorf("%d ends of connections are left open, want none", got)
		}
	})
}

func tcpPair(t *testing.T, h *memnet.Host) (dialed, accepted net.Conn) {
	t.Helper()
	ln, err := h.Listen(t.Context(), "tcp", ":0")
	testkit.OK(t, err)
	defer ln.Close()
	dialed, err = h.DialContext(t.Context(), "tcp", ln.Addr().String())
	testkit.OK(t, err)
	accepted, err = ln.Accept()
	testkit.OK(t, err)
	return dialed, accepted
}

func (r *memoryTunnel) send(c net.Conn, b []byte) {
	r.Helper()
	_, err := c.Write(b)
	testkit.OK(r, err)
}

// expect reads exactly want.
func (r *memoryTunnel) expect(c net.Conn, want []byte) {
	r.Helper()
	got := make([]byte, len(want))
	n, err := io.ReadFull(c, got)
	if !bytes.Equal(got[:n], want) || err != nil {
		r.Fatalf("got % x (%v), want % x", got[:n], err, want)
	}
}

// expectEnd reads until the connection ends and expects exactly want.
func (r *memoryTunnel) expectEnd(c net.Conn, want []byte) {
	r.Helper()
	got, err := io.ReadAll(c)
	if !bytes.Equal(got, want) || err != nil {
		r.Fatalf("got % x (%v) up to the end, want % x", got, err, want)
	}
}

// next reads one control frame and returns its opcode and payload, unmasked.
func (r *memoryTunnel) next(c net.Conn, masked bool) (byte, []byte) {
	r.Helper()
	head := make([]byte, 2)
	if _, err := io.ReadFull(c, head); err != nil {
		r.Fatalf("reading a frame after %[2]v = %[1]v, want a control frame", err, time.Since(r.began))
	}
	if masked != (head[1]&maskBit != 0) {
		r.Fatalf("the frame header is % x, want masked = %v", head, masked)
	}
	rest := make([]byte, int(head[1]&127))
	key := make([]byte, 4)
	if masked {
		_, _ = io.ReadFull(c, key)
	}
	_, err := io.ReadFull(c, rest)
	testkit.OK(r, err)
	for i := range rest {
		rest[i] ^= key[i%4]
	}
	return head[0], rest
}

func (r *memoryTunnel) ends(want error, after time.Duration) {
	r.Helper()
	<-r.done
	if !errors.Is(r.err, want) {
		r.Errorf("ended with %v, want %v", r.err, want)
	}
	if r.after != after {
		r.Errorf("ended after %v, want %v", r.after, after)
	}
}

var (
	clientText  = frame(true, 0x81, []byte("from the client"))
	serverText  = frame(false, 0x81, []byte("from the server"))
	emptyClose  = frame(true, 0x88, nil)
	clientClose = frame(true, 0x88, []byte{0x03, 0xe8})
	serverClose = frame(false, 0x88, append([]byte{0x0f, 0xa0}, "bye"...))
)

func TestTunnelForwardsAndCountsFramesInBothDirections(t *testing.T) {
	inMemory(t, Config{ClientBuffered: clientText[:3], ServerBuffered: serverText}, func(r *memoryTunnel) {
		r.send(r.browser, clientText[3:])
		r.expect(r.engine, clientText)
		r.expect(r.browser, serverText)
		big := frame(false, 0x82, bytes.Repeat([]byte("0123456789"), 20_000))
		go r.engine.Write(big)
		r.expect(r.browser, big)
		for i := range clientText { // byte by byte
			r.send(r.browser, clientText[i:i+1])
			synctest.Wait()
		}
		r.expect(r.engine, clientText)

		r.send(r.engine, serverClose)
		r.expect(r.browser, serverClose) // The engine's close code arrives unchanged.
		r.send(r.browser, clientClose)
		r.expect(r.engine, clientClose)
		r.engine.Close()
		r.expectEnd(r.browser, nil)
		r.browser.Close()
		r.ends(nil, 0)
		want := Stats{BytesToServer: int64(2*len(clientText) + len(clientClose)), FramesToServer: 3,
			BytesToClient: int64(len(serverText) + len(big) + len(serverClose)), FramesToClient: 3}
		if d := cmp.Diff(want, r.stats); d != "" {
			t.Errorf("statistics (-want +got):\n%s", d)
		}
	})
}

func TestNothingIsSentAfterCloseFrame(t *testing.T) {
	inMemory(t, Config{Ping: time.Second}, func(r *memoryTunnel) {
		r.send(r.engine, append(append([]byte(nil), serverClose...), serverText...))
		r.expect(r.browser, serverClose)
		time.Sleep(10 * time.Second)
		r.engine.Close()
		r.expectEnd(r.browser, nil) // Neither the text nor a ping may arrive.
	})
}

func TestUnansweredCloseFrameTimesOut(t *testing.T) {
	inMemory(t, Config{}, func(r *memoryTunnel) {
		r.send(r.browser, emptyClose)
		r.ends(nil, minPatience)
	})
}

func TestTunnelForwardsAllPongsExceptRepliesToItsOwnPings(t *testing.T) {
	inMemory(t, Config{Ping: 30 * time.Second, IdleTimeout: 5 * time.Minute}, func(r *memoryTunnel) {
		for range 3 {
			op, payload := r.next(r.browser, false)
			if op != 0x89 || len(payload) != pingPayload {
				r.Fatalf("read opcode %#x with payload % x, want a ping", op, payload)
			}
			r.send(r.browser, frame(true, 0x8a, payload))
		}
		if d := time.Since(r.began); d != 90*time.Second {
			t.Errorf("three pings after %v, want 90s", d)
		}
		// Pongs that do not belong to the tunnel's pings are forwarded.
		foreign := [][]byte{frame(true, 0x8a, nil), frame(true, 0x8a, []byte("twelve bytes")), frame(true, 0x8a, []byte("x"))}
		_, payload := r.next(r.browser, false)
		future := append([]byte(nil), payload...)
		binary.BigEndian.PutUint32(future[8:], 99)
		alike := append([]byte("notours!"), payload[8:]...)
		foreign = append(foreign, frame(true, 0x8a, future), frame(true, 0x8a, alike))
		all := bytes.Join(foreign, nil)
		r.send(r.browser, append(frame(true, 0x8a, payload), all...))
		r.expect(r.engine, all)
		for i := range all { // byte by byte
			r.send(r.browser, all[i:i+1])
			synctest.Wait()
		}
		r.expect(r.engine, all)
		if got := r.Stats().FramesToServer; got != 10 {
			t.Errorf("%d frames counted, want 10", got)
		}
	})
}

// A ping waits for the end of the frame that the client is receiving, and goes in
// between the fragments of a message.
func TestTunnelPingsBetweenFrames(t *testing.T) {
	one, two := frame(false, 0x01, []byte("first half")), frame(false, 0x80, []byte("second half"))
	inMemory(t, Config{Ping: 30 * time.Second}, func(r *memoryTunnel) {
		r.send(r.engine, one[:4])
		r.expect(r.browser, one[:4])
		time.Sleep(40 * time.Second)
		r.send(r.engine, append(append([]byte(nil), one[4:]...), two...))
		r.expect(r.browser, one[4:])
		if op, _ := r.next(r.browser, false); op != 0x89 {
			t.Errorf("op %#x, want a ping", op)
		}
		r.expect(r.browser, two)
	})
}

// Python's websocket-client, for example, responds to pings only while its program reads.
func TestClientThatIgnoresPingsStaysConnected(t *testing.T) {
	inMemory(t, Config{Ping: 30 * time.Second}, func(r *memoryTunnel) {
		time.Sleep(2 * time.Hour)
		r.send(r.browser, clientText)
		r.expect(r.engine, clientText)
		r.send(r.engine, serverText)
		r.expectData(r.browser, serverText)
	})
}

func TestOnlyClientMessagesResetIdleTimeout(t *testing.T) {
	inMemory(t, Config{Ping: 30 * time.Second, IdleTimeout: 100 * time.Second}, func(r *memoryTunnel) {
		go func() { // a client that answers pings and our close
			head := make([]byte, 2)
			for {
				if _, err := io.ReadFull(r.browser, head); err != nil {
					return
				}
				payload := make([]byte, head[1])
				_, _ = io.ReadFull(r.browser, payload)
				op := head[0]
				switch op {
				case 0x81:
					continue
				case 0x89:
					op = 0x8a
				}
				_, _ = r.browser.Write(frame(true, op, payload))
			}
		}()
		time.Sleep(50 * time.Second)
		r.send(r.browser, clientText) // The client's messages reset the idle timer.
		r.expect(r.engine, clientText)
		time.Sleep(50 * time.Second)
		r.send(r.engine, serverText)              // The engine's messages do not reset it, because the user may have left.
		r.send(r.engine, frame(false, 0x89, nil)) // The engine's pings do not reset it either.
		r.expect(r.engine, frame(true, 0x8a, nil))
		op, payload := r.next(r.engine, true)
		if op != 0x88 || binary.BigEndian.Uint16(payload) != 1001 {
			t.Errorf("the engine got %#x % x, want a close frame with code 1001", op, payload)
		}
		r.send(r.engine, frame(false, 0x88, payload))
		r.ends(ErrIdle, 150*time.Second)
	})
}

func TestShutdownSendsCloseCodeToBothEnds(t *testing.T) {
	inMemory(t, Config{}, func(r *memoryTunnel) {
		r.Shutdown(1012, 10*time.Second)
		r.Shutdown(1001, 0) // A second call has no effect.
		_, toBrowser := r.next(r.browser, false)
		_, toEngine := r.next(r.engine, true)
		if binary.BigEndian.Uint16(toBrowser) != 1012 || binary.BigEndian.Uint16(toEngine) != 1012 {
			t.Errorf("the close codes are % x and % x, want 1012 for both", toBrowser, toEngine)
		}
		time.Sleep(time.Second)
		r.send(r.engine, serverText) // The tunnel must not forward this, because it has sent a close frame to the browser.
		r.send(r.browser, clientClose)
		r.send(r.engine, serverClose)
		r.expectEnd(r.browser, nil)
		r.expectEnd(r.engine, nil)
		r.ends(nil, time.Second)
	})
}

func TestShutdownReplacesReservedCloseCodes(t *testing.T) {
	for code, want := range map[uint16]uint16{1000: 1000, 1012: 1012, 4999: 4999, 0: 1001, 1005: 1001, 1006: 1001, 1015: 1001, 5000: 1001} {
		inMemory(t, Config{}, func(r *memoryTunnel) {
			r.Shutdown(code, time.Second)
			if _, payload := r.next(r.browser, false); binary.BigEndian.Uint16(payload) != want {
				t.Errorf("code %d was sent as % x, want %d", code, payload, want)
			}
		})
	}
}

func TestShutdownWaitsForEndOfCurrentFrame(t *testing.T) {
	for _, tc := range []struct {
		name     string
		finishes bool
	}{{"that ends in time", true}, {"that does not", false}} {
		t.Run(tc.name, func(t *testing.T) {
			inMemory(t, Config{}, func(r *memoryTunnel) {
				r.send(r.engine, serverText[:5])
				r.expect(r.browser, serverText[:5])
				r.Shutdown(1001, 10*time.Second)
				if op, _ := r.next(r.engine, true); op != 0x88 {
					t.Errorf("the engine got %#x, want a close frame", op)
				}
				if !tc.finishes {
					r.expectEnd(r.browser, nil) // No close frame may be inserted into the unfinished frame.
					r.ends(ErrGrace, 10*time.Second)
					return
				}
				time.Sleep(5 * time.Second)
				r.send(r.engine, append(append([]byte(nil), serverText[5:]...), serverText...))
				r.expect(r.browser, serverText[5:])
				if op, _ := r.next(r.browser, false); op != 0x88 {
					t.Errorf("the browser got %#x, want a close frame", op)
				}
				r.send(r.engine, serverClose)
				r.send(r.browser, clientClose)
				r.expectEnd(r.browser, nil)
				r.ends(nil, 5*time.Second)
			})
		})
	}
}

func TestPartialPongDoesNotDelayShutdown(t *testing.T) {
	inMemory(t, Config{Ping: 10 * time.Second}, func(r *memoryTunnel) {
		_, payload := r.next(r.browser, false)
		pong := frame(true, 0x8a, payload)
		r.send(r.browser, pong[:9])
		time.Sleep(time.Second)
		r.Shutdown(1001, 10*time.Second)
		if op, _ := r.next(r.engine, true); op != 0x88 {
			t.Errorf("the engine got %#x, want a close frame", op)
		}
		r.send(r.browser, append(pong[9:], clientClose...))
		r.send(r.engine, serverClose)
		r.expectEnd(r.engine, nil)
		r.ends(nil, 11*time.Second)
	})
}

func TestFramingErrorEndsTunnelAndNamesSender(t *testing.T) {
	for _, tc := range []struct {
		name string
		send func(r *memoryTunnel)
	}{
		{"client", func(r *memoryTunnel) { r.send(r.browser, serverText) }},
		{"engine", func(r *memoryTunnel) { r.send(r.engine, []byte("HTTP/1.1 200 OK\r\n\r\n")) }},
	} {
		t.Run(tc.name, func(t *testing.T) {
			inMemory(t, Config{}, func(r *memoryTunnel) {
				tc.send(r)
				r.expectEnd(r.browser, nil)
				r.expectEnd(r.engine, nil)
				<-r.done
				if _, is := errors.AsType[*FrameError](r.err); !is {
					t.Errorf("the tunnel ended with %v, want a FrameError", r.err)
				}
				if !strings.Contains(r.err.Error(), tc.name) {
					t.Errorf("the error is %q, want it to name the %s", r.err, tc.name)
				}
			})
		})
	}
}

func TestClosingGroupAbortsItsTunnels(t *testing.T) {
	inMemory(t, Config{}, func(r *memoryTunnel) {
		time.Sleep(time.Second)
		r.group.Close()
		r.expectEnd(r.browser, nil)
		r.ends(ErrClosed, time.Second)
	})
}

func TestDataIsDeliveredAfterHalfClose(t *testing.T) {
	inMemory(t, Config{}, func(r *memoryTunnel) {
		r.send(r.browser, clientText)
		testkit.OK(r, r.browser.(interface{ CloseWrite() error }).CloseWrite())
		r.expectEnd(r.engine, clientText)
		time.Sleep(time.Second)
		r.send(r.engine, serverText)
		r.expectEnd(r.browser, serverText)
		r.ends(nil, 2*minPatience) // Data arrived during the first minPatience, so the tunnel waits for a second one.
	})
}

// One end sends 6 MB and a close frame, and half-closes. The other end reads slowly, with long pauses, and keeps sending messages.
func TestSlowReceiverGetsEverythingBeforeTheClose(t *testing.T) {
	for _, fromClient := range []bool{true, false} {
		inMemory(t, Config{Ping: 20 * time.Second, Patience: 5 * time.Minute}, func(r *memoryTunnel) {
			src, dst := r.engine, r.browser
			if fromClient {
				src, dst = dst, src
			}
			message, closeFrame := frame(fromClient, 0x82, make([]byte, 100_000)), frame(fromClient, 0x88, nil)
			go func() {
				_, _ = src.Write(append(bytes.Repeat(message, 60), closeFrame...))
				halfClose(src)
				_, _ = io.Copy(io.Discard, src)
			}()
			for i := range 60 {
				if time.Sleep(9 * time.Second); i == 20 || i == 59 {
					time.Sleep(4 * time.Minute)
				}
				r.send(dst, frame(!fromClient, 0x81, []byte("progress")))
				r.expectData(dst, message)
			}
			r.expectData(dst, closeFrame)
			dst.Close()
			if <-r.done; r.err != nil {
				t.Errorf("from the client: %t: the tunnel ended with %v, want an orderly close", fromClient, r.err)
			}
		})
	}
}

// expectData is like expect, but first skips the tunnel's pings.
func (r *memoryTunnel) expectData(c net.Conn, want []byte) {
	r.Helper()
	first := make([]byte, 1)
	for {
		if _, err := io.ReadFull(c, first); err != nil {
			r.Fatalf("reading the next frame after %v: %v", time.Since(r.began), err)
		}
		if first[0] != finBit|opPing {
			break
		}
		_, _ = io.CopyN(io.Discard, c, 1+pingPayload)
	}
	got, err := io.ReadAll(io.LimitReader(c, int64(len(want)-1)))
	if !bytes.Equal(append(first, got...), want) {
		r.Fatalf("after %v, got a frame of %d bytes (%v), want another one of %d", time.Since(r.began), 1+len(got), err, len(want))
	}
}

// A client that is far behind sees each ping late, and must not count as silent while it reads.
func TestSlowlyReadingClientIsNotDisconnectedForLatePongs(t *testing.T) {
	inMemory(t, Config{Ping: 20 * time.Second}, func(r *memoryTunnel) {
		message := frame(false, 0x82, make([]byte, 20_000))
		go r.engine.Write(bytes.Repeat(message, 1000))
		for range 300 {
			time.Sleep(time.Second)
			r.expectData(r.browser, message)
		}
	})
}

// A browser that disconnects without a close frame is not an error, even if the engine is still sending.
func TestClientLeavingWithoutCloseFrameIsNoError(t *testing.T) {
	inMemory(t, Config{}, func(r *memoryTunnel) {
		r.browser.Close()
		synctest.Wait()
		time.Sleep(time.Second)
		r.send(r.engine, serverText)
		r.ends(nil, time.Second)
	})
}

func TestClientMayStopReadingFor30SecondsAtLeast(t *testing.T) {
	inMemory(t, Config{Patience: 5 * time.Second}, func(r *memoryTunnel) {
		go func() {
			b := frame(false, 0x82, make([]byte, 4<<20))
			_, _ = r.engine.Write(b)
		}()
		<-r.done
		if !errors.Is(r.err, os.ErrDeadlineExceeded) || !strings.Contains(r.err.Error(), "write to client") {
			t.Errorf("the tunnel ended with %v, want a timeout of the write to the client", r.err)
		}
		if r.after < 30*time.Second || r.after > 30*time.Second+slack {
			t.Errorf("the tunnel ended after %v, want 30s", r.after)
		}
	})
}

func (v action) String() string {
	return [...]string{"wait", "ping", "warn", "close idle", "over"}[v]
}

func TestLifecycleChoosesNextActionAndWakeTime(t *testing.T) {
	t0 := time.Unix(1000, 0)
	at := func(s int) time.Time { return t0.Add(time.Duration(s) * time.Second) }
	fresh := activity{lastRead: t0, user: t0}
	for _, tc := range []struct {
		name string
		f    lifecycle
		v    activity
		now  int
		want string
	}{
		{"nothing to do", lifecycle{}, fresh, 9999, "wait ever <nil>"},
		{"ping later", lifecycle{ping: 30 * time.Second}, fresh, 10, "wait 30 <nil>"},
		{"ping", lifecycle{ping: 30 * time.Second}, fresh, 30, "ping 30 <nil>"},
		{"not again at once", lifecycle{ping: 30 * time.Second, pinged: at(30).UnixNano()}, fresh, 40, "wait 60 <nil>"},
		{"data since the last ping", lifecycle{ping: 30 * time.Second, pinged: at(30).UnixNano()}, activity{lastRead: at(35), user: t0}, 40, "wait 65 <nil>"},
		{"idle later", lifecycle{idle: time.Minute, ping: 30 * time.Second, pinged: at(59).UnixNano()}, fresh, 59, "wait 60 <nil>"},
		{"idle", lifecycle{idle: time.Minute, ping: 30 * time.Second}, fresh, 60, "close idle 60 " + ErrIdle.Error()},
		{"pongs do not reset the idle timeout", lifecycle{idle: time.Minute}, activity{lastRead: at(59), user: t0}, 60, "close idle 60 " + ErrIdle.Error()},
		{"warned later", lifecycle{idle: time.Minute, warn: 10 * time.Second}, fresh, 49, "wait 50 <nil>"},
		{"warned", lifecycle{idle: time.Minute, warn: 10 * time.Second}, fresh, 50, "warn 50 <nil>"},
		{"warned once", lifecycle{idle: time.Minute, warn: 10 * time.Second, warned: t0.UnixNano()}, fresh, 51, "wait 60 <nil>"},
		{"warned, and used since", lifecycle{idle: time.Minute, warn: 10 * time.Second, warned: t0.UnixNano()},
			activity{lastRead: at(55), user: at(55)}, 105, "warn 105 <nil>"},
		{"too late to warn", lifecycle{idle: time.Minute, warn: 10 * time.Second}, fresh, 60, "close idle 60 " + ErrIdle.Error()},
		{"one has closed", lifecycle{ping: time.Second, idle: time.Second, patience: 30 * time.Second},
			activity{lastRead: t0, user: t0, serverClosed: true}, 2, "wait 32 <nil>"},
		{"the other takes too long", lifecycle{drainBy: at(32).UnixNano()}, activity{lastRead: t0, user: t0, serverClosed: true}, 32, "over 32 <nil>"},
		{"the other makes progress", lifecycle{drainBy: at(32).UnixNano(), patience: time.Minute},
			activity{halfClosed: true, forwarded: 1}, 32, "wait 92 <nil>"},
		{"one has gone", lifecycle{patience: time.Minute}, activity{halfClosed: true, abandoned: true}, 3, "over 3 <nil>"},
		{"both sent close frames unasked", lifecycle{drainBy: at(32).UnixNano()}, activity{serverClosed: true, clientClosed: true}, 3, "wait 32 <nil>"},
		{"both answered us", lifecycle{closing: true, finishBy: at(9).UnixNano(), late: ErrGrace},
			activity{serverClosed: true, clientClosed: true}, 3, "over 3 <nil>"},
		{"one answered us", lifecycle{closing: true, finishBy: at(9).UnixNano(), late: ErrGrace}, activity{clientClosed: true}, 3, "wait 9 <nil>"},
		{"grace is over", lifecycle{closing: true, finishBy: at(9).UnixNano(), late: ErrGrace},
			activity{clientClosed: true}, 9, "over 9 " + ErrGrace.Error()},
	} {
		t.Run(tc.name, func(t *testing.T) {
			v, next := tc.f.next(tc.v, at(tc.now))
			when := "ever"
			if !next.IsZero() {
				when = fmt.Sprint(int(next.Sub(t0).Seconds()))
			}
			if d := cmp.Diff(tc.want, fmt.Sprintf("%v %s %v", v, when, tc.f.err)); d != "" {
				t.Errorf("next (-want +got):\n%s", d)
			}
		})
	}
}

func TestCloseDeadlineOnlyMovesEarlier(t *testing.T) {
	now := time.Unix(1000, 0)
	f := lifecycle{}
	f.close(closing{1001, time.Minute}, nil, ErrGrace, now)
	f.close(closing{1001, time.Hour}, nil, nil, now)
	if f.finishBy != now.Add(time.Minute).UnixNano() {
		t.Errorf("a second shutdown moved the end to %v, want it kept at one minute", time.Unix(0, f.finishBy))
	}
	f.next(activity{halfClosed: true}, now)
	if f.finishBy != now.Add(linger).UnixNano() {
		t.Errorf("after a half-close the deadline is %v, want %v", time.Unix(0, f.finishBy), now.Add(linger))
	}
}

// responseTimes is an Observer.
type responseTimes chan time.Duration

func (c responseTimes) Replied(_, asked, now int64) { c <- time.Duration(now - asked) }

func TestHeartbeatsOfAResumablePageAreNeitherActivityNorReplies(t *testing.T) {
	times := make(responseTimes, 2)
	inMemory(t, Config{Observer: times, Resumable: true, IdleTimeout: time.Minute}, func(r *memoryTunnel) {
		r.send(r.browser, clientText)
		r.expect(r.engine, clientText)
		for _, message := range [][]byte{frame(false, 0x81, nil), serverText} {
			time.Sleep(time.Second)
			r.send(r.engine, message)
			r.expect(r.browser, message)
			r.send(r.browser, frame(true, 0xc1, []byte{2, 0})) // empty, and compressed
		}
		if got := <-times; got != 2*time.Second {
			r.Errorf("the response time is %s, want 2s", got)
		}
		if _, code := r.next(r.browser, false); binary.BigEndian.Uint16(code) != CloseNormal || time.Since(r.began) != time.Minute {
			r.Errorf("the tunnel has closed with % x after %s, want 1000 after its idle timeout", code, time.Since(r.began))
		}
	})
}
