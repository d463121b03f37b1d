package pki

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// dialServer opens a join connection without verifying the other side.
func (l *joinTest) dialServer() *tls.Conn {
	l.t.Helper()
	raw, err := l.joiner.DialContext(l.ctx, "tcp", "10.0.0.1:"+transport.DefaultPort)
	testkit.OK(l.t, err)
	return tls.Client(raw, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{string(transport.ProtoJoin)}})
}

func TestJoinServerDoesNotRespondToGarbage(t *testing.T) {
	for name, garbage := range map[string]string{
		"HTTP":          "GET / HTTP/1.1\r\n\r\n",
		"huge":          "\xff\xff\xff\xff{}",
		"no JSON":       "\x00\x00\x00\x02hi",
		"half a frame":  "\x00\x00\x00\x20{\"version\":",
		"nothing":       "",
		"other version": "\x00\x00\x00\x04null",
	} {
		t.Run(name, func(t *testing.T) {
			testJoin(t, func(t *testing.T, l *joinTest) {
				c := newFakeCluster(t, testCluster, "paris")
				c.serve(l.ctx, l.server, &l.wg)
				conn := l.dialServer()
				defer conn.Close()
				start := time.Now()
				_, err := conn.Write([]byte(garbage))
				testkit.OK(t, err)
				got, _ := io.ReadAll(conn)
				if len(got) > 0 || c.requests() > 0 {
					t.Errorf("the server sent %q and called Admit %d times, want neither", got, c.requests())
				}
				if took := time.Since(start); took > joinReadTimeout {
					t.Errorf("the connection stayed open for %s, want at most %s", took, joinReadTimeout)
				}
			})
		})
	}
}

func TestMalformedRequestNeverReachesAdmit(t *testing.T) {
	testJoin(t, func(t *testing.T, l *joinTest) {
		c := newFakeCluster(t, testCluster, "paris")
		c.serve(l.ctx, l.server, &l.wg)
		conn := l.dialServer()
		defer conn.Close()
		r := goldenRequest(t)
		r.Name = "Not A Name"
		testkit.OK(t, writeFrame(conn, r))
		var reply joinReply
		if err := readFrame(conn, &reply); err != nil || reply.Error == nil || reply.Error.Code != JoinBadRequest {
			t.Errorf("the reply has the error %v (%v), want JoinBadRequest", reply.Error, err)
		}
		if c.requests() > 0 {
			t.Error("Admit was called for a malformed request, want no call")
		}
	})
}

func TestJoinResponseListsALimitedNumberOfContacts(t *testing.T) {
	testJoin(t, func(t *testing.T, l *joinTest) {
		c := newFakeCluster(t, testCluster, "paris")
		c.distort = func(a *JoinAnswer) {
			for range 2000 {
				a.Contacts = append(a.Contacts, "a-server-with-a-rather-long-name.example:14747")
			}
		}
		c.serve(l.ctx, l.server, &l.wg)
		if _, a, err := Join(l.ctx, l.config(c.token, "alpha")); err != nil || len(a.Contacts) != maxContacts {
			t.Errorf("Join returned %d contacts (%v), want %d", len(a.Contacts), err, maxContacts)
		}
	})
}

// serveWith runs ServeJoins with the given Admit function.
func (l *joinTest) serveWith(ctx context.Context, admit Admit) (net.Listener, <-chan error) {
	l.t.Helper()
	c := newFakeCluster(l.t, testCluster, "paris")
	raw, err := l.server.Listen(ctx, "tcp", ":"+transport.DefaultPort)
	testkit.OK(l.t, err)
	done := make(chan error, 1)
	l.wg.Go(func() {
		done <- ServeJoins(ctx, tls.NewListener(raw, port(c.node.Chain, c.node, string(transport.ProtoJoin))),
			JoinHandler{Admit: admit, Removed: nobody}, zerolog.Nop())
	})
	return raw, done
}

