package door

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/auth/account"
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
	guessPath = peers.PathPrefix + "/guess"
	guessTime = time.Second // timeout per counting door

	guessesAtOnce = 5
	guessPause    = account.LockoutWindow
	countingDoors = 2

	maxGuessed = 1 << 18 // maximum number of tracked accounts
)

// guessed is the hash of an account, so that other doors do not learn its name.
type guessed [16]byte

func accountOf(provider, subject string) guessed {
	sum := sha256.Sum256([]byte("usher guess: " + provider + "\x00" + subject))
	return guessed(sum[:])
}

// guessCounter counts attempts as Active Directory does: it forgets them all at once, when the pause has passed since the last one.
// Forgetting them one by one would allow a steady trickle, which the directory adds up.
type guessCounter struct {
	most  int
	pause time.Duration

	mu    sync.Mutex
	tries map[guessed]guessCount
}

type guessCount struct {
	n     int
	until time.Time // when the count is reset
}

func newGuessCounter(most int, pause time.Duration) *guessCounter {
	return &guessCounter{most: most, pause: pause, tries: map[guessed]guessCount{}}
}

// try counts one more attempt and returns 0, or returns the time until one is allowed, in whole seconds.
func (c *guessCounter) try(a guessed, now time.Time) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	k, known := c.tries[a]
	switch {
	case !known && len(c.tries) >= maxGuessed:
		return c.pause
	case !now.Before(k.until):
		k.n = 0
	case k.n >= c.most:
		return (k.until.Sub(now) + time.Second - 1).Truncate(time.Second)
	}
	c.tries[a] = guessCount{k.n + 1, now.Add(c.pause)}
	return 0
}

func (c *guessCounter) forget(a guessed) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.tries, a)
}

func (c *guessCounter) sweep(now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.tries, func(_ guessed, k guessCount) bool { return !now.Before(k.until) })
}

type guessRequest struct {
	Account string `json:"account"`
	Right   bool   `json:"right,omitempty"`  // the attempt succeeded; if false, an attempt is about to be made
	Deputy  bool   `json:"deputy,omitempty"` // the doors that count are unreachable
	Ticket  bool   `json:"ticket,omitempty"` // Account identifies a Kerberos ticket, which may be used only once
}

type guessAnswer struct {
	Wait int64 `json:"wait_seconds"`
}

// answerGuess serves another door's request to count an attempt.
func (d *Door) answerGuess(q guessRequest) (guessAnswer, error) {
	b, err := hex.DecodeString(q.Account)
	if err != nil || len(b) != len(guessed{}) {
		return guessAnswer{}, errors.New("invalid account hash")
	}
	return guessAnswer{int64(d.counter(q).take(guessed(b), q.Right, d.cfg.Now()) / time.Second)}, nil
}

func (c *guessCounter) take(a guessed, right bool, now time.Time) time.Duration {
	if right {
		c.forget(a)
		return 0
	}
	return c.try(a, now)
}

// counter returns the counter that q refers to.
func (d *Door) counter(q guessRequest) *guessCounter {
	switch {
	case q.Ticket:
		return d.tickets
	case q.Deputy:
		return d.deputy
	}
	return d.guesses
}

// countsGuesses returns all doors in the order in which they are responsible for an account. Every door computes the same order.
func countsGuesses(dir *peers.Directory, a guessed) []peer.ID {
	return slices.SortedFunc(maps.Keys(dir.Nodes), func(x, y peer.ID) int {
		hx, hy := sha256.Sum256(append([]byte(x), a[:]...)), sha256.Sum256(append([]byte(y), a[:]...))
		return bytes.Compare(hy[:], hx[:])
	})
}

// guess reports an attempt to the counting doors and returns how long the user must wait. If right is true, it resets the count
// instead.
func (d *Door) guess(ctx context.Context, dir *peers.Directory, a guessed, right bool) time.Duration {
	return d.count(ctx, dir, a, guessRequest{Right: right})
}

// count asks the doors that count, or else the first reachable deputy. Any of them can refuse the attempt.
func (d *Door) count(ctx context.Context, dir *peers.Directory, a guessed, q guessRequest) time.Duration {
	q.Account = hex.EncodeToString(a[:])
	counted := false
	for i, who := range countsGuesses(dir, a) {
		if q.Deputy = i >= countingDoors; q.Deputy && counted {
			break
		}
		wait, answered := d.countAt(ctx, dir, who, a, q)
		if wait > 0 {
			return wait
		}
		counted = counted || answered
	}
	if counted {
		return 0
	}
	q.Deputy = true // this node has been removed from the cluster
	return d.counter(q).take(a, q.Right, d.cfg.Now())
}

func (d *Door) countAt(ctx context.Context, dir *peers.Directory, who peer.ID, a guessed, q guessRequest) (wait time.Duration, answered bool) {
	if who == d.cfg.Self {
		return d.counter(q).take(a, q.Right, d.cfg.Now()), true
	}
	if d.peers.IsLost(dir, who) {
		return 0, false
	}
	ctx, cancel := context.WithTimeout(ctx, guessTime)
	defer cancel()
	var answer guessAnswer
	if err := d.peers.Call(ctx, who, guessPath, q, &answer); err != nil {
		d.log.Debug().Str("peer", string(who)).Err(err).Msg("a door that counts password attempts did not respond")
		return 0, false
	}
	return time.Duration(answer.Wait) * time.Second, true
}
