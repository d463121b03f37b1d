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

// Node gives a Detector access to this node's Raft state and network. Its methods must be safe for concurrent use.
type Node interface {
	// Following returns the current leader and term. ok is false unless this node is a voter that follows a leader.
	Following() (leader peer.ID, term uint64, ok bool)
	// Term returns Raft's current term.
	Term() uint64
	Voters() []peer.ID
	// Reaches reports whether a node is reachable.
	Reaches(peer.ID) bool
	LogEnd() disk.Position
	// Refuses reports whether a node's host is up but refuses connections to the cluster port.
	Refuses(ctx context.Context, id peer.ID) bool
	// Announce notifies all nodes that the leader of a term has crashed. It returns the end of our log as sent in the notification.
	Announce(leader peer.ID, term uint64) disk.Position
	// Succeeded reports whether a leader has been elected since the given leader and term.
	Succeeded(leader peer.ID, term uint64) bool
	// Stand makes Raft start an election now, unless it is a candidate already.
	Stand(ctx context.Context) error
}

// Config holds the parameters of New.
type Config struct {
	Self peer.ID
	Node Node
	// Election is Raft's election timeout. After that long, the detector leaves the election to Raft's own timeouts.
	Election time.Duration
	Context  context.Context   // ends when the node closes
	Go       func(func()) bool // starts a short goroutine that the node waits for on close; returns false if it is closing
	Log      zerolog.Logger
}

// Detector collects the voters' statements, makes this node's own, and starts an election when it is this node's turn. It is safe
// for concurrent use.
type Detector struct {
	cfg Config

	mu         sync.Mutex
	changed    chan struct{} // closed and replaced when a statement or a vote request arrives
	statements map[peer.ID]Statement
	stated     time.Time // when this node last made a statement
	agreed     time.Time // when a majority last agreed
	probing    bool
	request    voteRequest        // the vote request with the highest term
	lostIn     map[peer.ID]uint64 // Raft's term when the connection to each node last ended
}

// New returns a Detector. It needs no Close, because its goroutines end with Config.Context.
func New(cfg Config) *Detector {
	return &Detector{cfg: cfg, changed: make(chan struct{}), statements: map[peer.ID]Statement{}, lostIn: map[peer.ID]uint64{}}
}

// Disconnected must be called when the connection to a node ends. If that node is the leader, it probes the leader's port.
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

// Restarted must be called when a node turns out to have restarted. A restarted leader counts as crashed, unless the connection to
// its old process ended before the current term: in that case the new process was elected.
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

// Heard records a node's statement.
func (d *Detector) Heard(from peer.ID, st Statement) {
	st.heard = time.Now()
	d.mu.Lock()
	d.statements[from] = st
	d.notify()
	d.mu.Unlock()
	d.standIfAgreed(st.Leader, st.Term)
}

// VoteRequested must be called when a candidate requests our vote. logEnd is the end of the candidate's log.
func (d *Detector) VoteRequested(candidate peer.ID, term uint64, logEnd disk.Position) {
	d.mu.Lock()
	defer d.mu.Unlock()
	latest, fresh := latestRequest(d.request, voteRequest{term: term, candidate: candidate, logEnd: logEnd})
	if fresh {
		d.request = latest
		d.notify()
	}
}

// notify wakes the goroutines that wait on changed. The caller holds mu.
func (d *Detector) notify() {
	close(d.changed)
	d.changed = make(chan struct{})
}

// damped reports whether this node has made a statement within Damping, whether or not a majority
// followed. The caller holds mu.
func (d *Detector) damped(now time.Time) bool {
	return !d.stated.IsZero() && now.Sub(d.stated) < Damping
}

// beginProbe reports whether the leader's port should be probed. It returns false if a probe is in progress or Damping forbids
// another statement.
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

// refusedTwice dials a node up to maxProbes times and reports whether two consecutive dials were refused. Several attempts are
// needed because an exiting process may close its connections before its listener.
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

// makeStatement announces that the leader of a term has crashed, unless this node has made a statement within Damping.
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
	// Rank this node by the log position that it announces, because the other voters rank it by that position too.
	end := d.cfg.Node.Announce(leader, term)
	d.Heard(d.cfg.Self, Statement{Leader: leader, Term: term, LogEnd: end})
}

// standIfAgreed starts a campaign if a majority agrees that the leader has crashed, at most once per Damping.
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

// agree reports whether a majority has newly agreed on the crash. It returns true at most once per Damping interval.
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

// tally collects the input for rank. The result shares d.statements, so the caller must hold mu when it calls rank.
func (d *Detector) tally(leader peer.ID, term uint64) tally {
	n := d.cfg.Node
	return tally{
		self: d.cfg.Self, leader: leader, term: term,
		voters: n.Voters(), reached: n.Reaches, statements: d.statements, now: time.Now(),
	}
}

// awaitRank waits for the statements of all voters that can be reached, for statementWait at most, and returns this
// node's rank. ok is false when there is no majority any more.
func (d *Detector) awaitRank(leader peer.ID, term uint64) (rank int, ok bool) {
	ctx, cancel := context.WithTimeout(d.cfg.Context, scaled(statementWait, d.cfg.Election))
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
		wait(ctx, changed, d.cfg.Election)
	}
}

// campaign starts an election when it is this node's turn, and again after each failed candidate, until there is a leader. After
// one election timeout it leaves further attempts to Raft.
func (d *Detector) campaign(leader peer.ID, term uint64, rank int) {
	ctx, cancel := context.WithTimeout(d.cfg.Context, d.cfg.Election)
	defer cancel()
	var seen voteRequest
	due, stood := time.Now().Add(time.Duration(rank)*scaled(rankDelay, d.cfg.Election)), false
	for {
		d.mu.Lock()
		request, changed := d.request, d.changed
		d.mu.Unlock()
		// Another voter is campaigning, so give it time to win.
		if request.term > term && request != seen {
			seen, stood = request, false
			due = time.Now().Add(scaled(backoff(request, d.cfg.Node.LogEnd(), rank), d.cfg.Election))
		}
		if d.cfg.Node.Succeeded(leader, term) || ctx.Err() != nil {
			return
		}
		if !stood && !time.Now().Before(due) {
			stood = true
			if err := d.cfg.Node.Stand(ctx); err != nil {
				d.cfg.Log.Debug().Err(err).Msg("cannot start an election")
			}
		}
		pause := d.cfg.Election // once this node has started an election, it waits for another candidate or the timeout
		if !stood {
			pause = time.Until(due)
		}
		wait(ctx, changed, pause)
	}
}

// wait blocks until changed is closed, d has elapsed or ctx ends. It returns false if ctx has ended.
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
