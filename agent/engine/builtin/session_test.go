package builtin

import (
	"context"
	"encoding/json"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coder/websocket"
	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// browser is a client with a cookie and a WebSocket.
type browser struct {
	t      *testing.T
	client *http.Client
	cookie string
	ws     *websocket.Conn
}

func (b *browser) connect(key string) *http.Response {
	b.t.Helper()
	h := http.Header{"Origin": {"http://demo.test"}}
	if b.cookie != "" {
		h.Set("Cookie", b.cookie)
	}
	options := &websocket.DialOptions{HTTPClient: b.client, HTTPHeader: h}
	ws, res, err := websocket.Dial(b.t.Context(), "ws://demo.test/doc/"+key+"/ws", options)
	testkit.OK(b.t, err)
	for _, c := range res.Cookies() {
		b.cookie = c.Name + "=" + c.Value
	}
	b.ws = ws
	return res
}

func (b *browser) send(msg string) stateMessage {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(b.t.Context(), time.Minute)
	defer cancel()
	testkit.OK(b.t, b.ws.Write(ctx, websocket.MessageText, []byte(msg)))
	_, answer, err := b.ws.Read(ctx)
	testkit.OK(b.t, err)
	var st stateMessage
	testkit.OK(b.t, json.Unmarshal(answer, &st))
	return st
}

func (b *browser) want(msg string, want stateMessage) {
	b.t.Helper()
	if diff := cmp.Diff(want, b.send(msg)); diff != "" {
		b.t.Errorf("state after sending %s (-want +got):\n%s", msg, diff)
	}
}

func ages(n string) map[string]json.Number { return map[string]json.Number{"age": json.Number(n)} }

func TestSelectionsSurviveReconnectOnlyOnSameEngine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := newServer(t, map[string]string{"people": people}, nil)
		client, _, stop := listen(t, s)
		defer stop()
		b := &browser{t: t, client: client}
		b.connect("people")
		b.want(`{}`, stateMessage{Rows: 3, Sums: ages("76"), Selections: Selections{}, Requests: 1})
		red := Selections{"team": {"red"}}
		b.want(`{"select":{"team":["red","red"]}}`, stateMessage{Rows: 2, Sums: ages("36"), Selections: red, Requests: 2})
		b.want(`{"select":{"name":["Ada","Bob"]}}`, stateMessage{Rows: 1, Sums: ages("36"), Requests: 3,
			Selections: Selections{"team": {"red"}, "name": {"Ada", "Bob"}}})
		b.want(`{"select":{"name":[]}}`, stateMessage{Rows: 2, Sums: ages("36"), Selections: red, Requests: 4})
		b.want(`{"select":{"color":["x"]}}`, stateMessage{Rows: 2, Sums: ages("36"), Selections: red, Requests: 5,
			Error: `select "color": no such column`})
		_ = b.ws.CloseNow()

		// The same browser finds its selections again on the same engine.
		if res := b.connect("people"); len(res.Cookies()) != 0 {
			t.Error("a known session got a new cookie, want none")
		}
		b.want(`{}`, stateMessage{Rows: 2, Sums: ages("36"), Selections: red, Requests: 6})
		_ = b.ws.CloseNow()

		// Another engine does not have them: that is why sessions must be sticky.
		other, _ := newServer(t, map[string]string{"people": people}, nil)
		client, _, stopOther := listen(t, other)
		defer stopOther()
		b.client = client
		b.connect("people")
		b.want(`{}`, stateMessage{Rows: 3, Sums: ages("76"), Selections: Selections{}, Requests: 1})
		_ = b.ws.CloseNow()
		synctest.Wait()
		if c := s.Counters(); c.WebSockets != 0 || c.WebSocketsOpened != 2 || c.SessionsCreated != 1 {
			t.Errorf("the counters are %+v, want 1 session, and 2 WebSockets that are both closed", c)
		}
	})
}

func TestOversizedSelectionsAndInvalidMessagesAreRejected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := newServer(t, map[string]string{"people": people}, nil)
		client, _, stop := listen(t, s)
		defer stop()
		b := &browser{t: t, client: client}
		b.connect("people")
		values := make([]string, maxSelected+1)
		for i := range values {
			values[i] = strings.Repeat("x", i%9) + string(rune('a'+i%26)) + time.Duration(i).String()
		}
		msg, _ := json.Marshal(selectMessage{Select: Selections{"name": values}})
		if st := b.send(string(msg)); !strings.Contains(st.Error, "at most") || len(st.Selections) != 0 {
			t.Errorf("selecting too many values = %+v, want an error and no selections", st)
		}
		testkit.OK(t, b.ws.Write(t.Context(), websocket.MessageText, []byte("not json")))
		if _, _, err := b.ws.Read(t.Context()); websocket.CloseStatus(err) != websocket.StatusUnsupportedData {
			t.Errorf("Read after a message that is not JSON = %v, want close status 1003", err)
		}
		b.connect("people")
		testkit.OK(t, b.ws.Write(t.Context(), websocket.MessageText, make([]byte, maxMessage+1)))
		if _, _, err := b.ws.Read(t.Context()); websocket.CloseStatus(err) != websocket.StatusMessageTooBig {
			t.Errorf("Read after a message over the limit = %v, want close status 1009", err)
		}
	})
}

func TestIdleSessionsExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := newServer(t, map[string]string{"people": people}, func(o *Options) { o.SessionIdle = 10 * time.Minute })
		client, _, stop := listen(t, s)
		defer stop()
		b := &browser{t: t, client: client}
		b.connect("people")
		b.send(`{"select":{"team":["red"]}}`)
		time.Sleep(9 * time.Minute)
		if st := b.send(`{}`); st.Rows != 2 {
			t.Errorf("within the idle time, %d rows are selected, want 2", st.Rows)
		}
		time.Sleep(9 * time.Minute)
		get(s, "/healthz") // a health probe triggers the sweep
		if c := s.Counters(); c.Sessions != 1 {
			t.Errorf("the engine has %d sessions while a WebSocket is in use, want 1", c.Sessions)
		}
		spoken := time.Now().Add(-9 * time.Minute)
		if _, _, err := b.ws.Read(t.Context()); err == nil || time.Since(spoken) != 10*time.Minute {
			t.Errorf("a silent WebSocket ended after %v with %v, want an error after 10 minutes", time.Since(spoken), err)
		}
		time.Sleep(12 * time.Minute)
		get(s, "/healthz")
		if c := s.Counters(); c.Sessions != 0 || c.WebSockets != 0 {
			t.Errorf("after the idle time the counters are %+v, want no sessions and no WebSockets", c)
		}
		old := b.cookie
		b.connect("people")
		if b.cookie == old {
			t.Error("an expired session kept its cookie, want a new one")
		}
		if st := b.send(`{}`); st.Rows != 3 {
			t.Errorf("after the session expired, %d rows are selected, want all 3", st.Rows)
		}
		_ = b.ws.CloseNow()
	})
}

func TestOpenWebSocketKeepsSessionAlive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := newServer(t, map[string]string{"people": people}, func(o *Options) { o.SessionIdle = 10 * time.Minute })
		client, _, stop := listen(t, s)
		defer stop()
		b := &browser{t: t, client: client, cookie: cookieName + "=" + get(s, "/").Result().Cookies()[0].Value}
		time.Sleep(9 * time.Minute)
		b.connect("people") // Open a WebSocket that sends no messages.
		time.Sleep(5 * time.Minute)
		get(s, "/healthz")
		if n := s.Counters().Sessions; n != 1 {
			t.Errorf("the engine has %d sessions while a WebSocket is open, want 1", n)
		}
		_ = b.ws.CloseNow()
		synctest.Wait()
		time.Sleep(time.Minute)
		get(s, "/healthz")
		if n := s.Counters().Sessions; n != 0 {
			t.Errorf("the engine has %d sessions after the WebSocket closed, want 0", n)
		}
	})
}

func TestNumberOfSessionsIsLimited(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	s, _ := newServer(t, nil, nil)
	for range maxSessions + 50 {
		get(s, "/")
	}
	if c := s.Counters(); c.Sessions > maxSessions || c.SessionsCreated != maxSessions+50 {
		t.Errorf("the engine keeps %d of %d sessions, want at most %d of %d", c.Sessions, c.SessionsCreated, maxSessions, maxSessions+50)
	}
}

func TestCloseEndsWebSocketsWithGoingAway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := newServer(t, map[string]string{"people": people}, nil)
		client, _, stop := listen(t, s)
		defer stop()
		b := &browser{t: t, client: client}
		b.connect("people")
		b.send(`{}`)
		read := make(chan error)
		go func() {
			_, _, err := b.ws.Read(t.Context())
			read <- err
		}()
		closed := make(chan error)
		go func() { closed <- s.Close() }()
		if err := <-read; websocket.CloseStatus(err) != websocket.StatusGoingAway {
			t.Errorf("Read during Close = %v, want close status 1001", err)
		}
		if err := <-closed; err != nil {
			t.Error(err)
		}
		if n := s.Counters().WebSockets; n != 0 {
			t.Errorf("%d WebSockets are open after Close, want 0", n)
		}
	})
}

func TestWebSocketOriginMustMatchHost(t *testing.T) {
	for name, tc := range map[string]struct {
		origin, host, forwarded string
		want                    bool
	}{
		"no browser":        {"", "demo.test", "", true},
		"same":              {"http://demo.test:8080", "demo.test:8080", "", true},
		"case":              {"https://Demo.Test", "demo.test", "", true},
		"other":             {"http://evil.test", "demo.test", "", false},
		"other port":        {"http://demo.test:81", "demo.test", "", false},
		"opaque":            {"null", "demo.test", "", false},
		"behind a door":     {"https://bi.example", "127.0.0.1:4000", "bi.example", true},
		"other at the door": {"https://evil.test", "127.0.0.1:4000", "bi.example", false},
	} {
		r, _ := http.NewRequest(http.MethodGet, "http://"+tc.host+"/", nil)
		r.Header.Set("Origin", tc.origin)
		r.Header.Set("X-Forwarded-Host", tc.forwarded)
		if tc.origin == "" {
			r.Header.Del("Origin")
		}
		if got := sameOrigin(r); got != tc.want {
			t.Errorf("%s: sameOrigin = %t, want %t", name, got, tc.want)
		}
	}
}
