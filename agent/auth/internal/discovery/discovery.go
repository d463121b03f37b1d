// Package discovery fetches and caches an identity provider's metadata. Concurrent callers share one request.
package discovery

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/netip"
	"net/url"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/auth/account"
)

const (
	resultLife  = time.Minute     // how long a result is cached
	failureLife = 5 * time.Second // how long a failure is cached
	soonTimeout = time.Second     // how long Soon waits
	soonBackoff = time.Minute     // how long Soon fails at once after a timeout
)

// Cache caches the result of one kind of request to a provider. It is safe for concurrent use. Create one with New.
type Cache[T any] struct {
	who  string
	now  func() time.Time
	load func(ctx context.Context, former T) (T, error)

	mu   sync.Mutex
	last *request[T] // nil before the first request
	slow time.Time   // when Soon last timed out
}

// request is one request to the provider. The fields after done may be read once done is closed.
type request[T any] struct {
	former T // the result before this request, for load and for callers that stop waiting
	done   chan struct{}
	at     time.Time
	newest T // the latest successful result, if any
	err    error
}

// New returns an empty cache. who names the provider in errors. load receives the previous result, which it may return again.
func New[T any](who string, now func() time.Time, load func(ctx context.Context, former T) (T, error)) *Cache[T] {
	return &Cache[T]{who: who, now: now, load: load}
}

// Get returns the latest result, and refreshes it first if it is stale. If the refresh fails, it returns the error together with
// the previous result, which may be zero.
func (i *Cache[T]) Get(ctx context.Context) (T, error) {
	i.mu.Lock()
	if i.last == nil || i.last.isOld(i.now()) {
		next := &request[T]{done: make(chan struct{})}
		if i.last != nil {
			next.former, next.newest = i.last.newest, i.last.newest
		}
		i.last = next
		// Other callers wait for the same request, so this caller's context must not cancel it.
		go i.run(context.WithoutCancel(ctx), next)
	}
	q := i.last
	i.mu.Unlock()
	select {
	case <-q.done:
		return q.newest, q.err
	case <-ctx.Done():
		return q.former, account.Fail(account.Unreachable, "%s did not respond in time: %s", i.who, ctx.Err())
	}
}

// isOld reports whether the request has finished and its result has expired.
func (q *request[T]) isOld(now time.Time) bool {
	select {
	case <-q.done:
	default:
		return false
	}
	age := now.Sub(q.at)
	return age < 0 || age >= resultLife || q.err != nil && age >= failureLife
}

func (i *Cache[T]) run(ctx context.Context, q *request[T]) {
	defer close(q.done)
	found, err := i.load(ctx, q.former)
	if q.at, q.err = i.now(), err; err == nil {
		q.newest = found
	}
}

// Soon is like Get, for a user who is still signed in and can continue without the result. A provider that hangs delays such users
// by one second, once a minute.
func (i *Cache[T]) Soon(ctx context.Context) (T, error) {
	i.mu.Lock()
	slow := i.slow
	i.mu.Unlock()
	if age := i.now().Sub(slow); age >= 0 && age < soonBackoff {
		var none T
		return none, account.Fail(account.Unreachable, "%s timed out %s ago and has not been retried yet", i.who, age.Round(time.Second))
	}
	ctx, cancel := context.WithTimeout(ctx, soonTimeout)
	defer cancel()
	found, err := i.Get(ctx)
	// Back off only after a timeout. A cancellation by the client says nothing about the provider.
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		i.mu.Lock()
		i.slow = i.now()
		i.mu.Unlock()
	}
	return found, err
}

const (
	timeout     = 10 * time.Second // for one request to a provider
	maxResponse = 1 << 20
)

// Client returns a copy of c with a timeout of ten seconds that reads at most 1 MiB of each response.
func Client(c *http.Client) *http.Client {
	out := *c
	if out.Transport == nil {
		out.Transport = http.DefaultTransport
	}
	out.Transport, out.Timeout = limited{out.Transport}, timeout
	return &out
}

type limited struct{ http.RoundTripper }

func (l limited) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := l.RoundTripper.RoundTrip(r)
	if err == nil {
		resp.Body = struct {
			io.Reader
			io.Closer
		}{io.LimitReader(resp.Body, maxResponse), resp.Body}
	}
	return resp, err
}

// IsSafe reports whether traffic to u is safe from interception: it uses HTTPS or stays on this machine.
func IsSafe(u *url.URL) bool {
	if u.Scheme == "https" {
		return u.Host != ""
	}
	a, err := netip.ParseAddr(u.Hostname())
	return u.Scheme == "http" && (u.Hostname() == "localhost" || err == nil && a.IsLoopback())
}
