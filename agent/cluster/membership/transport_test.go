package membership

import (
	"bytes"
	"net"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/memberlist"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestPacketsGoToAddressOfNodesLatestStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		defer c.stop()
		nd := c.add()
		nd.start()
		f := nd.m.transport
		nowhere := net.JoinHostPort(placeholder().String(), "1")
		testkit.OK(t, nd.m.addresses.admit(someID, 5, "there.example:1"))
		for _, tc := range []struct {
			name, node, addr string
			want             endpoint // zero if nothing is sent
			dropped          int      // expected increase of the drop counter
		}{
			{"known", nodeName(someID, 5), nowhere, endpoint{someID, "there.example:1"}, 0},
			{"a later start than known", nodeName(someID, 6), "10.0.0.7:1", endpoint{someID, "there.example:1"}, 0},
			{"superseded", nodeName(someID, 4), "10.0.0.7:1", endpoint{}, 0},
			{"unknown with an address", nodeName("bbbbbbbbbbbbbbbb", 1), "10.0.0.8:1", endpoint{"bbbbbbbbbbbbbbbb", "10.0.0.8:1"}, 0},
			{"unknown without", nodeName("bbbbbbbbbbbbbbbb", 1), nowhere, endpoint{}, 1},
			{"no node name", "node", "10.0.0.8:1", endpoint{}, 1},
		} {
			clear(f.pool.senders) // their goroutines end with the pool
			before := value(t, f.metrics.dropped.WithLabelValues(droppedAddress))
			if _, err := f.WriteToAddress([]byte("x"), memberlist.Address{Name: tc.node, Addr: tc.addr}); err != nil {
				t.Errorf("%s: WriteToAddress = %v, want nil", tc.name, err)
			}
			if n := len(f.pool.senders); n > 1 || n == 1 && f.pool.senders[tc.want] == nil || n == 0 && tc.want != (endpoint{}) {
				t.Errorf("%s: sent to %v, want %v", tc.name, f.pool.senders, tc.want)
			}
			if got := value(t, f.metrics.dropped.WithLabelValues(droppedAddress)) - before; got != tc.dropped {
				t.Errorf("%s: %d packets were dropped, want %d", tc.name, got, tc.dropped)
			}
		}
		if _, err := f.WriteTo(nil, "10.0.0.8:1"); err == nil {
			t.Error("WriteTo without a node name succeeded, want an error")
		}
		if _, err := f.DialTimeout("10.0.0.8:1", streamTimeout); err == nil {
			t.Error("DialTimeout without a node name succeeded, want an error")
		}
		huge := strings.Repeat("x", maxFrame+1)
		clear(f.pool.senders)
		f.WriteToAddress([]byte(huge), memberlist.Address{Name: nodeName(someID, 5), Addr: nowhere})
		if len(f.pool.senders) != 0 {
			t.Error("a packet larger than maxFrame was queued, want it dropped")
		}
	})
}

func TestPingSequenceNumberIsFoundInPackets(t *testing.T) {
	ping := bytes.NewBuffer([]byte{typePing})
	if err := codec.NewEncoder(ping, new(codec.MsgpackHandle)).Encode(struct {
		SeqNo uint32
		Node  string
	}{77, "x"}); err != nil {
		t.Fatal(err)
	}
	compound := append([]byte{typeCompound, 2, 0, byte(ping.Len()), 0, 1}, ping.Bytes()...)
	compound = append(compound, 0xff)
	checked := append([]byte{typeChecked, 1, 2, 3, 4}, compound...)
	for name, packet := range map[string][]byte{"alone": ping.Bytes(), "in a compound": compound, "with a check sum": checked} {
		if seq, ok := pingOf(packet); !ok || seq != 77 {
			t.Errorf("%s: pingIn = %d, %v, want 77, true", name, seq, ok)
		}
		for n := range packet {
			pingOf(packet[:n]) // must not panic
		}
	}
	for _, packet := range [][]byte{nil, {typeAck, 1}, {typeCompound, 255, 0}, {typePing}, {typePing, 0xff}} {
		if _, ok := pingOf(packet); ok {
			t.Errorf("pingOf(%x) found a ping, want none", packet)
		}
	}
}

func TestMemberlistStatesDecodeIntoPeers(t *testing.T) {
	answer := bytes.NewBuffer([]byte{pushPull})
	enc := codec.NewEncoder(answer, new(codec.MsgpackHandle))
	for _, v := range []any{
		pushPullHeader{Nodes: 3, UserStateLen: 2},
		nodeState{Name: nodeName(someID, 2), Addr: []byte{10, 0, 0, 1}, Port: 1,
			Meta: encodeMeta(meta{Name: "x"}), State: memberlist.StateSuspect},
		nodeState{Name: nodeName(ownID, 5), Addr: placeholder(), Port: 2,
			Meta: encodeMeta(meta{Name: "y", Addr: "y:2"}), State: memberlist.StateLeft},
		nodeState{Name: "malformed", Addr: []byte{10, 0, 0, 1}, Port: 1},
	} {
		testkit.OK(t, enc.Encode(v))
	}
	states, err := decodeStates(answer.Bytes())
	testkit.OK(t, err)
	want := []peer.Peer{
		{ID: someID, Boot: 2, Name: "x", Addr: "10.0.0.1:1", Status: peer.StatusSuspect},
		{ID: ownID, Boot: 5, Name: "y", Addr: "y:2", Status: peer.StatusLeft},
	}
	if diff := cmp.Diff(want, peersFromStates(states)); diff != "" {
		t.Errorf("peersFromStates (-want +got):\n%s", diff)
	}
	for n := range answer.Len() {
		if _, err := decodeStates(answer.Bytes()[:n]); err == nil {
			t.Errorf("decodeStates of the first %d bytes succeeded, want an error", n)
		}
	}
}

func pingOf(packet []byte) (seq uint32, ok bool) {
	if kind, p := probeIn(packet); kind == typePing {
		return p.seq, true
	}
	return 0, false
}
