package engine

import (
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/transport"
)

// scriptedSocket returns the acknowledgments that a test has set.
type scriptedSocket struct{ acks transport.Acks }

func (s *scriptedSocket) Watch() transport.Acks { return s.acks }

func TestConnectionIsLostOnlyAfterTwentySecondsWithoutAnAcknowledgment(t *testing.T) {
	awaited := func(age time.Duration) transport.Acks {
		return transport.Acks{IsOpen: true, IsKnown: true, IsAwaited: true, Age: age}
	}
	for name, tt := range map[string]struct {
		acks   func(passed time.Duration) transport.Acks
		lostAt time.Duration // 0 for never
	}{
		"its first keepalive after a long pause is missed": {
			func(passed time.Duration) transport.Acks { return awaited(time.Hour + passed) }, 20 * time.Second,
		},
		"its data is acknowledged for ten seconds": {
			func(passed time.Duration) transport.Acks { return awaited(max(passed-10*time.Second, 0)) }, 30 * time.Second,
		},
		"it always has data in flight": {func(time.Duration) transport.Acks { return awaited(0) }, 0},
		"it is quiet": {
			func(passed time.Duration) transport.Acks {
				return transport.Acks{IsOpen: true, IsKnown: true, Age: passed}
			}, 0,
		},
		"the system cannot tell": {func(time.Duration) transport.Acks { return transport.Acks{IsOpen: true} }, 0},
	} {
		t.Run(name, func(t *testing.T) {
			var c connections
			socket := new(scriptedSocket)
			for passed := time.Duration(0); passed <= time.Minute; passed += time.Second {
				socket.acks = tt.acks(passed)
				found, lost := c.check([]transport.Socket{socket}, time.Unix(1e6, 0).Add(passed))
				if want := tt.lostAt != 0 && passed >= tt.lostAt; lost[socket] != want || !found.isOpen {
					t.Fatalf("after %v, lost is %t and open is %t, want %t and true", passed, lost[socket], found.isOpen, want)
				}
			}
		})
	}
}

// A full queue explains only a timeout, so a single probe that is taken for a missing route would move the users of a busy server.
func TestDialThatTimesOutIsNotTakenForAMissingRoute(t *testing.T) {
	for err, want := range map[error]evidence{
		errProbeTimeout: sawSilence, &net.OpError{Op: "dial", Err: os.ErrDeadlineExceeded}: sawSilence,
		syscall.EHOSTUNREACH: sawNoRoute, &net.DNSError{IsNotFound: true}: sawNoRoute, io.EOF: sawBadProbe,
	} {
		if got := evidenceOf(err, false); got != want {
			t.Errorf("the evidence of %v is %d, want %d", err, got, want)
		}
	}
}

// On this machine, only a full queue delays a connection. A bad probe would make a computing engine count as broken.
func TestDialToALocalEngineThatTimesOutIsALateProbe(t *testing.T) {
	if got := evidenceOf(&net.OpError{Op: "dial", Err: os.ErrDeadlineExceeded}, true); got != sawLateProbe {
		t.Errorf("the evidence is %d, want %d", got, sawLateProbe)
	}
}

// Other nodes send their users to a route that reports the server as busy.
func TestSilentEngineStaysBusyOnlyWhileAConnectionShowsItsMachine(t *testing.T) {
	now := time.Unix(1e6, 0)
	for name, tt := range map[string]struct {
		contact contact
		want    bool
	}{
		"acknowledged":           {contact{isOpen: true, heard: now}, true},
		"briefly unacknowledged": {contact{isOpen: true, heard: now.Add(-time.Minute), awaited: time.Second}, true},
		"long unacknowledged":    {contact{isOpen: true, heard: now.Add(-time.Minute), awaited: acknowledgedWithin}, false},
		"the system cannot tell": {contact{isOpen: true}, false},
		"no connection":          {contact{}, false},
	} {
		m := newHealthState(now)
		for _, saw := range []evidence{sawGoodProbe, sawLateProbe, sawSilence} {
			m = m.next(saw, "", now, DefaultTiming())
		}
		if got := m.withContact(tt.contact, now).busy; got != tt.want {
			t.Errorf("%s: busy is %t, want %t", name, got, tt.want)
		}
	}
}

// A server with one thread would otherwise wait on that connection, and never pass another probe.
func TestLateProbesConnectionIsKeptUntilTheServerRespondsOnIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeEngine(t)
		ln, err := f.host.Listen(t.Context(), "tcp", "10.0.0.1:3838")
		testkit.OK(t, err)
		defer ln.Close()
		cfg, err := ParseFlag("fake=http://10.0.0.1:3838")
		testkit.OK(t, err)
		e, err := New(cfg, Options{Dial: f.net.Host("far", "10.0.0.2").DialContext})
		testkit.OK(t, err)
		defer run(t, e)()

		time.Sleep(10 * time.Second)
		isOpen := func(c net.Conn) bool {
			testkit.OK(t, c.SetReadDeadline(time.Now().Add(time.Second)))
			_, err := io.Copy(io.Discard, c)
			_, timedOut := errors.AsType[net.Error](err)
			return timedOut
		}
		var probes [2]net.Conn
		for i := range probes {
			probes[i], err = ln.Accept()
			testkit.OK(t, err)
			defer probes[i].Close()
		}
		if first, second := isOpen(probes[0]), isOpen(probes[1]); !first || second {
			t.Fatalf("the first two probes' connections are open: %t and %t, want only the first", first, second)
		}

		_, err = io.WriteString(probes[0], "H")
		testkit.OK(t, err)
		if isOpen(probes[0]) {
			t.Error("the connection is open after the first byte of the response, want it closed")
		}
	})
}
