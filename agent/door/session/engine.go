package session

import (
	"cmp"
	"context"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/door/circuit"
	"github.com/ushercluster/usher/agent/node/stats"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

// Engine is a local engine. Its methods are safe for concurrent use, and only Dial blocks.
type Engine interface {
	Name() string
	Host() string                               // host:port, for logs
	Dial(ctx context.Context) (net.Conn, error) // may be called often; refused connections update Health
	Health() (peer.Health, time.Time)           // the health and when it last changed
	Busy() bool                                 // the engine is unhealthy because it responds too slowly
	MaxSessions() int                           // 0 for no limit
	HostHeader() string                         // sent to the engine as Host; "" preserves the user's
}

// Stateless is an Engine that may keep nothing for its sessions, as one that serves files.
type Stateless interface {
	IsStateless() bool
}

const (
	// CallTimeout is the timeout of a control call. A call continues after its response has become useless, so that a connection that
	// is slow to open is ready for the next call.
	CallTimeout = 2 * time.Second

	// CountLag is the age of the session counts that doors compare. Responses reach a door milliseconds apart. During a burst at all
	// doors, the engine that responded last would look fuller by the sessions that other doors opened in between, and every door
	// would avoid it. So all owners leave out the sessions of the last CountLag (see LocalEngine.settled), and each door adds its own
	// placements.
	//
	// The value is twice the default query timeout, so that a burst is over by then. With a longer lag, doors would all favor the
	// same engine under steady load, as the simulation in package placement shows.
	CountLag = 100 * time.Millisecond
)

// reservationLife is how long a reservation lasts. A door reserves on two engines and uses one; an unused reservation expires.
const reservationLife = 2 * time.Second

// LocalEngine is a local engine with its connections and session counts.
type LocalEngine struct {
	Engine
	ID       peer.EngineID
	Pool     *upstream.Pool
	Work     workMeter
	inFlight atomic.Int64  // requests that have not ended, without WebSockets
	answered atomic.Uint64 // requests served since the agent started
	isHung   atomic.Bool   // a copy of silence.isHung for the fast path
	Circuit  circuit.Circuit
	Turns    Turns
	Recent   stats.Engine // what it has received from this node
	limits   func(engine string) Limits

	mu        sync.Mutex
	sessions  int // rows in the table
	elsewhere int // open sessions of a shared engine that have no row here; see Owner.countRerouted
	devices   devices
	silence   silence
	fresh     []freshRow               // recently opened sessions, oldest first
	reserved  map[ID]int64             // expiry of each reservation, in Unix nanoseconds
	documents map[string]*openDocument // documents by key
}

// Served returns the number of requests that the engine has served since the agent started.
func (e *LocalEngine) Served() uint64 { return e.answered.Load() }

// count returns the number of the engine's sessions.
func (e *LocalEngine) count() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.sessions
}

// Awaited returns how many of the engine's sessions a drain waits for. The users of a stateless engine lose nothing between requests.
func (e *LocalEngine) Awaited(sessions int) int {
	if s, ok := e.Engine.(Stateless); ok && s.IsStateless() {
		return min(sessions, int(e.inFlight.Load()))
	}
	return sessions
}

// freshRow records a session that opened so recently that some responses to placement queries do not count it; see LocalEngine.settled.
type freshRow struct {
	id    ID
	door  peer.ID // the door that placed it; "" if unknown
	stamp Stamp   // when it was placed, by that door's clock; 0 if unknown
	at    int64   // when the row was opened, Unix nanoseconds

	latest Stamp // the greatest stamp of that door in this row and the earlier ones
}

// freshLife is how long a session stays in the fresh list. It covers the oldest query that can still be useful, even if both the
// owner and the door are slow.
const freshLife = CountLag + CallTimeout

// openDocument is a document that sessions of an engine have open.
type openDocument struct {
	key      string
	sessions int
}

// reserve creates or extends a reservation for a session. It returns false if sessions and reservations together have reached
// limit.
func (e *LocalEngine) reserve(id ID, limit int, now int64) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.expireReservations(now)
	if _, again := e.reserved[id]; !again && limit != 0 && e.sessions+len(e.reserved) >= limit {
		return false
	}
	e.reserved[id] = now + int64(reservationLife)
	return true
}

// release cancels a reservation.
func (e *LocalEngine) release(id ID) {
	e.mu.Lock()
	defer e.mu.Unlock()
	delete(e.reserved, id)
}

// Reservations returns the number of reservations that the engine holds.
func (e *LocalEngine) Reservations() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return len(e.reserved)
}

// expireReservations drops expired reservations.
func (e *LocalEngine) expireReservations(now int64) {
	for id, until := range e.reserved {
		if until <= now {
			delete(e.reserved, id)
		}
	}
}

