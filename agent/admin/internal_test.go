package admin

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/admin/internal/statetest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestForwardedCommandsAreAuthorizedAndAppliedOnce(t *testing.T) {
	synctest.Test(t, testForwardedCommandsAreAuthorizedAndAppliedOnce)
}

func testForwardedCommandsAreAuthorizedAndAppliedOnce(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	f := r.node[n2].f
	set := func(ctx context.Context, f *rpc.Client, a fsm.Actor) (fsm.Result, error) {
		command := &fsm.SetSetting{Key: "log.level", Value: "warn"}
		return f.Apply(ctx, n1, fsm.Proposal{ID: fsm.CommandID{1}, Known: 1, Actor: a, Command: command})
	}
	actor := fsm.Actor{Kind: fsm.ActorToken, ID: statetest.TokenID(r.tok.Admin), Via: n2}
	if _, err := set(ctx, f, actor); !errors.Is(err, consensus.ErrDenied) {
		t.Errorf("Apply without the token = %v, want ErrDenied", err)
	}
	_, err := set(rpc.WithCredential(ctx, r.tok.Revoked), f, actor)
	var p *api.Problem
	if !errors.Is(err, consensus.ErrDenied) || !errors.As(err, &p) || p.Code != api.CodeUnauthenticated {
		t.Errorf("Apply with a revoked token = %v, want ErrDenied and the problem unauthenticated", err)
	}
	first, err := set(rpc.WithCredential(ctx, r.tok.Admin), f, actor)
	if err != nil || first.Code != "" || first.Revision != r.tr.FSM.View().Revision() {
		t.Fatalf("Apply with an admin's token = %+v, %v; want success at the newest revision", first, err)
	}
	again, err := set(rpc.WithCredential(ctx, r.tok.Admin), f, actor)
	if err != nil || again.Revision != first.Revision || !again.Repeated {
		t.Errorf("Apply of the same command again = %+v, %v; want the first result, marked as repeated", again, err)
	}
	if _, err := set(ctx, r.node[n3].f, fsm.Actor{Kind: fsm.ActorLocal, ID: "root"}); !errors.Is(err, consensus.ErrDenied) {
		t.Errorf("Apply by an edge node for its socket's user = %v, want ErrDenied", err)
	}
	refused, err := f.Apply(rpc.WithCredential(ctx, r.tok.Admin), n1,
		fsm.Proposal{ID: fsm.CommandID{2}, Actor: actor, Command: &fsm.RequestRun{Task: "none"}})
	if err != nil || refused.Code != fsm.CodeNotFound || refused.Message == "" || !fsm.IsCode(refused.Err(), fsm.CodeNotFound) {
		t.Errorf("Apply for an unknown task = %+v, %v; want the result not found", refused, err)
	}
	_, err = f.Apply(ctx, n3, fsm.Proposal{ID: fsm.CommandID{3}, Actor: actor, Command: &fsm.RequestRun{Task: "sales"}})
	if _, ok := errors.AsType[*consensus.NotSentError](err); !ok {
		t.Errorf("Apply at a node that is not the leader = %v, want NotSentError", err)
	}
}

func TestLeaderRejectsMalformedForwardedCommands(t *testing.T) {
	synctest.Test(t, testLeaderRejectsMalformedForwardedCommands)
}

