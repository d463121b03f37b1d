package rpc

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Commands for the same leader are batched. If no call is in progress, a command starts one; commands that arrive in the meantime
// form the next batch, so one log entry can hold many of them. If no call has started for CallPatience, the current one is slow,
// and another starts in parallel for the waiting commands.
//
//	Apply --> queue -----> batch: POST /v1/internal/apply --> outcomes
//	Apply --> queue --/

var _ consensus.Forwarder = (*Client)(nil)

// Limits on the calls that forward commands to one leader.
const (
	MaxCalls     = 4                     // concurrent calls
	CallPatience = 10 * time.Millisecond // delay after which a parallel call may start
)

// queue holds the commands that wait to be forwarded to one leader.
type queue struct {
	waiting []*pending
	calls   int
	last    time.Time // when the last call started
	watched bool      // a call of startAnother is scheduled
}

// pending is a command that is waiting to be sent or waiting for its outcome.
type pending struct {
	item ApplyItem
	done chan outcome // capacity 1
}

type outcome struct {
	result fsm.Result
	err    error
}

type credentialKey struct{}

// WithCredential attaches the caller's token to ctx, so that Client.Apply can send it to the leader. The token may be empty.
func WithCredential(ctx context.Context, token string) context.Context {
	return context.WithValue(ctx, credentialKey{}, token)
}

func credential(ctx context.Context) string {
	token, _ := ctx.Value(credentialKey{}).(string)
	return token
}

// Apply implements consensus.Forwarder. It proposes a command on the leader, which authorizes the caller again, using the token in
// ctx or else the proposal's actor.
//
// The error is a *consensus.NotSentError if nothing was done, and wraps consensus.ErrDenied and an *api.Problem if the caller was
// denied. After any other error the outcome is unknown. A rejection by the state machine is reported in the result.
func (c *Client) Apply(ctx context.Context, leader peer.ID, p fsm.Proposal) (fsm.Result, error) {
	cmd, err := fsm.Encode(p.Command)
	if err != nil {
		return fsm.Result{}, err
	}
	w := &pending{done: make(chan outcome, 1), item: ApplyItem{
		ID: p.ID, Known: p.Known, Kind: actorName(p.Actor.Kind), Actor: p.Actor.ID, Command: cmd,
	}}
	if p.Actor.Kind == fsm.ActorToken || p.Actor.Kind == fsm.ActorUser {
		w.item.Token, w.item.From = credential(ctx), p.Actor.From
	}
	if err := c.enqueue(leader, w); err != nil {
		return fsm.Result{}, err
	}
	select {
	case o := <-w.done:
		return o.result, o.err
	case <-ctx.Done():
		if c.withdraw(leader, w) {
			return fsm.Result{}, &consensus.NotSentError{Err: ctx.Err()}
		}
		return fsm.Result{}, fmt.Errorf("wait for the leader's response: %w", ctx.Err())
	}
}

// Waiting returns the number of commands queued for a leader and the number of calls in progress.
func (c *Client) Waiting(leader peer.ID) (commands, calls int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if l := c.queues[leader]; l != nil {
		return len(l.waiting), l.calls
	}
	return 0, 0
}

func (c *Client) enqueue(leader peer.ID, w *pending) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return &consensus.NotSentError{Err: errClosed}
	}
	l := c.queues[leader]
	if l == nil {
		l = new(queue)
		c.queues[leader] = l
	}
	l.waiting = append(l.waiting, w)
	if l.calls == 0 {
		c.startCall(leader, l)
	} else if !l.watched && l.calls < MaxCalls {
		c.watchCalls(leader, l)
	}
	return nil
}

// startCall starts a goroutine that sends batches. The caller holds c.mu.
func (c *Client) startCall(leader peer.ID, l *queue) {
	l.calls++
	l.last = time.Now()
	c.wg.Go(func() { c.sendAll(leader, l) })
}

// watchCalls schedules a check of whether a parallel call is needed. The caller holds c.mu.
func (c *Client) watchCalls(leader peer.ID, l *queue) {
	l.watched = true
	time.AfterFunc(CallPatience-time.Since(l.last), func() { c.startAnother(leader, l) })
}

// startAnother starts a parallel call if commands are waiting and no call has started for CallPatience.
func (c *Client) startAnother(leader peer.ID, l *queue) {
	c.mu.Lock()
	defer c.mu.Unlock()
	l.watched = false
	if c.closed || len(l.waiting) == 0 || l.calls == MaxCalls {
		return
	}
	if time.Since(l.last) >= CallPatience {
		c.startCall(leader, l)
	}
	if l.calls < MaxCalls {
		c.watchCalls(leader, l)
	}
}

// withdraw removes a command from the queue. It returns false if the command has been sent already.
func (c *Client) withdraw(leader peer.ID, w *pending) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	l := c.queues[leader]
	if l == nil {
		return false
	}
	i := slices.Index(l.waiting, w)
	if i < 0 {
		return false
	}
	l.waiting = slices.Delete(l.waiting, i, i+1)
	return true
}

// sendAll sends batches until the queue is empty or a faster goroutine has taken over.
func (c *Client) sendAll(leader peer.ID, l *queue) {
	for first := true; ; first = false {
		batch := c.nextBatch(leader, l, first)
		if len(batch) == 0 {
			return
		}
		out := c.sendBatch(leader, batch)
		if !c.isApplied(out) {
			c.reportWhenApplied(batch, out)
			continue
		}
		report(batch, out)
	}
}

// report delivers each command's outcome to its caller.
func report(batch []*pending, out []outcome) {
	for i, o := range out {
		batch[i].done <- o
	}
}

