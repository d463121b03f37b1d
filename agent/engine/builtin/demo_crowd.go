package builtin

import (
	"context"
	"errors"
	"io"
	"maps"
	"math"
	"net/http"
	"net/http/cookiejar"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
)

const (
	slowFor   = time.Minute
	slowDelay = 300 * time.Millisecond // for each request of a user
	// fadeFor is how long the page waits after that minute before it offers more users. Placement averages an engine's response times
	// over about this time, and so keeps avoiding it for a while.
	fadeFor = 30 * time.Second

	waveUsers   = 36
	seatUsers   = 8 // more than the sample license has seats
	arriveEvery = 20 * time.Second / waveUsers
	clickEvery  = time.Second
	waveStay    = 10 * time.Second // after the last arrival

	userTimeout  = 5 * time.Second // for one request
	maxUserBytes = 1 << 20         // of one response
)

// The kinds of waves. The page shows the last of each kind.
const (
	waveSlow  = "slow"  // it began while this engine was slow
	waveEven  = "even"  // it began while it was not
	waveSeats = "seats" // it began under a license that limits seats
)

// crowd does the work of the demo's buttons: it makes this engine slow, and sends simulated users through the doors. It is safe for
// concurrent use.
type crowd struct {
	now       func() time.Time
	transport http.RoundTripper

	mu        sync.Mutex
	slowUntil time.Time
	waves     map[string]*wave // by kind
	busy      bool             // a wave is not over
}

// wave counts what has happened to the users of one press of the button, as the doors' responses report it.
type wave struct {
	Users   int
	Got     map[string]int // the admitted users, by the node of their first response
	Refused int            // because no seat was free
	Moved   int            // users who later reached another node
	Seen    *Demo          // the cluster after the last arrival; nil before
	Over    bool           // all users have left
}

// Admitted returns the number of users who got a session.
func (w wave) Admitted() (n int) {
	for _, users := range w.Got {
		n += users
	}
	return n
}

// Failed returns the number of users who were neither admitted nor refused. Until the wave is over, they may yet arrive.
func (w wave) Failed() int { return w.Users - w.Admitted() - w.Refused }

// Percent returns the length of a node's bar, relative to the longest.
func (w wave) Percent(node string) int {
	return 100 * w.Got[node] / slices.Max(slices.AppendSeq([]int{1}, maps.Values(w.Got)))
}

// crowdState is a copy of a crowd's state, for the page.
type crowdState struct {
	SlowSeconds int // how much longer this engine is slow
	FadeSeconds int // that time plus fadeFor
	Busy        bool
	Waves       map[string]wave
}

func (c *crowd) state() crowdState {
	c.mu.Lock()
	defer c.mu.Unlock()

	until := func(t time.Time) int { return int(math.Ceil(max(0, t.Sub(c.now())).Seconds())) }
	out := crowdState{SlowSeconds: until(c.slowUntil), FadeSeconds: until(c.slowUntil.Add(fadeFor)), Busy: c.busy, Waves: map[string]wave{}}
	for kind, w := range c.waves {
		copied := *w
		copied.Got = maps.Clone(w.Got)
		out.Waves[kind] = copied
	}
	return out
}

// update calls change with the lock held.
func (c *crowd) update(change func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change()
}

// delay holds up a user's request while the engine is slow.
func (c *crowd) delay(ctx context.Context) {
	c.mu.Lock()
	isSlow := c.now().Before(c.slowUntil)
	c.mu.Unlock()

	if isSlow {
		_ = cadence.Sleep(ctx, slowDelay)
	}
}

var errCrowdBusy = errors.New("the previous users have not left yet")

// slowDown makes the engine slow for a minute, and forgets the waves of an earlier slow minute.
func (c *crowd) slowDown() error {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.now().Before(c.slowUntil) {
		return errors.New("the engine is already slow")
	}
	if c.busy {
		return errCrowdBusy
	}

	c.slowUntil = c.now().Add(slowFor)
	delete(c.waves, waveSlow)
	delete(c.waves, waveEven)
	return nil
}

// begin returns a new wave, which the caller must pass to run. Only one wave runs at a time.
func (c *crowd) begin(d *Demo) (*wave, error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.busy {
		return nil, errCrowdBusy
	}
	// If others took the last seat, the visitor's session could not move after a kill.
	if d.Limited && !d.Seated {
		return nil, errors.New("your own session has no seat yet")
	}

	w := &wave{Users: waveUsers, Got: map[string]int{}}
	switch {
	case d.Limited:
		w.Users = seatUsers
		c.waves[waveSeats] = w
	case c.now().Before(c.slowUntil):
		c.waves[waveSlow] = w
	default:
		c.waves[waveEven] = w
	}
	c.busy = true
	return w, nil
}

// run sends the wave's users to the document at path, and returns when they have left.
func (c *crowd) run(ctx context.Context, w *wave, doors []DemoNode, path string, describe DemoFunc) {
	ctx, cancel := context.WithTimeout(ctx, time.Duration(w.Users)*arriveEvery+waveStay)
	defer cancel()

	var users sync.WaitGroup
	for i := 0; i < w.Users && ctx.Err() == nil; i++ {
		jar, _ := cookiejar.New(nil) // never fails
		u := &user{doors: doors, turn: i, client: http.Client{
			Transport: c.transport, Jar: jar, Timeout: userTimeout,
			CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		}}
		users.Go(func() { c.visit(ctx, w, u, path) })
		_ = cadence.Sleep(ctx, arriveEvery)
	}

	seen := describe(ctx, "")
	c.update(func() { w.Seen = seen })

	users.Wait()
	c.update(func() {
		w.Over = true
		c.busy = false
	})
}

// visit keeps one user clicking until ctx ends, and counts the user's outcome.
func (c *crowd) visit(ctx context.Context, w *wave, u *user, path string) {
	defer u.leave(context.WithoutCancel(ctx))

	first := ""
	hasMoved := false
	for ctx.Err() == nil {
		switch status, node := u.request(ctx, http.MethodGet, path+"/api/query?limit=1"); {
		case status == http.StatusPaymentRequired && first == "":
			c.update(func() { w.Refused++ })
			return
		case status != http.StatusOK: // The next click tries another door.
		case first == "":
			first = node
			c.update(func() { w.Got[node]++ })
		case node != first && !hasMoved:
			hasMoved = true
			c.update(func() { w.Moved++ })
		}
		_ = cadence.Sleep(ctx, clickEvery)
	}
}

// user is a simulated browser, which uses the doors in turn.
type user struct {
	client http.Client
	doors  []DemoNode
	turn   int
}

// request returns the status of the response and the node whose engine sent it. The status is 0 if the request failed.
func (u *user) request(ctx context.Context, method, path string) (status int, node string) {
	u.turn++
	req, err := http.NewRequestWithContext(ctx, method, u.doors[u.turn%len(u.doors)].Door+path, nil)
	if err != nil {
		return 0, ""
	}

	resp, err := u.client.Do(req)
	if err != nil {
		return 0, ""
	}
	defer resp.Body.Close()

	_, _ = io.Copy(io.Discard, io.LimitReader(resp.Body, maxUserBytes)) // Only the header section matters.
	return resp.StatusCode, resp.Header.Get("X-Usher-Node")
}

// leave ends the user's session at the first door that responds. If none does, the session ends by its idle timeout.
func (u *user) leave(ctx context.Context) {
	for range u.doors {
		if status, _ := u.request(ctx, http.MethodPost, "/usher/leave"); status == http.StatusSeeOther {
			return
		}
	}
}
