package builtin

import (
	"cmp"
	"encoding/json"
	"maps"
	"net/http"
	"slices"
	"strings"
)

// route shows users which door, engine and session serve them.
type route struct {
	history
	Door, DoorSession string // from the door's headers
	Engine, Node      string
	Session           string // the first characters of the engine's session ID
	User              string
	Requests          int64
	Path              string // of the page
	Selection         string // the session's selections in the page's document, in words
	Selections        Selections
	Demo              *Demo // nil outside usher demo
	Crowd             crowdState
	Guide             guide
}

func (s *Server) routeOf(r *http.Request, ss *session, key string) route {
	h, selected := r.Header, ss.selected(key)
	out := route{
		history: ss.note(h), Door: h.Get("X-Usher-Door"), DoorSession: h.Get("X-Usher-Session"), User: h.Get("X-Forwarded-User"),
		Engine: s.o.Name, Node: s.o.Node(), Session: ss.short(), Path: r.URL.EscapedPath(), Selection: selected.words(), Selections: selected,
	}
	if r.URL.Query().Has("part") { // The page's script has asked, not the user.
		out.Requests = ss.requestCount()
	} else {
		out.Requests = ss.touch(s.o.Now())
	}
	if s.o.Demo != nil {
		out.Demo = s.o.Demo(r.Context(), out.DoorSession)
	}
	if out.Demo != nil {
		out.Crowd = s.crowd.state()
		out.Guide = guideFor(out, ss.advance(out))
	}
	return out
}

// words returns the selections as in "product Desk or Lamp, region North".
func (s Selections) words() string {
	var parts []string
	for _, column := range slices.Sorted(maps.Keys(s)) {
		parts = append(parts, column+" "+strings.Join(s[column], " or "))
	}
	return strings.Join(parts, ", ")
}

// JSON encodes the selections for the page's script.
func (s Selections) JSON() (string, error) {
	b, err := json.Marshal(s)
	return string(b), err
}

// OtherDoors returns the live nodes other than the one whose door the request came through.
func (r route) OtherDoors() []DemoNode {
	return r.Demo.where(func(n DemoNode) bool { return n.Up && n.Name != r.Door })
}

// Lost reports whether the node that the session has left is down. A session also moves when its node is drained.
func (r route) Lost() bool {
	return r.Demo != nil && slices.ContainsFunc(r.Demo.Down(), func(n DemoNode) bool { return n.Name == r.MovedFrom })
}

// rowHeight is the height that one node takes in the picture of a route. The template draws a node to fit it.
const rowHeight = 76

// picture is the drawing of a route: the browser on the left, and a row for each node with its door and its engine.
type picture struct {
	Height                   int
	Rows                     []pictureRow
	BrowserY, DoorY, EngineY int // the tops of the rows that the request passes
}

type pictureRow struct {
	DemoNode
	Y                int
	IsDoor, IsEngine bool // whether the request passes its door and its engine
}

// Picture draws all nodes of the demo. Elsewhere, the engine knows only the nodes that the request has passed.
func (r route) Picture() picture {
	nodes := slices.Compact([]DemoNode{{Name: cmp.Or(r.Door, r.Node), Up: true}, {Name: r.Node, Up: true}})
	if r.Demo != nil {
		nodes = r.Demo.Nodes
	} else if r.Node == "" { // usher engine does not know its node, so it cannot tell whether the door is on another
		nodes = []DemoNode{{Up: true}}
	}
	p := picture{Height: len(nodes) * rowHeight, BrowserY: (len(nodes) - 1) * rowHeight / 2}
	for i, n := range nodes {
		row := pictureRow{DemoNode: n, Y: i * rowHeight, IsEngine: n.Name == r.Node}
		row.IsDoor = r.Door != "" && (n.Name == r.Door || r.Node == "")
		row.Central = r.Demo != nil && n.Name == r.Demo.Central()
		if row.IsDoor {
			p.DoorY = row.Y
		}
		if row.IsEngine {
			p.EngineY = row.Y
		}
		p.Rows = append(p.Rows, row)
	}
	return p
}
