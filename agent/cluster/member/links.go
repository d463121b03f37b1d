package member

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// Timing of the checks of links. Together, they report a broken link within 45 seconds.
const (
	linkInterval = 20 * time.Second // between checks while all links work
	linkRetry    = 3 * time.Second  // between checks while one fails
	linkTimeout  = 4 * time.Second
	linkPatience = 15 * time.Second // how long a link must fail; gossip declares a node failed sooner
)

// Links finds the voters to which this voter cannot connect although they are running. Neither Raft nor gossip shows that: followers do
// not call each other until an election, and gossip goes around a broken link.
type Links struct {
	Nodes  *Dialer
	Voters func() []peer.ID

	broken atomic.Pointer[[]peer.ID]
}

// linkFailure is an unbroken series of failed checks of one start of a node.
type linkFailure struct {
	boot  uint64
	since time.Time
}

// Broken returns the value of peer.Load.BrokenLinks. It must not be modified.
func (l *Links) Broken() []peer.ID {
	if all := l.broken.Load(); all != nil {
		return *all
	}
	return nil
}

// Run checks the links until ctx ends.
func (l *Links) Run(ctx context.Context) error {
	var failures map[peer.ID]linkFailure
	for {
		pause := linkInterval
		if len(failures) > 0 {
			pause = linkRetry
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return nil
		}

		var broken []peer.ID
		known := failures
		failures = map[peer.ID]linkFailure{}
		for _, p := range l.failing(ctx) {
			f, isKnown := known[p.ID]
			if !isKnown || f.boot != p.Boot {
				f = linkFailure{p.Boot, time.Now()}
			}

			failures[p.ID] = f
			if time.Since(f.since) >= linkPatience {
				broken = append(broken, p.ID)
			}
		}
		l.broken.Store(&broken)
	}
}

// failing returns the other voters that accept no new connection from this one. It omits those that gossip knows to be down.
func (l *Links) failing(ctx context.Context) []peer.Peer {
	voters := l.Voters()
	if !slices.Contains(voters, l.Nodes.Self) {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, linkTimeout)
	defer cancel()

	failed := make([]peer.Peer, len(voters))
	var wg sync.WaitGroup
	for i, id := range voters {
		p := l.Nodes.Peer(id)
		if id == l.Nodes.Self || p.Status != peer.StatusAlive && p.Status != peer.StatusSuspect {
			continue
		}

		wg.Go(func() {
			conn, err := l.Nodes.Port.Dial(ctx, transport.Target{ID: id, Addr: p.Addr}, transport.ProtoGossip)
			if err != nil {
				failed[i] = p
				return
			}
			conn.Close()
		})
	}
	wg.Wait()

	return slices.DeleteFunc(failed, func(p peer.Peer) bool { return p.ID == "" })
}
