package clustertest

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// tab is one document in a browser.
type tab struct {
	browser
	document string
	node     string // the node that has the tab's session
}

// load gets the document's page at a door, and checks that its session has not moved.
func (b *tab) load(at *Node) {
	b.t.Helper()
	r := b.At(at).Get("/doc/" + b.document)
	if r.err != nil || r.status != http.StatusOK {
		b.t.Fatalf("GET %s at %s: %v, want 200", b.document, at.Name, r)
	}
	if b.node == "" {
		b.node = r.servedBy()
	} else if r.servedBy() != b.node {
		b.t.Errorf("GET %s was served by %s, want %s as before", b.document, r.servedBy(), b.node)
	}
}

// engineMemory is what the engine remembers of the session.
type engineMemory struct {
	Rows       int                 `json:"rows"`
	Requests   int                 `json:"requests"`
	Selections map[string][]string `json:"selections"`
}

// say sends one message over a WebSocket of its own.
func (b *tab) say(at *Node, message string) engineMemory {
	b.t.Helper()
	ws, _, err := b.At(at).Dial("/doc/" + b.document + "/ws")
	if err != nil {
		b.t.Fatalf("open a WebSocket of %s at %s: %v", b.document, at.Name, err)
	}
	defer func() { _ = ws.Close(websocket.StatusNormalClosure, "") }()
	testkit.OK(b.t, ws.Write(b.t.Context(), websocket.MessageText, []byte(message)))
	_, answer, err := ws.Read(b.t.Context())
	testkit.OK(b.t, err)
	var m engineMemory
	if err := json.Unmarshal(answer, &m); err != nil {
		b.t.Fatalf("parse the message %q: %v", answer, err)
	}
	return m
}

// TestTabsOnTwoEnginesKeepTheirOwnState checks that, in document scope, one browser keeps its state on two engines whose cookies
// have the same name and path.
func TestTabsOnTwoEnginesKeepTheirOwnState(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 2)
		set(t, c.Node(1), "session.scope", "document")
		set(t, c.Node(1), "door.show_node", "true")
		c.Settle()

		// One browser opens two documents, on different engines, and selects a value in the first.
		b := c.NewBrowser(nil).OnHost("bi.example.test")
		one, other := &tab{browser: b, document: "sales"}, &tab{browser: b, document: "people"}
		one.load(c.Node(1))
		time.Sleep(2 * time.Second) // after the next load report, the other engine has fewer sessions
		other.load(c.Node(2))
		if one.node == other.node {
			t.Fatalf("both documents are on %s, want different nodes", one.node)
		}
		first := one.say(c.Node(1), `{"select": {"region": ["North"]}}`)
		if len(first.Selections["region"]) != 1 {
			t.Fatalf("after a selection, the engine has %+v, want one region", first)
		}

		// Each engine remembers its own session, through either door.
		requests := map[*tab]int{}
		for i := range 6 {
			for j, b := range []*tab{one, other} {
				at := c.Node(1 + (i+j)%2)
				b.load(at)
				m := b.say(at, `{}`)
				if m.Requests <= requests[b] {
					t.Errorf("round %d: the engine of %s counts %d requests after %d, want more", i, b.document, m.Requests, requests[b])
				}
				requests[b] = m.Requests
				if want := map[*tab]int{one: 1}[b]; len(m.Selections["region"]) != want {
					t.Errorf("round %d: %s has the selections %v, want %d", i, b.document, m.Selections, want)
				}
			}
		}

		// The engines' cookies reach the browser only under new names.
		for _, k := range b.jar.all() {
			if k.Name == "demo-session" {
				t.Error("an engine's session cookie reached the browser under its own name, want it renamed")
			}
			if name, _, _ := strings.Cut(k.Name, "~"); name != "demo-session" && !strings.HasPrefix(k.Name, "usher") {
				t.Errorf("the browser has the cookie %s, want only those of usher and the engines", k.Name)
			}
		}
	})
}
