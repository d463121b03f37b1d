package builtin

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/base/logs"
)

const (
	maxMessage   = 64 << 10
	writeTimeout = 10 * time.Second
)

// selectMessage is a browser's message: the columns to change, with an empty list to clear a
// selection. {} requests the current state.
type selectMessage struct {
	Select Selections `json:"select"`
}

// stateMessage is the response to a selectMessage. If the change was refused, Error is set and the other fields hold the unchanged
// state.
type stateMessage struct {
	Rows       int                    `json:"rows"`
	Sums       map[string]json.Number `json:"sums"`
	Selections Selections             `json:"selections"`
	Requests   int64                  `json:"requests"`
	Error      string                 `json:"error,omitempty"`
}

func (s *Server) serveWebSocket(w http.ResponseWriter, r *http.Request) {
	key := r.PathValue("key")
	if _, err := s.loader.open(r.Context(), key); err != nil {
		s.writeError(w, key, err)
		return
	}
	if !sameOrigin(r) {
		http.Error(w, "cross-origin WebSocket refused", http.StatusForbidden)
		return
	}
	release, ok := s.life.hold()
	if !ok {
		s.writeError(w, key, errClosed)
		return
	}
	defer release()
	ss, err := s.sessions.getOrCreate(w, r)
	if err != nil {
		s.writeError(w, key, err)
		return
	}
	ss.note(r.Header)
	// Accept's own origin check is skipped, because sameOrigin has already checked the origin.
	c, err := websocket.Accept(w, r, &websocket.AcceptOptions{InsecureSkipVerify: true})
	if err != nil {
		s.log.Debug().Err(err).Msg("websocket refused")
		return
	}
	ss.addWebSockets(1)
	defer ss.addWebSockets(-1)
	s.webSockets.Add(1)
	s.webSocketsOpened.Add(1)
	defer s.webSockets.Add(-1)
	s.serveMessages(c, ss, key)
}

// serveMessages handles messages until either side closes or the session times out.
func (s *Server) serveMessages(c *websocket.Conn, ss *session, key string) {
	defer func() { _ = c.CloseNow() }()
	c.SetReadLimit(maxMessage)
	closed := make(chan struct{})
	stop := context.AfterFunc(s.life.ctx, func() {
		defer close(closed)
		_ = c.Close(websocket.StatusGoingAway, "the engine is stopping")
	})
	defer func() {
		if !stop() {
			<-closed
		}
	}()
	for {
		// Do not use s.life.ctx: canceling it would close the connection before the close frame above is sent.
		ctx, cancel := context.WithTimeout(context.Background(), s.o.SessionIdle)
		_, msg, err := c.Read(ctx)
		cancel()
		if err != nil {
			return
		}
		if err := s.handleMessage(c, ss, key, msg); err != nil {
			s.log.Debug().Str(logs.Document, key).Str(logs.Session, ss.short()).Err(err).Msg("websocket ended")
			return
		}
	}
}

// handleMessage handles one message. An error ends the connection.
func (s *Server) handleMessage(c *websocket.Conn, ss *session, key string, msg []byte) error {
	ctx, cancel := context.WithTimeout(s.life.ctx, writeTimeout)
	defer cancel()
	var m selectMessage
	if err := json.Unmarshal(msg, &m); err != nil {
		_ = c.Close(websocket.StatusUnsupportedData, "not a JSON message")
		return fmt.Errorf("read message: %w", err)
	}
	t, err := s.loader.open(ctx, key)
	if err != nil {
		return err
	}
	s.crowd.delay(ctx)
	requests := ss.touch(s.o.Now())
	refused := t.checkColumns(m.Select)
	if refused == nil {
		refused = ss.updateSelections(key, m.Select)
	}
	out, err := t.state(ss.selected(key))
	if err != nil {
		return err
	}
	out.Requests = requests
	if refused != nil {
		out.Error = refused.Error()
	}
	b, err := json.Marshal(out)
	if err != nil {
		return fmt.Errorf("encode state: %w", err)
	}
	// Do not use s.life.ctx: canceling it during the write would close the connection before the close frame is sent.
	ctx, cancelWrite := context.WithTimeout(context.Background(), writeTimeout)
	defer cancelWrite()
	return c.Write(ctx, websocket.MessageText, b)
}

// checkColumns returns an error for a selection in a column that does not exist.
func (t *Table) checkColumns(sel Selections) error {
	for name := range sel {
		if _, ok := t.column(name); !ok {
			return fmt.Errorf("select %q: %w", name, ErrNoColumn)
		}
	}
	return nil
}

// known removes the selections of columns that a reload removed, and returns sel.
func (t *Table) known(sel Selections) Selections {
	maps.DeleteFunc(sel, func(name string, _ []string) bool { _, ok := t.column(name); return !ok })
	return sel
}

// state evaluates selections.
func (t *Table) state(sel Selections) (stateMessage, error) {
	sel = t.known(sel)
	ans, err := t.Query(Query{Where: sel, Sums: t.numeric()})
	if err != nil {
		return stateMessage{}, err
	}
	return stateMessage{Rows: ans.Rows, Sums: ans.Sums, Selections: sel}, nil
}

// sameOrigin reports whether the requesting page may open this WebSocket. Browsers always send Origin, and a page cannot forge
// X-Forwarded-Host on a WebSocket, so the host that the door received is accepted too.
func sameOrigin(r *http.Request) bool {
	origin := r.Header.Get("Origin")
	if origin == "" {
		return true // Browsers always send Origin, so this client is not a browser, and needs no check.
	}
	u, err := url.Parse(origin)
	if err != nil || u.Host == "" {
		return false
	}
	return strings.EqualFold(u.Host, r.Host) || strings.EqualFold(u.Host, r.Header.Get("X-Forwarded-Host"))
}
