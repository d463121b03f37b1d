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

// The leader batches queued commands into Raft entries, up to an entry's size limit, and keeps two entries in flight: the next one
// fills while the previous one is being written. A command never waits for its batch to fill.
//
//	Propose --> queue --> batch --> entry --> raft.Apply --> []Result
//	              |                   |                         |
//	        full: ErrBusy      timestamped here         one for each command
const (
	queueLength     = 4096 // the most commands that may wait for a log entry
	entriesInFlight = 2
)

// proposer gets commands into the leader's log. Apply, in apply.go, takes a command to the leader. There, this part's goroutine packs
// the queued commands into entries.
//
// Each queued command holds one call of the gate (see gate.go), and is either claimed for an entry or withdrawn by its caller, never
// both. A command that fails with a NotSentError is certainly not in the log.
type proposer struct {
	local   *replica
	timing  *timing
	gate    *entryGate
	members *voterSet
	clock   *clock
	forward Forwarder
	metrics *metrics

	queue chan *pendingCommand
	commitPusher
}

// ErrBusy means that the leader's command queue is full.
var ErrBusy = errors.New("too many commands are waiting")

// pendingCommand is a command that is queued or in flight.
type pendingCommand struct {
	item    fsm.Item
	state   atomic.Int32 // one of the constants below, such as commandQueued
	out     Outcome      // valid once state is commandAnswered
	group   *commandGroup
	removes peer.ID // the node that the command removes, if any
	urgent  bool    // notify all followers as soon as the command is committed
}

const (
	commandQueued = iota
	commandClaimed
	commandWithdrawn
	commandAnswered
)

// Outcome is the result or error of one command.
type Outcome struct {
	Result fsm.Result
	Err    error
}

// claim takes a queued command for an entry, and withdraw cancels it. Only one of the two can succeed.
func (c *pendingCommand) claim() bool { return c.state.CompareAndSwap(commandQueued, commandClaimed) }
func (c *pendingCommand) withdraw() bool {
	return c.state.CompareAndSwap(commandQueued, commandWithdrawn)
}

// answer sets the command's outcome. It is called once, by the goroutine that claimed the command or failed to queue it.
func (c *pendingCommand) answer(o Outcome) {
	c.out = o
	c.state.Store(commandAnswered)
	if c.group.unanswered.Add(-1) == 0 {
		close(c.group.done)
	}
}

// commandGroup tracks the commands of one ProposeAll call.
type commandGroup struct {
	unanswered atomic.Int32
	done       chan struct{} // closed when every command has an outcome
}

// Propose proposes a command on this node and never forwards it. If this node is not the leader, it fails with ErrNotLeader wrapped
// in a NotSentError. After an error that is no NotSentError, the command may still be applied.
// If ctx has ended first, that is ErrUnknown.
func (p *proposer) Propose(ctx context.Context, cmd fsm.Proposal) (fsm.Result, error) {
	o := p.ProposeAll(ctx, []fsm.Proposal{cmd})[0]
	return o.Result, o.Err
}

// ProposeAll is like Propose for several commands. They are queued together but succeed or fail independently. It returns when each
// has an outcome.
func (p *proposer) ProposeAll(ctx context.Context, ps []fsm.Proposal) []Outcome {
	if len(ps) == 0 {
		return nil // group.done would never be closed
	}

	began := time.Now()
	commands, group := make([]pendingCommand, len(ps)), &commandGroup{done: make(chan struct{})}
	group.unanswered.Store(int32(len(ps)))
	for i := range ps {
		commands[i].group = group
		p.enqueue(ctx, &commands[i], &ps[i])
	}

	select {
	case <-group.done:
	case <-ctx.Done():
	}

	out := make([]Outcome, len(ps))
	for i := range commands {
		out[i] = p.outcome(ctx, &commands[i], began)
		p.members.endRemoval(commands[i].removes, out[i].Err)
	}
	return out
}

// enqueue queues a command, or sets its outcome to the reason why it cannot be queued.
func (p *proposer) enqueue(ctx context.Context, c *pendingCommand, in *fsm.Proposal) {
	cmd, err := fsm.Encode(in.Command)
	if err != nil {
		c.answer(Outcome{Err: err})
		return
	}

	c.removes = RemovedBy(p.local.View(), in.Command)
	if c.removes != "" {
		if err := p.members.demoteForRemoval(ctx, c.removes); err != nil {
			c.answer(Outcome{Err: &NotSentError{err}})
			return
		}
	}

	if err := p.gate.beginEntry(ctx); err != nil {
		c.answer(Outcome{Err: &NotSentError{err}})
		return
	}

	c.urgent = isUrgent(in.Command)
	c.item = fsm.Item{ID: in.ID, Known: in.Known, Actor: in.Actor, Command: cmd}
	select {
	case p.queue <- c:
	default:
		p.gate.calls.endCall()
		p.metrics.proposals.WithLabelValues("busy").Inc()
		c.answer(Outcome{Err: &NotSentError{ErrBusy}})
	}
}

