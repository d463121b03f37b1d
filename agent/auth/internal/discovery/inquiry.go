// Package discovery asks a provider about itself: once for all who want to know, and again when its answer is old.
package discovery

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/auth/account"
)

const (
	fresh    = time.Minute     // for an answer
	pause    = 5 * time.Second // after there was none
	patience = time.Second     // of users who can go on without it
	rest     = time.Minute     // for them, after it took longer
)

// Inquiry is safe for concurrent use; make one with New.
type Inquiry[T any] struct {
	who string
	now func() time.Time
	ask func(ctx context.Context, former T) (T, error)

	mu   sync.Mutex
	last *question[T] // nil before the first
	slow time.Time    // when a user has last gone on without it
}

// question is one to the provider. What follows done is set once that is closed.
type question[T any] struct {
	former T // answer; zero for none
	done   chan struct{}
	at     time.Time
	newest T // that there is; zero before the first
	err    error
}

// New asks nobody yet. who is the provider, as errors name it. ask is given the newest answer that there is, which it may return.
func New[T any](who string, now func() time.Time, ask func(ctx context.Context, former T) (T, error)) *Inquiry[T] {
	return &Inquiry[T]{who: who, now: now, ask: ask}
}

// Answer is the newest that there is, also beside an error. Then it may be old, or zero.
func (i *Inquiry[T]) Answer(ctx context.Context) (T, error) {
	i.mu.Lock()
	if i.last == nil || i.last.isOld(i.now()) {
		next := &question[T]{done: make(chan struct{})}
		if i.last != nil {
			next.former, next.newest = i.last.newest, i.last.newest
		}
		i.last = next
		go i.put(context.WithoutCancel(ctx), next) // others wait for it, too
	}
	q := i.last
	i.mu.Unlock()
	select {
	case <-q.done:
		return q.newest, q.err
	case <-ctx.Done():
		return q.former, account.Fail(account.Unreachable, "%s takes too long to say something of itself: %s", i.who, ctx.Err())
	}
}

// isOld reports whether it is time for another one.
func (q *question[T]) isOld(now time.Time) bool {
	select {
	case <-q.done:
	default:
		return false
	}
	age := now.Sub(q.at)
	return age < 0 || age >= fresh || q.err != nil && age >= pause
}

func (i *Inquiry[T]) put(ctx context.Context, q *question[T]) {
	defer close(q.done)
	found, err := i.ask(ctx, q.former)
	if q.at, q.err = i.now(), err; err == nil {
		q.newest = found
	}
}

// Soon is Answer for a user who is signed in still, and can go on without it. A provider that hangs keeps such users waiting for a
// second once a minute.
func (i *Inquiry[T]) Soon(ctx context.Context) (T, error) {
	i.mu.Lock()
	slow := i.slow
	i.mu.Unlock()
	if age := i.now().Sub(slow); age >= 0 && age < rest {
		var none T
		return none, account.Fail(account.Unreachable, "%s took too long %s ago, and is not asked again yet", i.who, age.Round(time.Second))
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	found, err := i.Answer(ctx)
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) { // not because the user has gone
		i.mu.Lock()
		i.slow = i.now()
		i.mu.Unlock()
	}
	return found, err
}
