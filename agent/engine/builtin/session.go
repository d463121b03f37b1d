package builtin

import (
	"encoding/hex"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	cookieName   = "demo-session"
	sessionBytes = 16

	maxSessions      = 10_000
	maxSelected      = 1_000 // values that one session has selected in one document
	maxSessionTables = 64    // documents in which one session has selections
)

// session is the state of one browser. It lives in this process's memory: a user who is
// routed to another engine loses it, unless the agent has saved it.
type session struct {
	id      string         // the value of its cookie
	key     string         // see sessions.keyOf
	changes *atomic.Uint64 // points to sessions.changes

	mu         sync.Mutex
	seen       time.Time
	open       int // open WebSockets, which keep the session from being idle
	requests   int64
	selections map[string]Selections // by document
	doorID     string                // the value of X-Usher-Session
	changed    uint64                // the value of sessions.changes at its last change, which cursors are compared with
	history    history
	checklist  checklist // zero outside the demo
}

// history is what the pages tell a user about the session's past. It is not saved.
type history struct {
	MovedFrom string // the node that the session has left, or ""
	Restored  bool   // it began with a saved state
	Selected  bool   // the user has changed the selections on this engine
	Switched  bool   // it has come through more than one door
	door      string // the last one
}

// maxNodeName limits the names that a session keeps from request headers.
const maxNodeName = 64

// note records the door and the move that a request reports. The door reports a move only once.
func (s *session) note(h http.Header) history {
	s.mu.Lock()
	defer s.mu.Unlock()
	if from := h.Get("X-Usher-Moved-From"); from != "" && len(from) <= maxNodeName {
		s.history.MovedFrom = from
	}
	if door := h.Get("X-Usher-Door"); door != "" && len(door) <= maxNodeName {
		s.history.Switched = s.history.Switched || s.history.door != "" && s.history.door != door
		s.history.door = door
	}
	return s.history
}

// short returns the part of the ID that may be shown. The full ID is a secret.
func (s *session) short() string { return s.id[:8] }

// touch counts a request.
func (s *session) touch(now time.Time) int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.seen = now
	s.requests++
	return s.requests
}

// requestCount returns the number of requests, without counting one.
func (s *session) requestCount() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.requests
}

func (s *session) addWebSockets(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.open += n
}

func (s *session) idleSince() (seen time.Time, open bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.seen, s.open > 0
}

// selected returns a copy of the selections in a document.
func (s *session) selected(key string) Selections {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := make(Selections, len(s.selections[key]))
	maps.Copy(out, s.selections[key]) // A shallow copy is enough, because the slices are never modified.
	return out
}

// updateSelections replaces the selections of the columns in change; an empty list clears a
// column's selection. With an error, nothing changes.
func (s *session) updateSelections(key string, change Selections) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	next := maps.Clone(s.selections[key])
	if next == nil {
		next = Selections{}
	}
	for column, values := range change {
		if len(values) == 0 {
			delete(next, column)
			continue
		}
		next[column] = slices.Compact(slices.Sorted(slices.Values(values)))
	}
	n := 0
	for _, values := range next {
		n += len(values)
	}
	if n > maxSelected {
		return fmt.Errorf("%d values selected: at most %d are kept", n, maxSelected)
	}
	if _, known := s.selections[key]; !known && len(s.selections) >= maxSessionTables {
		return fmt.Errorf("selections in more than %d documents", maxSessionTables)
	}
	if s.selections == nil {
		s.selections = map[string]Selections{}
	}
	s.selections[key], s.changed = next, s.changes.Add(1)
	s.history.Selected = s.history.Selected || len(change) > 0
	return nil
}

// dropMissing deselects values that the document no longer contains.
func (s *session) dropMissing(key string, has func(column, value string) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for column, values := range s.selections[key] {
		left := slices.DeleteFunc(slices.Clone(values), func(v string) bool { return !has(column, v) })
		if len(left) < len(values) {
			s.changed = s.changes.Add(1)
		}
		if s.selections[key][column] = left; len(left) == 0 {
			delete(s.selections[key], column)
		}
	}
}

// sessions is the session table. It has no background sweeper: every request, including the agent's health probes, triggers the
// sweep.
type sessions struct {
	idle time.Duration
	now  func() time.Time
	rand io.Reader

	start   string        // a random prefix that identifies the cursors of this process
	changes atomic.Uint64 // numbers the changes of all sessions

	mu      sync.Mutex
	byID    map[string]*session
	created int64
	swept   time.Time
}