// applyWait is how long outcomes are held back until the local state reflects them. The commit normally arrives just after the
// response; if it takes longer, the callers wait for it themselves.
const applyWait = 50 * time.Millisecond

// reportWhenApplied delivers outcomes once the local state reflects them, without delaying the next call. One goroutine then waits
// for the state on behalf of all the callers.
func (c *Client) reportWhenApplied(batch []*pending, out []outcome) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		report(batch, out)
		return
	}
	c.wg.Go(func() {
		end := time.NewTimer(applyWait)
		defer end.Stop()
		for {
			newer := c.view().Newer()
			if c.isApplied(out) {
				break
			}
			select {
			case <-newer:
				continue
			case <-end.C:
			case <-c.ctx.Done():
			}
			break
		}
		report(batch, out)
	})
}

// isApplied reports whether the local state has reached the revisions of all outcomes.
func (c *Client) isApplied(out []outcome) bool {
	if c.view == nil {
		return true
	}
	last := uint64(0)
	for _, o := range out {
		last = max(last, o.result.Revision)
	}
	return c.view().Revision() >= last
}

// nextBatch removes and returns the next batch. An empty batch means that the calling goroutine must end.
func (c *Client) nextBatch(leader peer.ID, l *queue, first bool) []*pending {
	c.mu.Lock()
	defer c.mu.Unlock()
	n, bytes := 0, 0
	if !first && l.calls > 1 && time.Since(l.last) < CallPatience {
		// Another goroutine has started a call recently and keeps up with the queue, so this goroutine is no longer needed.
		l.calls--
		if len(l.waiting) > 0 && !l.watched {
			c.watchCalls(leader, l)
		}
		return nil
	}
	for n < len(l.waiting) && n < fsm.MaxEntryItems {
		bytes += len(l.waiting[n].item.Command)
		// The first command is taken whatever its size, or it could never be sent.
		if n > 0 && bytes > fsm.MaxEntryBytes {
			break
		}
		n++
	}
	l.last = time.Now()
	batch := slices.Clone(l.waiting[:n])
	l.waiting = slices.Delete(l.waiting, 0, n)
	if n == 0 {
		if l.calls--; l.calls == 0 && c.queues[leader] == l {
			delete(c.queues, leader)
		}
	}
	return batch
}

func (c *Client) sendBatch(leader peer.ID, batch []*pending) []outcome {
	ctx, cancel := context.WithTimeout(c.ctx, applyTimeout)
	defer cancel()
	in := ApplyRequest{Items: make([]ApplyItem, len(batch))}
	for i, w := range batch {
		in.Items[i] = w.item
	}
	var answer ApplyAnswer
	err := c.Call(ctx, leader, http.MethodPost, "/v1/internal/apply", &in, &answer)
	if err == nil && len(answer.Items) != len(batch) {
		err = fmt.Errorf("call node %s: %d results for %d commands", leader, len(answer.Items), len(batch))
	}
	out := make([]outcome, len(batch))
	for i := range out {
		if err != nil {
			out[i].err = denied(err)
		} else {
			out[i] = outcomeOf(answer.Items[i])
		}
	}
	return out
}

// denied wraps the other agent's rejection of a whole call in consensus.ErrDenied, so that it is not retried.
func denied(err error) error {
	if p, ok := errors.AsType[*api.Problem](err); ok && p.Status < http.StatusInternalServerError {
		return fmt.Errorf("%w: %w", consensus.ErrDenied, p)
	}
	return err
}

func outcomeOf(r ApplyResult) outcome {
	switch {
	case r.Problem == nil:
		return outcome{result: fsm.Result{Revision: r.Revision, Code: r.Code, Message: r.Message, Repeated: r.Repeated}}
	case r.Problem.Code == api.CodeNotLeader:
		return outcome{err: &consensus.NotSentError{Err: consensus.ErrNotLeader}}
	case r.Problem.Code == api.CodeBusy:
		return outcome{err: &consensus.NotSentError{Err: consensus.ErrBusy}}
	case r.Problem.Code == api.CodeUnknownOutcome:
		return outcome{err: fmt.Errorf("propose at the leader: %w", r.Problem)}
	}
	return outcome{err: fmt.Errorf("%w: %w", consensus.ErrDenied, r.Problem)}
}

// ApplyRequest carries commands to the leader, at most fsm.MaxEntryItems.
type ApplyRequest struct{ Items []ApplyItem }

// ApplyItem is one command with the credentials by which the leader authorizes it: the caller's token, or else an actor that the
// sending node vouches for.
type ApplyItem struct {
	ID      fsm.CommandID
	Known   uint64
	Kind    string // token, user, local or node
	Token   string
	Actor   string
	Command []byte // encoded by fsm.Encode
	From    string // the token's client address as claimed by the sender; informational only
}

// The values of ApplyItem.Kind, which say what kind of caller issued the command.
const (
	ActorToken = "token"
	ActorLocal = "local"
	ActorNode  = "node"
	ActorUser  = "user"
)

func actorName(k fsm.ActorKind) string {
	switch k {
	case fsm.ActorToken:
		return ActorToken
	case fsm.ActorLocal:
		return ActorLocal
	case fsm.ActorNode:
		return ActorNode
	case fsm.ActorUser:
		return ActorUser
	}
	return ""
}

// ApplyAnswer has one result for each item, in order.
type ApplyAnswer struct {
	api.Meta
	Items []ApplyResult
}

// ApplyResult holds either the fields of a fsm.Result or the Problem that prevented one.
type ApplyResult struct {
	Revision uint64
	Code     fsm.Code
	Message  string
	Repeated bool
	Problem  *api.Problem
}
