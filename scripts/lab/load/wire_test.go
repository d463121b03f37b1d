//go:build unix

package load

import (
	"context"
	"errors"
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coder/websocket"
	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/scripts/lab/history"
)

// script returns an idle load whose only node is served by h, and the path of its history.
func script(t *testing.T, h http.HandlerFunc) (*Load, string) {
	t.Helper()
	host := newHost()
	addr := serve(t, host, h).Addr().String()
	path := filepath.Join(t.TempDir(), "h")
	rec, err := history.Open(path, time.Now())
	testkit.OK(t, err)
	t.Cleanup(func() { _ = rec.Close() })
	nodes := []Node{{Name: "n1", API: "http://" + addr, Door: addr}}
	l, err := newLoad(Config{Nodes: nodes, Rec: rec, Pace: quick, Dial: host.DialContext})
	testkit.OK(t, err)
	t.Cleanup(l.end)
	return l, path
}

func recorded(t *testing.T, l *Load, path string) []history.Op {
	t.Helper()
	testkit.OK(t, l.cfg.Rec.Close())
	ops, _, err := history.ReadFile(path)
	testkit.OK(t, err)
	for i := range ops {
		if ops[i].End < ops[i].Begin {
			t.Errorf("operation ends before it begins: %s", &ops[i])
		}
		ops[i].Begin, ops[i].End = 0, 0
	}
	return ops
}

// If a write's response shows another client's value, it is recorded as both a write and a read.
func TestWriteWhoseResponseShowsALaterValueIsAlsoRecordedAsRead(t *testing.T) {
	synctest.Test(t, testOvertakenWrite)
}

func testOvertakenWrite(t *testing.T) {
	var sent []string
	l, path := script(t, func(w http.ResponseWriter, r *http.Request) {
		b, _ := io.ReadAll(r.Body)
		sent = append(sent, r.Method+" "+r.URL.Path+" "+r.Header.Get("If-Match")+" "+string(b))
		w.Header().Set("X-Usher-Index", "11")
		_, _ = io.WriteString(w, `{"key":"k","value":"other","modified":9}`)
	})
	a := l.newAPIClient(7)
	defer a.close()
	if !a.write("k", "mine", 0, 5) {
		t.Error("write = false, want it to count as answered")
	}
	want := []history.Op{
		{Client: 7, Kind: history.CompareAndSet, Node: "n1", Key: "k", Value: "mine", Expected: 5, Index: 9, Outcome: history.OK},
		{
			Client: 7, Kind: history.Read, Node: "n1", Key: "k", Value: "other", Revision: 9, Index: 11,
			Outcome: history.OK, Detail: "shown by the answer to a write",
		},
	}
	if d := cmp.Diff(want, recorded(t, l, path)); d != "" {
		t.Errorf("recorded operations (-want +got):\n%s", d)
	}
	if d := cmp.Diff([]string{`PUT /v1/settings/k "5" {"value":"mine"}`}, sent); d != "" {
		t.Errorf("sent requests (-want +got):\n%s", d)
	}
}

func TestUnrelatedResponseDoesNotAcknowledgeWrite(t *testing.T) {
	synctest.Test(t, testUnrelatedResponse)
}

func testUnrelatedResponse(t *testing.T) {
	for _, body := range []string{"", "{}", `{"key":"l","value":"v","modified":9}`, "<html>"} {
		l, path := script(t, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("X-Usher-Index", "11")
			_, _ = io.WriteString(w, body)
		})
		a := l.newAPIClient(7)
		if a.write("k", "mine", 0, 0) {
			t.Errorf("write with the response %q = true, want false", body)
		}
		a.close()
		if ops := recorded(t, l, path); len(ops) != 1 || ops[0].Outcome != history.Unknown || l.Acknowledged()[history.Write] != 0 {
			t.Errorf("history after the response %q = %+v, want one write with an unknown outcome", body, ops)
		}
	}
}

