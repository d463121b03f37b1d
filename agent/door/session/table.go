package session

import (
	"cmp"
	"hash/maphash"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/door/affinity"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	tableShards = 64

	// maxRowDocuments limits the documents recorded per session.
	maxRowDocuments = 16

	// maxEnded limits how many ended sessions a shard remembers.
	maxEnded = 1024

	// cookieWait is how long a session that a single request has opened waits for its cookie to come back.
	cookieWait = 2 * time.Minute
)

// Session is a session on a local engine. Its shard's lock guards it. Its ID, engine, door, decided and created never change.
type Session struct {
	ID        ID
	Engine    *LocalEngine
	door      peer.ID // the door that placed the session; may be ""
	decided   Stamp
	created   int64 // Unix nanoseconds of the monotonic clock
	seen      int64
	traced    int64 // when its trace was last recorded; 0 if it has none
	lostAt    int64 // when a WebSocket last ended without the client's close frame; 0 if none has
	inFlight  int32
	choice    choice // why the session is on this engine
	closing   bool   // its lifetime is over; it is removed when its last request ends
	adopted   bool   // it was open before this agent started
	hadSocket bool   // it has had a WebSocket
	flags     flags
	why       ending.Reason // why it has ended, or 0
	moves     uint16        // the move count when it arrived
	requests  uint64        // requests that the engine has served
	tokenEnds int64         // see RenewToken
	addr      netip.Addr
	user      string
	deviceOf  userKey  // the user among whose devices it counts, or 0
	signIn    *SignIn  // the sign-in that the user last used, or nil
	documents []string // interned by the engine
	opened    openedDocuments
	sockets   []Socket // open WebSockets, each of which is in flight too
	origin    *origin  // nil: it has not moved
	former    *Session // its stay on a dead local engine, if it still had something open there when it moved
}

// table holds the sessions of all local engines.
type table struct {
	shards   [tableShards]shard
	over     Over // may be nil
	report   func(Ending)
	signOuts func() *pass.SignOuts // may be nil
	traces   *affinity.Store
	unlinked sync.Map // the users whose link may have ended with a closed session since the last sweep
	keyed    int      // the number of sessions with a client key at the last sweep, which alone uses it
}

type shard struct {
	mu    sync.Mutex
	rows  map[ID]*Session
	ended map[ID]int64 // the time after which a cookie no longer revives its session; 0 for immediately
	order []ID         // the keys of ended, oldest first
	moved successors

	attempts lastAttempts
}

func newTable(over Over, traces *affinity.Store) *table {
	t := &table{over: over, report: func(Ending) {}, traces: traces}
	for i := range t.shards {
		t.shards[i].rows = map[ID]*Session{}
		t.shards[i].ended = map[ID]int64{}
	}
	return t
}

func (t *table) shard(id ID) *shard { return &t.shards[id[0]%tableShards] }

// enter registers a request with an existing session on e. If it returns nil, ended or foreign says whether the session has ended
// or belongs to another user. An anonymous session is assigned to the first identified user who uses it. That does not apply to
// sign-in at the door, because an attacker could have started the session and planted its cookie.
func (t *table) enter(id ID, e *LocalEngine, user string, by SignIn, now int64) (r *Session, ended, foreign bool) {
	s := t.shard(id)
	s.mu.Lock()
	defer s.mu.Unlock()
	r = s.rows[id]
	if r == nil || r.Engine != e {
		return nil, t.hasEnded(s, id, now), false
	}
	return t.join(r, user, by, now)
}

// hasEnded reports whether a session that is not in the table is known to have ended. After a restart, only its trace tells.
func (t *table) hasEnded(s *shard, id ID, now int64) bool {
	if when, known := s.ended[id]; known {
		return when <= now
	}
	trace, ok := t.traces.Find(affinity.OfSession(id))
	return ok && !trace.Open
}

