package signin

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/base/clientaddr"
	"github.com/ushercluster/usher/agent/door/internal/leaky"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/fsm/peer"
)

// Password attempts are counted per account before they are sent to the directory. After a few more wrong passwords the directory
// would lock the account, even for the user's own computer. Two doors count the attempts for an account, and all doors choose the
// same two:
//
//	door ── may this account be tried? ──► each counting door: yes (and counts it), or wait 7 minutes
//	     ── the password was right ──────► each counting door resets the count
//
// So the count survives the loss or restart of one of them. If both are unreachable, a third door, the deputy, counts. It does not
// know their count, so it allows one attempt at a time.
const (
	AttemptPath = peers.PathPrefix + "/guess"
	guessTime   = time.Second // timeout per counting door

	guessesAtOnce = 5
	guessPause    = account.LockoutWindow
	countingDoors = 2

	maxGuessed = 1 << 18 // maximum number of tracked accounts
)

// AccountHash is the hash of an account, so that other doors do not learn its name.
type AccountHash [16]byte

// HashAccount returns the hash of a provider's subject.
func HashAccount(provider, subject string) AccountHash {
	sum := sha256.Sum256([]byte("usher guess: " + provider + "\x00" + subject))
	return AccountHash(sum[:])
}

// guessCounter counts attempts as Active Directory does: it forgets them all at once, when the pause has passed since the last one.
// Forgetting them one by one would allow a steady trickle, which the directory adds up.
type guessCounter struct {
	most  int
	pause time.Duration

	mu    sync.Mutex
	tries map[AccountHash]guessCount
}

type guessCount struct {
	n     int
	until time.Time // when the count is reset
}

func newGuessCounter(most int, pause time.Duration) *guessCounter {
	return &guessCounter{most: most, pause: pause, tries: map[AccountHash]guessCount{}}
}

// try counts one more attempt and returns 0, or returns the time until one is allowed, in whole seconds. A peek is not counted.
func (c *guessCounter) try(a AccountHash, now time.Time, isPeek bool) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	k, known := c.tries[a]
	switch {
	case !known && len(c.tries) >= maxGuessed: // refuse, because an uncounted attempt could lock the account
		return c.pause
	case !now.Before(k.until):
		k.n = 0
	case k.n >= c.most:
		return (k.until.Sub(now) + time.Second - 1).Truncate(time.Second)
	}
	if !isPeek {
		c.tries[a] = guessCount{k.n + 1, now.Add(c.pause)}
	}
	return 0
}

func (c *guessCounter) forget(a AccountHash) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.tries, a)
}

func (c *guessCounter) sweep(now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.tries, func(_ AccountHash, k guessCount) bool { return !now.Before(k.until) })
}

// AttemptRequest asks a door to count an attempt.
type AttemptRequest struct {
	Account string `json:"account"`
	Right   bool   `json:"right,omitempty"`  // the attempt succeeded; if false, an attempt is about to be made
	Deputy  bool   `json:"deputy,omitempty"` // the two counting doors are unreachable, so the receiver counts in their place
	Ticket  bool   `json:"ticket,omitempty"` // Account identifies a Kerberos ticket, which may be used only once
	Peek    bool   `json:"peek,omitempty"`   // no attempt is made
}

// AttemptResponse says how long the user must wait. 0 allows the attempt.
type AttemptResponse struct {
	Wait int64 `json:"wait_seconds"`
}

// ServeAttempt serves another door's request to count an attempt.
func (svc *Service) ServeAttempt(q AttemptRequest) (AttemptResponse, error) {
	b, err := hex.DecodeString(q.Account)
	if err != nil || len(b) != len(AccountHash{}) {
		return AttemptResponse{}, errors.New("invalid account hash")
	}
	return AttemptResponse{int64(svc.counter(q).take(AccountHash(b), q, svc.cfg.Now()) / time.Second)}, nil
}

func (c *guessCounter) take(a AccountHash, q AttemptRequest, now time.Time) time.Duration {
	if q.Right {
		c.forget(a)
		return 0
	}
	return c.try(a, now, q.Peek)
}

// counter returns the counter that q refers to.
func (svc *Service) counter(q AttemptRequest) *guessCounter {
	switch {
	case q.Ticket:
		return svc.tickets
	case q.Deputy:
		return svc.deputy
	}
	return svc.guesses
}

