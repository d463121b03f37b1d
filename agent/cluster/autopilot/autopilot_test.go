package autopilot

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/memnet"
)

// voters is a cluster of stores on an in-memory network, in fake time. The first store created the cluster and is its leader. All
// are in the node table.
type voters struct {
	net    *memnet.Net
	hosts  map[peer.ID]*memnet.Host
	stores []*consensus.Store
}

func voterID(i int) peer.ID { return peer.ID(fmt.Sprintf("aaaaaaaaaaaaaaa%c", 'b'+i)) }

func voterRow(i int) fsm.Node {
	return fsm.Node{ID: voterID(i), Name: fmt.Sprintf("n%d", i), Class: peer.ClassServer, Weight: 100, FeatureLevel: 1, KeyHash: []byte(voterID(i))}
}

func newVoters(t *testing.T, n int) *voters {
	t.Helper()
	v := &voters{net: memnet.New(), hosts: map[peer.ID]*memnet.Host{}}
	for i := range n {
		v.hosts[voterID(i)] = v.net.Host(fmt.Sprintf("n%d", i), fmt.Sprintf("10.0.0.%d", i+1))
	}
	for i := range n {
		v.open(t, i)
	}
	for first := v.stores[0]; !first.Status().IsLeader; {
		time.Sleep(10 * time.Millisecond)
	}
	for i := 1; i < n; i++ {
		row := &fsm.AdmitNode{TokenID: "jjjj", Node: voterRow(i)}
		if _, err := v.stores[0].Apply(t.Context(), fsm.Proposal{Command: row}); err != nil {
			t.Fatal(err)
		}
		if err := v.stores[0].AddVoter(t.Context(), voterID(i)); err != nil {
			t.Fatal(err)
		}
	}
	return v
}

func (v *voters) open(t *testing.T, i int) {
	t.Helper()
	host := v.hosts[voterID(i)]
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	stores, err := disk.Open(filepath.Join(t.TempDir(), "raft"), zerolog.Nop())
	must(err)
	if i == 0 {
		f := fsm.New(fsm.Options{})
		first, err := fsm.Encode(&fsm.InitCluster{UUID: "u", Name: "c", Node: voterRow(0), JoinToken: fsm.JoinToken{ID: "jjjj", Uses: 9}, Token: fsm.Token{ID: "tttt"}, DataKey: fsm.DataKey{ID: 1}})
		must(err)
		entry, err := fsm.EncodeEntry(fsm.Entry{Now: 1, Items: []fsm.Item{{ID: fsm.CommandID{1}, Command: first}}})
		must(err)
		_, err = f.Apply(entry)
		must(err)
		initial, err := f.Snapshot()
		must(err)
		must(stores.Bootstrap(string(voterID(0)), initial))
	}
	ln, err := host.Listen(t.Context(), "tcp", ":14747")
	must(err)
	pulseLn, err := host.Listen(t.Context(), "tcp", ":14746")
	must(err)
	dial := func(port string) func(context.Context, peer.ID) (net.Conn, error) {
		return func(ctx context.Context, to peer.ID) (net.Conn, error) {
			return host.DialContext(ctx, "tcp", v.hosts[to].IP()+port)
		}
	}
	s, err := consensus.Open(consensus.Config{
		Self: voterID(i), Stores: stores, FSM: fsm.New(fsm.Options{}), Listener: ln, Dial: dial(":14747"),
		Pulse: consensus.Pulse{Boot: 1, Listener: pulseLn, Remote: v.remote, Dial: dial(":14746")},
		Fatal: func(err error) { t.Error(err) }, Log: zerolog.Nop(),
	})
	must(err)
	v.stores = append(v.stores, s)
	t.Cleanup(func() {
		ln.Close()
		v.net.Reset(host)
		if err := errors.Join(s.Close(), stores.Close()); err != nil {
			t.Error(err)
		}
	})
}

func (v *voters) remote(c net.Conn) (peer.ID, bool) {
	at, _, _ := net.SplitHostPort(c.RemoteAddr().String())
	for id, h := range v.hosts {
		if h.IP() == at {
			return id, true
		}
	}
	return "", false
}

// TestGossipAloneTakesNoVote makes gossip see no nodes for minutes while all voters keep following the leader. A leader that
// trusted gossip would demote them all.
func TestGossipAloneTakesNoVote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newVoters(t, 3)
		n := node.New(voterID(0), fsm.View{}, time.Now, zerolog.Nop())
		a := newAutopilot(Config{Node: n, Store: v.stores[0], Nodes: unseen{}, Started: time.Now()})
		collect := func() (changed bool) {
			t.Helper()
			changed, err := a.moveVoters(t.Context(), a.store.View())
			if err != nil {
				t.Fatal(err)
			}
			return changed
		}
		for began := time.Now(); time.Since(began) < 2*voterGrace; time.Sleep(stepEvery) {
			if collect() || len(a.store.Status().Voters) != 3 {
				t.Fatalf("after %v: voters %v", time.Since(began), a.store.Status().Voters)
			}
		}
		if a.isLost(t.Context(), voterID(2)) {
			t.Error("a voter that answers counts as gone")
		}
		v.net.Isolate(v.hosts[voterID(2)])
		time.Sleep(10 * time.Second)
		if !a.isLost(t.Context(), voterID(2)) {
			t.Error("a voter that neither gossip nor a call has found for long counts as there")
		}
		if collect() || len(a.store.Status().Voters) != 3 {
			t.Errorf("one of three is away: voters %v", a.store.Status().Voters)
		}
	})
}

// unseen implements Nodes for a gossip layer that sees no nodes.
type unseen struct{}

func (unseen) Peer(id peer.ID) peer.Peer             { return peer.Peer{ID: id, Status: peer.StatusUnknown} }
func (unseen) Reachable(peer.ID) bool                { return false }
func (unseen) Refused(context.Context, peer.ID) bool { return false }