// opened counts a session that the table has added. ended undoes it.
func (e *LocalEngine) opened(r *Session, now int64) {
	// Count only a session that is new to the engine. One that was adopted after this agent restarted is already part of its load.
	if !r.adopted {
		e.Work.Opened()
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.sessions++
	if r.adopted {
		e.elsewhere = max(e.elsewhere-1, 0)
	}
	e.devices.add(r.deviceOf, r.asDevice(1))
	delete(e.reserved, r.ID)
	e.pruneFresh(now)

	row := freshRow{id: r.ID, door: r.door, stamp: r.decided, at: now, latest: r.decided}
	for _, f := range slices.Backward(e.fresh) {
		if f.door == row.door {
			row.latest = max(row.latest, f.latest)
			break
		}
	}
	e.fresh = append(e.fresh, row)
}

func (e *LocalEngine) ended(r *Session) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.sessions--
	e.devices.add(r.deviceOf, r.asDevice(-1))
	e.fresh = slices.DeleteFunc(e.fresh, func(f freshRow) bool { return f.id == r.ID })
	for _, d := range r.documents {
		h := e.documents[d]
		if h.sessions--; h.sessions == 0 {
			delete(e.documents, d)
		}
	}
}

// addDocument counts a session for the document and returns the interned key.
func (e *LocalEngine) addDocument(document string) string {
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
func (e *LocalEngine) pruneFresh(now int64) {
	isStale := func(f freshRow) bool { return f.at <= now-int64(freshLife) || f.at > now+int64(freshLife) }
	for len(e.fresh) > 0 && isStale(e.fresh[0]) {
		e.fresh = e.fresh[1:]
	}
}

// settled returns the session count that doors compare, and the number of recent sessions that it leaves out. It counts the
// sessions that were open CountLag ago, but of the querying door's own sessions those placed up to since. That door adds its later
// placements itself, so each counts exactly once, whether it is open yet or not.
//
// Reservations count only toward the limit, because a door makes two per session and it is unknown which one will be used.
func (e *LocalEngine) settled(door peer.ID, since Stamp, now int64) (settled, recent int) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.pruneFresh(now)

	for _, f := range slices.Backward(e.fresh) {
		isOwn, isNew := f.stamp != 0 && f.door == door, f.at > now-int64(CountLag)
		if isOwn && !isNew && f.latest <= since { // No earlier row counts, and a burst leaves thousands.
			break
		}

		isLeftOut := isNew
		if isOwn {
			isLeftOut = f.stamp > since
		}
		if isLeftOut {
			recent++
		}
	}
	return e.sessions - recent, recent
}

// load returns the owner's part of a load report. It lists the documents with the most sessions.
func (e *LocalEngine) load(health peer.Health, now int64) peer.EngineLoad {
	l := peer.EngineLoad{
		Name: e.Name(), Health: health, Busy: health == peer.Unhealthy && e.Busy(), InFlight: int(e.inFlight.Load()), Permille: -1,
		Outcomes: e.Recent.Requests.Outcomes(), Sockets: e.Recent.Sockets.Outcomes(),
	}
	if health != peer.Healthy || l.Outcomes.Failures+l.Sockets.Failures > 0 {
		l.Address = e.Host()
	}
	l.Usage.Work = e.Work.Read(now)
	e.mu.Lock()
	defer e.mu.Unlock()
	l.Sessions = e.sessions
	l.Documents = mostUsed(e.documents, peer.MaxDocuments)
	return l
}

// mostUsed returns the keys of the n documents with the most sessions, sorted. It runs for every report, so it does not sort the others.
func mostUsed(documents map[string]*openDocument, n int) (keys []string) {
	byUse := func(a, b *openDocument) int { return cmp.Or(b.sessions-a.sessions, strings.Compare(a.key, b.key)) }

	var top []*openDocument
	for _, d := range documents {
		if len(top) < n || byUse(d, top[n-1]) < 0 {
			i, _ := slices.BinarySearchFunc(top, d, byUse)
			top = slices.Insert(top[:min(len(top), n-1)], i, d)
		}
	}

	for _, d := range top {
		keys = append(keys, d.key)
	}
	slices.Sort(keys)
	return keys
}

// workMeter measures the work of one engine, in Unix nanoseconds. A request is work from when it has been sent until its response
// begins: the time that uploads, downloads and streams take depends on the user, not on the engine.
type workMeter struct {
	placement.Meter
	hasResponded atomic.Bool // since the last call of CheckResponses
}

func (w *workMeter) noteResponse() {
	// A store on every request would make the cores contend for the cache line.
	if !w.hasResponded.Load() {
		w.hasResponded.Store(true)
	}
}

// Isolating is an Engine that may run its documents independently of each other. A request without a response then says nothing
// about the other documents, so the circuit breaker ignores it.
type Isolating interface {
	Isolates() bool
}

// IsIsolating reports whether the engine runs its documents independently of each other.
func (e *LocalEngine) IsIsolating() bool {
	i, ok := e.Engine.(Isolating)
	return ok && i.Isolates()
}