// CountingOrder returns all doors in the order in which they are responsible for an account. Every door computes the same order.
func CountingOrder(dir *peers.Directory, a AccountHash) []peer.ID {
	return slices.SortedFunc(maps.Keys(dir.Nodes), func(x, y peer.ID) int {
		hx, hy := sha256.Sum256(append([]byte(x), a[:]...)), sha256.Sum256(append([]byte(y), a[:]...))
		return bytes.Compare(hy[:], hx[:])
	})
}

// guess reports an attempt to the counting doors and returns how long the user must wait. If right is true, it resets the count
// instead.
func (svc *Service) guess(ctx context.Context, dir *peers.Directory, a AccountHash, right bool) time.Duration {
	return svc.count(ctx, dir, a, AttemptRequest{Right: right})
}

// LockedFor returns how long it takes until an account's passwords are checked again.
func (svc *Service) LockedFor(ctx context.Context, dir *peers.Directory, a AccountHash) time.Duration {
	return svc.count(ctx, dir, a, AttemptRequest{Peek: true})
}

// count sends a password attempt to the doors that count the account's attempts or, if none of them responds, to the next reachable door.
// It returns how long the user must wait if one of these doors refuses the attempt, and otherwise 0.
func (svc *Service) count(ctx context.Context, dir *peers.Directory, a AccountHash, q AttemptRequest) time.Duration {
	q.Account = hex.EncodeToString(a[:])
	counted := false
	for i, who := range CountingOrder(dir, a) {
		if q.Deputy = i >= countingDoors; q.Deputy && counted { // a deputy is needed only if no door has counted
			break
		}
		wait, answered := svc.countAt(ctx, dir, who, a, q)
		if wait > 0 {
			return wait
		}
		counted = counted || answered
	}
	if counted {
		return 0
	}
	q.Deputy = true // no door has counted, which means that this node was removed from the cluster, so count here
	return svc.counter(q).take(a, q, svc.cfg.Now())
}

// countAt asks one door to count an attempt. answered is false if that door is unreachable.
func (svc *Service) countAt(
	ctx context.Context, dir *peers.Directory, who peer.ID, a AccountHash, q AttemptRequest,
) (wait time.Duration, answered bool) {
	if who == svc.cfg.Self {
		return svc.counter(q).take(a, q, svc.cfg.Now()), true
	}
	if svc.cfg.Peers.IsLost(dir, who) {
		return 0, false
	}
	ctx, cancel := context.WithTimeout(ctx, guessTime)
	defer cancel()
	var answer AttemptResponse
	if err := svc.cfg.Peers.Call(ctx, who, AttemptPath, q, &answer); err != nil {
		svc.log.Debug().Str("peer", string(who)).Err(err).Msg("a door that counts password attempts did not respond")
		return 0, false
	}
	return time.Duration(answer.Wait) * time.Second, true
}

// These limits protect the provider from unauthenticated clients. Every callback costs the provider a request, even with a made-up
// code, and a login cookie can be replayed. Each address may have a burst of failuresAtOnce failures, and then failuresPerSecond.
// Successful sign-ins are not counted, because a whole office may share one address.
const (
	maxProviderCalls  = 64
	failuresAtOnce    = 20
	failuresPerSecond = 0.2
)

// loginLimits limits the calls to the provider that clients can cause. The zero value is ready to use.
type loginLimits struct {
	inProgress atomic.Int32
	failures   leaky.Buckets
}

// enter registers a call, or returns the error page if a limit is reached. After a nil result, the caller must call leave.
func (l *loginLimits) enter(addr netip.Addr, now time.Time) *page.Problem {
	if l.failures.Add(clientaddr.Key(addr), now, 0, failuresPerSecond, failuresAtOnce) > failuresAtOnce-1 { // adding 0 only reads the level
		return problemFailedLogins
	}
	if l.inProgress.Add(1) > maxProviderCalls {
		l.inProgress.Add(-1)
		return page.TooManyRequests
	}
	return nil
}

func (l *loginLimits) leave(addr netip.Addr, now time.Time, failed bool) {
	l.inProgress.Add(-1)
	if failed {
		l.failures.Add(clientaddr.Key(addr), now, 1, failuresPerSecond, failuresAtOnce)
	}
}
