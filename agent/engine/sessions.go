package engine

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"time"
)

// Limits of the calls GET sessions and PUT sessions/ID.
const (
	MaxSessionState = 32 << 10         // bytes of one state, as JSON
	MaxSessionsPage = 4 << 20          // bytes of one response to GET sessions
	MaxCursor       = 4 << 10          // bytes of a cursor
	RestoreTimeout  = 60 * time.Second // for PUT sessions/ID; the engine may have to start a process or load a document
)

// SessionsPage is the response to GET sessions?since=CURSOR.
type SessionsPage struct {
	Cursor   string         `json:"cursor"`         // opaque; the next call passes it as since
	More     bool           `json:"more,omitempty"` // further changes did not fit
	Sessions []SessionState `json:"sessions"`
}

// SessionState is the whole state of one session. It is also the body of PUT sessions/ID.
type SessionState struct {
	ID    string          `json:"id"`    // the value of X-Usher-Session
	State json.RawMessage `json:"state"` // any JSON value; null discards the saved state
	// Problem is "incomplete" if State lacks some values, and "failed" if it is outdated.
	Problem string `json:"problem,omitempty"`
}

const (
	sessionsTimeout = 5 * time.Second
	maxSessionPages = 1000 // limit on the pages that one poll fetches
)

// SessionStates calls each for the sessions that have changed since a cursor, with nil for a discarded state. It returns the next
// cursor, even with an error. The error wraps errors.ErrUnsupported if the engine has no such call, and never quotes the response.
func (e *Engine) SessionStates(ctx context.Context, since string, each func(id string, state []byte, problem string)) (string, error) {
	for range maxSessionPages {
		page, err := e.sessionsPage(ctx, "?since="+url.QueryEscape(since))
		if err != nil {
			return since, fmt.Errorf("GET sessions: %w", err)
		}
		for _, s := range page.Sessions {
			if string(s.State) == "null" {
				s.State = nil
			}
			each(s.ID, s.State, s.Problem)
		}
		if !page.More {
			return page.Cursor, nil
		}
		if page.Cursor == since { // The next call would return the same page.
			break
		}
		since = page.Cursor
	}
	return since, errors.New(`GET sessions: the list does not end: set "more" only with a new cursor`)
}

// SessionsCursor returns the engine's next cursor, which shows whether it has restarted. The engine need not look for changes.
func (e *Engine) SessionsCursor(ctx context.Context, since string) (string, error) {
	page, err := e.sessionsPage(ctx, "?check=1&since="+url.QueryEscape(since))
	return page.Cursor, err
}

func (e *Engine) sessionsPage(ctx context.Context, query string) (SessionsPage, error) {
	resp, err := e.sessionsCall(ctx, sessionsTimeout, request{method: http.MethodGet, target: query, limit: MaxSessionsPage})
	if err != nil {
		return SessionsPage{}, err
	}
	return parseSessionsResponse(resp, e.cfg.API.SecretFile != "")
}

func parseSessionsResponse(resp response, withSecret bool) (page SessionsPage, err error) {
	switch {
	case resp.denied() && withSecret:
		return page, fmt.Errorf("the engine rejected the shared secret with status %d", resp.status)
	case resp.status == http.StatusTooManyRequests, resp.status >= 500 && resp.status != http.StatusNotImplemented:
		return page, fmt.Errorf("the engine returned status %d", resp.status)
	case resp.status != http.StatusOK || !resp.isJSON():
		return page, errors.ErrUnsupported
	case resp.truncated:
		return page, fmt.Errorf(`the response is longer than %d bytes: list fewer sessions, and set "more"`, MaxSessionsPage)
	case json.Unmarshal(resp.body, &page) != nil:
		return page, errors.New(`the response is not valid JSON with a string "cursor" and a list "sessions"`)
	// This is not a page of sessions. Some engines respond to every path with unrelated JSON.
	case page.Cursor == "" && page.Sessions == nil:
		return page, errors.ErrUnsupported
	case len(page.Cursor) > MaxCursor:
		return page, fmt.Errorf("the cursor is longer than %d bytes", MaxCursor)
	}
	return page, nil
}

// RestoreSession sends a session's state with the headers in h, and reports whether the engine accepted it. id consists of hex digits.
func (e *Engine) RestoreSession(ctx context.Context, id string, state []byte, h http.Header) (accepted bool, err error) {
	header := http.Header{"X-Usher-Session": {id}}
	maps.Copy(header, h)
	header.Del("Authorization")
	body := fmt.Appendf(nil, `{"id":%q,"state":%s}`, id, state) // json.Marshal would escape characters, and so exceed the size limit
	resp, err := e.sessionsCall(ctx, RestoreTimeout, request{method: http.MethodPut, target: "/" + id, header: header, body: body})
	if err == nil && resp.status >= 500 {
		err = fmt.Errorf("the engine returned status %d", resp.status)
	}
	// An HTML response comes from an engine that responds to every path with a page, so it is not an acceptance.
	return resp.status/100 == 2 && (len(resp.body) == 0 || mediaType(resp.header) != "text/html"), err
}

// sessionsCall makes a request to the path "sessions" followed by c.target. It hides the errors of the HTTP parser, which could quote a
// session's state.
func (e *Engine) sessionsCall(ctx context.Context, timeout time.Duration, c request) (response, error) {
	if e.cfg.API.Off {
		return response{}, errors.ErrUnsupported
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	c.target, c.secret = e.cfg.API.Prefix+"sessions"+c.target, true
	resp, err := e.roundTrip(ctx, c)
	if errors.Is(err, errReadResponse) && ctx.Err() == nil {
		err = errors.New("the response is incomplete or not valid HTTP")
	}
	return resp, err
}