// A request that times out has an unknown outcome. One that cannot be sent certainly has no effect.
func TestTimeoutIsDistinguishedFromUnsentRequest(t *testing.T) {
	synctest.Test(t, testTimeoutAndUnsentRequest)
}

func testTimeoutAndUnsentRequest(t *testing.T) {
	stop := make(chan struct{})
	l, _ := script(t, func(_ http.ResponseWriter, r *http.Request) {
		select {
		case <-stop:
		case <-r.Context().Done():
		}
	})
	defer close(stop)
	w, err := l.newWire(l.cfg.Nodes[0].API, quick.Patience)
	testkit.OK(t, err)
	began := time.Now()
	_, err = w.do(t.Context(), http.MethodGet, w.request(http.MethodGet, "/", ""))
	if err == nil || errors.Is(err, errNotSent) || w.conn != nil || time.Since(began) != quick.Patience {
		t.Errorf("do without a response = %v after %s, want a timeout after %s that closes the connection",
			err, time.Since(began), quick.Patience)
	}
	over, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err = w.do(over, http.MethodGet, nil); !errors.Is(err, errNotSent) {
		t.Errorf("do with a canceled context = %v, want errNotSent", err)
	}
	if _, err := l.newWire("nonsense", quick.Patience); err == nil {
		t.Error("newWire without a port succeeded, want an error")
	}
}

func TestWebSocketClientNoticesLostEngineSession(t *testing.T) {
	synctest.Test(t, testLostEngineSession)
}

func testLostEngineSession(t *testing.T) {
	l, path := script(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Usher-Node", "n2")
		c, err := websocket.Accept(w, r, nil)
		if err != nil {
			return
		}
		for _, n := range []string{"1", "2", "1"} {
			if _, _, err := c.Read(r.Context()); err != nil {
				return
			}
			_ = c.Write(r.Context(), websocket.MessageText, []byte(`{"requests":`+n+`}`))
		}
		_, _, _ = c.Read(r.Context())
	})
	s := &session{l: l, id: firstSession + 1, rng: l.rng(1), route: newRoute(1, 0), cookies: map[string]string{}}
	l.open.Add(1)
	k := s.connect()
	if k == nil {
		t.Fatal("connect = nil, want a socket")
	}
	if !s.converse(k) {
		t.Error("converse = false, want true, so that another socket is opened")
	}
	k.close()
	ops := recorded(t, l, path)
	var got []history.Outcome
	for _, o := range ops {
		got = append(got, o.Outcome)
	}
	d := cmp.Diff([]history.Outcome{history.OK, history.OK, history.OK, history.Unknown}, got)
	if d != "" || !strings.Contains(ops[len(ops)-1].Detail, "counts 1 requests after 2") {
		t.Errorf("history = %+v, want the last message to fail for its request count; outcomes (-want +got):\n%s", ops, d)
	}
}

func TestConvertedOccurrenceListsAllAttempts(t *testing.T) {
	at := time.Date(2026, 1, 31, 6, 0, 0, 0, time.UTC)
	got := occurrenceOf(&api.Occurrence{
		ID: "t@x", Task: "t", Due: at, Manual: true, State: "succeeded", Attempt: 2, Node: &api.Ref{Name: "n2"}, Started: at,
		History: []api.Attempt{{Number: 1, Node: "id1", State: "lost"}},
	}, map[peer.ID]string{"id1": "n1"})
	want := history.Occurrence{ID: "t@x", Task: "t", Due: at, Manual: true, State: "succeeded", Attempts: []history.AttemptState{
		{Number: 1, Node: "n1", State: "lost"}, {Number: 2, Node: "n2", Started: true, State: "succeeded"},
	}}
	if d := cmp.Diff(want, got); d != "" {
		t.Errorf("occurrenceOf (-want +got):\n%s", d)
	}
	if n := len(occurrenceOf(&api.Occurrence{State: "missed"}, nil).Attempts); n != 0 {
		t.Errorf("a missed occurrence has %d attempts, want 0", n)
	}
}