func testLeaderRejectsMalformedForwardedCommands(t *testing.T) {
	r := newTestCluster(t)
	cmd, err := fsm.Encode(&fsm.RequestRun{Task: "sales"})
	testkit.OK(t, err)
	good := fsm.CommandID{1}
	for name, it := range map[string]rpc.ApplyItem{
		"no ID":        {Token: r.tok.Admin, Command: cmd},
		"no command":   {ID: good, Token: r.tok.Admin},
		"unknown kind": {ID: good, Token: r.tok.Admin, Command: []byte{1, 255, 255, 0x90}},
		"cut command":  {ID: good, Token: r.tok.Admin, Command: cmd[:4]},
	} {
		var out rpc.ApplyAnswer
		err := r.node[n2].f.Call(context.Background(), n1, "POST", "/v1/internal/apply",
			&rpc.ApplyRequest{Items: []rpc.ApplyItem{it}}, &out)
		if err != nil || out.Items[0].Problem == nil || out.Items[0].Problem.Code != api.CodeInvalid {
			t.Errorf("applying an item with %s = %+v, %v; want the problem invalid", name, out, err)
		}
	}
	for _, n := range []int{0, fsm.MaxEntryItems + 1} {
		err := r.node[n2].f.Call(context.Background(), n1, "POST", "/v1/internal/apply",
			&rpc.ApplyRequest{Items: make([]rpc.ApplyItem, n)}, new(rpc.ApplyAnswer))
		if p, ok := errors.AsType[*api.Problem](err); !ok || p.Status != 400 {
			t.Errorf("applying %d items = %v, want status 400", n, err)
		}
	}
}

// A leader whose state is out of date must not refuse a valid token.
func TestNewLeaderUpdatesItsStateBeforeRefusingAToken(t *testing.T) {
	synctest.Test(t, testNewLeaderUpdatesItsStateBeforeRefusingAToken)
}

func testNewLeaderUpdatesItsStateBeforeRefusingAToken(t *testing.T) {
	r := newTestCluster(t)
	b := &laggingBackend{fakeBackend: r.node[n1].b, old: fsm.New(fsm.Options{}).View()}
	r.reconfigure(n1, func(c *Config) { c.Backend = b })
	_, err := r.node[n2].f.Apply(rpc.WithCredential(context.Background(), r.tok.Admin), n1, fsm.Proposal{
		ID: fsm.CommandID{9}, Actor: fsm.Actor{Kind: fsm.ActorToken, ID: "x"}, Command: &fsm.RequestRun{Task: "sales"},
	})
	if err != nil || b.reads != 1 {
		t.Errorf("Apply = %v after %d reads, want success after one", err, b.reads)
	}
}

// laggingBackend shows an old state until it is read.
type laggingBackend struct {
	*fakeBackend
	old   fsm.View
	reads int
}

func (l *laggingBackend) View() fsm.View { return l.old }

func (l *laggingBackend) ReadHere(ctx context.Context) (fsm.View, error) {
	l.reads++
	return l.fakeBackend.ReadHere(ctx)
}

func TestCallsBetweenNodesReturnResultsAndRefuseUnauthorizedCallers(t *testing.T) {
	synctest.Test(t, testCallsBetweenNodesReturnResultsAndRefuseUnauthorizedCallers)
}

func testCallsBetweenNodesReturnResultsAndRefuseUnauthorizedCallers(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	f := r.node[n2].f
	a, err := f.Join(ctx, n1, pki.JoinRequest{Name: "delta"})
	if err != nil || a.NodeName != "delta" || a.ClusterName != string(n2) {
		t.Errorf("Join = %+v, %v; want delta admitted via beta", a, err)
	}
	r.node[n1].b.joinErr = &pki.JoinError{Code: pki.JoinUsedUp, Message: "used up"}
	var refused *pki.JoinError
	if _, err := f.Join(ctx, n1, pki.JoinRequest{}); !errors.As(err, &refused) || refused.Code != pki.JoinUsedUp {
		t.Errorf("Join with a used-up token = %v, want JoinUsedUp", err)
	}
	var not *consensus.NotSentError
	if _, err := f.Join(ctx, n3, pki.JoinRequest{}); err == nil || errors.As(err, &refused) && refused.Code == "" {
		t.Errorf("Join at an edge node = %v, want an error, with a code if it is a JoinError", err)
	}
	if err := f.DialBack(ctx, n1, "192.0.2.1:1", []byte("right")); err != nil {
		t.Error(err)
	}
	if err := f.DialBack(ctx, n1, "192.0.2.1:1", []byte("wrong")); err == nil || errors.As(err, &not) {
		t.Errorf("DialBack with a wrong nonce = %v, want an error other than NotSentError", err)
	}
	var p *api.Problem
	if err := f.MoveCentral(rpc.WithCredential(ctx, r.tok.Viewer), n1, n2); !errors.As(err, &p) || p.Code != api.CodeDenied {
		t.Errorf("MoveCentral by a viewer = %v, want the problem denied", err)
	}
	if err := f.MoveCentral(rpc.WithCredential(ctx, r.tok.Operator), n1, n2); err != nil || len(r.node[n1].b.moved) != 1 {
		t.Errorf("MoveCentral by an operator = %v, want one move", err)
	}
	r.tr.Must(t, &fsm.RemoveNode{ID: n2})
	if _, err := f.Local(ctx, n1); !errors.As(err, &p) || p.Code != api.CodeDenied {
		t.Errorf("Local called by a removed node = %v, want the problem denied", err)
	}
}

