package crash

import (
	"context"
	"sync"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	maxProbes    = 12
	probePause   = 5 * time.Millisecond
	probeTimeout = 500 * time.Millisecond
)

// Node is this server as Raft and the network know it. Its methods are safe for concurrent use.
type Node interface {
	// Following is the leader that this node, a voter, follows, and its term.
	Following() (leader peer.ID, term uint64, ok bool)
	// Term is Raft's current term.
	Term() uint64
	Voters() []peer.ID
	// Reaches reports whether a server answers.
	Reaches(peer.ID) bool
	LogEnd() disk.Position
	// Refuses reports whether a server's host is there and nobody listens on its port.
	Refuses(ctx context.Context, id peer.ID) bool
	// Announce tells all servers that the leader of a term has crashed, with the end of our log,
	// which it returns.
	Announce(leader peer.ID, term uint64) disk.Position
	// Succeeded reports whether somebody leads in place of the leader of a term.
	Succeeded(leader peer.ID, term uint64) bool
	// Stand makes Raft stand for election now, unless it does already.
	Stand(ctx context.Context) error
}

// Config is what New needs.
type Config struct {
	Self peer.ID
	Node Node
	// Election is Raft's election timeout. An election that we asked for is left to Raft's
	// timeouts after it.
	Election time.Duration
	Context  context.Context   // ends when the node closes
	Go       func(func()) bool // runs short work that the node waits for when it closes; false: it closes
	Log      zerolog.Logger
}

// Detector keeps the statements of the voters, makes our own, and stands for election when it is
// our turn. Safe for concurrent use.
type Detector struct {
	cfg Config

	mu         sync.Mutex
	changed    chan struct{} // closed, and made anew, when a statement or a vote request has come
	statements map[peer.ID]Statement
	stated     time.Time // when this node has last made a statement
	agreed     time.Time // when a majority had last agreed
	probing    bool
	request    voteRequest        // the last one of the highest term
	lostIn     map[peer.ID]uint64 // Raft's term when the connection to a server last ended
}

// New makes a Detector. It needs no Close: what it starts ends with Config.Context.
func New(cfg Config) *Detector {
	return &Detector{cfg: cfg, changed: make(chan struct{}), statements: map[peer.ID]Statement{}, lostIn: map[peer.ID]uint64{}}
}

// Disconnected hears that the connection to a server has ended.
func (d *Detector) Disconnected(id peer.ID) {
	d.mu.Lock()
	d.lostIn[id] = d.cfg.Node.Term()
	d.mu.Unlock()
	leader, term, ok := d.cfg.Node.Following()
	if !ok || id != leader || !d.beginProbe(time.Now()) {
		return
	}
	if !d.cfg.Go(func() {
		defer d.endProbe()
		if d.refusedTwice(leader) {
			d.makeStatement(leader, term)
		}
	}) {
		d.endProbe()
	}
}

// Restarted hears that a server's process is a new one. If the connection to the former
// one had ended before the present term, it is the new one that was elected.
func (d *Detector) Restarted(id peer.ID) {
	leader, term, ok := d.cfg.Node.Following()
	d.mu.Lock()
	lostIn, known := d.lostIn[id]
	delete(d.lostIn, id)
	d.mu.Unlock()
	if ok && id == leader && (!known || term <= lostIn) {
		d.makeStatement(leader, term)
	}
}

// Heard takes a server's statement.
func (d *Detector) Heard(from peer.ID, st Statement) {
	st.heard = time.Now()
	d.mu.Lock()
	d.statements[from] = st
	d.notify()
	d.mu.Unlock()
	d.standIfAgreed(st.Leader, st.Term)
}

// VoteRequested hears that a candidate asks for our vote; logEnd is the end of its log.
func (d *Detector) VoteRequested(candidate peer.ID, term uint64, logEnd disk.Position) {
	d.mu.Lock()
	defer d.mu.Unlock()
	latest, fresh := latestRequest(d.request, voteRequest{term: term, candidate: candidate, logEnd: logEnd})
	if fresh {
		d.request = latest
		d.notify()
	}
}

// notify wakes whoever waits for something new. The caller holds mu.
func (d *Detector) notify() {
	close(d.changed)
	d.changed = make(chan struct{})
}

// damped reports whether this node has made a statement within Damping, whether or not a majority
// followed. The caller holds mu.
func (d *Detector) damped(now time.Time) bool {
	return !d.stated.IsZero() && now.Sub(d.stated) < Damping
}

// beginProbe reports whether a leader's port is to be tried: not while it is, and not if no
// statement could follow.
func (d *Detector) beginProbe(now time.Time) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.probing || d.damped(now) {
		return false
	}
	d.probing = true
	return true
}

