package memnet

import (
	"context"
	"io"
	"net"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestDataSentDuringPartitionArrivesAfterItHeals(t *testing.T) {
	run(t, func(t *testing.T, p pair) {
		write(t, p.client, "before ")
		p.net.Cut(p.a, p.b)
		write(t, p.client, "during")
		write(t, p.server, "during")
		read(t, p.server, "before ") // This arrived before the cut.
		silent(t, p.server)
		silent(t, p.client)
		p.net.Heal(p.a, p.b)
		write(t, p.client, " after")
		read(t, p.server, "during after")
		read(t, p.client, "during")
	})
}

func TestOneWayCutBlocksOneDirectionAndAllDials(t *testing.T) {
	run(t, func(t *testing.T, p pair) {
		p.net.CutOneWay(p.a, p.b)
		write(t, p.client, "lost")
		write(t, p.server, "heard")
		read(t, p.client, "heard")
		silent(t, p.server)
		for _, to := range []struct {
			from *Host
			addr string
		}{{p.a, "10.0.0.2:80"}, {p.b, "10.0.0.1:80"}} { // Dials fail from both sides, because a handshake needs both directions.
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			_, err := to.from.DialContext(ctx, "tcp", to.addr)
			wantOp(t, err, "dial", context.DeadlineExceeded)
			cancel()
		}
		p.net.HealAll()
		read(t, p.server, "lost")
	})
}

func TestCloseDuringPartitionReachesPeerOnlyAfterItHeals(t *testing.T) {
	run(t, func(t *testing.T, p pair) {
		p.net.Cut(p.a, p.b)
		write(t, p.client, "bye")
		p.client.Close()
		silent(t, p.server)
		write(t, p.server, "are you there?")
		p.net.HealHost(p.a)
		if got, err := io.ReadAll(p.server); err != nil || string(got) != "bye" {
			t.Fatalf("ReadAll after healing = %q, %v, want bye", got, err)
		}
		_, err := p.server.Write([]byte("x"))
		wantOp(t, err, "write", syscall.EPIPE)
	})
}

func TestIsolatedHostReachesOnlyItself(t *testing.T) {
	run(t, func(t *testing.T, p pair) {
		p.net.Isolate(p.a)
		late := p.net.Host("late", "10.0.0.9")
		ln := listen(t, late, "tcp", "10.0.0.9:80")
		local := listen(t, p.a, "tcp", "127.0.0.1:80")
		inside, server := connect(t, p.a, local)
		write(t, inside, "loopback")
		read(t, server, "loopback")
		inside.Close()
		server.Close()

		began := time.Now()
		time.AfterFunc(5*time.Second, func() { p.net.HealHost(p.a) })
		client, server := connect(t, p.a, ln)
		if took := time.Since(began); took != 5*time.Second {
			t.Errorf("the isolated host connected after %v, want 5s, when it was healed", took)
		}
		client.Close()
		server.Close()
	})
}

func TestHealingOnePathDoesNotReconnectIsolatedHost(t *testing.T) {
	run(t, func(t *testing.T, p pair) {
		p.net.Isolate(p.a)
		p.net.Heal(p.a, p.b)
		write(t, p.client, "x")
		silent(t, p.server)
		p.net.HealAll()
		read(t, p.server, "x")
	})
}

func TestResetEndsAHostsConnectionsAndListeners(t *testing.T) {
	run(t, func(t *testing.T, p pair) {
		ln := listen(t, p.a, "tcp", "127.0.0.1:80")
		write(t, p.client, "unread")
		p.net.Reset(p.a)
		for _, c := range []io.ReadWriter{p.client, p.server} {
			_, err := c.Read(make([]byte, 1))
			wantOp(t, err, "read", syscall.ECONNRESET)
			_, err = c.Write([]byte("x"))
			wantOp(t, err, "write", syscall.ECONNRESET)
		}
		if _, err := ln.Accept(); err == nil {
			t.Error("Accept after Reset succeeded, want an error")
		}
		if got := p.net.Conns(); got != 1 {
			t.Errorf("%d ends count as open; want the far one", got)
		}
		again := listen(t, p.a, "tcp", "127.0.0.1:80") // Listen again, as a restarted process would.
		client, server := connect(t, p.a, again)
		client.Close()
		server.Close()
	})
}

func TestResetArrivesOnlyAfterTheCutHeals(t *testing.T) {
	run(t, func(t *testing.T, p pair) {
		p.net.Cut(p.a, p.b)
		write(t, p.client, "never read")
		p.net.Reset(p.a)
		silent(t, p.server)
		p.net.HealAll()
		_, err := p.server.Read(make([]byte, 1))
		wantOp(t, err, "read", syscall.ECONNRESET)
	})
}

func TestResetWakesBlockedReadersAndWriters(t *testing.T) {
	run(t, func(t *testing.T, p pair) {
		done := make(chan error, 2)
		go func() { _, err := p.server.Read(make([]byte, 1)); done <- err }()
		go func() { _, err := p.server.Write(make([]byte, 2*window)); done <- err }()
		synctest.Wait()
		p.net.Reset(p.a)
		for range 2 {
			if err := <-done; err == nil {
				t.Error("a blocked call succeeded after Reset, want an error")
			}
		}
	})
}

func TestDelayAppliesToEachWriteAndDial(t *testing.T) {
	run(t, func(t *testing.T, p pair) {
		p.net.SetDelay(30 * time.Millisecond)
		began := time.Now()
		write(t, p.client, "one ")
		time.Sleep(10 * time.Millisecond)
		write(t, p.client, "two")
		read(t, p.server, "one ")
		if took := time.Since(began); took != 30*time.Millisecond {
			t.Errorf("the first write arrived after %v, want 30ms", took)
		}
		read(t, p.server, "two")
		if took := time.Since(began); took != 40*time.Millisecond {
			t.Errorf("the second write arrived after %v, want 40ms", took)
		}
		began = time.Now()
		ln := listen(t, p.b, "tcp", "10.0.0.2:81")
		client, server := connect(t, p.a, ln)
		if took := time.Since(began); took != 60*time.Millisecond {
			t.Errorf("the dial took %v, want 60ms", took)
		}
		client.Close()
		server.Close()
		p.net.SetDelay(0)
		write(t, p.client, "now")
		read(t, p.server, "now")
	})
}

func TestDelayedDataArrivesInOrder(t *testing.T) {
	run(t, func(t *testing.T, p pair) {
		p.net.SetDelay(time.Second)
		write(t, p.client, "slow ")
		p.net.SetDelay(0)
		write(t, p.client, "fast")
		p.client.Close()
		if got, err := io.ReadAll(p.server); err != nil || string(got) != "slow fast" {
			t.Errorf("ReadAll = %q, %v, want \"slow fast\"", got, err)
		}
	})
}

func TestHealOneWayRestoresOnlyThatDirection(t *testing.T) {
	run(t, func(t *testing.T, p pair) {
		p.net.Cut(p.a, p.b)
		write(t, p.client, "heard")
		write(t, p.server, "lost")
		p.net.HealOneWay(p.a, p.b)
		read(t, p.server, "heard")
		silent(t, p.client)
		p.net.HealOneWay(p.b, p.a)
		read(t, p.client, "lost")
	})
}

func TestExtraDelayOfOneWriteAlsoHoldsBackLaterWrites(t *testing.T) {
	run(t, func(t *testing.T, p pair) {
		p.net.SetDelay(10 * time.Millisecond)
		lates := []time.Duration{200 * time.Millisecond, 0, 0}
		p.net.SetLate(p.a, p.b, func() time.Duration {
			first := lates[0]
			lates = lates[1:]
			return first
		})
		began := time.Now()
		write(t, p.client, "one ")
		write(t, p.client, "two ")
		read(t, p.server, "one two ") // The second write is held back until the delayed first one arrives, as in TCP.
		if took := time.Since(began); took != 210*time.Millisecond {
			t.Errorf("the data arrived after %v, want 210ms", took)
		}
		write(t, p.server, "back")
		began = time.Now()
		read(t, p.client, "back")
		if took := time.Since(began); took != 10*time.Millisecond {
			t.Errorf("the other direction took %v, want 10ms", took)
		}
		p.net.SetLate(p.a, p.b, nil)
		write(t, p.client, "three")
		began = time.Now()
		read(t, p.server, "three")
		if took := time.Since(began); took != 10*time.Millisecond {
			t.Errorf("without the extra delay the data arrived after %v, want 10ms", took)
		}
		p.net.SetDelay(0)
	})
}

func TestExtraDelayAppliesToDials(t *testing.T) {
	run(t, func(t *testing.T, p pair) {
		p.net.SetLate(p.a, p.b, func() time.Duration { return 30 * time.Millisecond })
		began := time.Now()
		_, err := p.a.DialContext(t.Context(), "tcp", "10.0.0.2:81")
		wantOp(t, err, "dial", syscall.ECONNREFUSED)
		if took := time.Since(began); took != 30*time.Millisecond {
			t.Errorf("the dial was refused after %v, want 30ms", took)
		}
	})
}

func TestBreakResetsOnlyConnectionsBetweenTwoHosts(t *testing.T) {
	run(t, func(t *testing.T, p pair) {
		c := p.net.Host("c", "10.0.0.3")
		ln := listen(t, c, "tcp", "10.0.0.3:80")
		other, far := connect(t, p.a, ln)
		p.net.Break(p.b, p.a)
		for _, end := range []net.Conn{p.client, p.server} {
			_, err := end.Read(make([]byte, 1))
			wantOp(t, err, "read", syscall.ECONNRESET)
			_, err = end.Write([]byte("x"))
			wantOp(t, err, "write", syscall.ECONNRESET)
		}
		write(t, other, "whole")
		read(t, far, "whole")
		again, err := p.a.DialContext(t.Context(), "tcp", "10.0.0.2:80") // A new dial succeeds, because Break leaves listeners open.
		testkit.OK(t, err)
		again.Close()
		other.Close()
		far.Close()
		ln.Close()
	})
}
