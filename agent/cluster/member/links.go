package member

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// Timing of the checks of links. Together, they report a broken link within 45 seconds.
const (
	linkInterval = 20 * time.Second // between checks while all links work
	linkRetry    = 3 * time.Second  // between checks while one fails
	linkTimeout  = 4 * time.Second
	linkPatience = 15 * time.Second // how long a link must fail
	linkReports  = 5                // the load reports that the other node must make meanwhile, which show that it is running
)

const maxLinksFile = 4 << 10

// Links finds the voters to which this voter cannot connect although they are running. Neither Raft nor gossip shows that: followers do
// not call each other until an election, and gossip goes around a broken link.
//
// A link stays broken until a connection succeeds or one of its ends loses its vote, even if either restarts.
type Links struct {
	nodes  *Dialer
	voters func() []peer.ID
	file   string

	broken   atomic.Pointer[[]peer.ID]
	suspects map[peer.ID]linkFailure // only Run uses it
}

// linkFailure is an unbroken series of failed checks of one start of a node.
type linkFailure struct {
	boot, seq uint64 // seq is that of its load report at the first check
	since     time.Time
}

// NewLinks returns the checker of a node's links. It begins with the broken ones that the last start has left in file.
func NewLinks(nodes *Dialer, voters func() []peer.ID, file string) *Links {
	l := &Links{nodes: nodes, voters: voters, file: file}

	var broken []peer.ID
	text, err := durable.ReadFile(file, maxLinksFile)
	if err == nil {
		err = json.Unmarshal(text, &broken)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		nodes.Log.Warn().Err(err).Msg("cannot read which links were broken; checking them again")
	}

	broken = slices.DeleteFunc(broken, func(id peer.ID) bool { return !id.Valid() })
	l.broken.Store(&broken)
	return l
}

// Broken returns the value of peer.Load.BrokenLinks. It must not be modified.
func (l *Links) Broken() []peer.ID { return *l.broken.Load() }

// Run checks the links until ctx ends.
func (l *Links) Run(ctx context.Context) error {
	for pause := linkRetry; ; {
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return nil
		}

		// The agent may not have Raft's configuration yet, and its own shutdown fails every check.
		voters := l.voters()
		working, failing := l.check(ctx, voters)
		if len(voters) == 0 || ctx.Err() != nil {
			continue
		}
		l.save(l.advance(voters, working, failing, time.Now()))

		pause = linkInterval
		if len(l.suspects)+len(l.Broken()) > 0 {
			pause = linkRetry
		}
	}
}

// advance returns the links that are broken after a round of checks, sorted, and updates the suspects.
func (l *Links) advance(voters, working []peer.ID, failing []peer.Peer, now time.Time) []peer.ID {
	broken := slices.DeleteFunc(slices.Clone(l.Broken()), func(id peer.ID) bool {
		bothVote := slices.Contains(voters, id) && slices.Contains(voters, l.nodes.Self)
		return !bothVote || slices.Contains(working, id)
	})

	known := l.suspects
	l.suspects = map[peer.ID]linkFailure{}
	for _, p := range failing {
		// A node that has restarted may merely have been down at the earlier checks.
		f, isKnown := known[p.ID]
		if !isKnown || f.boot != p.Boot {
			f = linkFailure{p.Boot, p.Load.Seq, now}
		}

		l.suspects[p.ID] = f
		if now.Sub(f.since) >= linkPatience && p.Load.Seq >= f.seq+linkReports {
			broken = append(broken, p.ID)
		}
	}

	slices.Sort(broken)
	return slices.Compact(broken)
}

// save publishes the broken links, and keeps them for the next start.
func (l *Links) save(broken []peer.ID) {
	if slices.Equal(broken, l.Broken()) {
		return
	}
	l.broken.Store(&broken)

	text, _ := json.Marshal(broken) //nolint:errchkjson // a list of strings
	if err := durable.WriteFile(l.file, text); err != nil {
		l.nodes.Log.Warn().Err(err).Msg("cannot record which links are broken")
	}
}

// check opens a connection to each other voter, if this node is one. It omits those that gossip knows to be down.
func (l *Links) check(ctx context.Context, voters []peer.ID) (working []peer.ID, failing []peer.Peer) {
	if !slices.Contains(voters, l.nodes.Self) {
		return nil, nil
	}

	ctx, cancel := context.WithTimeout(ctx, linkTimeout)
	defer cancel()

	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, id := range voters {
		p := l.nodes.Peer(id)
		if id == l.nodes.Self || !p.Status.Running() {
			continue
		}

		wg.Go(func() {
			conn, err := l.nodes.Port.Dial(ctx, transport.Target{ID: id, Addr: p.Addr}, transport.ProtoGossip)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				failing = append(failing, p)
				return
			}
			working = append(working, id)
			conn.Close()
		})
	}
	wg.Wait()

	return working, failing
}
