package consensus

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// The leader packs waiting commands into one Raft entry, up to what an entry may hold, and
// has two entries under way: while one is on its way to the disks, the next fills. A
// command never waits for others to fill its entry.
//
//	Propose --> queue --> batch --> entry --> raft.Apply --> []Result
//	              |                   |                        |
//	           full: ErrBusy    stamped here          one for each command
const (
	queueLength     = 4096 // commands
	entriesInFlight = 2
)

// ErrBusy means that more commands wait for the leader than it takes.
var ErrBusy = errors.New("too many commands are waiting")

// pendingCommand is one command on its way into an entry.
type pendingCommand struct {
	item    fsm.Item
	state   atomic.Int32 // commandQueued, commandClaimed ...
	out     Outcome      // to be read when it is answered
	group   *commandGroup
	removes peer.ID // the node that it removes
	awaited bool    // all servers are told at once when it is committed
}

const (
	commandQueued = iota
	commandClaimed
	commandWithdrawn
	commandAnswered
)

// Outcome is what became of one command.
type Outcome struct {
	Result fsm.Result
	Err    error
}

// claim takes a command for an entry, withdraw takes it back: one of the two succeeds.
func (c *pendingCommand) claim() bool { return c.state.CompareAndSwap(commandQueued, commandClaimed) }
func (c *pendingCommand) withdraw() bool {
	return c.state.CompareAndSwap(commandQueued, commandWithdrawn)
}

// answer is called once, by whoever claimed the command or could not queue it.
func (c *pendingCommand) answer(o Outcome) {
	c.out = o
	c.state.Store(commandAnswered)
	if c.group.unanswered.Add(-1) == 0 {
		close(c.group.done)
	}
}

// commandGroup is the commands of one ProposeAll.
type commandGroup struct {
	unanswered atomic.Int32
	done       chan struct{} // closed when all are answered
}

// Propose proposes a command here, and only here: it fails with ErrNotLeader (as a
// NotSentError) when this node does not lead. It returns when ctx ends, with
// ErrUnknown if the command may still be applied.
func (s *Store) Propose(ctx context.Context, p fsm.Proposal) (fsm.Result, error) {
	o := s.ProposeAll(ctx, []fsm.Proposal{p})[0]
	return o.Result, o.Err
}

// ProposeAll is Propose for several commands at once. They stand next to each other in
// the queue and have nothing else in common. It returns when each has its outcome.
func (s *Store) ProposeAll(ctx context.Context, ps []fsm.Proposal) []Outcome {
	if len(ps) == 0 {
		return nil // nobody would ever answer
	}
	began := time.Now()
	commands, group := make([]pendingCommand, len(ps)), &commandGroup{done: make(chan struct{})}
	group.unanswered.Store(int32(len(ps)))
	for i := range ps {
		commands[i].group = group
		s.enqueue(ctx, &commands[i], &ps[i])
	}
	select {
	case <-group.done:
	case <-ctx.Done():
	}
	out := make([]Outcome, len(ps))
	for i := range commands {
		out[i] = s.outcome(ctx, &commands[i], began)
		s.endRemoval(commands[i].removes, out[i].Err)
	}
	return out
}

// enqueue puts a command into the queue, or answers why it cannot be there.
func (s *Store) enqueue(ctx context.Context, c *pendingCommand, p *fsm.Proposal) {
	cmd, err := fsm.Encode(p.Command)
	if err != nil {
		c.answer(Outcome{Err: err})
		return
	}
	if c.removes = RemovedBy(s.View(), p.Command); c.removes != "" {
		if err := s.takeVote(ctx, c.removes); err != nil {
			c.answer(Outcome{Err: &NotSentError{err}})
			return
		}
	}
	if err := s.beginEntry(ctx); err != nil {
		c.answer(Outcome{Err: &NotSentError{err}})
		return
	}
	c.awaited = isAwaited(p.Command)
	c.item = fsm.Item{ID: p.ID, Known: p.Known, Actor: s.View().TrimActor(p.Actor), Command: cmd}
	select {
	case s.queue <- c:
	default:
		s.raftCalls.endCall()
		s.metrics.proposals.WithLabelValues("busy").Inc()
		c.answer(Outcome{Err: &NotSentError{ErrBusy}})
	}
}

