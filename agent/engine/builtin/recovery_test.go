package builtin

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine"
)

func TestSessionStatesArePaginatedAndRestoredIfValid(t *testing.T) {
	s, _ := newServer(t, nil, nil)
	list := func(since string, want int, more bool) engine.SessionsPage {
		t.Helper()
		page := decode[engine.SessionsPage](t, get(s, engine.DefaultPrefix+"sessions?since="+since, "User-Agent", "usher").Body)
		if len(page.Sessions) != want || page.More != more {
			t.Fatalf("GET sessions since %q = %d sessions and more: %t, want %d and %t", since, len(page.Sessions), page.More, want, more)
		}
		return page
	}
	restore := func(state string) int {
		body := strings.NewReader(`{"state":` + state + `}`)
		return do(s, httptest.NewRequest(http.MethodPut, engine.DefaultPrefix+"sessions/ab", body), "User-Agent", "usher").Code
	}
	get(s, "/") // This session did not come through a door, so it must not be listed.
	for i := range statesPerPage + 5 {
		get(s, "/", "X-Usher-Session", fmt.Sprintf("%016x", i))
	}
	end := list(list("", statesPerPage, true).Cursor, 5, false).Cursor
	list("of-another-process-999", statesPerPage, true)
	for _, state := range []string{`5`, `null`, `{"cookie":"short"}`, `{`} {
		if code := restore(state); code != http.StatusUnprocessableEntity {
			t.Errorf("restoring the state %s = %d, want 422", state, code)
		}
	}
	list(end, 0, false)
	state := `{"cookie":"` + strings.Repeat("a", 32) + `","selections":{"sales":{"region":["North"]}}}`
	code, got := restore(state), list(end, 1, false).Sessions[0]
	if code != http.StatusNoContent || got.ID != "ab" || string(got.State) != state {
		t.Errorf("restoring = %d, and the list then has %s; want 204, and session ab with %s", code, got, state)
	}
}

func TestTwoUsersOfOneBrowserDoNotShareSelections(t *testing.T) {
	s, _ := newServer(t, nil, nil)
	cookie := strings.Repeat("a", 32)
	testkit.OK(t, s.sessions.restore("ada", []byte(`{"cookie":"`+cookie+`","selections":{"sales":{"region":["North"]}}}`)))
	for _, user := range []string{"ben", "ada", "ben", "ada"} {
		w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/", nil)
		r.Header = http.Header{"Cookie": {cookieName + "=" + cookie}, "X-Usher-Session": {user}}
		found, err := s.sessions.getOrCreate(w, r)
		testkit.OK(t, err)
		if got := found.selected("sales"); (len(got) > 0) != (user == "ada") || len(w.Header()) > 0 {
			t.Errorf("%s gets the selections %v and the headers %v, want selections only for ada and no new cookie", user, got, w.Header())
		}
	}
}

func TestSessionCallsRejectCallersOtherThanTheAgent(t *testing.T) {
	s, _ := newServer(t, nil, nil)
	for method, call := range map[string]string{http.MethodGet: "sessions", http.MethodPut: "sessions/ab"} {
		if got := do(s, httptest.NewRequest(method, engine.DefaultPrefix+call, nil)).Code; got != http.StatusUnauthorized {
			t.Errorf("%s %s: status %d, want 401", method, call, got)
		}
	}
}
