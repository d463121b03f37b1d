package fsm

import (
	"slices"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"github.com/ushercluster/usher/fsm/peer"
)

const (
	maxHomes     = 10_000
	maxTakeovers = 20 // per library
)

// Home is the node that serves a document's sessions and publishes its files with one writer. The row exists only while the document
// is in use:
//
//	none --claim--> held --release--> none
//	                held --hand over--> moving --release--> held by Next
//	                held --hand over to itself--> paused --claim--> held
//	                held --LoseHomes--> lost --claim--> held, with a Takeover if the node is another
type Home struct {
	Meta
	Library  uint64
	Document string
	Node     peer.ID
	Fence    uint64  // the revision from which Node may publish
	Next     peer.ID // the node to which the sessions are moving, or ""
	Lost     bool    // Node has been down for so long that any node may claim the home
	Since    Stamp

	// From feature level 16:
	Unpublished bool // only Node has the changes in a database's journal, so LoseHomes leaves the home there
}

// CodecEncodeSelf implements codec.Selfer.
func (h *Home) CodecEncodeSelf(e *codec.Encoder) { packGrown(e, h, "Since") }

// CodecDecodeSelf implements codec.Selfer.
func (h *Home) CodecDecodeSelf(d *codec.Decoder) {
	type plain Home
	d.MustDecode((*plain)(h))
}

// IsAt reports whether a node holds the home, which may be nil.
func (h *Home) IsAt(node peer.ID) bool { return h != nil && !h.Lost && h.Node == node }

// IsPaused reports whether a home, which may be nil, has been handed over to its own node. The node does that once the document's files
// are closed and published, and serves no request until it has claimed the home again.
func (h *Home) IsPaused() bool { return h != nil && h.Next == h.Node }

// Takeover records that a document continued from its published files, without what its lost home had written since.
type Takeover struct {
	Document string
	From, To string // node names
	At       Stamp
}

// Home returns a document's home, or nil. It ignores case.
func (v View) Home(library uint64, document string) *Home {
	return get[*Home](v.txn, tableHomes, fileKey(library, document))
}

// Homes returns the homes in all libraries.
func (v View) Homes() []*Home { return all[*Home](v.txn, tableHomes) }

// HomesIn returns the homes in a library, sorted by document.
func (v View) HomesIn(library uint64) []*Home {
	return collect(scan[*Home](v.txn, tableHomes, indexID+"_prefix", bigEndian(library)))
}

// HomesOn returns a node's homes, including lost ones.
func (v View) HomesOn(node peer.ID) []*Home {
	return slices.DeleteFunc(v.Homes(), func(h *Home) bool { return h.Node != node })
}

// Awaits reports whether a home stays on a node even while that is down. It does not once the node, or its replica, has been removed.
func (v View) Awaits(h *Home, node peer.ID) bool {
	return h.Unpublished && h.Node == node && v.Carrier(h.Library, node) != nil
}

// HomesAwaiting returns the homes for which Awaits is true.
func (v View) HomesAwaiting(node peer.ID) []*Home {
	return slices.DeleteFunc(v.Homes(), func(h *Home) bool { return !v.Awaits(h, node) })
}

// HomeRequest is the part that all of a node's commands about a home share.
type HomeRequest struct {
	Node     peer.ID
	Library  uint64
	Document string
	Fence    uint64 // the Home.Fence that the node has seen, or 0 if it has seen no home; this makes a delayed command harmless
}

// Sender implements NodeCommand.
func (c *HomeRequest) Sender() string { return string(c.Node) }

func (c *HomeRequest) auditSummary() (string, string) { return string(c.Node), clip(c.Document, 256) }

func (c *HomeRequest) outdated() *Error {
	return refuse(CodeConflict, "the home of %s has changed", printable(clip(c.Document, 128)))
}

// ClaimHome makes a node the home of a document that has none or has lost it. The current home can also claim it, to get a new fence
// and cancel a handover.
type ClaimHome struct{ HomeRequest }

func (*ClaimHome) kind() Kind { return KindClaimHome }

