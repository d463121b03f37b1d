// Package affinity remembers on which local engine a session was, so that its user can return to the work that the engine still has.
//
//	session ID or client key ──► trace: engine, opening, last use, open or expired
//	user, or issued key ──► link ──┘
//
// A trace grants nothing and holds no seat. The session's owner keeps it, in memory and in a private file. If the engine is
// shared, a Copier also sends it to the other nodes that forward to that engine.
package affinity

import (
	"cmp"
	"crypto/sha256"
	"maps"
	"slices"
	"sync"
	"time"
	"unique"

	"github.com/rs/zerolog"
)

// Name is what a trace is found by. It reveals neither the session nor the user.
type Name [16]byte

// OfSession returns the name of a session's trace. A client key's name is that of the session ID derived from it.
func OfSession(id [16]byte) Name {
	sum := sha256.Sum256(append([]byte("session\x00"), id[:]...))
	return Name(sum[:16])
}

// OfUser returns the name that leads to a user's latest session in an application. document is "" unless each has its own session.
func OfUser(application, document, user string) Name {
	// The document comes last, because only it can contain NUL.
	sum := sha256.Sum256([]byte("user\x00" + application + "\x00" + user + "\x00" + document))
	return Name(sum[:16])
}

// Worth orders traces for eviction. The lowest goes first.
type Worth uint8

// The values of Worth.
const (
	UsedOnce   Worth = iota // a client can invent any number of these
	Used                    // by an anonymous browser or a program
	Identified              // by a known user's browser
)

// Trace says where a session is or was.
type Trace struct {
	Engine  string
	Session [16]byte  // set only in the result of Find, if the name is a link
	Opened  int64     // when the session opened on this engine, in Unix nanoseconds; the Store sets it
	Used    time.Time // by Config.Now
	Open    bool      // the session has not ended
	Worth   Worth
	Copy    bool // set only in the result of Find: another node has written the trace since this agent started
}

// Lives says for how long after their last use the traces of an engine apply.
type Lives struct {
	Open    time.Duration // an open trace then counts as expired, because its session did not return after a restart
	Expired time.Duration
	Link    time.Duration // a link also ends with the trace that it leads to
}

// Config configures a Store. Its functions must be safe for concurrent use, and must not call the Store.
type Config struct {
	File
	Lives     func(engine string) Lives
	Changed   func(name Name, engine string) // if set, it is called under a lock when this node changes or deletes an entry
	Now, Wall func() time.Time               // Now is a monotonic clock
	Log       zerolog.Logger
}

const (
	// MaxTraces limits the traces and links, beyond two for each open session. That many need about 15 MB.
	MaxTraces = 1 << 17
	// pruneEvery is how often lapsed traces are removed. They stop applying on time anyway.
	pruneEvery = time.Minute
	// keepDeleted is how long a deletion is remembered. With the usual idle timeouts, a copy of the trace has long expired by then.
	keepDeleted = 24 * time.Hour
)

// entry is a trace or a link. It contains one pointer, which all entries of an engine share.
type entry struct {
	engine       unique.Handle[string]
	session      [16]byte // where a link leads; zero in a trace
	opened, used int64
	open         bool
	worth        Worth
	copied       bool // see Trace.Copy
}

func (e *entry) isLink() bool { return e.session != [16]byte{} }

// Store holds the traces of one node. It is safe for concurrent use. Only Open and Save wait for the disk.
type Store struct {
	cfg Config

	mu      sync.Mutex
	entries map[Name]entry
	deleted map[Name]int64 // when traces were deleted, so that a node that has missed that does not bring them back
	pruned  time.Time
	limit   int // MaxTraces and two for each open trace, as of the last pruning
	journal journal
}

// Open returns the store with the traces in its file. It cannot fail: traces that cannot be read are lost, and logged.
func Open(cfg Config) *Store {
	s := &Store{cfg: cfg, entries: map[Name]entry{}, deleted: map[Name]int64{}, pruned: cfg.Now()}
	s.load()
	return s
}

// Put records a session's trace, and reports whether the session had one. It keeps the time of opening, unless reopened is true.
func (s *Store) Put(name Name, t Trace, reopened bool) (existed bool) {
	e := entry{engine: unique.Make(t.Engine), used: t.Used.UnixNano(), open: t.Open, worth: t.Worth}
	s.mu.Lock()
	defer s.mu.Unlock()
	old, existed := s.entries[name]
	if e.opened, e.worth = old.opened, max(e.worth, old.worth); reopened || !existed || old.isLink() {
		e.opened = s.cfg.Wall().UnixNano()
	}
	s.set(name, e)
	return existed
}

// Link makes name lead to the trace of a session on an engine.
func (s *Store) Link(name Name, session [16]byte, engine string, w Worth) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.set(name, entry{engine: unique.Make(engine), session: session, used: s.cfg.Now().UnixNano(), worth: w})
}

// Find returns the trace that a name leads to, unless it has lapsed. Finding a link counts as using it.
func (s *Store) Find(name Name) (Trace, bool) {
	now := s.cfg.Now().UnixNano()
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.entries[name]
	to, ok := s.resolve(e, now, s.cfg.Lives)
	if !ok {
		return Trace{}, false
	}
	if e.isLink() && now-e.used > int64(pruneEvery) {
		e.used, e.copied = now, false
		s.set(name, e)
	}
	return Trace{to.engine.Value(), e.session, to.opened, time.Unix(0, to.used), to.open, to.worth, to.copied}, true
}

