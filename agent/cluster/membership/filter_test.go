package membership

import (
	"bytes"
	"compress/lzw"
	"encoding/binary"
	"fmt"
	"io"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
)

// message encodes a message of memberlist's protocol.
func message(kind byte, parts ...map[string]any) []byte {
	b := bytes.NewBuffer([]byte{kind})
	for _, p := range parts {
		codec.NewEncoder(b, new(codec.MsgpackHandle)).MustEncode(p)
	}
	return b.Bytes()
}

func compressed(msg []byte) []byte {
	var b bytes.Buffer
	w := lzw.NewWriter(&b, lzw.LSB, 8)
	_, _ = w.Write(msg)
	w.Close()
	return message(9, map[string]any{"Algo": 0, "Buf": b.Bytes()})
}

func compoundOf(parts ...[]byte) []byte {
	b := []byte{typeCompound, byte(len(parts))}
	for _, p := range parts {
		b = binary.BigEndian.AppendUint16(b, uint16(len(p)))
	}
	return append(b, bytes.Join(parts, nil)...)
}

func nodeWithVersions(id peer.ID, n int) map[string]any {
	name := nodeName(id, 1)
	return map[string]any{"Name": name, "Node": name, "Addr": []byte{10, 0, 0, 9}, "Port": 1,
		"Incarnation": 1, "Vsn": []byte{1, 5, 2, 0, 0, 0}[:n]}
}

// TestStreamsAcceptOnlyValidStateExchanges sends messages that would make memberlist 0.6.0 panic or allocate without a limit.
func TestStreamsAcceptOnlyValidStateExchanges(t *testing.T) {
	bubble(t, 2, func(t *testing.T, c *cluster) {
		nd, other := c.nodes[0], c.nodes[1]
		states := func(versions int) []byte {
			return message(pushPull, map[string]any{"Nodes": 1, "Join": true}, nodeWithVersions("zzzzzzzzzzzzzzzz", versions))
		}
		for _, tc := range []struct {
			name     string
			send     []byte
			answered bool
		}{
			{"states", states(6), true},
			{"compressed states", compressed(states(6)), false},
			{"a long user message", message(8, map[string]any{"UserMsgLen": 1 << 20}), false},
			{"too many nodes", message(pushPull, map[string]any{"Nodes": 4*maxNodes + 1}), false},
			{"too many reports", message(pushPull, map[string]any{"UserStateLen": maxLocalState + 1}), false},
			{"no versions", states(0), false},
			{"too few versions", states(2), false},
			{"nothing, compressed", compressed(nil), false},
			{"a user message longer than memory", message(8, map[string]any{"UserMsgLen": int64(1) << 60}), false},
		} {
			conn := nd.dialAs(t, other, streamPort)
			_, err := conn.Write(tc.send)
			testkit.OK(t, err)
			conn.SetReadDeadline(time.Now().Add(time.Second))
			answer, err := io.ReadAll(conn)
			conn.Close()
			if err != nil || bytes.HasPrefix(answer, []byte{pushPull}) != tc.answered {
				t.Errorf("%s: the response has %d bytes, error %v, want a state exchange: %t", tc.name, len(answer), err, tc.answered)
			}
		}
	})
}

// TestPacketsAreNeverDecompressed hides a load report in packets that memberlist would decompress without a limit.
func TestPacketsAreNeverDecompressed(t *testing.T) {
	bubble(t, 2, func(t *testing.T, c *cluster) {
		nd, other := c.nodes[0], c.nodes[1]
		const id = "zzzzzzzzzzzzzzzz"
		conn := nd.dialAs(t, other, packetPort)
		defer conn.Close()
		for i, tc := range []struct {
			name    string
			wrap    func([]byte) []byte
			arrives bool
		}{
			{"plain", func(m []byte) []byte { return m }, true},
			{"compound", func(m []byte) []byte { return compoundOf(m, m) }, true},
			{"compressed", compressed, false},
			{"in a compound", func(m []byte) []byte { return compoundOf(compressed(m)) }, false},
			{"in two compounds", func(m []byte) []byte { return compoundOf(compoundOf(compressed(m))) }, false},
			{"behind an empty part", func(m []byte) []byte { return compoundOf([]byte{typeAck, 0}, nil, compressed(m)) }, false},
			{"next to a node with too few versions", func(m []byte) []byte {
				return compoundOf(message(typeAlive, nodeWithVersions(id, 2)), m)
			}, true},
		} {
			seq := uint64(i + 1)
			msg := append([]byte{8}, encodeReport(report{ID: id, Boot: 1, Load: peer.Load{Seq: seq}})...)
			_, err := conn.Write(appendFrame(nil, tc.wrap(msg)))
			testkit.OK(t, err)
			time.Sleep(100 * time.Millisecond)
			if arrived := nd.m.reports.load(id, 1).Seq == seq; arrived != tc.arrives {
				t.Errorf("%s: the report arrived = %v, want %v", tc.name, arrived, tc.arrives)
			}
		}
	})
}

func FuzzFilter(f *testing.F) {
	states := message(pushPull, map[string]any{"Nodes": 1}, nodeWithVersions("zzzzzzzzzzzzzzzz", versionCount))
	for _, seed := range [][]byte{
		states, compressed(states), compoundOf([]byte{typeAck, 0}, []byte{typeUser, 1}), {typeChecked, 0, 0, 0, 0, typeCompound},
	} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		if isPlainPacket(b) && checkStates(bytes.NewReader(b)) == nil {
			t.Errorf("%x passes as a packet and as a stream, want at most one", b)
		}
	})
}

func TestStatusChangesAreFoundInPackets(t *testing.T) {
	const typeUser = 8
	for name, c := range map[string]struct {
		packet []byte
		want   bool
	}{
		"alone":            {[]byte{typeDead, 1}, true},
		"behind an ack":    {[]byte{typeCompound, 2, 0, 2, 0, 1, typeAck, 9, typeSuspect}, true},
		"with a check sum": {[]byte{typeChecked, 1, 2, 3, 4, typeAlive, 1}, true},
		"loads":            {[]byte{typeCompound, 2, 0, 2, 0, 2, typeUser, typeDead, typeUser, typeAlive}, false},
		"cut short":        {[]byte{typeCompound, 2, 0, 1, 0, 2, typeAck, typeSuspect}, false},
		"an empty part":    {[]byte{typeCompound, 1, 0, 0}, false},
		"without lengths":  {[]byte{typeCompound, 255, typeDead}, false},
	} {
		if got := hasStatusChange(c.packet); got != c.want {
			t.Errorf("%s: hasStatusChange = %v, want %v", name, got, c.want)
		}
	}
}

// A suspicion must be noticed quickly, although memberlist has no callback for it and is not queried constantly.
func TestSuspicionIsNoticedWithinTwoRefreshes(t *testing.T) {
	for _, n := range []int{2, 3, 5} {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			bubble(t, n, func(t *testing.T, c *cluster) {
				c.settle()
				time.Sleep(time.Minute) // until nothing is left to gossip
				watcher, victim := c.nodes[0], c.nodes[n-1]
				victim.kill()
				c.within(c.failureLimit(), "suspected by memberlist", func() bool {
					states, err := watcher.m.transport.queryStates(t.Context())
					return err == nil && slices.ContainsFunc(states, func(s nodeState) bool { return statusOf(s.State) == peer.StatusSuspect })
				})
				c.within(2*refreshInterval, "suspect", func() bool { return watcher.status(victim) == peer.StatusSuspect })
			})
		})
	}
}