// outcome returns a command's outcome once the caller has stopped waiting. A command that is still queued is withdrawn.
func (p *proposer) outcome(ctx context.Context, c *pendingCommand, began time.Time) Outcome {
	if c.withdraw() {
		p.gate.calls.endCall()
		return Outcome{Err: &NotSentError{ctx.Err()}}
	}
	if c.state.Load() != commandAnswered {
		return Outcome{Err: proposeError(&abandonedError{ctx.Err()})}
	}
	if c.out.Err == nil {
		p.metrics.proposals.WithLabelValues("applied").Inc()
		p.metrics.applySeconds.Observe(time.Since(began).Seconds())
	}
	return c.out
}

// complete sets the outcome of a claimed command.
func (p *proposer) complete(c *pendingCommand, o Outcome) {
	if o.Err != nil {
		p.metrics.proposals.WithLabelValues("failed").Inc()
		o.Err = proposeError(o.Err)
	}
	c.answer(o)
	p.gate.calls.endCall()
}

// run packs queued commands into entries until the store stops.
func (p *proposer) run() {
	slots := make(chan struct{}, entriesInFlight)
	var next *pendingCommand // a command that did not fit into the last entry, and begins the next one
	for {
		first := next
		if first == nil {
			select {
			case first = <-p.queue:
			case <-p.local.life.stop:
				p.refuseQueued(nil)
				return
			}
		}

		select {
		case slots <- struct{}{}:
		case <-p.local.life.stop:
			p.refuseQueued(first)
			return
		}

		var batch []*pendingCommand
		batch, next = takeBatch(first, p.queue)
		if len(batch) == 0 {
			<-slots
			continue
		}
		p.sendEntry(batch, func() { <-slots })
	}
}

// size returns an upper bound on the bytes that the command adds to an entry. Its ID, revision and length prefixes take at most 40
// bytes.
func (c *pendingCommand) size() int {
	return 40 + len(c.item.Actor.ID) + len(c.item.Actor.Via) + len(c.item.Actor.From) + len(c.item.Command)
}

// takeBatch claims first and as many queued commands as fit in one entry, skipping withdrawn ones. next is a dequeued command that
// did not fit, or nil.
func takeBatch(first *pendingCommand, queue <-chan *pendingCommand) (batch []*pendingCommand, next *pendingCommand) {
	size := 0
	for c := first; ; {
		// The first command is taken whatever its size, or it could never be sent.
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

// sendEntry submits a batch to Raft as one entry. When the entry has been applied or has failed, it calls done and sets the
// commands' outcomes.
func (p *proposer) sendEntry(batch []*pendingCommand, done func()) {
	items := make([]fsm.Item, len(batch))
	for i, c := range batch {
		items[i] = c.item
	}
	entry, err := fsm.EncodeEntry(fsm.Entry{Now: p.clock.stamp(), Items: items})
	if err != nil {
		for _, c := range batch {
			p.complete(c, Outcome{Err: err})
		}
		done()
		return
	}

	p.metrics.entryCommands.Observe(float64(len(batch)))
	term := p.local.raft.CurrentTerm()
	p.gate.repeats.beginEntry()
	f := p.local.raft.Apply(entry, applyTimeout)

	go func() { // ends when the future resolves; Close waits a moment for that
		results, err := applied(f, len(batch))
		p.gate.repeats.endEntry()

		// Record the entry's position only if the term has not changed, because only then is the entry's term known.
		if err == nil && p.local.raft.CurrentTerm() == term {
			p.committed.Store(&disk.Position{Index: f.Index(), Term: term})
			if slices.ContainsFunc(batch, func(c *pendingCommand) bool { return c.urgent }) {
				p.pushCommitToAll()
			}
		}

		done()
		for i, c := range batch {
			if err != nil {
				p.complete(c, Outcome{Err: err})
			} else {
				p.complete(c, Outcome{Result: results[i]})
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
		return nil, fmt.Errorf("apply: unexpected response %T", out)
	}
}

// refuseQueued fails first and all queued commands with ErrClosed.
func (p *proposer) refuseQueued(first *pendingCommand) {
	for c := first; ; {
		if c != nil && c.claim() {
			p.complete(c, Outcome{Err: &NotSentError{ErrClosed}})
		}
		select {
		case c = <-p.queue:
		default:
			return
		}
	}
}

// proposeError wraps the error of a failed proposal to show whether the command may have been applied.
func proposeError(err error) error {
	var left *abandonedError
	switch {
	case isNotLeader(err), errors.Is(err, raft.ErrEnqueueTimeout):
		return &NotSentError{err}
	case errors.As(err, &left):
		return fmt.Errorf("propose: %w: %w", ErrUnknown, err)
	}
	return fmt.Errorf("propose: %w", err)
}
