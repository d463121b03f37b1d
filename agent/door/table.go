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

	// maxRowDocuments bounds the documents kept of one session.
	maxRowDocuments = 16

	// maxEnded bounds the memory of sessions that ended, a shard.
	maxEnded = 1024

	// cookieWait is how long a session that a single request has opened waits for its cookie to come back.
	cookieWait = 2 * time.Minute
)

// row is one session of an engine beside this agent. It belongs to its shard's
// lock; id, engine, door, decided and created never change.
type row struct {
	id        SessionID
	engine    *ownedEngine
	door      peer.ID // that decided for this engine, with decided; may be ""
	decided   stamp
	created   int64 // Unix nanoseconds of the monotonic clock
	seen      int64
	inFlight  int32
	choice    choice // why it is here
	closing   bool   // its life is over; it goes when the last request has
	onTrial   bool   // it may be of a monitor or a link preview: see abandoned
	moves     uint16 // that had brought it here
	requests  uint64 // that the engine has answered
	addr      netip.Addr
	user      string
	pass      *passMark // by which the user came last; nil: by none
	documents []string  // interned by the engine
	opened    openedDocuments
	sockets   []socket // open WebSockets, each of which is in flight too
	origin    *origin  // nil: it has not moved
}

// socket is an open WebSocket that can be told to close.
type socket interface {
	Shutdown(code uint16, grace time.Duration)
}

// table holds the sessions of all engines beside this agent.
type table struct {
	shards   [tableShards]shard
	over     Over                  // may be nil
	signOuts func() *pass.SignOuts // likewise
}

type shard struct {
	mu    sync.Mutex
	rows  map[SessionID]*row
	ended map[SessionID]int64 // from when on a cookie does not revive its session; 0: at once
	order []SessionID         // of ended, oldest first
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

// enter counts a request of a session that exists on e. It returns nil when there
// is none, and whether it is known to have ended, or is another user's: whoever came as
// nobody may turn out to be somebody, and is that from then on. Where users sign in this is not so: somebody else may have
// begun the session, and given its cookie to the user.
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

// join counts a request into a session unless that is over, or another user's.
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

// enterKnown is enter for a request of which nothing needs to be noted; noted says whether
// that is so. r is nil when enter has to look again.
func (t *table) enterKnown(id SessionID, e *ownedEngine, now int64, addr clientAddr, user, document []byte, by shownPass) (r *row, noted bool) {
	s := t.shard(id)
	s.mu.Lock()
	defer s.mu.Unlock()
	r = s.rows[id]
	if r == nil || r.engine != e || r.closing || r.awaited() {
		return nil, false
	}
	if known := len(user) > 0 && by.mark != nil && by.mark == r.pass; !known { // else it was found out when that was noted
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

// shownPass is the mark of the pass by which a user comes.
type shownPass struct {
	mark *passMark // nil: by none
	lent bool      // it is soon another one's; else it never changes, and no other user has it
}

func (p shownPass) value() passMark {
	if p.mark == nil {
		return passMark{}
	}
	return *p.mark
}

// signedOut reports whether the pass of a session has been signed out when its user comes with another one. The session then
// waits for endSignIns, which closes what is open in it: with the new pass it would go on, for whoever had the old one, too.
func (t *table) signedOut(r *row, by passMark) bool {
	return r.pass != nil && *r.pass != by && t.signOuts != nil && r.pass.signedOut(t.signOuts(), r.user)
}

// notePass remembers by which pass the user has come. It costs an allocation for each new one.
func (r *row) notePass(by passMark) {
	switch {
	case by.id == 0:
		r.pass = nil
	case r.pass == nil || *r.pass != by:
		own := by // of the parameter each call would make a copy
		r.pass = &own
	}
}

func (r *row) enter(now int64) {
	r.inFlight++
	r.engine.work.Resumed(time.Duration(now - r.seen))
	r.seen = max(r.seen, now)
	r.engine.inFlight.Add(1)
}

// open inserts a row, or takes the one that another request opened meanwhile, and
// counts a request of it. It returns nil when that request was another user's. A row of another engine of this node gives way: the
// session has moved. It may have moved on from here, too: then nothing is opened, and to is where it went.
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
		return nil, old.engine.id // the attempt is late: a door has moved the session to another engine of this node since
	}
	if old != nil {
		s.remove(old)
		if fresh.left() == (departure{old.engine.id, MovedOnRequest}) {
			s.moved.add(stay{old.id, old.engine}, successor{fresh.engine.id, old.moves})
		}
	}
	if s.ended[fresh.id] > now { // it was abandoned, and is back in time
		delete(s.ended, fresh.id)
	}
	s.moved.forget(at)
	s.rows[fresh.id] = fresh
	fresh.engine.opened(fresh, now)
	fresh.enter(now)
	return fresh, ""
}

// leave ends what enter or open began. Only requests that the engine has answered count as
// the session's: others come again, or were none.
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

// ended notes that a session is over for good.
func (t *table) ended(s *shard, r *row) {
	s.remember(r.id, 0)
	if t.over != nil {
		t.over(r.id, r.engine.id, false)
	}
}

// cancel is leave for a request that did not reach its engine. A session that it
// opened, and nobody else has used, never was; unless it is fresh it goes on elsewhere.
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

// dismiss removes a session that has had one request and is not to stay. A cookie of it still leads to its engine.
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

// drop forgets the sessions of an engine whose memory is gone, and returns their
// WebSockets. They may come back.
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

// note adds what a request told of its session.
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
	r.engine.inFlight.Add(-1) // an idle WebSocket is no work
	return true
}

func (t *table) detach(r *row, w socket) {
	s := t.shard(r.id)
	s.mu.Lock()
	defer s.mu.Unlock()
	if i := slices.Index(r.sockets, w); i >= 0 {
		r.sockets = slices.Delete(r.sockets, i, i+1)
		r.engine.inFlight.Add(1) // until leave
	}
}

// end removes a session at once and returns its WebSockets, for the caller to
// close, and how many other requests are under way, for the caller to end. It returns nil when there
// is no such session.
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

// sweep removes what was idle for too long or lived too long, and returns the
// WebSockets of sessions whose life is over while they are in use, and those sessions.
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
