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

// A node that starts with an empty log learns the cluster's configurations one by one as it replays the entries. Until it reaches
// the one that made it a member, it uses an older one. For the node that created the cluster, that is the configuration in which it
// was the only voter. If that node has lost its disk and the leader fails at this moment, it would elect itself and acknowledge
// writes that no other node ever receives. Two nodes that lost their disks could do the same together.
//
// Such a node therefore catches up first: it takes no part in elections until it has all the entries that the leader had when it
// first made contact, and they are committed. The leader made contact because its own configuration lists the node as a member.
// (Section 4.2.1 of Ongaro's thesis makes new members non-voters in the other members' configuration. That is not enough when the
// new member's own configuration is older.)
//
// The stable store preserves the catch-up status across restarts.

// catchUpTimeout is the election timeout while a node catches up. It is so long that it never expires.
const catchUpTimeout = 1000 * time.Hour

var keyCatchUp = []byte("usher/novice") // the name that released versions use

// caughtUp is the value of keyCatchUp once a node has caught up. Until then, the value holds the term and the target index, eight
// bytes each.
var caughtUp = []byte{0}

// errCatchingUp means that a node has not learned the cluster's current membership yet.
var errCatchingUp = errors.New("this node is still learning who the members of the cluster are")

// catchUp keeps a node that started with an empty log out of elections until it has caught up. Except for wasNeeded and active,
// its fields are used only by the transport's pump goroutine.
type catchUp struct {
	stable raft.StableStore
	done   func() // called once, when the node has caught up

	wasNeeded    bool // the value of active at the start; it does not change
	active       atomic.Bool
	term, target uint64 // the leader's term, and its last log index at its first request in that term
}

// openCatchUp determines whether this node still has to catch up.
func openCatchUp(s *disk.Stores, stable raft.StableStore) (*catchUp, error) {
	c := &catchUp{stable: stable}
	has, err := s.HasState()
	if err != nil {
		return nil, fmt.Errorf("check for existing state: %w", err)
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

// save records that this node still has to catch up, and its target.
func (c *catchUp) save() error {
	b := binary.BigEndian.AppendUint64(nil, c.term)
	if err := c.stable.Set(keyCatchUp, binary.BigEndian.AppendUint64(b, c.target)); err != nil {
		return fmt.Errorf("record that this node is catching up: %w", err)
	}
	return nil
}

// beforeAppend inspects a leader's request before Raft does. The first request of a term sets the target index. If it returns an
// error, the request must not be passed to Raft.
func (c *catchUp) beforeAppend(req *raft.AppendEntriesRequest) error {
	end := req.PrevLogEntry + uint64(len(req.Entries))
	// A heartbeat has an end of 0. It says nothing about the leader's log, so it cannot set the target.
	if !c.active.Load() || end == 0 || req.Term <= c.term {
		return nil
	}
	c.term, c.target = req.Term, end
	return c.save()
}

// afterAppend inspects Raft's response, and ends the catch-up once the target is committed.
func (c *catchUp) afterAppend(req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if !c.active.Load() || !resp.Success || c.target == 0 || req.Term != c.term || req.LeaderCommitIndex < c.target {
		return nil
	}
	if err := c.stable.Set(keyCatchUp, caughtUp); err != nil {
		return fmt.Errorf("record that this node has caught up: %w", err)
	}
	c.active.Store(false)
	c.done()
	return nil
}
