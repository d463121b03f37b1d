package consensus

import (
	"errors"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/memnet"
)

// Raft's pipelining can deadlock (raft#612).
func TestRaftPipeliningIsDisabled(t *testing.T) {
	ln, err := memnet.New().Host("a", "10.0.0.1").Listen(t.Context(), "tcp", ":14747")
	testkit.OK(t, err)
	w := newTransport("a", &stream{Listener: ln}, hclog.NewNullLogger(), nil, new(writeBehind))
	defer w.NetworkTransport.Close()
	if _, err := w.AppendEntriesPipeline("b", "b"); !errors.Is(err, raft.ErrPipelineReplicationNotSupported) {
		t.Errorf("AppendEntriesPipeline = %v, want ErrPipelineReplicationNotSupported", err)
	}
}

// TestDeadPooledConnectionDoesNotDelayElection gives a follower a pooled connection to a peer that has restarted since, as remains
// after a lost election. That follower is the first candidate when the leader crashes.
func TestDeadPooledConnectionDoesNotDelayElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		c.net.SetDelay(time.Millisecond)
		l := c.leader("")
		time.Sleep(2 * time.Second)
		first, other := c.others(l)[0], c.others(l)[1]
		var resp raft.RequestPreVoteResponse
		header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(first.id), Addr: []byte(first.id)}
		req := &raft.RequestPreVoteRequest{RPCHeader: header}
		testkit.OK(t, first.store.trans.RequestPreVote(raft.ServerID(other.id), raft.ServerAddress(other.id), req, &resp))
		c.crash(other.id)
		c.start(other.id)
		time.Sleep(12 * time.Second)
		w := c.write(8, c.others(l), 5*time.Millisecond)
		time.Sleep(underLoad(time.Second))
		began := time.Now()
		var crashing sync.WaitGroup
		crashing.Go(func() { c.crash(l.id) })
		took := w.next(began.Add(5*time.Millisecond)) + 5*time.Millisecond
		if t.Logf("the next write was acknowledged %v after the kill", took); took > 150*time.Millisecond {
			t.Errorf("the next write was acknowledged after %v, want at most 150ms", took)
		}
		time.Sleep(underLoad(3 * time.Second))
		w.stop()
		crashing.Wait() // until then, the group still considers the crashed member the leader
		w.end()
	})
}

func TestTimeoutNowFromTheNetworkIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		l := c.leader("")
		var other peer.ID
		for _, i := range c.ids {
			if i != l.id {
				other = i
			}
		}
		time.Sleep(time.Second)
		term := l.store.Status().Term
		var resp raft.TimeoutNowResponse
		header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(l.id), Addr: []byte(l.id)}
		err := l.store.trans.TimeoutNow(raft.ServerID(other), raft.ServerAddress(other), &raft.TimeoutNowRequest{RPCHeader: header}, &resp)
		if err == nil {
			t.Fatal("a TimeoutNow from the network was accepted, want an error")
		}
		time.Sleep(2 * time.Second)
		if now := l.store.Status(); now.Term != term || !now.IsLeader {
			t.Fatalf("the term moved from %d to %d, want the same term and leader", term, now.Term)
		}
	})
}

// TestHeartbeatsGoThroughTheMainLoop guards against raft#695: heartbeats must not be handled outside Raft's main loop.
func TestHeartbeatsGoThroughTheMainLoop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		for _, i := range c.ids {
			f := reflect.ValueOf(c.nodes[i].store.trans.NetworkTransport).Elem().FieldByName("heartbeatFn")
			if !f.IsValid() {
				t.Fatal("raft's transport has no field heartbeatFn, which this test reads; adapt the test")
			}
			if !f.IsNil() {
				t.Fatal("a heartbeat handler is set, want none")
			}
		}
	})
}

// TestUnreachablePeerLogsFewWarningsAndNoErrors partitions two nodes for a long time. That must produce few log lines, and none at
// error level.
func TestUnreachablePeerLogsFewWarningsAndNoErrors(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		lines := &locked{}
		c.lines = lines
		for _, i := range c.ids {
			c.stop(i)
		}
		for _, i := range c.ids {
			c.start(i)
		}
		l := c.leader("")
		c.net.Isolate(c.hosts[l.id])
		time.Sleep(2 * time.Minute)
		c.net.HealAll()
		c.leader("")
		c.stopAll()
		text := lines.String()
		if n := strings.Count(text, `"level":"error"`); n > 0 {
			t.Errorf("%d log lines are errors, want none:\n%s", n, text[strings.Index(text, `{"level":"error"`):])
		}
		if n := strings.Count(text, `"level":"warn"`); n > 60 || !strings.Contains(text, `"repeated":`) {
			t.Errorf("%d warnings in two minutes, want at most 60, with repeats counted", n)
		}
	})
}

// TestLeaderSurvivesResetOfAllConnections resets all of Raft's pooled connections, as a firewall might. The next heartbeat must open
// a new one.
func TestLeaderSurvivesResetOfAllConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 3)
		defer c.stopAll()
		term := l.store.Status().Term
		header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(l.id), Addr: []byte(l.id)}
		for range 10 {
			var atOnce sync.WaitGroup // concurrent calls fill the connection pool
			for _, m := range slices.Repeat(c.others(l), maxPool) {
				atOnce.Go(func() {
					beat := &raft.AppendEntriesRequest{RPCHeader: header, Term: term}
					err := l.store.trans.AppendEntries(raft.ServerID(m.id), raft.ServerAddress(m.id), beat, new(raft.AppendEntriesResponse))
					if err != nil {
						t.Error(err)
					}
				})
			}
			atOnce.Wait()
			c.breakOff(l.id)
			time.Sleep(3 * time.Second)
			if st := l.store.Status(); !st.IsLeader || st.Term != term {
				t.Fatalf("the term went from %d to %d, want the same term and leader", term, st.Term)
			}
		}
	})
}
