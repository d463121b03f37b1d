package rpc

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/memnet"
)

// fakeLeader is a leader that the test plays, with a Client that calls it.
type fakeLeader struct {
	*testing.T
	f     *Client
	ln    net.Listener
	dials int
}

func newFakeLeader(t *testing.T) *fakeLeader {
	network := memnet.New()
	from, to := network.Host("a", "10.0.0.1"), network.Host("b", "10.0.0.2")
	ln, err := to.Listen(t.Context(), "tcp", ":80")
	testkit.OK(t, err)
	r := &fakeLeader{T: t, ln: ln}
	r.f = NewClient(func(ctx context.Context, _ peer.ID) (net.Conn, error) {
		r.dials++
		return from.DialContext(ctx, "tcp", "10.0.0.2:80")
	}, nil)
	t.Cleanup(func() {
		r.f.Close()
		ln.Close()
	})
	return r
}

// accept plays the leader on the next connection.
func (r *fakeLeader) accept(play func(c net.Conn, in *bufio.Reader)) {
	go func() {
		c, err := r.ln.Accept()
		if err != nil {
			return
		}
		defer c.Close()
		play(c, bufio.NewReader(c))
	}()
}

// answer reads a call and responds with a revision for each command.
func (r *fakeLeader) answer(c net.Conn, in *bufio.Reader) bool {
	req, err := http.ReadRequest(in)
	if err != nil {
		return false
	}
	b, err := io.ReadAll(req.Body)
	var q ApplyRequest
	err = errors.Join(err, q.ReadWire(b))
	if err != nil || req.URL.Path != "/v1/internal/apply" || req.Header.Get("Content-Type") != WireType {
		r.Errorf("the leader got %s %s, error %v, want commands in the wire format at /v1/internal/apply", req.Method, req.URL, err)
	}
	a := ApplyAnswer{Items: make([]ApplyResult, len(q.Items))}
	for i := range a.Items {
		a.Items[i].Revision = 7
	}
	body := a.AppendWire(nil)
	_, err = fmt.Fprintf(c, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\nContent-Type: %s\r\n\r\n%s", len(body), WireType, body)
	return err == nil
}

func (r *fakeLeader) apply(ctx context.Context) (fsm.Result, error) {
	return r.f.Apply(ctx, "b", fsm.Proposal{ID: fsm.CommandID{1}, Command: &fsm.RenameCluster{Name: "c"}})
}

func (r *fakeLeader) applied() {
	r.Helper()
	if res, err := r.apply(r.Context()); err != nil || res.Revision != 7 {
		r.Errorf("Apply = %+v, %v, want revision 7", res, err)
	}
}

func TestCallsShareAConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFakeLeader(t)
		ended := make(chan time.Time, 2)
		serve := func(c net.Conn, in *bufio.Reader) {
			for more := true; more; {
				if _, err := in.Peek(1); err != nil {
					ended <- time.Now()
					return
				}
				more = r.answer(c, in)
			}
		}
		r.accept(serve)
		began := time.Now()
		for range 3 {
			r.applied()
		}
		if r.dials != 1 {
			t.Errorf("%d connections for three calls, want 1", r.dials)
		}
		// The idle connection is closed, since another node may have become leader.
		if at := <-ended; at.Sub(began) != peerIdle {
			t.Errorf("the idle connection was closed after %v, want %v", at.Sub(began), peerIdle)
		}
		r.accept(serve)
		r.applied()
		if r.dials != 2 {
			t.Errorf("%d connections after an idle period, want 2", r.dials)
		}
	})
}

func TestCallRedialsIfIdleConnectionWasClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFakeLeader(t)
		r.accept(func(c net.Conn, in *bufio.Reader) { r.answer(c, in) })
		r.applied()
		synctest.Wait() // wait until the first connection is closed
		r.accept(func(c net.Conn, in *bufio.Reader) { r.answer(c, in) })
		r.applied()
	})
}

// TestApplyErrorShowsWhetherCommandWasSent checks that errors distinguish calls that were certainly not sent from those that may
// have been applied.
func TestApplyErrorShowsWhetherCommandWasSent(t *testing.T) {
	for name, tt := range map[string]struct {
		play    func(c net.Conn, in *bufio.Reader)
		notSent bool
	}{
		"refused":              {play: nil, notSent: true},
		"ends after a request": {play: func(_ net.Conn, in *bufio.Reader) { _, _ = http.ReadRequest(in) }},
		"no HTTP": {play: func(c net.Conn, in *bufio.Reader) {
			_, _ = http.ReadRequest(in)
			_, _ = io.WriteString(c, "hello\r\n\r\n")
		}},
		"half an answer": {play: func(c net.Conn, in *bufio.Reader) {
			_, _ = http.ReadRequest(in)
			_, _ = io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nx")
		}},
		"no answer": {play: func(_ net.Conn, in *bufio.Reader) { _, _ = io.Copy(io.Discard, in) }},
		"does not lead": {notSent: true, play: func(c net.Conn, in *bufio.Reader) {
			_, _ = http.ReadRequest(in)
			body := string(encodeProblem(&api.Problem{Status: http.StatusServiceUnavailable, Code: api.CodeNotLeader}))
			fmt.Fprintf(c, "HTTP/1.1 503 Service Unavailable\r\nContent-Type: %s\r\nContent-Length: %d\r\n\r\n%s",
				api.ProblemType, len(body), body)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newFakeLeader(t)
				if tt.play == nil {
					r.ln.Close()
				} else {
					r.accept(tt.play)
				}
				began := time.Now()
				_, err := r.apply(t.Context())
				var notSent *consensus.NotSentError
				if err == nil || errors.As(err, &notSent) != tt.notSent {
					t.Errorf("Apply = %T: %v, want an error that is a NotSentError: %t", err, err, tt.notSent)
				}
				if took := time.Since(began); took > applyTimeout {
					t.Errorf("Apply took %s, want at most applyTimeout", took)
				}
			})
		})
	}
}