func localRun(id byte) fsm.Proposal {
	rename := &fsm.RenameCluster{Name: fmt.Sprintf("c%d", id)}
	return fsm.Proposal{ID: fsm.CommandID{id, 1}, Actor: fsm.Actor{Kind: fsm.ActorLocal, ID: "root"}, Command: rename}
}

// This test blocks the leader, and counts the requests in which the waiting commands arrive.
func TestWaitingCommandsAreForwardedToTheLeaderInBatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		var mu sync.Mutex
		applied := 0
		hold := make(chan struct{})
		r.node[n1].b.onApply = func(fsm.Proposal) error {
			<-hold
			mu.Lock()
			defer mu.Unlock()
			applied++
			return nil
		}
		const callers = 100
		var wg sync.WaitGroup
		revisions := make([]uint64, callers)
		for i := range callers {
			wg.Go(func() {
				res, err := r.node[n2].f.Apply(context.Background(), n1, localRun(byte(i)))
				if err != nil {
					t.Errorf("Apply of command %d = %v, want success", i, err)
				}
				revisions[i] = res.Revision
			})
			synctest.Wait() // The first command is sent alone, and the rest queue behind it.
		}
		waiting, calls := r.node[n2].f.Waiting(n1)
		if waiting != callers-1 || calls != 1 {
			t.Errorf("Waiting = %d commands and %d calls, want %d and 1", waiting, calls, callers-1)
		}
		close(hold)
		wg.Wait()
		if applied != callers {
			t.Errorf("the leader applied %d commands, want %d", applied, callers)
		}
		seen := map[uint64]bool{}
		for i, rev := range revisions {
			if rev == 0 || seen[rev] {
				t.Errorf("command %d has revision %d, want one of its own", i, rev)
			}
			seen[rev] = true
		}
		synctest.Wait()
		if _, calls := r.node[n2].f.Waiting(n1); calls != 0 {
			t.Errorf("%d calls are open at the end, want none", calls)
		}
		if got := r.requests(n1, "POST /v1/internal/apply"); got != 2 {
			t.Errorf("the leader got %v requests, want 2", got)
		}
	})
}

// A node forwards a command that the leader is slow to apply. After rpc.CallPatience, the node must send later commands in a parallel
// call. It may open at most rpc.MaxCalls calls.
func TestSlowForwardedCommandDoesNotBlockOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		hold := make(chan struct{})
		r.node[n1].b.onApply = func(p fsm.Proposal) error {
			if p.Command.(*fsm.RenameCluster).Name < "c6" {
				<-hold
			}
			return nil
		}
		calls := func() int {
			_, calls := r.node[n2].f.Waiting(n1)
			return calls
		}
		var wg sync.WaitGroup
		apply := func(id byte) {
			wg.Go(func() {
				if _, err := r.node[n2].f.Apply(context.Background(), n1, localRun(id)); err != nil {
					t.Errorf("Apply of command %d = %v, want success", id, err)
				}
			})
			synctest.Wait()
		}
		apply(0) // The leader holds this command until hold is closed.
		began := time.Now()
		apply(60) // The leader does not hold this command, but it waits behind the first one for CallPatience.
		if n := calls(); n != 1 {
			t.Errorf("%d calls are open before CallPatience, want 1", n)
		}
		synctest.Sleep(rpc.CallPatience)
		// The quick command has been sent in a second call, which has returned.
		if n := calls(); n != 1 || r.requests(n1, "POST /v1/internal/apply") != 1 {
			t.Errorf("%d calls are open after %v, want only the slow one, and one finished", n, time.Since(began))
		}
		// The leader holds all of these commands, so each keeps a call open, up to MaxCalls.
		for id := byte(1); id <= rpc.MaxCalls+1; id++ {
			apply(id)
			synctest.Sleep(2 * rpc.CallPatience)
			if n, want := calls(), min(int(id)+1, rpc.MaxCalls); n != want {
				t.Errorf("%d calls are open, want %d", n, want)
			}
		}
		close(hold)
		wg.Wait()
		synctest.Wait()
		if n := calls(); n != 0 {
			t.Errorf("%d calls are open at the end, want none", n)
		}
	})
}

