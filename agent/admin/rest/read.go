package rest

import (
	"context"
	"errors"
	"net/http"
	"strconv"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/user"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Read returns the state to build the response from. With ?index, it first waits for a newer revision. The read is linearizable
// unless ?stale is set. If no quorum responds in time and the route allows it, it falls back to the local state and marks the
// response as stale.
func (c *Call) Read() (fsm.View, error) {
	if err := c.waitForIndex(); err != nil {
		return fsm.View{}, err
	}
	stale, err := c.BoolParam("stale")
	if err != nil {
		return fsm.View{}, err
	}
	if stale || c.Route.Fallback && c.isLeaderless() {
		return c.readLocal()
	}
	ctx, cancel := c.readContext()
	defer cancel()
	v, err := c.s.cfg.Backend.Read(ctx)
	if err != nil {
		// Fall back to the local state if the route allows it, unless the client has gone or the agent is stopping.
		if c.Route.Fallback && c.Ctx.Err() == nil && !errors.Is(err, consensus.ErrClosed) {
			return c.readLocal()
		}
		return fsm.View{}, err
	}
	return c.authorizeView(v)
}

// isLeaderless reports whether this node has had no leader for a while, or never had one. Reads then fall back without waiting for
// a leader, because the machine may be so busy that the response is slow anyway.
func (c *Call) isLeaderless() bool {
	raft := c.s.cfg.Backend.Raft()
	return raft.Leader == "" && !raft.ContactWithin(leaderlessAfter)
}

// readContext returns a context with a short timeout if the route can fall back to a stale read. Other reads have their own
// timeout, which is well below callTimeout.
func (c *Call) readContext() (context.Context, context.CancelFunc) {
	if c.Route.Fallback {
		return context.WithTimeout(c.Ctx, FallbackAfter)
	}
	return c.Ctx, func() {}
}

// CanonicalUser normalizes a user name in the same way as the doors.
func CanonicalUser(v fsm.View, name string) string {
	return user.Canonical(name, fsm.UserIgnoreCase.In(v))
}

// DocumentKey normalizes a document name to the key under which the cluster knows it.
func DocumentKey(v fsm.View, name string) string { return document.NamesIn(v).Key(name) }

// readLocal returns this node's own state, marked as stale.
func (c *Call) readLocal() (fsm.View, error) {
	v := c.s.cfg.Backend.View()
	if v.Cached() && c.Route.wholeState {
		return fsm.View{}, WithRetry(NewProblem(http.StatusServiceUnavailable, api.CodeNoQuorum,
			"this node has had no quorum since it started, so it does not know this part of the state",
			"start a majority of the voters, or ask a node that has kept running"))
	}

	c.Stale, c.Age = true, c.viewAge(v)
	return c.authorizeView(v)
}

// viewAge returns the maximum age of a view: the time since this node last knew that it was up to date or, if it never did, the
// time since the view's last command.
func (c *Call) viewAge(v fsm.View) time.Duration {
	if contact := c.s.cfg.Backend.Raft().LastContact; contact >= 0 && !v.Cached() {
		return contact
	}
	if v.At().IsZero() {
		return 0
	}
	return max(0, c.Now().Sub(v.At()))
}

// authorizeView checks the caller's token again, against the state that the response will be based on. This node may have just
// learned that the token was revoked.
func (c *Call) authorizeView(v fsm.View) (fsm.View, error) {
	if v.Revision() != c.authRevision || v.Cached() {
		if err := c.Caller.CheckStillValid(v, c.Now()); err != nil {
			return fsm.View{}, err
		}
	}
	c.SetView(v)
	return v, nil
}

const (
	defaultWait = 30 * time.Second
	maxWait     = 60 * time.Second
)

// waitForIndex blocks until the route's data is newer than ?index, or ?wait is over.
func (c *Call) waitForIndex() error {
	after, wait, err := c.parseIndex()
	if err != nil || wait == 0 || c.indexDone {
		return err
	}
	if c.Route.status {
		c.seenStatus = c.s.cfg.StatusDigest()
	}
	news, err := c.waitForChange(after, wait)
	c.indexDone, c.authRevision = true, 0 // Check the token again, because it may have expired during the wait.
	if !c.networkAllowed() {
		panic(http.ErrAbortHandler) // Close the connection without a response, as guardTCP does.
	}
	if err != nil || !news {
		return err
	}
	// One change can wake thousands of requests, so they take turns: see MaxResponding.
	select {
	case c.s.responseSlots <- struct{}{}:
		c.holdsResponseSlot = true
		return nil
	case <-c.Ctx.Done():
		return c.Ctx.Err()
	}
}

// releaseResponseSlot frees this request's slot, so that another woken request can build its response.
func (c *Call) releaseResponseSlot() {
	if c.holdsResponseSlot {
		c.holdsResponseSlot = false
		<-c.s.responseSlots
	}
}

// parseIndex parses the parameters of a blocking query. after is ?index, the revision that the client already has. wait is how long
// to wait for a newer revision: ?wait, limited to maxWait, or defaultWait if ?wait is absent. If the request has neither parameter,
// both results are 0. ?wait without ?index is an error.
func (c *Call) parseIndex() (after uint64, wait time.Duration, err error) {
	q := c.Query()
	if !q.Has("index") {
		if q.Has("wait") {
			return 0, 0, InvalidParameter("wait", q.Get("wait"), "wait requires the parameter index, set to the revision that you have")
		}
		return 0, 0, nil
	}
	after, err = strconv.ParseUint(q.Get("index"), 10, 64)
	if err != nil {
		return 0, 0, InvalidParameter("index", q.Get("index"), "use the revision from the "+api.HeaderIndex+" response header")
	}
	wait = defaultWait
	if q.Has("wait") {
		if wait, err = peer.ParseDuration(q.Get("wait")); err != nil || wait < 0 {
			return 0, 0, InvalidParameter("wait", q.Get("wait"), "use a duration up to 60s")
		}
	}
	return after, min(wait, maxWait), nil
}

// signInTables is the set of tables that determine a signed-in user's permissions.
const signInTables = fsm.InSignIns | fsm.InSettings

// waitForChange waits until the route's data has changed after the given revision, or until wait has elapsed. news reports whether
// the data changed. It fails early if a signed-in user loses access.
func (c *Call) waitForChange(after uint64, wait time.Duration) (news bool, err error) {
	if c.Caller.Kind != fsm.ActorUser {
		return c.waitForTables(c.Route.tables, after, wait)
	}
	// A user's role can be withdrawn at any time, so the wait also wakes for changes to sign-ins and settings.
	end := time.Now().Add(wait)
	for seen := after; ; {
		changed, err := c.waitForTables(c.Route.tables|signInTables, seen, time.Until(end))
		if err != nil || !changed {
			return changed, err
		}

		v := c.s.cfg.Backend.View()
		if v.LastChange(c.Route.tables) > after || c.hasNewStatus() {
			return true, nil
		}
		if err := c.Caller.CheckStillValid(v, c.Now()); err != nil {
			return false, err
		}
		seen = v.Revision()
	}
}

func (c *Call) hasNewStatus() bool {
	return c.seenStatus != 0 && c.s.cfg.StatusDigest() != c.seenStatus
}

// waitForTables returns true as soon as one of the tables has changed after the given revision, or the status differs from c.seenStatus.
// It returns false when d has elapsed, and fails if the client disconnects or the server stops. Without tables, it just waits for d.
func (c *Call) waitForTables(tables fsm.Tables, after uint64, d time.Duration) (news bool, err error) {
	c.s.stats.parked.Inc()
	defer c.s.stats.parked.Dec()
	end := time.NewTimer(d)
	defer end.Stop()
	for {
		// Subscribe before reading the state, so that a change in between is not missed.
		changed, leave := c.s.changes.watch(subject{tables, c.seenStatus != 0})
		news = tables != 0 && (c.s.cfg.Backend.View().LastChange(tables) > after || c.hasNewStatus())
		if !news {
			select {
			case <-changed:
				leave()
				continue
			case <-end.C:
			case <-c.Stopping():
				err = stoppingProblem()
			case <-c.Ctx.Done():
				err = c.Ctx.Err()
			}
		}
		leave()
		return news, err
	}
}

// WaitForRevision waits until this node's state has reached a revision. It fails if ctx ends or the
// server stops.
func (c *Call) WaitForRevision(ctx context.Context, rev uint64) (fsm.View, error) {
	for {
		v := c.s.cfg.Backend.View()
		if v.Revision() >= rev {
			return v, nil
		}
		select {
		case <-v.Newer():
		case <-c.Stopping():
			return fsm.View{}, stoppingProblem()
		case <-ctx.Done():
			return fsm.View{}, ctx.Err()
		}
	}
}

func stoppingProblem() *api.Problem {
	p := NewProblem(http.StatusServiceUnavailable, api.CodeClosing, "the agent is stopping", "use another node, or try again later")
	p.RetryAfter = 1
	return p
}