// join registers a request with a session, unless the session has ended or belongs to another user.
func (t *table) join(r *Session, user string, by SignIn, now int64) (in *Session, ended, foreign bool) {
	if t.signedOut(r, by) {
		return nil, true, false
	}
	switch {
	case r.closing:
		return nil, true, false
	// Refuse another user's session. Also refuse an anonymous session to a signed-in user, because an attacker could have planted its
	// cookie.
	case (by.ID != 0 || r.user != "") && r.user != user:
		return nil, false, true
	case user != "" && r.user == "":
		r.user = strings.Clone(user)
		// An anonymous request moved the session here and was not allowed to restore the user's state, so restore it now.
		if r.origin != nil {
			r.expectState()
		}
	}
	r.noteSignIn(by)
	r.enter(now)
	return r, false, false
}

// EnterKnown registers a request with an existing session on the fast path. It returns nil if the slow path must decide. If noted
// is false, the caller must still record the request's document and address.
func (t *table) EnterKnown(
	id ID, e *LocalEngine, now int64, addr ClientAddr, user, document []byte, by SignInRef,
) (r *Session, noted bool) {
	s := t.shard(id)
	s.mu.Lock()
	defer s.mu.Unlock()
	r = s.rows[id]
	// Each of these needs the slow path: an unknown or expired session, a restore, a hold, a rating, or an unconfirmed move.
	if r == nil || r.Engine != e || r.closing || r.flags&(flagAwaitsState|flagHeld|flagUnrated) != 0 || r.unconfirmed() {
		return nil, false
	}
	// Skip the checks of the user if the session already has this very SignIn, because it was checked when it was stored.
	if known := len(user) > 0 && by.SignIn != nil && by.SignIn == r.signIn; !known {
		if r.user != string(user) || t.signedOut(r, by.value()) {
			return nil, false
		}
		if by.Borrowed {
			r.noteSignIn(by.value())
		} else {
			r.signIn = by.SignIn
		}
	}
	r.enter(now)
	return r, addr.is(r.addr) && (len(document) == 0 || r.hasOpened(document))
}

// signedOut reports whether the user comes with a new sign-in after the session's sign-in was revoked. Such a session must be left
// for the sweep to close. If it adopted the new sign-in, connections opened with the old one would stay open.
func (t *table) signedOut(r *Session, by SignIn) bool {
	return r.signIn != nil && *r.signIn != by && t.signOuts != nil && r.signIn.SignedOut(t.signOuts(), r.user)
}

// noteSignIn stores the user's current sign-in. It allocates only when that changes.
func (r *Session) noteSignIn(by SignIn) {
	switch {
	case by.ID == 0:
		r.signIn = nil
	case r.signIn == nil || *r.signIn != by:
		own := by // taking the parameter's address would allocate on every call
		r.signIn = &own
	}
}

func (r *Session) enter(now int64) {
	r.inFlight++
	r.Engine.Work.Resumed(time.Duration(now - r.seen))
	r.seen = max(r.seen, now)
	r.Engine.inFlight.Add(1)
}

// open inserts a session, or joins the one that a concurrent request has opened, and registers a request with it. It returns nil if
// that session belongs to another user. It replaces the same session on another local engine, from which it has moved. If the
// session has already moved on from here, open returns the new engine instead.
func (t *table) open(fresh *Session, c *Claim, now int64) (r *Session, to peer.EngineID) {
	s, at := t.shard(fresh.ID), location{fresh.ID, fresh.Engine}
	s.mu.Lock()
	defer s.mu.Unlock()
	if c.byOperator() && !s.attempts.isCurrent(c) { // the attempt was withdrawn or superseded, so the session stays where it was
		return nil, c.Left.From
	}
	old := s.rows[fresh.ID]
	if old != nil && old.Engine == fresh.Engine && !old.closing {
		var by SignIn
		if fresh.signIn != nil {
			by = *fresh.signIn
		}
		in, _, _ := t.join(old, fresh.user, by, now)
		return in, ""
	}
	if to := s.moved.of(at, c.arrival()); to != "" {
		return nil, to
	}
	if old != nil && c.byOperator() && old.Engine.ID != c.Left.From && !old.unconfirmed() && old.moves >= c.Moves {
		return nil, old.Engine.ID // the attempt is outdated: a door has since moved the session to another local engine
	}
	if old != nil {
		s.remove(old)
		if old.inUse() && !c.byOperator() {
			fresh.former = old
		}
		if fresh.left() == (Move{old.Engine.ID, MovedOnRequest}) { // an operator moves it between two local engines
			s.moved.add(location{old.ID, old.Engine}, successor{fresh.Engine.ID, old.moves})
		}
	}
	if s.ended[fresh.ID] > now { // the session was abandoned, but its cookie came back in time
		delete(s.ended, fresh.ID)
	}
	s.moved.forget(at)
	s.rows[fresh.ID] = fresh
	fresh.Engine.opened(fresh, now)
	fresh.enter(now)
	if c.leavesTrace() {
		t.trace(fresh, now)
	}
	return fresh, ""
}