// resolve returns e, or the trace that it links to, as it applies now. It returns false for the zero entry.
func (s *Store) resolve(e entry, now int64, livesOf func(string) Lives) (entry, bool) {
	if e == (entry{}) {
		return e, false
	}
	lives, idle := livesOf(e.engine.Value()), time.Duration(now-e.used)
	if !e.isLink() {
		e.open = e.open && idle <= lives.Open
		return e, e.open || idle <= lives.Expired
	}
	to := s.entries[OfSession(e.session)]
	if idle > lives.Link || to.isLink() {
		return e, false
	}
	return s.resolve(to, now, livesOf)
}

// Delete removes a trace if it names the given engine, or any engine if that is "". The links to it then lead nowhere.
func (s *Store) Delete(name Name, engine string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if e, ok := s.entries[name]; ok && (engine == "" || e.engine.Value() == engine) {
		s.set(name, entry{})
		s.noteDeleted(name)
	}
}

func (s *Store) noteDeleted(name Name) {
	if len(s.deleted) < MaxTraces {
		s.deleted[name] = s.cfg.Now().UnixNano()
	}
}

// Expire marks the open traces of an engine as those of ended sessions, except the given ones.
func (s *Store) Expire(engine string, except map[Name]bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for name, e := range s.entries {
		if e.open && e.engine.Value() == engine && !except[name] {
			e.open = false
			s.write(name, e) // Each route does this itself, and knows better which sessions it still has.
		}
	}
}

// set is like write, and also reports the change.
func (s *Store) set(name Name, e entry) {
	old := s.entries[name]
	s.write(name, e)
	if s.cfg.Changed == nil {
		return
	}
	if old != (entry{}) && old.engine != e.engine {
		s.cfg.Changed(name, old.engine.Value())
	}
	if e != (entry{}) {
		s.cfg.Changed(name, e.engine.Value())
	}
}

// write stores an entry, or deletes it if it is zero.
func (s *Store) write(name Name, e entry) {
	s.entries[name] = e
	if e == (entry{}) {
		delete(s.entries, name)
	}
	s.record(name, e)
}

// Len returns the number of traces and links.
func (s *Store) Len() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.entries)
}

// Expired returns the number of traces of ended sessions that still apply, except for sessions with a single request, and those on
// the engines that skip selects.
func (s *Store) Expired(skip func(engine string) bool) (n int) {
	now, lives := s.cfg.Now().UnixNano(), s.cachedLives()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range s.entries {
		if e.isLink() || e.worth == UsedOnce || skip(e.engine.Value()) {
			continue
		}
		if is, ok := s.resolve(e, now, lives); ok && !is.open {
			n++
		}
	}
	return n
}

// CountOpen returns the number of open traces of each engine.
func (s *Store) CountOpen() map[string]int {
	now, lives, counts := s.cfg.Now().UnixNano(), s.cachedLives(), map[string]int{}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range s.entries {
		if !e.open {
			continue
		}
		if is, _ := s.resolve(e, now, lives); is.open {
			counts[e.engine.Value()]++
		}
	}
	return counts
}

// cachedLives returns Config.Lives for one pass over all entries.
func (s *Store) cachedLives() func(engine string) Lives {
	lives := map[string]Lives{}
	return func(engine string) Lives {
		if _, ok := lives[engine]; !ok {
			lives[engine] = s.cfg.Lives(engine)
		}
		return lives[engine]
	}
}

// Prune removes lapsed traces, and evicts others if there are too many. Call it periodically.
func (s *Store) Prune() {
	now := s.cfg.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.entries) <= s.limit && now.Sub(s.pruned) < pruneEvery {
		return
	}
	s.pruned, s.limit = now, MaxTraces
	maps.DeleteFunc(s.deleted, func(_ Name, at int64) bool { return now.UnixNano()-at > int64(keepDeleted) })
	cached := s.cachedLives()
	before := len(s.entries)
	for name, e := range s.entries {
		switch is, ok := s.resolve(e, now.UnixNano(), cached); {
		case !ok:
			delete(s.entries, name) // the file needs no record, because the entry will have lapsed there too
		case e.open && is.open:
			s.limit += 2
		case e.open: // its session has not returned after a restart, so let it be evicted
			s.entries[name] = is
		}
	}
	if len(s.entries) > s.limit {
		s.evict(len(s.entries) - s.limit + MaxTraces/8) // make room, so that a flood does not cause a sort at every call
	}
	if len(s.entries) < before/2 { // a map does not shrink
		s.entries = maps.Collect(maps.All(s.entries))
	}
}

// evict removes up to n entries other than open traces: the least worthy first, and among those the oldest.
func (s *Store) evict(n int) {
	type victim struct {
		name  Name
		used  int64
		worth Worth
	}
	var all []victim
	for name, e := range s.entries {
		if !e.open {
			all = append(all, victim{name, e.used, e.worth})
		}
	}
	slices.SortFunc(all, func(a, b victim) int { return cmp.Or(cmp.Compare(a.worth, b.worth), cmp.Compare(a.used, b.used)) })
	for _, v := range all[:min(n, len(all))] {
		s.write(v.name, entry{})
	}
}