// keyOf returns a session's key in the table, which is normally its cookie. Different users of one browser send the same cookie, so if
// the cookie already belongs to another of the door's sessions, the key also includes doorID.
func (t *sessions) keyOf(cookie, doorID string) string {
	t.mu.Lock()
	first, own := t.byID[cookie], t.byID[cookie+";"+doorID]
	t.mu.Unlock()
	if own != nil || first != nil && first.boundToOther(doorID) {
		return cookie + ";" + doorID
	}
	return cookie
}

// find returns the session that r's cookie names, or nil.
func (t *sessions) find(r *http.Request) *session {
	c, err := r.Cookie(cookieName)
	if err != nil {
		return nil
	}
	key := t.keyOf(c.Value, r.Header.Get("X-Usher-Session"))
	t.mu.Lock()
	s := t.byID[key]
	t.mu.Unlock()
	if s == nil || t.expired(s, t.now()) {
		return nil
	}
	return s
}

// getOrCreate returns the session of r, or creates one and sets its cookie.
func (t *sessions) getOrCreate(w http.ResponseWriter, r *http.Request) (*session, error) {
	doorID := r.Header.Get("X-Usher-Session")
	if s := t.find(r); s != nil {
		s.bind(doorID)
		return s, nil
	}
	// Reuse the browser's cookie, because another user of the same browser still needs it.
	if c, err := r.Cookie(cookieName); err == nil && t.keyOf(c.Value, doorID) != c.Value {
		return t.add(&session{id: c.Value, seen: t.now(), changes: &t.changes}, doorID), nil
	}
	var b [sessionBytes]byte
	if _, err := io.ReadFull(t.rand, b[:]); err != nil {
		return nil, fmt.Errorf("generate session ID: %w", err)
	}
	s := &session{id: hex.EncodeToString(b[:]), seen: t.now(), changes: &t.changes}
	t.add(s, doorID)
	http.SetCookie(w, &http.Cookie{
		Name: cookieName, Value: s.id, Path: "/", HttpOnly: true, SameSite: http.SameSiteLaxMode,
		Secure: r.TLS != nil || r.Header.Get("X-Forwarded-Proto") == "https",
	})
	return s, nil
}

func (t *sessions) add(s *session, doorID string) *session {
	s.key = t.keyOf(s.id, doorID)
	defer s.bind(doorID) // This must follow the insertion, or a cursor could skip the change.
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.byID) >= maxSessions {
		t.evict()
	}
	t.byID[s.key] = s
	t.created++
	return s
}

func (t *sessions) expired(s *session, now time.Time) bool {
	seen, open := s.idleSince()
	return !open && now.Sub(seen) >= t.idle
}

// sweep removes idle sessions, at most ten times per idle timeout.
func (t *sessions) sweep() {
	now := t.now()
	t.mu.Lock()
	defer t.mu.Unlock()
	if now.Sub(t.swept) < t.idle/10 {
		return
	}
	t.swept = now
	maps.DeleteFunc(t.byID, func(_ string, s *session) bool { return t.expired(s, now) })
}

// evict removes the least recently used of a few sessions in the map's random order: accurate
// enough, and cheap when an attacker fills the table.
func (t *sessions) evict() {
	var oldest *session
	var when time.Time
	n := 0
	for _, s := range t.byID {
		seen, open := s.idleSince()
		if !open && (oldest == nil || seen.Before(when)) {
			oldest, when = s, seen
		}
		if n++; n == 64 && oldest != nil {
			break
		}
	}
	if oldest != nil {
		delete(t.byID, oldest.key)
	}
}

// dropMissing deselects, in all sessions, the values that a document's new data does not contain.
func (t *sessions) dropMissing(key string, table *Table) {
	t.mu.Lock()
	all := slices.Collect(maps.Values(t.byID))
	t.mu.Unlock()
	known := map[[2]string]bool{} // cached, because many users select the same values
	has := func(column, value string) bool {
		is, ok := known[[2]string{column, value}]
		if !ok {
			is = table.has(column, value)
			known[[2]string{column, value}] = is
		}
		return is
	}
	for _, s := range all {
		s.dropMissing(key, has)
	}
}

func (t *sessions) count() (now int, created int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.byID), t.created
}
