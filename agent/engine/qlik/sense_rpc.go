package qlik

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"time"

	"github.com/coder/websocket"
	"github.com/coder/websocket/wsjson"

	"github.com/ushercluster/usher/agent/engine"
)

const (
	globalHandle = -1       // the handle for calls to the engine itself rather than to an app
	maxMessage   = 16 << 20 // the size limit of a message; it is high because a script that loops can print a lot between two polls
)

// rpcMessage is a response, or a notification if it has a Method.
type rpcMessage struct {
	ID     int
	Method string
	Result json.RawMessage
	Error  *struct {
		Code               int
		Message, Parameter string
	}
}

// decode stores the result of a call in out, or returns the call's error.
func (m *rpcMessage) decode(method string, out any) error {
	if e := m.Error; e != nil {
		code := map[int]string{5: engine.CodeDenied, 1003: engine.CodeUnknown, 11000: engine.CodeRunning}[e.Code]
		return fail(cmp.Or(code, engine.CodeFailed), "%s failed with error %d: %.300s %.200q", method, e.Code, e.Message, e.Parameter)
	}
	if len(m.Result) == 0 || m.Result[0] != '{' {
		return unexpected(method, "it has no result")
	}
	if err := json.Unmarshal(m.Result, out); err != nil {
		return unexpected(method, err)
	}
	return nil
}

// rpcSession is a JSON-RPC session with the engine. Several calls may be in progress, but only one goroutine may use it.
type rpcSession struct {
	conn     *websocket.Conn
	lastID   int
	pending  map[int]*rpcMessage // by ID; nil until the response arrives
	incoming chan *rpcMessage
	err      error // why incoming was closed
}

// dialEngine opens a session, which outlives ctx so that a reload can be canceled. The caller must close it.
func dialEngine(ctx context.Context, c *senseClient) (*rpcSession, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	addr := net.JoinHostPort(c.host, enginePort)
	// Make the URL unique. Connections with the same user and URL would share a session, and with it their app and their cancellation.
	url := "wss://" + addr + "/app/engineData/identity/usher-" + rand.Text()
	conn, resp, err := websocket.Dial(ctx, url, &websocket.DialOptions{ //nolint:bodyclose // Dial closes it
		HTTPClient: &http.Client{
			Transport: c.transport, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		},
		// Apps with section access already admit this user, because Qlik's own scheduler reloads them under its name.
		HTTPHeader: http.Header{"X-Qlik-User": {"UserDirectory=INTERNAL; UserId=sa_scheduler"}},
	})
	switch {
	case err == nil:
	case resp == nil:
		return nil, connectionError(ctx, addr, err)
	case response{status: resp.StatusCode}.denied():
		return nil, fail(engine.CodeDenied, "%s returned status %d; export the certificates again", addr, resp.StatusCode)
	default:
		return nil, unexpected("the WebSocket handshake", err)
	}
	conn.SetReadLimit(maxMessage)
	s := &rpcSession{conn: conn, pending: map[int]*rpcMessage{}, incoming: make(chan *rpcMessage)}
	go func() {
		defer close(s.incoming)
		s.err = s.read(context.WithoutCancel(ctx))
	}()
	return s, nil
}

func (s *rpcSession) close() {
	_ = s.conn.CloseNow() // the outcome is already known
	for open := true; open; {
		_, open = <-s.incoming
	}
}

// read delivers responses until the connection fails.
func (s *rpcSession) read(ctx context.Context) error {
	// The last notification, such as OnLicenseAccessDenied, is kept for the error, because the engine sends one before it closes a
	// session.
	after := ""
	for {
		_, b, err := s.conn.Read(ctx)
		if errors.Is(err, websocket.ErrMessageTooBig) {
			return unexpected("an engine call", "it is longer than 16 MiB")
		} else if err != nil {
			return fmt.Errorf("the connection to the engine was lost%s: %w", after, err)
		}
		m := &rpcMessage{}
		switch err := json.Unmarshal(b, m); {
		case err != nil:
			return unexpected("an engine call", err)
		case m.Method != "":
			after = fmt.Sprintf(" after %.64s", m.Method)
		case m.ID == 0 && m.Error != nil:
			return m.decode("an engine call", nil)
		default:
			after = ""
			s.incoming <- m
		}
	}
}

// send starts a call and returns its ID. It sends nothing if ctx has ended.
func (s *rpcSession) send(ctx context.Context, handle int, method string, params ...any) (int, error) {
	if ctx.Err() != nil {
		return 0, context.Cause(ctx)
	}
	// The write ignores cancellation, because canceling it would close the connection.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
	defer cancel()
	s.lastID++
	s.pending[s.lastID] = nil
	err := wsjson.Write(ctx, s.conn, map[string]any{
		"jsonrpc": "2.0", "id": s.lastID, "handle": handle, "method": method, "params": append([]any{}, params...),
	})
	if err != nil {
		return 0, fmt.Errorf("the connection to the engine was lost: %w", err)
	}
	return s.lastID, nil
}

// errSilent means that a response has not arrived yet.
var errSilent = errors.New("the engine did not respond")

// await returns the response to a call. If limit is not 0, it returns errSilent after that time, and may be called again.
func (s *rpcSession) await(ctx context.Context, id int, limit time.Duration) (*rpcMessage, error) {
	var expired <-chan time.Time
	if limit > 0 {
		expired = time.After(limit)
	}
	for s.pending[id] == nil {
		select {
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case <-expired:
			return nil, fmt.Errorf("%w within %v", errSilent, limit)
		case m, ok := <-s.incoming:
			if !ok {
				return nil, s.err
			}
			if _, wanted := s.pending[m.ID]; wanted {
				s.pending[m.ID] = m
			}
		}
	}
	defer delete(s.pending, id)
	return s.pending[id], nil
}

// call sends a request and decodes its result into out. See await for limit.
func (s *rpcSession) call(ctx context.Context, limit time.Duration, out any, handle int, method string, params ...any) error {
	id, err := s.send(ctx, handle, method, params...)
	if err != nil {
		return err
	}
	m, err := s.await(ctx, id, limit)
	if err != nil {
		return err
	}
	return m.decode(method, out)
}
