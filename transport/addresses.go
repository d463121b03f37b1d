package transport

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// A port caches two facts about the addresses that it has dialed, to avoid repeating useless handshakes:
//
//   - Which node was there. An unreachable node is tried at every address that it might have, including the operator's contact
//     addresses. Without the cache, each attempt would cost a handshake with the wrong node.
//   - That the dial timed out. The address then gets an increasing backoff, during which dials fail with the last error. A refused
//     connection causes no backoff, because it is cheap and gives a definite result.
const (
	// occupantFor is how long the cache remembers which node is at an address. It is short, because another node may take over the
	// address.
	occupantFor  = 5 * time.Second
	silentAfter  = 500 * time.Millisecond // a dial that times out sooner than this does not count as a failure
	firstBackoff = 100 * time.Millisecond
	maxBackoff   = 2 * time.Second
	maxAddresses = 4096
)

// backoffAfter returns the backoff after a number of consecutive timeouts. chance, from 0 to 1, adds jitter so that agents do not
// retry in lockstep.
func backoffAfter(failures int, chance float64) time.Duration {
	if failures < 2 {
		return 0
	}
	rest := min(firstBackoff<<min(failures-2, 10), maxBackoff)
	return rest/2 + time.Duration(chance*float64(rest/2))
}

// addresses caches the results of recent dials. The zero value is ready to use.
type addresses struct {
	mu   sync.Mutex
	seen map[string]*address
}

type address struct {
	occupant peer.ID
	met      time.Time // when occupant was seen

	failures int // consecutive timeouts
	failed   time.Time
	retryAt  time.Time // end of the backoff
	err      error     // error of the last timeout
}

// refusal returns the error that a dial to the target is expected to produce, or nil if it should be attempted.
func (a *addresses) refusal(to Target, u urgency, now time.Time) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	at := a.seen[to.Addr]
	switch {
	case at == nil:
		return nil
	case to.ID != "" && at.occupant != "" && at.occupant != to.ID && now.Sub(at.met) < occupantFor:
		return &RefusedError{Identity{ID: at.occupant}, "not the expected node"}
		// Urgent dials ignore the backoff, because an election must not wait for it.
	case u != urgent && now.Before(at.retryAt):
		return fmt.Errorf("backing off after %d failed attempts: %w", at.failures, at.err)
	}
	return nil
}

// at returns the entry for an address, creating it if necessary. The caller holds the lock.
func (a *addresses) at(addr string) *address {
	at := a.seen[addr]
	if at == nil {
		if a.seen == nil || len(a.seen) >= maxAddresses {
			a.seen = map[string]*address{}
		}
		at = new(address)
		a.seen[addr] = at
	}
	return at
}

// met records which node is at an address.
func (a *addresses) met(addr string, id peer.ID, now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	*a.at(addr) = address{occupant: id, met: now}
}

// failed records a failed dial that started at began.
func (a *addresses) failed(to Target, began, now time.Time, err error) {
	if id := occupantIn(err); id != "" {
		a.met(to.Addr, id, now)
		return
	}
	// These failures are local, and say nothing about the address.
	if errors.Is(err, errOwnDelay) || errors.Is(err, context.Canceled) {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if !isTimeout(err) {
		delete(a.seen, to.Addr) // The address has responded, so end any backoff, and forget its node, which may be gone.
		return
	}
	at := a.at(to.Addr)
	if now.Sub(began) < silentAfter || began.Before(at.failed) { // Overlapping dials count as one failure.
		return
	}
	at.failures++
	at.failed, at.err = now, err
	at.retryAt = now.Add(backoffAfter(at.failures, rand.Float64()))
}

// occupantIn returns the node that a handshake found instead of the expected one, or "" if err has another cause. Its certificate
// may be unverified, so the result shows only that the expected node is not there.
func occupantIn(err error) peer.ID {
	var host x509.HostnameError
	var refused *RefusedError
	switch {
	case errors.As(err, &host):
		id, _ := IdentityOf(host.Certificate)
		return id.ID
	case errors.As(err, &refused):
		return refused.Peer.ID
	}
	return ""
}

func isTimeout(err error) bool {
	var ne net.Error
	return errors.Is(err, context.DeadlineExceeded) || errors.As(err, &ne) && ne.Timeout()
}

// resetBackoff clears the backoff for a node that has just connected to this port.
func (a *addresses) resetBackoff(id peer.ID) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, at := range a.seen {
		if at.occupant == id {
			at.failures, at.retryAt = 0, time.Time{}
		}
	}
}
