package builtin

import (
	"cmp"
	"encoding/json"
	"errors"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/ushercluster/usher/agent/engine"
)

const statesPerPage = 100

// savedState is what a session takes to another engine. The browser keeps sending the same cookie there.
type savedState struct {
	Cookie     string                `json:"cookie"`
	Selections map[string]Selections `json:"selections"`
	Checklist  checklist             `json:"checklist,omitzero"`
}

// bind records the ID under which the door knows the session.
func (s *session) bind(doorID string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.doorID == "" && doorID != "" && len(doorID) <= 2*sessionBytes {
		s.doorID, s.changed = doorID, s.changes.Add(1)
	}
}

func (s *session) boundToOther(doorID string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.doorID != "" && doorID != "" && len(doorID) <= 2*sessionBytes && s.doorID != doorID
}

func (s *session) export() engine.SessionState {
	s.mu.Lock()
	defer s.mu.Unlock()
	state, err := json.Marshal(savedState{s.id, s.selections, s.checklist})
	// Send a placeholder that is just over the limit, so that the agent reports the state as too large and the response stays small.
	if err != nil || len(state) > engine.MaxSessionState {
		state = []byte(strconv.Quote(strings.Repeat(" ", engine.MaxSessionState)))
	}
	return engine.SessionState{ID: s.doorID, State: state}
}

// changedSince lists the sessions that have changed since a cursor, in the order of their last changes.
func (t *sessions) changedSince(cursor string) engine.SessionsPage {
	var since uint64
	if number, ours := strings.CutPrefix(cursor, t.start); ours {
		since, _ = strconv.ParseUint(number, 10, 64) // a malformed number lists all sessions
	}
	until, changed := t.changes.Load(), map[uint64]*session{}
	t.mu.Lock()
	for _, s := range t.byID {
		s.mu.Lock()
		if s.doorID != "" && s.changed > since {
			changed[s.changed] = s
		}
		s.mu.Unlock()
	}
	t.mu.Unlock()
	order := slices.Sorted(maps.Keys(changed))
	page := engine.SessionsPage{Sessions: []engine.SessionState{}, More: len(order) > statesPerPage}
	if page.More {
		order, until = order[:statesPerPage], min(until, order[statesPerPage-1])
	}
	for _, n := range order {
		page.Sessions = append(page.Sessions, changed[n].export())
	}
	page.Cursor = t.start + strconv.FormatUint(until, 10)
	return page
}

// restore replaces a session with a saved one. With an error, nothing changes.
func (t *sessions) restore(doorID string, state []byte) error {
	var saved savedState
	if json.Unmarshal(state, &saved) != nil || len(saved.Cookie) != 2*sessionBytes {
		return errors.New("the state was not saved by the built-in engine")
	}
	s := &session{id: saved.Cookie, seen: t.now(), changes: &t.changes, checklist: saved.Checklist}
	var err error
	for key, selected := range saved.Selections {
		err = cmp.Or(err, s.updateSelections(key, selected))
	}
	if err == nil {
		s.history = history{Restored: true}
		t.add(s, doorID)
	}
	return err
}

func (s *Server) serveSessionStates(w http.ResponseWriter, r *http.Request) {
	s.writeJSON(w, s.sessions.changedSince(r.URL.Query().Get("since")))
}

func (s *Server) serveRestore(w http.ResponseWriter, r *http.Request) {
	var in engine.SessionState
	err := readBody(w, r, &in)
	if err == nil {
		err = s.sessions.restore(r.PathValue("id"), in.State)
	}
	if err != nil {
		s.writeProblem(w, engine.Problem{Status: http.StatusUnprocessableEntity, Code: engine.CodeBadRequest, Detail: err.Error()})
		return
	}
	w.WriteHeader(http.StatusNoContent)
}