// Leave unregisters a request. It counts the request only if the engine responded, because other requests are retried or dropped.
func (t *table) Leave(r *Session, now int64, answered bool) {
	s := t.shard(r.ID)
	s.mu.Lock()
	defer s.mu.Unlock()
	r.inFlight--
	r.seen = max(r.seen, now)
	r.Engine.inFlight.Add(-1)
	if answered {
		r.Engine.answered.Add(1)
		r.requests++
		if r.requests == confirmingRequest && r.deviceOf != 0 && s.rows[r.ID] == r {
			r.Engine.confirmDevice(r)
		}
	}
	if r.closing && r.inFlight == 0 && s.rows[r.ID] == r { // its lifetime ended while this last request ran
		t.ended(s, r, ending.MaxLife)
	}
}

// ended removes a session that has ended permanently.
func (t *table) ended(s *shard, r *Session, why ending.Reason) {
	s.remove(r)
	t.reportEnd(r, why)
	r.flags |= flagEnded
	s.remember(r.ID, 0)
	if t.over != nil {
		t.over(r.ID, r.Engine.ID, false)
	}
}

// cancel unregisters a request that opened a session but did not reach the engine. It removes the session unless another request is using
// it. The removal is reported to Config.Over only if fresh is true, which means that the session is new. Any other session continues
// elsewhere.
func (t *table) cancel(r *Session, fresh bool) {
	s := t.shard(r.ID)
	s.mu.Lock()
	defer s.mu.Unlock()
	r.inFlight--
	r.Engine.inFlight.Add(-1)
	if r.inFlight == 0 && s.rows[r.ID] == r {
		s.remove(r)
		t.undoTrace(r)
		if fresh && t.over != nil {
			t.over(r.ID, r.Engine.ID, true)
		}
	}
}

// dismiss removes a transient session after its only request. Its cookie, if any, still leads to the same engine.
func (t *table) dismiss(r *Session) {
	s := t.shard(r.ID)
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.inFlight > 0 || r.requests > 1 || s.rows[r.ID] != r { // other requests have used it, so it is a real session
		return
	}
	t.discard(s, r)
}

// discard removes a session as if it had never been used.
func (t *table) discard(s *shard, r *Session) {
	s.remove(r)
	t.undoTrace(r)
	if t.over != nil {
		t.over(r.ID, r.Engine.ID, true)
	}
}

// abandoned reports whether an anonymous client has fetched one page and has not come back with its cookie within cookieWait. This
// detects clients that keep no cookies, which no list of user agents covers completely. If the client does send the cookie later, it
// still reaches the same engine.
func (r *Session) abandoned(now int64) bool {
	return r.flags&flagOnTrial != 0 && r.requests <= 1 && r.inFlight == 0 && now-r.seen > int64(cookieWait)
}