// outcome is what the caller is told of a command, once it waits no longer.
func (s *Store) outcome(ctx context.Context, c *pendingCommand, began time.Time) Outcome {
	if c.withdraw() {
		s.raftCalls.endCall()
		return Outcome{Err: &NotSentError{ctx.Err()}}
	}
	if c.state.Load() != commandAnswered {
		return Outcome{Err: proposeError(&abandonedError{ctx.Err()})}
	}
	if c.out.Err == nil {
		s.metrics.proposals.WithLabelValues("applied").Inc()
		s.metrics.applySeconds.Observe(time.Since(began).Seconds())
	}
	return c.out
}

// complete answers a command that was claimed.
func (s *Store) complete(c *pendingCommand, o Outcome) {
	if o.Err != nil {
		s.metrics.proposals.WithLabelValues("failed").Inc()
		o.Err = proposeError(o.Err)
	}
	c.answer(o)
	s.raftCalls.endCall()
}

// packEntries packs queued commands into entries until the store stops.
func (s *Store) packEntries() {
	slots := make(chan struct{}, entriesInFlight)
	var next *pendingCommand // did not fit into the last entry
	for {
		first := next
		if first == nil {
			select {
			case first = <-s.queue:
			case <-s.stop:
				s.refuseQueued(nil)
				return
			}
		}
		select {
		case slots <- struct{}{}:
		case <-s.stop:
			s.refuseQueued(first)
			return
		}
		var batch []*pendingCommand
		batch, next = takeBatch(first, s.queue)
		if len(batch) == 0 {
			<-slots
			continue
		}
		s.sendEntry(batch, func() { <-slots })
	}
}

// size is what a command adds to an entry, or a little more: ID, revision and lengths
// take 40 bytes at most.
func (c *pendingCommand) size() int {
	return 40 + len(c.item.Actor.ID) + len(c.item.Actor.Via) + len(c.item.Actor.From) + len(c.item.Command)
}

// takeBatch takes first and what is queued behind it, as much as an entry holds. Withdrawn
// commands are left out; next is one that did not fit.
func takeBatch(first *pendingCommand, queue <-chan *pendingCommand) (batch []*pendingCommand, next *pendingCommand) {
	size := 0
	for c := first; ; {
		if batch != nil && size+c.size() > fsm.MaxEntryBytes {
			return batch, c
		}
		if c.claim() {
			batch = append(batch, c)
			size += c.size()
		}
		if len(batch) == fsm.MaxEntryItems {
			return batch, nil
		}
		select {
		case c = <-queue:
		default:
			return batch, nil
		}
	}
}

// sendEntry sends an entry and answers its commands when it has been applied. done is
// called then.
func (s *Store) sendEntry(batch []*pendingCommand, done func()) {
	items := make([]fsm.Item, len(batch))
	for i, c := range batch {
		items[i] = c.item
	}
	entry, err := fsm.EncodeEntry(fsm.Entry{Now: s.stamp(), Items: items})
	if err != nil {
		for _, c := range batch {
			s.complete(c, Outcome{Err: err})
		}
		done()
		return
	}
	s.metrics.entryCommands.Observe(float64(len(batch)))
	term := s.raft.CurrentTerm()
	s.trans.repeats.beginEntry()
	f := s.raft.Apply(entry, applyTimeout)
	go func() { // ends with the future, which Close waits for
		results, err := applied(f, len(batch))
		s.trans.repeats.endEntry()
		if err == nil && s.raft.CurrentTerm() == term { // then the entry is of this term
			s.committed.Store(&disk.Position{Index: f.Index(), Term: term})
			if slices.ContainsFunc(batch, func(c *pendingCommand) bool { return c.awaited }) {
				s.pushCommitToAll()
			}
		}
		done()
		for i, c := range batch {
			if err != nil {
				s.complete(c, Outcome{Err: err})
			} else {
				s.complete(c, Outcome{Result: results[i]})
			}
		}
	}()
}

// applied waits for an entry's results.
func applied(f raft.ApplyFuture, n int) ([]fsm.Result, error) {
	if err := f.Error(); err != nil {
		return nil, err
	}
	switch out := f.Response().(type) {
	case []fsm.Result:
		if len(out) == n {
			return out, nil
		}
		return nil, fmt.Errorf("apply: %d results for %d commands", len(out), n)
	case error:
		return nil, fmt.Errorf("apply: %w", out)
	default:
		return nil, fmt.Errorf("apply: unexpected answer %T", out)
	}
}

// refuseQueued refuses first and what is still queued when the store stops.
func (s *Store) refuseQueued(first *pendingCommand) {
	for c := first; ; {
		if c != nil && c.claim() {
			s.complete(c, Outcome{Err: &NotSentError{ErrClosed}})
		}
		select {
		case c = <-s.queue:
		default:
			return
		}
	}
}