func TestForwardingDistinguishesUnsentFromUnknownOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		f := r.node[n2].f
		apply := func(ctx context.Context, id byte) (notSent bool, err error) {
			_, err = f.Apply(ctx, n1, localRun(id))
			var not *consensus.NotSentError
			return errors.As(err, &not), err
		}
		// Without a listener, the command is not sent.
		r.net.Reset(r.node[n1].host)
		r.node[n1].served.Wait()
		if not, err := apply(context.Background(), 1); !not {
			t.Errorf("Apply with a refused connection = %v, want NotSentError", err)
		}
		r.start(r.node[n1])
		_, err := apply(context.Background(), 2)
		testkit.OK(t, err)
		// If the leader dies while applying the command, the outcome is unknown.
		r.node[n1].b.onApply = func(fsm.Proposal) error {
			r.net.Reset(r.node[n1].host)
			return errors.New("dead")
		}
		not, err := apply(context.Background(), 3)
		if err == nil || not {
			t.Errorf("Apply with the connection lost after the request: not sent is %v, %v; want an unknown outcome", not, err)
		}
		r.node[n1].served.Wait()
		r.node[n1].b.onApply = nil
		r.start(r.node[n1])
		// If the network drops the packets of a new connection, the dial times out and the command is not sent.
		r.net.Cut(r.node[n1].host, r.node[n2].host)
		ctx, cancel := context.WithTimeout(context.Background(), 7*time.Second)
		defer cancel()
		began := time.Now()
		if not, err := apply(ctx, 4); !not || time.Since(began) > rpc.DialTimeout {
			t.Errorf("Apply with a hanging dial: not sent is %v after %v, %v; want NotSentError within DialTimeout",
				not, time.Since(began), err)
		}
		r.net.HealAll()
		// If it drops the packets of an established connection, the command is sent but the outcome is unknown.
		_, err = apply(context.Background(), 5)
		testkit.OK(t, err)
		r.net.Cut(r.node[n1].host, r.node[n2].host)
		ctx2, cancel2 := context.WithTimeout(context.Background(), 3*time.Second)
		defer cancel2()
		if not, err := apply(ctx2, 6); not || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Apply without a response: not sent is %v, %v; want DeadlineExceeded and an unknown outcome", not, err)
		}
		r.net.HealAll()
		// If the node responds that it is not the leader, the command counts as not sent.
		r.tr.setLeader(n3)
		if not, err := apply(context.Background(), 7); !not || !errors.Is(err, consensus.ErrNotLeader) {
			t.Errorf("Apply at a follower: not sent is %v, %v; want NotSentError with ErrNotLeader", not, err)
		}
		// The same applies if the node loses leadership in the middle of a batch.
		r.tr.setLeader(n1)
		r.node[n1].b.onApply = func(fsm.Proposal) error { return &consensus.NotSentError{Err: consensus.ErrNotLeader} }
		if not, err := apply(context.Background(), 8); !not {
			t.Errorf("Apply at a node that loses leadership before proposing = %v, want NotSentError", err)
		}
		r.node[n1].b.onApply = func(fsm.Proposal) error { return errors.New("leadership lost while committing") }
		if not, err := apply(context.Background(), 9); not || err == nil || errors.Is(err, consensus.ErrDenied) {
			t.Errorf("Apply at a node that loses leadership while committing = %v, want an unknown outcome", err)
		}
	})
}