func (c *ClaimHome) apply(t *tx) *Error {
	if err := checkPath(c.Document); err != nil {
		return err
	}
	v := viewOf(t.txn)
	old, library := v.Home(c.Library, c.Document), v.OneWriter(c.Library)
	row := &Home{Meta: t.fresh(), Library: c.Library, Document: c.Document, Node: c.Node, Fence: t.rev, Since: t.now}
	switch {
	case library == nil || v.Carrier(c.Library, c.Node) == nil || old == nil && count(t.txn, tableHomes) >= maxHomes:
		return refuse(CodeState, "a home needs a replica of a library with one-writer patterns, and there can be at most %d", maxHomes)
	case old == nil && c.Fence == 0: // The document has no home, as the node expects, so the claim succeeds.
		// Reject the claim if the node acts on an old view, or if another node holds the home and has not been declared lost.
	case old == nil || old.Fence != c.Fence || old.Node != c.Node && !old.Lost:
		return c.outdated()
	case old.Node == c.Node:
		row.Since, row.Unpublished = old.Since, old.Unpublished
	default:
		next := *library
		all := slices.DeleteFunc(slices.Clone(next.Takeovers), func(o Takeover) bool { return o.Document == old.Document })
		all = append(all, Takeover{old.Document, t.nodeName(old.Node), t.nodeName(c.Node), t.now})
		next.Takeovers = all[max(0, len(all)-maxTakeovers):]
		t.put(tableOneWriter, &next)
	}
	t.put(tableHomes, row)
	return nil
}

// HandOverHome names the node that gets a home when it is released, so that sessions that move one by one arrive at the same node.
type HandOverHome struct {
	HomeRequest
	To peer.ID
}

func (*HandOverHome) kind() Kind { return KindHandOverHome }

func (c *HandOverHome) apply(t *tx) *Error {
	v := viewOf(t.txn)
	old := v.Home(c.Library, c.Document)
	// Only the current home can hand over, to one successor, which needs a replica.
	if !old.IsAt(c.Node) || old.Fence != c.Fence || old.Next != "" && old.Next != c.To || v.Carrier(c.Library, c.To) == nil {
		return c.outdated()
	}
	row := *old
	row.Modified, row.Next = t.rev, c.To
	t.put(tableHomes, &row)
	return nil
}

// MarkHome sets Home.Unpublished.
type MarkHome struct {
	HomeRequest
	Unpublished bool
}

func (*MarkHome) kind() Kind { return KindMarkHome }

func (c *MarkHome) apply(t *tx) *Error {
	old := viewOf(t.txn).Home(c.Library, c.Document)
	if !old.IsAt(c.Node) || old.Fence != c.Fence {
		return c.outdated()
	}

	row := *old
	row.Modified, row.Unpublished = t.rev, c.Unpublished
	t.put(tableHomes, &row)
	return nil
}

// ReleaseHome gives up a home whose files are closed and published.
type ReleaseHome struct{ HomeRequest }

func (*ReleaseHome) kind() Kind { return KindReleaseHome }

func (c *ReleaseHome) apply(t *tx) *Error {
	switch old := viewOf(t.txn).Home(c.Library, c.Document); {
	case !old.IsAt(c.Node) || old.Fence != c.Fence:
		return c.outdated()
	case old.Next == "":
		t.del(tableHomes, old)
	default:
		t.put(tableHomes, &Home{Meta: t.fresh(), Library: old.Library, Document: old.Document, Node: old.Next, Fence: t.rev, Since: t.now})
	}
	return nil
}

// LoseHomes marks a node's homes in a library as lost, so that the node can no longer publish their files. It also cancels the handovers
// to that node.
type LoseHomes struct {
	Node    peer.ID
	Library uint64
}

func (*LoseHomes) kind() Kind                       { return KindLoseHomes }
func (c *LoseHomes) auditSummary() (string, string) { return string(c.Node), "" }

func (c *LoseHomes) apply(t *tx) *Error {
	v := viewOf(t.txn)
	homes := slices.DeleteFunc(v.HomesIn(c.Library), func(h *Home) bool { return !h.IsAt(c.Node) && h.Next != c.Node || v.Awaits(h, c.Node) })
	if len(homes) == 0 || c.Node == "" {
		return refuse(CodeState, "the node is not a home")
	}
	for _, old := range homes {
		t.loseHome(old, c.Node)
	}
	return nil
}

// loseHome cancels a home's handover, and marks the home as lost if it is on a node.
func (t *tx) loseHome(old *Home, node peer.ID) {
	row := *old
	row.Modified, row.Next = t.rev, ""
	if old.Node == node {
		row.Lost, row.Fence, row.Unpublished = true, t.rev, false
	}
	t.put(tableHomes, &row)
}
