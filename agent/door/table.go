package door

import (
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/auth/pass"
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

// row is a session on a local engine. Its shard's lock guards it. Its ID, engine, door, decided and created never change.
type row struct {
	id        SessionID
	engine    *ownedEngine
	door      peer.ID // the door that placed the session; may be ""
	decided   stamp
	created   int64 // Unix nanoseconds of the monotonic clock
	seen      int64
	inFlight  int32
	choice    choice // why the session is on this engine
	closing   bool   // its lifetime is over; it is removed when its last request ends
	onTrial   bool   // it may belong to a monitor or a link preview; see abandoned
	moves     uint16 // the move count when it arrived
	requests  uint64 // requests that the engine has served
	addr      netip.Addr
	user      string
	pass      *passMark // the sign-in that the user last used, or nil
	documents []string  // interned by the engine
	opened    openedDocuments
	sockets   []socket // open WebSockets, each of which is in flight too
	origin    *origin  // nil: it has not moved
}

// socket is an open WebSocket that can be told to close.
type socket interface {
	Shutdown(code uint16, grace time.Duration)
}

// table holds the sessions of all local engines.
type table struct {
	shards   [tableShards]shard
	over     Over                  // may be nil
	signOuts func() *pass.SignOuts // may be nil
}

type shard struct {
	mu    sync.Mutex
	rows  map[SessionID]*row
	ended map[SessionID]int64 // the time after which a cookie no longer revives its session; 0 for immediately
	order []SessionID         // the keys of ended, oldest first
	moved successors

	attempts lastAttempts
}

func newTable(over Over) *table {
	t := &table{over: over}
	for i := range t.shards {
		t.shards[i].rows = map[SessionID]*row{}
		t.shards[i].ended = map[SessionID]int64{}
	}
	return t
}

func (t *table) shard(id SessionID) *shard { return &t.shards[id[0]%tableShards] }

// enter registers a request with an existing session on e. If it returns nil, ended or foreign says whether the session has ended
// or belongs to another user. An anonymous session is assigned to the first identified user who uses it. That does not apply to
// sign-in at the door, because an attacker could have started the session and planted its cookie.
func (t *table) enter(id SessionID, e *ownedEngine, user string, by passMark, now int64) (r *row, ended, foreign bool) {
	s := t.shard(id)
	s.mu.Lock()
	defer s.mu.Unlock()
	r = s.rows[id]
	if r == nil || r.engine != e {
		when, known := s.ended[id]
		return nil, known && when <= now, false
	}
	return t.join(r, user, by, now)
}

// join registers a request with a session, unless the session has ended or belongs to another user.
func (t *table) join(r *row, user string, by passMark, now int64) (in *row, ended, foreign bool) {
	if t.signedOut(r, by) {
		return nil, true, false
	}
	switch {
	case r.closing:
		return nil, true, false
	case (by.id != 0 || r.pass != nil) && r.user != user:
		return nil, false, true
	case user != "" && r.user == "":
		r.user = strings.Clone(user)
	case user != "" && r.user != user:
		return nil, false, true
	}
	r.notePass(by)
	r.enter(now)
	return r, false, false
}

// enterKnown registers a request with an existing session on the fast path. It returns nil if the slow path must decide. If noted
// is false, the caller must still record the request's document and address.
func (t *table) enterKnown(id SessionID, e *ownedEngine, now int64, addr clientAddr, user, document []byte, by shownPass) (r *row, noted bool) {
	s := t.shard(id)
	s.mu.Lock()
	defer s.mu.Unlock()
	r = s.rows[id]
	if r == nil || r.engine != e || r.closing || r.awaited() {
		return nil, false
	}
	if known := len(user) > 0 && by.mark != nil && by.mark == r.pass; !known { // the same pointer was checked when it was stored
		if (len(user) > 0 || r.pass != nil) && r.user != string(user) || t.signedOut(r, by.value()) {
			return nil, false
		}
		if by.lent {
			r.notePass(by.value())
		} else {
			r.pass = by.mark
		}
	}
	r.enter(now)
	return r, addr.is(r.addr) && (len(document) == 0 || r.hasOpened(document))
}

// shownPass is the sign-in that comes with a request.
type shownPass struct {
	mark *passMark // nil if there is none
	lent bool      // the memory will be reused, so it must be copied; otherwise it is immutable and unique to this user
}

func (p shownPass) value() passMark {
	if p.mark == nil {
		return passMark{}
	}
	return *p.mark
}

// signedOut reports whether the user comes with a new sign-in after the session's sign-in was revoked. Such a session must be left
// for the sweep to close. If it adopted the new sign-in, connections opened with the old one would stay open.
func (t *table) signedOut(r *row, by passMark) bool {
	return r.pass != nil && *r.pass != by && t.signOuts != nil && r.pass.signedOut(t.signOuts(), r.user)
}

// notePass stores the user's current sign-in. It allocates only when that changes.
func (r *row) notePass(by passMark) {
	switch {
	case by.id == 0:
		r.pass = nil
	case r.pass == nil || *r.pass != by:
		own := by // taking the parameter's address would allocate on every call
		r.pass = &own
	}
}

func (r *row) enter(now int64) {
	r.inFlight++
	r.engine.work.Resumed(time.Duration(now - r.seen))
	r.seen = max(r.seen, now)
	r.engine.inFlight.Add(1)
}

// open inserts a session, or joins the one that a concurrent request has opened, and registers a request with it. It returns nil if
// that session belongs to another user. It replaces the same session on another local engine, from which it has moved. If the
// session has already moved on from here, open returns the new engine instead.
func (t *table) open(fresh *row, c *claim, now int64) (r *row, to peer.EngineID) {
	s, at := t.shard(fresh.id), stay{fresh.id, fresh.engine}
	s.mu.Lock()
	defer s.mu.Unlock()
	if c.taken() && !s.attempts.stands(c) {
		return nil, c.left.from
	}
	old := s.rows[fresh.id]
	if old != nil && old.engine == fresh.engine && !old.closing {
		var by passMark
		if fresh.pass != nil {
			by = *fresh.pass
		}
		in, _, _ := t.join(old, fresh.user, by, now)
		return in, ""
	}
	if to := s.moved.of(at, c.arrival()); to != "" {
		return nil, to
	}
	if old != nil && c.taken() && old.engine.id != c.left.from && !old.awaited() && old.moves >= c.moves {
		return nil, old.engine.id // the attempt is outdated: a door has since moved the session to another local engine
	}
	if old != nil {
		s.remove(old)
		if fresh.left() == (departure{old.engine.id, MovedOnRequest}) {
			s.moved.add(stay{old.id, old.engine}, successor{fresh.engine.id, old.moves})
		}
	}
	if s.ended[fresh.id] > now { // the session was abandoned, but its cookie came back in time
		delete(s.ended, fresh.id)
	}
	s.moved.forget(at)
	s.rows[fresh.id] = fresh
	fresh.engine.opened(fresh, now)
	fresh.enter(now)
	return fresh, ""
}

// leave unregisters a request. It counts the request only if the engine responded, because other requests are retried or dropped.
func (t *table) leave(r *row, now int64, answered bool) {
	s := t.shard(r.id)
	s.mu.Lock()
	defer s.mu.Unlock()
	r.inFlight--
	r.seen = max(r.seen, now)
	r.engine.inFlight.Add(-1)
	if answered {
		r.engine.answered.Add(1)
		r.requests++
	}
	if r.closing && r.inFlight == 0 && s.rows[r.id] == r {
		s.remove(r)
		t.ended(s, r)
	}
}

// ended records that a session has ended permanently.
func (t *table) ended(s *shard, r *row) {
	s.remember(r.id, 0)
	if t.over != nil {
		t.over(r.id, r.engine.id, false)
	}
}

// cancel unregisters a request that opened a session but did not reach the engine. It removes the session unless another request is
// using it. Only a fresh session is reported as over; any other continues elsewhere.
func (t *table) cancel(r *row, fresh bool) {
	s := t.shard(r.id)
	s.mu.Lock()
	defer s.mu.Unlock()
	r.inFlight--
	r.engine.inFlight.Add(-1)
	if r.inFlight == 0 && s.rows[r.id] == r {
		s.remove(r)
		if fresh && t.over != nil {
			t.over(r.id, r.engine.id, true)
		}
	}
}

// dismiss removes a transient session after its only request. Its cookie, if any, still leads to the same engine.
func (t *table) dismiss(r *row) {
	s := t.shard(r.id)
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.inFlight > 0 || r.requests > 1 || s.rows[r.id] != r {
		return
	}
	t.discard(s, r)
}

// discard removes a session as if it had never been used.
func (t *table) discard(s *shard, r *row) {
	s.remove(r)
	if t.over != nil {
		t.over(r.id, r.engine.id, true)
	}
}

// abandoned reports whether an anonymous client has fetched one page and has not come back with its cookie. No list of user
// agents knows all such clients. If the cookie does come later, it still leads to the same engine.
func (r *row) abandoned(now int64) bool {
	return r.onTrial && r.requests <= 1 && r.inFlight == 0 && now-r.seen > int64(cookieWait)
}

// drop removes the sessions of a dead engine and returns their WebSockets. The sessions may be reopened.
func (t *table) drop(e *ownedEngine) []socket {
	var over []socket
	for i := range t.shards {
		s := &t.shards[i]
		s.mu.Lock()
		for _, r := range s.rows {
			if r.engine == e {
				over = append(over, r.sockets...)
				s.remove(r)
			}
		}
		s.mu.Unlock()
	}
	return over
}

// note records a request's document and client address in its session.
func (t *table) note(r *row, document string, addr netip.Addr) {
	s := t.shard(r.id)
	s.mu.Lock()
	defer s.mu.Unlock()
	if addr.IsValid() {
		r.addr = addr
	}
	if document == "" || s.rows[r.id] != r || len(r.documents) >= maxRowDocuments || slices.Contains(r.documents, document) {
		return
	}
	r.documents = append(r.documents, r.engine.addDocument(document))
}

// attach adds a WebSocket to a row; it returns false when the session is over.
func (t *table) attach(r *row, w socket) bool {
	s := t.shard(r.id)
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.closing || s.rows[r.id] != r {
		return false
	}
	r.sockets = append(r.sockets, w)
	r.engine.inFlight.Add(-1) // an idle WebSocket does not count as load
	return true
}

func (t *table) detach(r *row, w socket) {
	s := t.shard(r.id)
	s.mu.Lock()
	defer s.mu.Unlock()
	if i := slices.Index(r.sockets, w); i >= 0 {
		r.sockets = slices.Delete(r.sockets, i, i+1)
		r.engine.inFlight.Add(1) // the end of the request subtracts it again
	}
}

// end removes a session immediately, or returns nil if it does not exist. It returns the session's WebSockets and the number of its
// other requests in progress, which the caller must end.
func (t *table) end(id SessionID) (r *row, open []socket, requests int) {
	s := t.shard(id)
	s.mu.Lock()
	defer s.mu.Unlock()
	if r = s.rows[id]; r == nil {
		s.remember(id, 0)
		return nil, nil, 0
	}
	s.remove(r)
	t.ended(s, r)
	return r, slices.Clone(r.sockets), int(r.inFlight) - len(r.sockets)
}

// sweep removes the sessions that have reached their idle timeout or lifetime. It returns the WebSockets and IDs of expired
// sessions that are still in use.
func (t *table) sweep(now int64, lasting *sessionLimits) (over []socket, last []SessionID) {
	for i := range t.shards {
		s := &t.shards[i]
		s.mu.Lock()
		for _, r := range s.rows {
			l := lasting.at(r.engine).of(r.documents)
			switch {
			case r.abandoned(now):
				if t.discard(s, r); l.idle > 0 {
					s.remember(r.id, r.seen+int64(l.idle)) // until then its cookie may still revive it
				}
				continue
			case l.life > 0 && now-r.created > int64(l.life):
				if r.inFlight > 0 {
					if !r.closing {
						over = append(over, r.sockets...)
					}
					r.closing = true
					last = append(last, r.id)
					continue
				}
			case r.inFlight > 0 || l.idle <= 0 || now-r.seen <= int64(l.idle):
				continue
			}
			s.remove(r)
			t.ended(s, r)
		}
		s.mu.Unlock()
	}
	return over, last
}

// remove takes r out of the shard and of its engine's counts.
func (s *shard) remove(r *row) {
	delete(s.rows, r.id)
	r.engine.ended(r)
}

// remember keeps the IDs of ended sessions, the newest maxEnded of them.
func (s *shard) remember(id SessionID, from int64) {
	if _, ok := s.ended[id]; !ok {
		s.order = append(s.order, id)
	}
	s.ended[id] = from
	for len(s.order) > maxEnded {
		delete(s.ended, s.order[0])
		s.order = s.order[1:]
	}
}

// each calls f with every row, a shard at a time and under its lock.
func (t *table) each(f func(*row)) {
	for i := range t.shards {
		s := &t.shards[i]
		s.mu.Lock()
		for _, r := range s.rows {
			f(r)
		}
		s.mu.Unlock()
	}
}