// All calls to the leader are busy, so another command waits in the queue until its context ends. Its caller must get a NotSentError,
// and the command must not be sent when the calls become free.
func TestCanceledCommandIsNeverSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		hold := make(chan struct{})
		var mu sync.Mutex
		var names []string
		r.node[n1].b.onApply = func(p fsm.Proposal) error {
			<-hold
			mu.Lock()
			defer mu.Unlock()
			names = append(names, p.Command.(*fsm.RenameCluster).Name)
			return nil
		}
		var wg sync.WaitGroup
		for i := range rpc.MaxCalls {
			wg.Go(func() { _, _ = r.node[n2].f.Apply(context.Background(), n1, localRun(byte(i))) })
			time.Sleep(2 * rpc.CallPatience) // After this wait, the next command opens another call, until all MaxCalls are busy.
		}
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_, err := r.node[n2].f.Apply(ctx, n1, localRun(77))
		if _, ok := errors.AsType[*consensus.NotSentError](err); !ok {
			t.Errorf("Apply canceled in the queue = %v, want NotSentError", err)
		}
		close(hold)
		wg.Wait()
		synctest.Wait()
		if len(names) != rpc.MaxCalls {
			t.Errorf("the leader applied %v, want %d commands, without c77", names, rpc.MaxCalls)
		}
	})
}

func TestClosingTheClientFailsCommandsAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := make(chan struct{})
		f := rpc.NewClient(func(ctx context.Context, _ peer.ID) (net.Conn, error) {
			close(began)
			<-ctx.Done()
			return nil, ctx.Err()
		}, nil)
		done := make(chan error, 1)
		go func() {
			_, err := f.Apply(context.Background(), n1, localRun(1))
			done <- err
		}()
		<-began
		start := time.Now()
		f.Close()
		var not *consensus.NotSentError
		if err := <-done; !errors.As(err, &not) || time.Since(start) > 0 {
			t.Errorf("Apply returned %v after Close with %v, want NotSentError at once", time.Since(start), err)
		}
		if _, err := f.Apply(context.Background(), n1, localRun(2)); !errors.As(err, &not) {
			t.Errorf("Apply on a closed client = %v, want NotSentError", err)
		}
		f.Close()
	})
}

func TestNodeLearnsWhetherAnotherNodeCanConnectBackToIt(t *testing.T) {
	synctest.Test(t, testNodeLearnsWhetherAnotherNodeCanConnectBackToIt)
}

func testNodeLearnsWhetherAnotherNodeCanConnectBackToIt(t *testing.T) {
	r := newTestCluster(t)
	for from, want := range map[peer.ID]string{n1: "", n2: "connection refused"} {
		to := n1
		if from == n1 {
			to = n2
		}
		back, err := r.node[from].f.Reach(t.Context(), to)
		if err != nil || (back == nil) != (want == "") || back != nil && back.Error() != want {
			t.Errorf("Reach from %s to %s = %v, %v; want the reverse error %q", from, to, back, err, want)
		}
	}
}

func TestClockOffsetIsAccurateToHalfARoundTrip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ahead = 3 * time.Second
		r := newTestCluster(t, func(id peer.ID, c *Config) {
			if id == n2 {
				c.Now = func() time.Time { return time.Now().Add(ahead) }
			}
		})
		r.net.SetDelay(100 * time.Millisecond)
		off, within, err := r.node[n1].f.Clock(t.Context(), n2, time.Now)
		if err != nil || (off-ahead).Abs() > time.Millisecond || within > 200*time.Millisecond {
			t.Errorf("Clock = %v ± %v, want %v (%v)", off, within, ahead, err)
		}
	})
}