// drop removes the sessions of a dead or removed engine, except those in use if spare is true. It returns what the removed sessions have
// open. They may be reopened.
func (t *table) drop(e *LocalEngine, why ending.Reason, spare bool) (open []cut) {
	t.each(func(r *Session) {
		if r.Engine != e && !spare { // The session continues elsewhere, but what it has left open on e ends.
			open = append(open, slices.DeleteFunc(r.cuts(why), func(c cut) bool { return c.row.Engine != e })...)
		}
		if r.Engine != e || spare && r.inUse() {
			return
		}
		t.shard(r.ID).remove(r)
		t.reportEnd(r, why)
		open = append(open, r.cuts(why)...)
	})
	return open
}

// Note records a request's document and client address in its session.
func (t *table) Note(r *Session, document string, addr netip.Addr) {
	s := t.shard(r.ID)
	s.mu.Lock()
	defer s.mu.Unlock()
	if addr.IsValid() {
		r.addr = addr
	}
	if document == "" || s.rows[r.ID] != r || len(r.documents) >= maxRowDocuments || slices.Contains(r.documents, document) {
		return
	}
	r.documents = append(r.documents, r.Engine.addDocument(document))
}

// Attach adds a WebSocket to a session. If the session is over, it returns why, and otherwise 0.
func (t *table) Attach(r *Session, w Socket) (over ending.Reason) {
	s := t.shard(r.ID)
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.closing || s.rows[r.ID] != r {
		return cmp.Or(r.why, ending.Moved)
	}
	r.sockets = append(r.sockets, w)
	r.hadSocket = true
	r.Engine.inFlight.Add(-1) // an idle WebSocket does not count as load
	return 0
}

// Detach removes a WebSocket from its session.
func (t *table) Detach(r *Session, w Socket, now int64) {
	s := t.shard(r.ID)
	s.mu.Lock()
	defer s.mu.Unlock()
	if !w.ClientClosed() {
		r.lostAt = now
	}
	if i := slices.Index(r.sockets, w); i >= 0 {
		r.sockets = slices.Delete(r.sockets, i, i+1)
		r.Engine.inFlight.Add(1) // count the WebSocket as a request again, because Leave subtracts one when it ends
	}
}

// end removes a session immediately. It returns what the session has open, which the caller must end.
func (t *table) end(id ID, why ending.Reason, now int64) (open []cut, existed bool) {
	s := t.shard(id)
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.rows[id]
	if keepTrace := why == ending.SignedOut || why == ending.ProviderChanged; !keepTrace {
		t.traces.Delete(affinity.OfSession(id), "")
		if r != nil && r.user != "" {
			t.unlinked.Store(r.user, nil)
		}
	} else if r != nil {
		t.expireTrace(r, now)
	}
	if r == nil {
		s.remember(id, 0) // so that its cookie cannot make this agent adopt it later
		return nil, false
	}
	t.ended(s, r, why)
	return r.cuts(why), true
}

