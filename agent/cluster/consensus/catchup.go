package consensus

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
)

// A server that begins with nothing learns its cluster's configurations one after the
// other, with the entries. Until it has the one that made it a member, an older one is in
// force with it: for the server that once made the cluster, that is the one in which it
// was the only voter. If it has lost its disk and the leader falls silent in this moment,
// it would elect itself, and acknowledge what no one else ever hears of. Two that lost
// their disks could do the same together.
//
// So such a server catches up first: it takes part in no election until it has what its leader had
// when the leader first spoke to it, and that is committed. The leader spoke to it because it is a
// member in the leader's own configuration. (Ongaro's thesis, 4.2.1, has new servers without a vote in
// the others' configuration; that is not enough when the new server's own is older.)
//
// The stable store keeps that across restarts.

// catchUpTimeout is the election timeout of a server that catches up: it never passes.
const catchUpTimeout = 1000 * time.Hour

var keyCatchUp = []byte("usher/novice") // as earlier versions wrote it

// caughtUp is the value of keyCatchUp for a server that has caught up. Before, the value is term
// and target, eight bytes each.
var caughtUp = []byte{0}

// errCatchingUp means that a server has not yet learned who the members are.
var errCatchingUp = errors.New("this server is still learning who the members of the cluster are")

// catchUp keeps a server that began with nothing out of elections until it has caught up. All but
// active is used by the transport's pump alone.
type catchUp struct {
	stable raft.StableStore
	done   func() // called once, when it has caught up

	active       atomic.Bool
	term, target uint64 // the leader's term, and the end of its log when it first spoke in it
}

// openCatchUp finds out whether this server has yet to catch up.
func openCatchUp(s *disk.Stores, stable raft.StableStore) (*catchUp, error) {
	c := &catchUp{stable: stable}
	has, err := s.HasState()
	if err != nil {
		return nil, fmt.Errorf("look for a state: %w", err)
	}
	if !has {
		c.active.Store(true)
		return c, c.save()
	}
	b, err := s.Get(keyCatchUp)
	if err != nil || len(b) == 0 || bytes.Equal(b, caughtUp) {
		return c, err
	}
	if len(b) != 16 {
		return nil, fmt.Errorf("the value of %q has %d bytes", keyCatchUp, len(b))
	}
	c.active.Store(true)
	c.term, c.target = binary.BigEndian.Uint64(b), binary.BigEndian.Uint64(b[8:])
	return c, nil
}

// save records that this server has yet to catch up, and with what.
func (c *catchUp) save() error {
	b := binary.BigEndian.AppendUint64(nil, c.term)
	if err := c.stable.Set(keyCatchUp, binary.BigEndian.AppendUint64(b, c.target)); err != nil {
		return fmt.Errorf("record that this server has no state: %w", err)
	}
	return nil
}

// beforeAppend looks at a request of a leader's before Raft does: the first one in a term tells
// how far the leader is. An error means that Raft must not answer it.
func (c *catchUp) beforeAppend(req *raft.AppendEntriesRequest) error {
	end := req.PrevLogEntry + uint64(len(req.Entries))
	if !c.active.Load() || end == 0 || req.Term <= c.term {
		return nil
	}
	c.term, c.target = req.Term, end
	return c.save()
}

// afterAppend looks at Raft's answer to it.
func (c *catchUp) afterAppend(req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if !c.active.Load() || !resp.Success || c.target == 0 || req.Term != c.term || req.LeaderCommitIndex < c.target {
		return nil
	}
	if err := c.stable.Set(keyCatchUp, caughtUp); err != nil {
		return fmt.Errorf("record that this server has a state: %w", err)
	}
	c.active.Store(false)
	c.done()
	return nil
}
