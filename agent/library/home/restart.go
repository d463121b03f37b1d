package home

import "github.com/ushercluster/usher/fsm"

// A drain moves a node's homes, except for those of apps that keep running while only the agent restarts.

// stays reports whether a document is such an app.
func (h *Homes) stays(v fsm.View, d document) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	_, isApp := h.apps[d.key()]
	return isApp && v.KeepsApps(h.node.Self)
}

// Stays reports whether a document's home outlasts this node's drain.
func (h *Homes) Stays(name string) bool {
	v := h.node.View()
	d, _ := locate(v, name)
	return h.stays(v, d)
}

// MustMove counts the homes that a drain of this node waits for.
func (h *Homes) MustMove(v fsm.View) (n int) {
	for _, row := range v.HomesOn(h.node.Self) {
		if !h.stays(v, document{row.Library, row.Document}) {
			n++
		}
	}
	return n
}

// keepsRunning reports whether an engine's documents stay loaded although this node drains.
func (h *Homes) keepsRunning(v fsm.View, e Engine) bool {
	_, _, runsApps := e.Apps()
	// An agent that has just started has no report yet, and so does not know which engine runs apps.
	return v.KeepsApps(h.node.Self) && (runsApps || len(e.Running()) == 0)
}
