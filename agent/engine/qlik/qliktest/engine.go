package qliktest

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/coder/websocket"
	"github.com/coder/websocket/wsjson"
)

// Engine is a Qlik Sense engine. Every app exists and reloads in Takes, except for these:
//
//	missing, secret   cannot be opened
//	busy              is already being reloaded
//	broken            has a script error in line 12
//	endless           reloads until it is canceled, and then reports success
type Engine struct {
	Takes     time.Duration
	Apps      []string    // the apps that the engine reports as loaded
	Saturated func() bool // may be nil
	OnCall    func(Call)  // may be nil

	// Replies replaces the members that follow the ID in the responses to some methods. "" sends nothing, and "close" disconnects.
	Replies map[string]string
}

// Call is a JSON-RPC request.
type Call struct {
	Version string `json:"jsonrpc"`
	ID      int    `json:"id"`
	Handle  int    `json:"handle"`
	Method  string `json:"method"`
	Params  []any  `json:"params"`

	App     string `json:"-"` // the app that is open
	Session string `json:"-"` // the user and the URL, which together identify a session
}

// ServeHTTP implements http.Handler.
func (e *Engine) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch user := r.Header.Get("X-Qlik-User"); {
	case r.URL.Path == "/engine/healthcheck":
		apps, _ := json.Marshal(append([]string{}, e.Apps...)) //nolint:errchkjson // strings
		_, _ = fmt.Fprintf(w, `{"version":"12.2015.0","mem":{"committed":41200.5,"free":80100.2},"cpu":{"total":37},
"session":{"active":4,"total":19},"apps":{"active_docs":[],"loaded_docs":[],"in_memory_docs":%s},"saturated":%t}`,
			apps, e.Saturated != nil && e.Saturated())
	case !strings.HasPrefix(r.URL.Path, "/app/") || !strings.HasPrefix(user, "UserDirectory="):
		w.WriteHeader(http.StatusForbidden)
	default:
		if conn, err := websocket.Accept(w, r, nil); err == nil {
			(&session{Engine: e, conn: conn, cancel: func() {}}).serve(r.Context(), user+" "+r.URL.Path)
		}
	}
}

const appHandle = 7

type session struct {
	*Engine
	conn     *websocket.Conn
	app      string
	reloadID int
	cancel   context.CancelFunc
	reloads  sync.WaitGroup
	progress chan string // members of ProgressData that have not been fetched
}

func (s *session) serve(ctx context.Context, name string) {
	defer func() { s.cancel(); _ = s.conn.CloseNow(); s.reloads.Wait() }()
	const connected = `{"jsonrpc":"2.0","method":"OnConnected","params":{"qSessionState":"SESSION_CREATED"}}`
	_ = s.conn.Write(ctx, websocket.MessageText, []byte(connected))
	for {
		c := Call{App: s.app, Session: name}
		if wsjson.Read(ctx, s.conn, &c) != nil {
			return
		}
		if s.OnCall != nil {
			s.OnCall(c)
		}
		reply, replaced := s.Replies[c.Method]
		if !replaced {
			reply = s.handle(ctx, c)
		}
		if reply == "close" {
			return
		}
		s.reply(ctx, c.ID, reply)
	}
}

func (s *session) reply(ctx context.Context, id int, members string) {
	if members != "" {
		_ = s.conn.Write(ctx, websocket.MessageText, fmt.Appendf(nil, `{"jsonrpc":"2.0","id":%d,%s}`, id, members))
	}
}

func rpcError(code int, message string) string {
	return fmt.Sprintf(`"error":{"code":%d,"parameter":"","message":%q}`, code, message)
}

func (s *session) handle(ctx context.Context, c Call) string {
	switch global, doc := c.Handle == -1, c.Handle == appHandle && s.app != ""; {
	case c.Version != "2.0" || c.Params == nil:
		return rpcError(-32600, "Invalid request")
	case global && c.Method == "ConfigureReload", doc && c.Method == "DoSave":
	case global && c.Method == "CancelReload":
		s.cancel()
	case global && c.Method == "OpenDoc" && len(c.Params) > 0:
		return s.open(fmt.Sprint(c.Params[0]))
	case global && c.Method == "GetProgress" && len(c.Params) == 1:
		data := `"qStarted":true`
		for c.Params[0] == float64(s.reloadID) && len(s.progress) > 0 {
			data += "," + <-s.progress
		}
		return `"result":{"qProgressData":{` + data + `}}`
	case doc && c.Method == "DoReloadEx":
		return s.reload(ctx, c.ID)
	default:
		return rpcError(-32601, "Method not found")
	}
	return `"result":{}`
}

func (s *session) open(app string) string {
	switch app {
	case "missing":
		return rpcError(1003, "App not found")
	case "secret":
		return rpcError(5, "Access denied")
	}
	s.app = app
	return fmt.Sprintf(`"result":{"qReturn":{"qType":"Doc","qHandle":%d,"qGenericId":%q}},"change":[%[1]d]`, appHandle, app)
}

func (s *session) reload(ctx context.Context, id int) string {
	takes := s.Takes
	switch s.app {
	case "busy":
		return rpcError(11000, "Reload in progress")
	case "endless":
		takes = 1000 * time.Hour
	}
	running, cancel := context.WithTimeout(ctx, takes)
	s.reloadID, s.cancel, s.progress = id, cancel, make(chan string, 2)
	s.progress <- `"qPersistentProgress":"Orders << orders.qvd\r\nLines fetched: 5,000\r\n"`
	s.reloads.Go(func() {
		<-running.Done()
		result := `"qSuccess":true`
		if s.app == "broken" {
			s.progress <- `"qErrorData":[{"qErrorString":"Field 'Amount' not found","qLine":"LOAD Amount\r\nFROM x"}]`
			result = `"qFailureData":{"qErrors":[{"qDescription":"Field not found","qLineNumber":12}]}`
		}
		s.reply(ctx, id, `"result":{"qResult":{`+result+`,"qScriptLogFile":"script.log"}}`)
	})
	return ""
}
