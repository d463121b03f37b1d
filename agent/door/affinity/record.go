package affinity

import (
	"errors"
	"time"
	"unique"

	"github.com/ushercluster/usher/fsm/peer"
)

// Record is a trace or a link on its way to another node. Agents exchange it as JSON.
type Record struct {
	Name    []byte        `json:"name"`
	Engine  string        `json:"engine"`
	Session []byte        `json:"session,omitempty"` // where a link leads
	Opened  int64         `json:"opened,omitempty"`
	Idle    time.Duration `json:"idle,omitempty"` // since the last use; a point in time would depend on the two clocks
	Open    bool          `json:"open,omitempty"`
	Worth   Worth         `json:"worth,omitempty"`
	Deleted bool          `json:"deleted,omitempty"` // the name no longer leads to Engine
	// Repeated means that the sender has not changed the entry, but sends all that it has. The receiver may be the entry's author.
	Repeated bool `json:"repeated,omitempty"`
}

// CallTimeout limits a call with records. A use can therefore seem later by this much after it has been copied.
const CallTimeout = 2 * time.Second

// key names an entry as the routes of one engine know it.
type key struct {
	name   Name
	engine string
}

// keysOf returns the keys of an engine's entries.
func (s *Store) keysOf(engine string) (keys []key) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for name, e := range s.entries {
		if e.engine.Value() == engine {
			keys = append(keys, key{name, engine})
		}
	}
	return keys
}

// export returns the present state of some entries. The map says which of them this node has changed.
func (s *Store) export(keys map[key]bool) (records []Record) {
	now := s.cfg.Now().UnixNano()
	s.mu.Lock()
	defer s.mu.Unlock()
	for k, changed := range keys {
		r := Record{Name: k.name[:], Engine: k.engine}
		switch e, exists := s.entries[k.name]; {
		case exists && e.engine.Value() == k.engine:
			r.Opened, r.Idle, r.Open, r.Worth = e.opened, time.Duration(now-e.used), e.open, e.worth
			r.Repeated = !changed || e.copied
			if e.isLink() {
				r.Session = e.session[:]
			}
		case changed:
			r.Deleted = true
		default:
			continue
		}
		records = append(records, r)
	}
	return records
}

// Merge stores the records of another node. If a name is known, the later use wins.
func (s *Store) Merge(records []Record) error {
	now := s.cfg.Now().UnixNano()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range records {
		if len(r.Name) != len(Name{}) || !peer.ValidName(r.Engine) {
			return errors.New("a trace has an invalid name or engine")
		}
		e := entry{engine: unique.Make(r.Engine), opened: r.Opened, used: now - int64(max(r.Idle, 0)), open: r.Open, worth: r.Worth, copied: true}
		copy(e.session[:], r.Session)
		old, exists := s.entries[Name(r.Name)]
		switch {
		case r.Deleted && old.engine == e.engine: // The entry may already name the engine to which the session has moved.
			s.write(Name(r.Name), entry{})
			s.noteDeleted(Name(r.Name))
		case r.Repeated && !exists && s.deleted[Name(r.Name)] != 0: // The sender was away when the session ended.
		case e.isLink() && old.open && time.Duration(e.used-old.used) <= CallTimeout:
			// The search for a client key has renewed this link, just before the key got a session of its own.
		case !r.Deleted && (!exists || r.replaces(old, time.Duration(e.used-old.used))):
			s.write(Name(r.Name), e)
		}
	}
	return nil
}

// replaces reports whether the record replaces an entry, given how much later its use was. Uses that are closer than CallTimeout may be the
// same one. A change then wins, and so does the end of the session, which the receiver may have missed. Other repetitions lose.
func (r *Record) replaces(old entry, later time.Duration) bool {
	ends := old.open && !r.Open && r.Session == nil && r.Engine == old.engine.Value()
	return later > CallTimeout || (!r.Repeated || ends) && later >= -CallTimeout
}
