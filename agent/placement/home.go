package placement

import (
	"errors"

	"github.com/ushercluster/usher/fsm/peer"
)

// Home restricts a document's sessions to one node, its home, because only one node may write the document's files.
type Home struct {
	Document   string  // the document's key, which is the same for all names that share the home
	Node       peer.ID // "" if there is no home yet, so that the next session's node becomes the home
	HasReplica func(peer.ID) bool
}

// Allows reports whether a session may go to a node. A nil Home allows all.
func (h *Home) Allows(node peer.ID) bool {
	return h == nil || h.Node == node || h.Node == "" && h.HasReplica(node)
}

// NotHome is the reason why a Home excludes an engine.
const NotHome Reason = "not-home"

// Reasons why a node does not serve a document.
var (
	ErrNotHome    = errors.New("this node is not the document's home, or not yet")
	ErrNoHomeHere = errors.New("this node cannot become the document's home")
)