// sweep removes the sessions that have reached their idle timeout or lifetime. It returns what expired sessions still have
// open.
func (t *table) sweep(now int64, limitsOf func(engine string) Limits) (open []cut) {
	byEngine, crowded := map[*LocalEngine]*sessionLimits{}, t.keyed > maxKeyed
	unlinked := t.takeUnlinked()
	t.keyed = 0
	t.each(func(r *Session) {
		cached := byEngine[r.Engine]
		if cached == nil {
			cached = limitsOf(r.Engine.Name()).cached()
			byEngine[r.Engine] = cached
		}
		if cached.set.SaveEvery == 0 { // recovery was turned off, so no restore will clear the flag
			r.flags &^= flagAwaitsState
		}
		s, l := t.shard(r.ID), cached.of(r.documents)
		// A guest session gets a short idle timeout. It cannot move and reopens with the same ID, so it need not hold a seat or
		// delay a drain.
		if r.flags&flagGuest != 0 {
			l.idle = min(cmp.Or(l.idle, cookieWait), cookieWait)
		}
		if r.keyed() {
			if t.keyed++; crowded {
				l.idle = time.Second
			}
		}
		if r.hadSocket && !r.closing { // A page may reconnect after a break.
			l.life = l.socketLife
		}
		tooOld, idle := l.life > 0 && now-r.created > int64(l.life), l.idle > 0 && now-r.seen > int64(l.idle)
		isLetGo := r.flags&flagLetGo != 0
		switch {
		case isLetGo && !r.inUse(): // It has not ended, so it keeps its seat.
			s.remove(r)
		case r.abandoned(now):
			t.discard(s, r)
			t.reportEnd(r, ending.Idle)
			t.expireTrace(r, now)
			if l.idle > 0 {
				s.remember(r.ID, r.seen+int64(l.idle)) // until then its cookie may still revive it
			}
		case tooOld && r.inFlight > 0: // Leave removes it after its last request
			if !r.closing {
				t.reportEnd(r, ending.MaxLife)
				t.expireTrace(r, now)
			}
			r.closing = true
			open = append(open, r.cuts(ending.MaxLife)...)
		case idle && !r.inUse():
			t.ended(s, r, ending.Idle)
			t.expireTrace(r, now)
		case tooOld:
			t.ended(s, r, ending.MaxLife)
			t.expireTrace(r, now)
			open = append(open, r.cuts(ending.MaxLife)...)
		case isLetGo: // Its trace must not overwrite the one on its new engine.
		case unlinked[r.user] && !r.closing:
			t.linkUser(r, cached.set)
		default:
			t.refreshTrace(r, cached.set, now, cached.set.refreshEvery())
		}
	})
	return open
}

// remove takes r out of the shard and of its engine's counts.
func (s *shard) remove(r *Session) {
	delete(s.rows, r.ID)
	r.Engine.ended(r)
}

// remember keeps the IDs of ended sessions, the newest maxEnded of them.
func (s *shard) remember(id ID, from int64) {
	if _, ok := s.ended[id]; !ok {
		s.order = append(s.order, id)
	}
	s.ended[id] = from
	for len(s.order) > maxEnded {
		delete(s.ended, s.order[0])
		s.order = s.order[1:]
	}
}

// each calls f with every session, a shard at a time and under its lock.
func (t *table) each(f func(*Session)) {
	for i := range t.shards {
		s := &t.shards[i]
		s.mu.Lock()
		for _, r := range s.rows {
			f(r)
		}
		s.mu.Unlock()
	}
}

// openedDocuments is the set of documents that the engine has served in a session.
type openedDocuments struct {
	known uint16              // bit i stands for the session's i-th document
	more  map[uint64]struct{} // hashes of the documents that do not fit into the session's list
}

const (
	// maxMoreOpened limits openedDocuments.more. When the map is full it is cleared, so a document may be recorded again.
	maxMoreOpened = 1024
	_             = uint16(1 << (maxRowDocuments - 1)) // compile-time check that known has a bit for each document
)

var documentSeed = maphash.MakeSeed()

// Adopted reports whether the session was open before this agent started.
func (r *Session) Adopted() bool { return r.adopted }

// hasOpened reports whether the engine has served a document in this session.
func (r *Session) hasOpened(document []byte) bool {
	for i := range r.documents {
		if r.documents[i] == string(document) {
			return r.opened.known&(1<<i) != 0
		}
	}
	_, ok := r.opened.more[maphash.Bytes(documentSeed, document)]
	return ok
}

// MarkOpened records that the engine has served a document. If this is the first time, it returns the session's user and address and
// true.
func (t *table) MarkOpened(r *Session, document string) (user string, client netip.Addr, first bool) {
	s := t.shard(r.ID)
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.hasOpened([]byte(document)) {
		return "", netip.Addr{}, false
	}
	for i := range r.documents {
		if r.documents[i] == document {
			r.opened.known |= 1 << i
			return r.user, r.addr, true
		}
	}
	if r.opened.more == nil || len(r.opened.more) >= maxMoreOpened {
		r.opened.more = map[uint64]struct{}{}
	}
	r.opened.more[maphash.String(documentSeed, document)] = struct{}{}
	return r.user, r.addr, true
}
