package door

import (
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/door/circuit"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

// reservationLife is how long a reservation lasts. A door reserves on two engines and uses one; an unused reservation expires.
const reservationLife = 2 * time.Second

// ownedEngine is a local engine with its connections and session counts.
type ownedEngine struct {
	Engine
	id       peer.EngineID
	pool     *upstream.Pool
	work     workMeter
	inFlight atomic.Int64  // requests that have not ended, without WebSockets
	answered atomic.Uint64 // requests served since the agent started
	circuit  circuit.Circuit

	mu        sync.Mutex
	sessions  int                      // rows in the table
	fresh     []freshRow               // recently opened sessions, oldest first
	reserved  map[SessionID]int64      // expiry of each reservation, in Unix nanoseconds
	documents map[string]*openDocument // documents by key
}

// freshRow is a session so new that some responses to placement queries leave it out.
type freshRow struct {
	id    SessionID
	door  peer.ID // the door that placed it; "" if unknown
	stamp stamp   // when it was placed, by that door's clock; 0 if unknown
	at    int64   // when the row was opened, Unix nanoseconds
}

// freshLife is how long a session stays in the fresh list. It covers the oldest query that can still be useful, even if both the
// owner and the door are slow.
const freshLife = askLag + askLife

// openDocument is a document that sessions of an engine have open.
type openDocument struct {
	key      string
	sessions int
}

// reserve creates or extends a reservation for a session. It returns false if sessions and reservations together have reached
// limit.
func (e *ownedEngine) reserve(id SessionID, limit int, now int64) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.expireReservations(now)
	if _, again := e.reserved[id]; !again && limit > 0 && e.sessions+len(e.reserved) >= limit {
		return false
	}
	e.reserved[id] = now + int64(reservationLife)
	return true
}

// release cancels a reservation.
func (e *ownedEngine) release(id SessionID) {
	e.mu.Lock()
	defer e.mu.Unlock()
	delete(e.reserved, id)
}

// expireReservations drops expired reservations.
func (e *ownedEngine) expireReservations(now int64) {
	for id, until := range e.reserved {
		if until <= now {
			delete(e.reserved, id)
		}
	}
}

// opened counts a session that the table has added. ended undoes it.
func (e *ownedEngine) opened(r *row, now int64) {
	if !r.choice.export().Adopted { // an adopted session is already part of the engine's load
		e.work.Opened()
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.sessions++
	delete(e.reserved, r.id)
	e.pruneFresh(now)
	e.fresh = append(e.fresh, freshRow{r.id, r.door, r.decided, now})
}

func (e *ownedEngine) ended(r *row) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.sessions--
	e.fresh = slices.DeleteFunc(e.fresh, func(f freshRow) bool { return f.id == r.id })
	for _, d := range r.documents {
		h := e.documents[d]
		if h.sessions--; h.sessions == 0 {
			delete(e.documents, d)
		}
	}
}

// addDocument counts a session for the document and returns the interned key.
func (e *ownedEngine) addDocument(document string) string {
	e.mu.Lock()
	defer e.mu.Unlock()
	h := e.documents[document]
	if h == nil {
		h = &openDocument{key: strings.Clone(document)} // do not retain the request's memory
		e.documents[h.key] = h
	}
	h.sessions++
	return h.key
}

// pruneFresh removes old entries from the fresh list, and entries far in the future in case the clock was set back. An entry may be
// slightly newer than now, because callers read the clock before they take the lock.
func (e *ownedEngine) pruneFresh(now int64) {
	e.fresh = slices.DeleteFunc(e.fresh, func(f freshRow) bool {
		return f.at <= now-int64(freshLife) || f.at > now+int64(freshLife)
	})
}

// settled returns the session count that doors compare, and the number of recent sessions that it leaves out. It counts the
// sessions that were open askLag ago, but of the querying door's own sessions those placed up to since. That door adds its later
// placements itself, so each counts exactly once, whether it is open yet or not.
//
// Reservations count only toward the limit, because a door makes two per session and it is unknown which one will be used.
func (e *ownedEngine) settled(door peer.ID, since stamp, now int64) (settled, recent int) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.pruneFresh(now)
	for _, f := range e.fresh {
		own := f.stamp != 0 && f.door == door
		if own && f.stamp > since || !own && f.at > now-int64(askLag) {
			recent++
		}
	}
	return e.sessions - recent, recent
}

// load returns the owner's part of a load report. It lists the documents with the most sessions.
func (e *ownedEngine) load(health peer.Health, now int64) peer.EngineLoad {
	l := peer.EngineLoad{Name: e.Name(), Health: health, Busy: health == peer.Unhealthy && e.Busy(), InFlight: int(e.inFlight.Load()), Permille: -1}
	l.Usage.Work = e.work.Read(now)
	e.mu.Lock()
	defer e.mu.Unlock()
	l.Sessions = e.sessions
	for d := range e.documents {
		l.Documents = append(l.Documents, d)
	}
	slices.SortFunc(l.Documents, func(a, b string) int {
		if d := e.documents[b].sessions - e.documents[a].sessions; d != 0 {
			return d
		}
		return strings.Compare(a, b)
	})
	l.Documents = l.Documents[:min(len(l.Documents), peer.MaxDocuments)]
	slices.Sort(l.Documents)
	return l
}
