package door

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/fsm/peer"
)

// A stream ends when the token that opened it expires, unless a request of its session has had a newer token of the same user. That
// request may have come through any door, so the session's owner keeps the latest expiry:
//
//	any door ── the new tokens of the last second ──► owner ── the latest expiry ──► a door whose stream is about to end
//
// Both are the same call. If it fails, a door extends its streams only by the tokens that it has seen itself.

const (
	// askBefore is how long before a stream's token expires its door begins to ask the owner, once in each sweep.
	askBefore = 5 * time.Second
	// noteAgain is how often a connection notes the same token, in seconds, so that a failed call does no lasting harm.
	noteAgain = 10
	// maxRenewals limits the renewals that wait for the next sweep.
	maxRenewals = 1 << 16
	// renewalsPerCall keeps a call below peers.MaxCallBytes, with user names of the greatest length.
	renewalsPerCall = 32
)

// tokenHolder is a user in one session.
type tokenHolder struct {
	session session.ID
	user    string
}

// renewals holds when the latest token of each holder expires, in Unix seconds, by the session's owner. The zero value is empty.
type renewals struct {
	mu      sync.Mutex
	byOwner map[peer.ID]map[tokenHolder]int64
	count   int
}

func (l *renewals) add(owner peer.ID, of tokenHolder, ends int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	known, has := l.byOwner[owner][of]
	if !has && l.count >= maxRenewals {
		return
	}
	if l.byOwner == nil {
		l.byOwner = map[peer.ID]map[tokenHolder]int64{}
	}
	if l.byOwner[owner] == nil {
		l.byOwner[owner] = map[tokenHolder]int64{}
	}
	if l.byOwner[owner][of] = max(known, ends); !has {
		l.count++
	}
}

// take returns all renewals and forgets them.
func (l *renewals) take() map[peer.ID]map[tokenHolder]int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := l.byOwner
	l.byOwner, l.count = nil, 0
	return all
}

// noteToken notes the expiry of the request's token, if it has one, for the session that it uses. Further requests of the connection with
// the same token and session cost one comparison.
func (d *Door) noteToken(r *request, id session.ID, e peer.EngineID) {
	var ends int64
	switch {
	case !r.tokenEnds.IsZero():
		ends = r.tokenEnds.Unix()
	case r.signedIn != nil && r.signedIn.pass == nil: // a program's token
		ends = r.signedIn.mark.Until
	default:
		return
	}
	noted, mark := &r.conn.cacheOwner().notedToken, id.Tag()^uint64(ends<<32^r.began.Unix()/noteAgain) //nolint:gosec // a fingerprint
	if noted.Load() != mark {
		noted.Store(mark)
		for _, route := range d.routes().All(e) { // The session may have streams open on an earlier route.
			d.renewals.add(route.Node(), tokenHolder{id, string(r.user)}, ends)
		}
	}
}

// exchangeRenewals tells the owners of new tokens, asks them about the streams that are about to end, and extends those streams.
func (d *Door) exchangeRenewals() {
	soon := d.wall().Add(askBefore)
	d.admissions.each(func(a *admission) {
		if !a.tokenEnds.IsZero() && a.tokenEnds.Before(soon) {
			d.renewals.add(a.Engine.Node(), tokenHolder{a.Session, a.User}, a.tokenEnds.Unix())
		}
	})
	all := d.renewals.take()
	if len(all) == 0 {
		return
	}
	d.admissions.extend(all)
	d.spawn(func() {
		var calls sync.WaitGroup
		for owner, tokens := range all {
			calls.Go(func() { d.renewAt(owner, tokens) })
		}
		calls.Wait()
		d.admissions.extend(all)
	})
}

// renewAt sends expiries to their sessions' owner, and replaces each with the latest one that the owner knows.
func (d *Door) renewAt(owner peer.ID, tokens map[tokenHolder]int64) {
	ctx, cancel := context.WithTimeout(d.life.ctx, session.CallTimeout)
	defer cancel()
	for holders := range slices.Chunk(slices.Collect(maps.Keys(tokens)), renewalsPerCall) {
		var q []renewal
		for _, h := range holders {
			q = append(q, renewal{h.session.String(), h.user, tokens[h]})
		}
		var latest []int64
		var err error
		if owner == d.cfg.Self {
			latest, err = d.serveRenew(q)
		} else {
			err = d.peers.Call(ctx, owner, renewPath, q, &latest)
		}
		if err != nil || len(latest) != len(holders) {
			return
		}
		for i, h := range holders {
			tokens[h] = max(tokens[h], latest[i])
		}
	}
}

// renewal is an element of a call to renewPath.
type renewal struct {
	Session string `json:"session"`
	User    string `json:"user"`
	Ends    int64  `json:"ends"` // Unix seconds
}

// serveRenew records the expiries of tokens in local sessions, and returns the latest one of each.
func (d *Door) serveRenew(all []renewal) (latest []int64, err error) {
	for _, r := range all {
		id, err := session.ParseID(r.Session)
		if err != nil {
			return nil, err
		}
		latest = append(latest, d.owner.RenewToken(id, r.User, r.Ends))
	}
	return latest, nil
}

// extend postpones the end of the streams whose holders have later tokens.
func (l *admissions) extend(byOwner map[peer.ID]map[tokenHolder]int64) {
	l.each(func(a *admission) {
		if a.tokenEnds.IsZero() {
			return
		}
		if ends := byOwner[a.Engine.Node()][tokenHolder{a.Session, a.User}]; ends > a.tokenEnds.Unix() {
			a.tokenEnds = time.Unix(ends, 0)
		}
	})
}
