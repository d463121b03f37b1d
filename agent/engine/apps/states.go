package apps

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/engine"
)

// The engine keeps the last state of each session. That gives the agent one cursor for all processes, and lets a session keep its
// state when it changes to another process on this node.

const (
	pollTimeout   = time.Second // so that one busy process does not delay the states of the others
	pollRetry     = 30 * time.Second
	statesPerPage = 100

	// maxReply limits a process's response. It is far above the documented limit, so that one huge state does not keep the states of
	// other sessions from being saved.
	maxReply = 8 * engine.MaxSessionsPage
)

func (s *Server) getSessions(r *http.Request) any {
	// With "check", the agent only wants to know whether the engine has restarted, and must not wait for a busy process.
	if r.FormValue("check") == "" {
		s.pollAll(r.Context())
	}
	var since uint64
	if number, ok := strings.CutPrefix(r.FormValue("since"), s.boot+"-"); ok {
		since, _ = strconv.ParseUint(number, 10, 64)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.saving = true
	var changed []*session
	for _, a := range s.apps {
		for _, u := range a.sessions {
			if u.saved > since {
				changed = append(changed, u)
			}
		}
	}
	slices.SortFunc(changed, func(x, y *session) int { return cmp.Compare(x.saved, y.saved) })
	page := engine.SessionsPage{More: len(changed) > statesPerPage, Sessions: []engine.SessionState{}}
	for _, u := range changed[:min(len(changed), statesPerPage)] {
		state := engine.SessionState{ID: u.id, State: u.state, Problem: u.problem}
		if u.unsaved {
			state.Problem = "failed"
		}
		page.Sessions, since = append(page.Sessions, state), u.saved
	}
	page.Cursor = fmt.Sprintf("%s-%d", s.boot, since)
	return page
}

// prepareLeaving fetches the launcher's report and the latest state if a visit may take its session away from an outdated process.
func (s *Server) prepareLeaving(v *visit) {
	var from *process
	var saving bool
	s.locked(func() {
		saving = s.saving
		var u *session
		if a := s.apps[v.name]; a != nil {
			u = a.sessions[v.Header.Get(headerSession)]
		}
		hasOutdated := u != nil && u.process != nil && u.process.outdated
		if hasOutdated && (v.page || !u.hasPage) {
			from = u.process
		}
	})
	if from == nil {
		return
	}

	s.readReports(from.app)
	if saving {
		s.pollAll(v.Context())
	}
}

// pollAll fetches the changed states from all processes.
func (s *Server) pollAll(ctx context.Context) {
	select {
	case s.polling <- struct{}{}:
		defer func() { <-s.polling }()
	case <-ctx.Done():
		return
	}
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	var polls sync.WaitGroup
	s.locked(func() {
		for _, p := range s.processes() {
			if now := time.Now(); p.ready && !p.version.static && !p.silent(now, blockedAfter) && !now.Before(p.pollAfter) {
				pause := p.probeEvery
				polls.Go(func() { s.poll(ctx, p, pause) })
			}
		}
	})
	polls.Wait()
}

// poll fetches the changed states from one process. The caller holds s.polling, which guards p.cursor and p.pollAfter.
// probeEvery is the pause between the process's probes.
func (s *Server) poll(ctx context.Context, p *process, probeEvery time.Duration) {
	for more := true; more; {
		resp, body, err := s.call(ctx, p, http.MethodGet, engine.DefaultPrefix+"sessions?since="+url.QueryEscape(p.cursor), nil, nil)
		if resp.status == 0 { // There was no response. The probes already report a process that is busy or gone.
			if p.cursor == "" && probeEvery > pollRetry { // The app probably builds its slow page for this path too.
				p.pollAfter = time.Now().Add(probeEvery)
			}
			return
		}
		page, problem := parseStates(resp, body, err)
		// The process has responded to GET sessions before, so a missing list is an error.
		if problem == "" && page.Cursor == "" && p.cursor != "" {
			problem = fmt.Sprint("it returned no list, with status ", resp.status)
		}
		s.locked(func() { s.notePoll(p, problem) })
		if problem != "" {
			return
		}
		if page.Cursor == "" {
			p.pollAfter = time.Now().Add(max(pollRetry, probeEvery))
			return
		}
		more, p.cursor = page.More && page.Cursor != p.cursor, page.Cursor
		s.locked(func() {
			for _, state := range page.Sessions {
				// Accept a state only from the session's own process, and only once that process has received the session's earlier
				// state.
				if u := p.app.sessions[state.ID]; u != nil && u.process == p && u.holder == p {
					s.save(u, state.State)
					u.problem = state.Problem
				}
			}
		})
	}
}

// parseStates reads a process's response to GET sessions. If the page has no cursor and problem is "", the app does not offer the call.
// problem never quotes the response.
func parseStates(resp reply, body []byte, readErr error) (page engine.SessionsPage, problem string) {
	switch {
	case resp.status == http.StatusTooManyRequests, resp.status >= 500 && resp.status != http.StatusNotImplemented:
		return page, fmt.Sprint("it returned status ", resp.status)
	case resp.status != http.StatusOK || !bytes.HasPrefix(bytes.TrimSpace(body), []byte("{")):
		return page, ""
	case readErr != nil || len(body) >= maxReply:
		return page, "the response is too long or too slow; send a string of 32 KiB in place of a larger state"
	case json.Unmarshal(body, &page) != nil || len(page.Cursor) > engine.MaxCursor:
		return page, `the response is not valid JSON with a "cursor" of at most 4 KiB and a list "sessions"`
	}
	return page, ""
}

// notePoll records the outcome of fetching the sessions' states from p. problem is "" after a success, and is logged when it first
// occurs. Each session for which saving has started or stopped failing is marked as changed, so that the agent is notified. The caller
// holds the lock.
func (s *Server) notePoll(p *process, problem string) {
	if problem != "" && problem != p.pollError {
		p.app.log.add(fmt.Sprintf("[%d] usher: cannot save the states of the process's sessions: %s", p.number, problem))
	}
	p.pollError = problem
	for _, u := range p.app.sessions {
		if u.process == p && u.unsaved != (problem != "") {
			s.saves++
			u.unsaved, u.saved = problem != "", s.saves
		}
	}
}

// save replaces a session's state. The caller holds the lock.
func (s *Server) save(u *session, state json.RawMessage) {
	// Store a placeholder that is just over the limit, so that the agent reports the state as too large.
	if len(state) > engine.MaxSessionState {
		state = json.RawMessage(strconv.Quote(strings.Repeat("-", engine.MaxSessionState)))
	} else if string(state) == "null" {
		state = nil
	}
	s.saves++
	u.state, u.problem, u.saved = state, "", s.saves
}

// putSession accepts a moved session's state. If a process is ready, it gets the state at once, so that the agent learns of a refusal.
func (s *Server) putSession(r *http.Request) any {
	var state engine.SessionState
	err := json.NewDecoder(r.Body).Decode(&state)
	id := r.PathValue("id")
	if err != nil || state.ID != id || r.Header.Get(headerSession) != id || len(state.State) > engine.MaxSessionState {
		return problem(http.StatusBadRequest, engine.CodeBadRequest, "the call needs one session ID and a state of at most 32 KiB")
	}
	key, _ := url.QueryUnescape(r.Header.Get(headerDocument))
	v := &visit{Request: r}
	s.locked(func() {
		if a := s.document(key); a != nil {
			u := a.session(state.ID, time.Now())
			s.save(u, state.State)
			v.name, u.holder = a.name, nil
		}
	})
	if v.name == "" {
		return unknownApp()
	}
	if s.acquire(v, 0) != nil { // No process is ready, so the session's first request restores the state.
		return nil
	}
	defer s.release(v)
	if !s.restore(v) {
		return problem(http.StatusUnprocessableEntity, engine.CodeFailed, "the app did not accept the state")
	}
	return nil
}

// restore gives the visit's process the session's state, unless it has it already. It returns false if the process refuses it.
func (s *Server) restore(v *visit) bool {
	u, p := v.session, v.process
	var state json.RawMessage
	s.await(v.Context(), func() bool {
		if u.restoring {
			return false
		}
		if u.process == p && u.holder != p {
			if u.restoring = u.state != nil && len(u.state) <= engine.MaxSessionState; u.restoring {
				state = u.state
			} else {
				u.holder = p
			}
		}
		return true
	})
	if state == nil {
		return true
	}
	h := http.Header{
		"Content-Type": {"application/json"}, headerSession: {u.id}, headerDocument: {url.QueryEscape(v.name)},
		headerCredentials: v.Header[headerCredentials],
	}
	s.identify(h, v)
	// Do not use the request's context, or a user who reloads the page during the restore would lose the state.
	ctx, cancel := context.WithTimeout(s.ctx, engine.RestoreTimeout)
	defer cancel()
	body := bytes.NewReader(encode(engine.SessionState{ID: u.id, State: state}))
	resp, _, err := s.call(ctx, p, http.MethodPut, engine.DefaultPrefix+"sessions/"+url.PathEscape(u.id), h, body)
	accepted := err == nil && resp.status/100 == 2 && !resp.html
	s.update(func() {
		// Discard a state that was not accepted. It is not offered again, because it may have crashed the process.
		if u.restoring, u.holder = false, p; !accepted {
			s.save(u, nil)
			p.app.log.add(fmt.Sprintf("[%d] usher: the process did not accept the saved state of session %s", p.number, u.id))
		}
	})
	return accepted
}