func (d *Detector) endProbe() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.probing = false
}

// refusedTwice dials a server until it was refused twice in a row, a few times at most:
// of a process that is ending, some connections may go before the listener does.
func (d *Detector) refusedTwice(id peer.ID) bool {
	refusals := 0
	for try := range maxProbes {
		if try > 0 && !wait(d.cfg.Context, nil, probePause) {
			return false
		}
		ctx, cancel := context.WithTimeout(d.cfg.Context, probeTimeout)
		refused := d.cfg.Node.Refuses(ctx, id)
		cancel()
		switch {
		case !refused:
			refusals = 0
		case refusals == 1:
			return true
		default:
			refusals++
		}
	}
	return false
}

// makeStatement says that the leader of a term has crashed, unless we have made a statement lately.
func (d *Detector) makeStatement(leader peer.ID, term uint64) {
	now := time.Now()
	d.mu.Lock()
	damped := d.damped(now)
	if !damped {
		d.stated = now
	}
	d.mu.Unlock()
	if damped {
		return
	}
	d.cfg.Log.Info().Str(logs.Peer, string(leader)).Uint64(logs.Term, term).Msg("the central node's process is gone")
	end := d.cfg.Node.Announce(leader, term) // the others rank us by this end of our log, and so do we
	d.Heard(d.cfg.Self, Statement{Leader: leader, Term: term, LogEnd: end})
}

// standIfAgreed begins to stand for election if a majority agrees, at most once within Damping.
func (d *Detector) standIfAgreed(leader peer.ID, term uint64) {
	if d.cfg.Node.Term() != term || !d.agree(leader, term) {
		return
	}
	d.cfg.Go(func() {
		if rank, ok := d.awaitRank(leader, term); ok {
			d.campaign(leader, term, rank)
		}
	})
}

func (d *Detector) agree(leader peer.ID, term uint64) bool {
	t := d.tally(leader, term)
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.agreed.IsZero() && t.now.Sub(d.agreed) < Damping {
		return false
	}
	_, _, majority := t.rank()
	if majority {
		d.agreed = t.now
	}
	return majority
}

// tally collects what rank needs to know about a leader. Its statements are those of d, so the caller of rank
// holds mu.
func (d *Detector) tally(leader peer.ID, term uint64) tally {
	n := d.cfg.Node
	return tally{self: d.cfg.Self, leader: leader, term: term, voters: n.Voters(), reached: n.Reaches, statements: d.statements, now: time.Now()}
}

// awaitRank waits for the statements of all voters that can be reached, for statementWait at most, and returns this
// node's rank. ok is false when there is no majority any more.
func (d *Detector) awaitRank(leader peer.ID, term uint64) (rank int, ok bool) {
	ctx, cancel := context.WithTimeout(d.cfg.Context, statementWait)
	defer cancel()
	for {
		t := d.tally(leader, term)
		d.mu.Lock()
		changed := d.changed
		rank, complete, ok := t.rank()
		d.mu.Unlock()
		if complete || !ok || ctx.Err() != nil {
			return rank, ok
		}
		wait(ctx, changed, statementWait)
	}
}

// campaign stands for election when it is this node's turn, and once more after each
// candidate that fails, until somebody leads. After an election timeout it leaves that
// to Raft's timeouts.
func (d *Detector) campaign(leader peer.ID, term uint64, rank int) {
	ctx, cancel := context.WithTimeout(d.cfg.Context, d.cfg.Election)
	defer cancel()
	var seen voteRequest
	due, stood := time.Now().Add(time.Duration(rank)*rankDelay), false
	for {
		d.mu.Lock()
		request, changed := d.request, d.changed
		d.mu.Unlock()
		if request.term > term && request != seen {
			seen, stood = request, false
			due = time.Now().Add(backoff(request, d.cfg.Node.LogEnd(), rank))
		}
		if d.cfg.Node.Succeeded(leader, term) || ctx.Err() != nil {
			return
		}
		if !stood && !time.Now().Before(due) {
			stood = true
			if err := d.cfg.Node.Stand(ctx); err != nil {
				d.cfg.Log.Debug().Err(err).Msg("cannot stand for election")
			}
		}
		pause := d.cfg.Election // for the next candidate
		if !stood {
			pause = time.Until(due)
		}
		wait(ctx, changed, pause)
	}
}

// wait returns when changed is closed, after a time, or when ctx ends. It reports whether ctx
// still lives.
func wait(ctx context.Context, changed <-chan struct{}, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-changed:
	case <-t.C:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}