func TestServerHandlesAtMostSixteenJoinsAtOnce(t *testing.T) {
	testJoin(t, func(t *testing.T, l *joinTest) {
		var now, most, total atomic.Int32
		l.serveWith(l.ctx, func(ctx context.Context, _ JoinRequest, _ net.Addr) (JoinAnswer, *JoinError) {
			most.Store(max(most.Load(), now.Add(1)))
			defer now.Add(-1)
			defer total.Add(1)
			time.Sleep(time.Second)
			return JoinAnswer{}, nil
		})
		var conns []*tls.Conn
		for range 40 {
			conn := l.dialServer()
			conns = append(conns, conn)
			l.wg.Go(func() {
				if err := writeFrame(conn, goldenRequest(t)); err != nil {
					t.Error(err)
				}
				var reply joinReply
				if err := readFrame(conn, &reply); err != nil {
					t.Error(err)
				}
			})
		}
		time.Sleep(500 * time.Millisecond)
		if now.Load() != 16 {
			t.Errorf("%d joins are in progress, want 16", now.Load())
		}
		time.Sleep(10 * time.Second)
		if most.Load() != 16 || total.Load() != 40 {
			t.Errorf("the server handled up to %d joins at once and %d in all, want 16 and 40", most.Load(), total.Load())
		}
		for _, conn := range conns {
			_ = conn.Close()
		}
	})
}

func TestJoinServerRepliesWithErrorWhenItsHandlerTimesOut(t *testing.T) {
	testJoin(t, func(t *testing.T, l *joinTest) {
		l.serveWith(l.ctx, func(ctx context.Context, _ JoinRequest, _ net.Addr) (JoinAnswer, *JoinError) {
			<-ctx.Done()
			return JoinAnswer{}, &JoinError{Code: JoinNoQuorum, Message: "no leader in time"}
		})
		conn := l.dialServer()
		defer conn.Close()
		start := time.Now()
		testkit.OK(t, writeFrame(conn, goldenRequest(t)))
		var reply joinReply
		if err := readFrame(conn, &reply); err != nil || reply.Error == nil || reply.Error.Code != JoinNoQuorum {
			t.Errorf("the reply has the error %v (%v), want JoinNoQuorum", reply.Error, err)
		}
		if took := time.Since(start); took != joinAnswerTimeout {
			t.Errorf("the reply took %s, want %s", took, joinAnswerTimeout)
		}
	})
}

// Stopping ends idle connections and running admissions at once, and leaves nothing behind.
func TestJoinServerStopsAtOnce(t *testing.T) {
	testJoin(t, func(t *testing.T, l *joinTest) {
		ctx, stop := context.WithCancel(l.ctx)
		_, done := l.serveWith(ctx, func(ctx context.Context, _ JoinRequest, _ net.Addr) (JoinAnswer, *JoinError) {
			<-ctx.Done()
			return JoinAnswer{}, &JoinError{Code: JoinInternal}
		})
		idle, busy := l.dialServer(), l.dialServer()
		defer idle.Close()
		defer busy.Close()
		testkit.OK(t, errors.Join(idle.Handshake(), writeFrame(busy, goldenRequest(t))))
		synctest.Wait()
		start := time.Now()
		stop()
		if err := <-done; err != nil {
			t.Errorf("ServeJoins = %v, want no error", err)
		}
		if took := time.Since(start); took > 0 {
			t.Errorf("stopping took %s, want 0s", took)
		}
	})
}

// A failing listener ends open connections, too.
func TestJoinServerReturnsItsListenersError(t *testing.T) {
	testJoin(t, func(t *testing.T, l *joinTest) {
		ln, done := l.serveWith(l.ctx, nil)
		idle := l.dialServer()
		defer idle.Close()
		testkit.OK(t, idle.Handshake())
		start := time.Now()
		testkit.OK(t, ln.Close())
		if err := <-done; !errors.Is(err, net.ErrClosed) {
			t.Errorf("ServeJoins = %v, want ErrClosed", err)
		}
		if took := time.Since(start); took > 0 {
			t.Errorf("stopping took %s, want 0s", took)
		}
	})
}

