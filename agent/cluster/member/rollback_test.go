package member

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	selfID  = peer.ID("ssssssssssssssss")
	otherID = peer.ID("oooooooooooooooo")
)

// newGuard returns a guard as it is before Raft is opened. Its state.cache records the start known and the other nodes, none of
// which is reachable.
func newGuard(t *testing.T, known uint64, others ...peer.ID) *RollbackGuard {
	t.Helper()
	f := fsm.New(fsm.Options{})
	row := func(id peer.ID) fsm.Node {
		return fsm.Node{ID: id, Name: string(id[:2]), Class: peer.ClassServer, Weight: 100, KeyHash: []byte(id)}
	}
	commands := []fsm.Command{
		&fsm.InitCluster{UUID: "u", Name: "c", Node: row(selfID), JoinToken: fsm.JoinToken{ID: "jjjj", Uses: 9, Expires: 100},
			Token: fsm.Token{ID: "tttt"}, DataKey: fsm.DataKey{ID: 1}},
		&fsm.ReportNode{ID: selfID, Boot: known, Nonce: []byte("nonce")},
	}
	for _, id := range others {
		commands = append(commands, &fsm.AdmitNode{TokenID: "jjjj", Node: row(id), Wraps: []fsm.KeyWrap{{KeyID: 1, Wrap: fsm.Wrap{Node: id}}}})
	}
	for i, c := range commands {
		b, err := fsm.Encode(c)
		if err != nil {
			t.Fatal(err)
		}
		entry, err := fsm.EncodeEntry(fsm.Entry{Now: 1, Items: []fsm.Item{{ID: fsm.CommandID{byte(i + 1)}, Command: b}}})
		if err != nil {
			t.Fatal(err)
		}
		if res, err := f.Apply(entry); err != nil || res[0].Err() != nil {
			t.Fatal(err, res)
		}
	}
	calls := rpc.NewClient(func(context.Context, peer.ID) (net.Conn, error) { return nil, errors.New("unreachable") }, nil)
	t.Cleanup(calls.Close)
	return &RollbackGuard{Node: node.New(selfID, f.View(), time.Now, zerolog.Nop()), DataDir: t.TempDir(), Calls: calls}
}

func TestOwnCacheShowsARollback(t *testing.T) {
	for _, c := range []struct {
		name      string
		boot      disk.Boot
		others    []peer.ID
		want      error
		permanent bool
	}{
		{"as it was", disk.Boot{Number: 5, Nonce: []byte("nonce")}, nil, nil, false},
		{"killed before it could report", disk.Boot{Number: 6, Nonce: []byte("later")}, nil, nil, false},
		{"an older one, alone", disk.Boot{Number: 4}, nil, setup.ErrDamaged, true},
		{"gone, alone", disk.Boot{}, nil, setup.ErrDamaged, true},
		{"half counted by an earlier version, alone", disk.Boot{Number: 5, Nonce: []byte("later")}, nil, nil, false},
		{"the same number, and nobody answers", disk.Boot{Number: 5, Nonce: []byte("later")}, []peer.ID{otherID}, ErrRolledBack, false},
		{"gone, and nobody answers", disk.Boot{}, []peer.ID{otherID}, ErrRolledBack, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			g := newGuard(t, 5, c.others...)
			g.Boot = c.boot
			err := g.compareBoots(t.Context())
			if !errors.Is(err, c.want) || errors.Is(err, config.ErrPermanent) != c.permanent {
				t.Fatalf("%v; want %v, permanent %v", err, c.want, c.permanent)
			}
		})
	}
}
