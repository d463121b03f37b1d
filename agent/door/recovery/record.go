package recovery

import (
	"cmp"
	"container/list"
	"time"

	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	maxState = 32 << 10 // see docs/reference/engine-api.md
	maxStore = 256 << 20
)

// Record is one immutable version of a session's state. A record without a state supersedes older copies on other nodes.
type Record struct {
	Session     session.ID     `json:"session"`
	Application string         `json:"application"`
	User        []byte         `json:"user"` // not a string, in which JSON would replace invalid UTF-8
	SignIn      session.SignIn `json:"sign_in"`
	Engine      peer.EngineID  `json:"engine"` // where the state was saved
	Moves       int            `json:"moves"`
	Sequence    int64          `json:"sequence"` // at least the time of saving in Unix nanoseconds, so that it grows across restarts
	Life        time.Duration  `json:"life"`     // how long a keeper holds the record unless it is sent again
	TooLarge    bool           `json:"too_large,omitempty"`
	Problem     string         `json:"problem,omitempty"` // "", api.StateIncomplete or api.StateFailed
	State       []byte         `json:"state,omitempty"`
}

// newer reports whether r supersedes other. Either may be nil.
func (r *Record) newer(other *Record) bool {
	return r != nil && (other == nil || cmp.Or(cmp.Compare(r.Moves, other.Moves), cmp.Compare(r.Sequence, other.Sequence)) > 0)
}

// belongsTo reports whether the record may be restored for a user of an application. outs may be nil.
func (r *Record) belongsTo(application, user string, outs *pass.SignOuts) bool {
	return r.Application == application && !r.excludes(user) && !r.signedOut(outs)
}

// excludes reports whether the record names another user. An anonymous session keeps its state when its user is identified.
func (r *Record) excludes(user string) bool { return len(r.User) > 0 && string(r.User) != user }

func (r *Record) signedOut(outs *pass.SignOuts) bool {
	return r.SignIn.ID != 0 && (outs == nil || r.SignIn.SignedOut(outs, string(r.User)))
}

// erased returns a copy of r without the state. The copy's sequence number is higher by only one, so it supersedes r but not a state that
// is saved later, if the session continues on another engine.
func (r *Record) erased() *Record {
	next := *r
	next.State, next.TooLarge, next.Problem, next.Sequence = nil, false, "", r.Sequence+1
	return &next
}

// size is an upper bound for the bytes that the record needs, in memory or in a call before base64.
func (r *Record) size() int { return len(r.State) + len(r.User) + 576 }

// store holds the newest record of each session. Beyond maxStore bytes, it evicts the records that arrived first. The zero value is
// empty.
type store struct {
	byID    map[session.ID]*list.Element
	order   list.List // of stored, oldest first
	bytes   int
	evicted int
}

type stored struct {
	*Record
	until  time.Time
	holder string // the Service.start of another agent that has the record too; "" if none is known
}

func (s *store) get(id session.ID) *Record {
	if e := s.byID[id]; e != nil {
		return e.Value.(stored).Record
	}
	return nil
}

// put adds or renews a record, unless the store has a newer one.
func (s *store) put(r *Record, now time.Time) { s.putFrom("", r, now) }

// putFrom is put for a record from another agent. holder is that agent's Service.start.
func (s *store) putFrom(holder string, r *Record, now time.Time) {
	old, until := s.get(r.Session), now.Add(r.Life)
	if old.newer(r) {
		return
	}
	// This is another copy of the stored record. Keep the later expiry, because a copy that a keeper passed on has less time left.
	if !r.newer(old) && until.Before(s.byID[r.Session].Value.(stored).until) {
		until = s.byID[r.Session].Value.(stored).until
	}
	s.take(r.Session)
	if s.byID == nil {
		s.byID = map[session.ID]*list.Element{}
	}
	s.byID[r.Session] = s.order.PushBack(stored{r, until, holder})
	for s.bytes += r.size(); s.bytes > maxStore; s.evicted++ {
		s.take(s.order.Front().Value.(stored).Session)
	}
}

// noteHolder records that the agent whose Service.start is holder has this version of a record.
func (s *store) noteHolder(holder string, r *Record) {
	if e := s.byID[r.Session]; e != nil && !e.Value.(stored).newer(r) {
		e.Value = stored{e.Value.(stored).Record, e.Value.(stored).until, holder}
	}
}

// take removes and returns a session's record, or nil.
func (s *store) take(id session.ID) *Record {
	r := s.get(id)
	if r != nil {
		s.order.Remove(s.byID[id])
		delete(s.byID, id)
		s.bytes -= r.size()
	}
	return r
}

// sweep removes expired records and erases the states of users who have signed out.
func (s *store) sweep(now time.Time, outs *pass.SignOuts) {
	for id, e := range s.byID {
		switch r := e.Value.(stored); {
		case now.After(r.until):
			s.take(id)
		case r.State != nil && outs != nil && r.signedOut(outs): // outs is nil while the agent starts
			s.put(r.erased(), now)
		}
	}
}