// Unauthenticated input is logged at debug level only, and the secret never.
func TestJoinServerLogsNoSecrets(t *testing.T) {
	testJoin(t, func(t *testing.T, l *joinTest) {
		var out bytes.Buffer
		c := newFakeCluster(t, testCluster, "paris")
		c.refuse = []*JoinError{{Code: JoinExpired, Message: "expired"}}
		r := goldenRequest(t)
		r.Time = time.Now()
		s := joinServer{handler: c.joinHandler(), log: zerolog.New(&out)}
		ask := func(r JoinRequest) {
			here, there := net.Pipe()
			l.wg.Go(func() { s.serve(l.ctx, there) })
			_ = writeFrame(here, r)
			_, _ = io.Copy(io.Discard, here)
			_ = here.Close()
			synctest.Wait()
		}
		ask(r)
		r.Name = "\x1b[31mred"
		ask(r)
		testkit.Golden(t, "testdata/server.golden.log", out.Bytes())
	})
}

type slowCloser struct{ closed time.Time }

func (c *slowCloser) Close() error {
	time.Sleep(time.Second)
	c.closed = time.Now()
	return nil
}

func TestCloseOnDoneWaitsForARunningClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		late, never := &slowCloser{}, &slowCloser{}
		closeOnDone(ctx, never)()
		release := closeOnDone(ctx, late)
		cancel()
		release()
		if late.closed.IsZero() || !never.closed.IsZero() {
			t.Errorf("the closers ran at %v and %v, want only the first, which was released after the cancellation",
				late.closed, never.closed)
		}
	})
}

func TestAskRemovedReportsWhetherANodeWasRemoved(t *testing.T) {
	testJoin(t, func(t *testing.T, l *joinTest) {
		c := newFakeCluster(t, testCluster, "paris")
		raw, err := l.server.Listen(l.ctx, "tcp", ":"+transport.DefaultPort)
		testkit.OK(t, err)
		gone := peer.ID("gggggggggggggggg")
		handler := JoinHandler{Admit: c.admit, Removed: func(id peer.ID) bool { return id == gone }}
		l.wg.Go(func() {
			ln := tls.NewListener(raw, port(c.node.Chain, c.node, string(transport.ProtoJoin)))
			if err := ServeJoins(l.ctx, ln, handler, zerolog.Nop()); err != nil {
				t.Errorf("serve joins: %v", err)
			}
		})
		for id, want := range map[peer.ID]bool{gone: true, "aaaaaaaaaaaaaaaa": false} {
			conn := l.dialServer()
			if got, err := AskRemoved(l.ctx, conn, id); err != nil || got != want {
				t.Errorf("AskRemoved(%s) = %v, %v; want %v", id, got, err, want)
			}
			conn.Close()
		}
		conn := l.dialServer()
		defer conn.Close()
		if _, err := AskRemoved(l.ctx, conn, "no ID at all"); err == nil {
			t.Error("AskRemoved with a malformed ID succeeded, want an error")
		}
	})
}

func TestAskRemovedRejectsInvalidResponses(t *testing.T) {
	for name, answer := range map[string]string{
		"nothing":             "",
		"garbage":             "\x00\x00\x00\x05hello",
		"refusal":             "\x00\x00\x00\x2e" + `{"error":{"code":"upgrade"},"removed":true   }`,
		"too long":            "\xff\xff\xff\xff",
		"a list":              "\x00\x00\x00\x02[]",
		"removed is a string": "\x00\x00\x00\x11" + `{"removed":"yes"}`,
	} {
		t.Run(name, func(t *testing.T) {
			ours, theirs := net.Pipe()
			defer ours.Close()
			go func() {
				var o firstFrame
				_ = readFrame(theirs, &o)
				_, _ = theirs.Write([]byte(answer))
				theirs.Close()
			}()
			if removed, err := AskRemoved(t.Context(), ours, "aaaaaaaaaaaaaaaa"); err == nil || removed {
				t.Errorf("AskRemoved = %v, %v, want false and an error", removed, err)
			}
		})
	}
}
