package removal

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// replica is a replica that a change takes out of its library.
type replica struct {
	library *fsm.Library
	node    *fsm.Node
	keepers []peer.ID // the live nodes that have a replica both before and after the change
	sole    library.Sole

	draining string // the name of a node that would be a keeper if it were not draining, or ""
	isAlone  bool   // no other replica leaves with it or drains, so no other node has what the keepers lack
}

const (
	solePath = "/v1/internal/sole-files"
	// soleTimeout allows for a scan of the folder, and for comparing the largest library with a new replica.
	soleTimeout = 8 * time.Second
)

// soleQuery has the arguments of library.Libraries.Sole.
type soleQuery struct {
	Library  uint64    `json:"library"`
	Revision uint64    `json:"revision"`
	Keepers  []peer.ID `json:"keepers"`
}

type soleResponse struct {
	api.Meta
	library.Sole
}

func (k Checker) serveSole(c *rest.Call, q soleQuery) (soleResponse, error) {
	sole, err := k.Files.Sole(c.BoundedContext(), q.Library, q.Revision, q.Keepers)
	if err != nil {
		return soleResponse{}, rest.NewProblem(http.StatusConflict, api.CodeConflict, err.Error(), "")
	}
	return soleResponse{Sole: sole}, nil
}

// leavingReplicas returns the replicas that a change ends, and asks their nodes what only they have.
func (k Checker) leavingReplicas(c *rest.Call, ch change) []replica {
	hasOwnFolder := ownFolders(c, ch)
	var all []replica
	for _, l := range ch.View.Libraries() {
		all = append(all, ch.leaving(l, hasOwnFolder)...)
	}

	ctx, cancel := context.WithTimeout(c.BoundedContext(), soleTimeout)
	defer cancel()
	var asking sync.WaitGroup
	for i := range all {
		asking.Go(func() { all[i].sole = k.soleOf(ctx, c, ch, all[i]) })
	}
	asking.Wait()
	return all
}

func (k Checker) soleOf(ctx context.Context, c *rest.Call, ch change, r replica) library.Sole {
	q := soleQuery{Library: r.library.ID(), Revision: ch.View.Revision(), Keepers: r.keepers}
	var response soleResponse
	err := errNotAsked
	switch {
	case r.node.ID == c.Self():
		response.Sole, err = k.Files.Sole(ctx, q.Library, q.Revision, q.Keepers)
	case ch.Alive(r.node.ID):
		err = c.Peers().Call(ctx, r.node.ID, http.MethodPost, solePath, q, &response)
	}
	if err == nil {
		return response.Sole
	}

	// The node is down or silent, or cannot open its folder. The state does not know its unpublished changes.
	sole := library.SoleByState(ch.View, q.Library, q.Keepers)
	_, hasResponded := errors.AsType[*api.Problem](err)
	isSilent := !hasResponded && r.node.ID != c.Self() && !ch.isDown(r.node)
	wasWaiting := !c.Accepts(rest.FilesOfDownNode)
	sole.Unknown = r.library.Mode == fsm.ModeFolder && (isSilent || wasWaiting)
	return sole
}

var errNotAsked = errors.New("the node is not running")

func (ch change) isDown(n *fsm.Node) bool {
	seen := ch.Node(n).Status
	return seen == peer.StatusFailed || seen == peer.StatusLeft
}

// ownFolders returns a function that reports whether a node's configuration has a folder for a library, so that it keeps a replica
// whatever the tags say. Only the node knows that, and it is asked at most once.
func ownFolders(c *rest.Call, ch change) func(*fsm.Library, *fsm.Node) bool {
	known := map[peer.ID][]string{c.Self(): c.Backend().Local().OwnFolders}
	return func(l *fsm.Library, n *fsm.Node) bool {
		if _, isKnown := known[n.ID]; !isKnown && ch.Alive(n.ID) {
			ctx, cancel := context.WithTimeout(c.BoundedContext(), rest.PeerTimeout)
			defer cancel()
			local, _ := c.Peers().Local(ctx, n.ID) // Without a response, nothing may rely on that replica.
			known[n.ID] = local.OwnFolders
		}
		return slices.Contains(known[n.ID], l.Name)
	}
}

// leaving returns the replicas of a library that the change ends.
func (ch change) leaving(l *fsm.Library, hasOwnFolder func(*fsm.Library, *fsm.Node) bool) (out []replica) {
	next := ch.after.Library(l.Name)
	if next == nil { // Removing a library is an order about its files, and leaves them in the folders.
		return nil
	}

	var keepers []peer.ID
	var draining string
	for _, n := range ch.View.Nodes() {
		hasReplica := ch.View.Carrier(l.ID(), n.ID) != nil
		isSelected := library.Carries(l, n, false)
		staysSelected := isSelected && library.Carries(next, ch.after.Node(n.ID), false)
		// A node that only the change selects comes too late, because the old replicas stop serving at once.
		stays := n.ID != ch.removed && (staysSelected || hasReplica && hasOwnFolder(l, n))

		switch {
		case !stays && hasReplica && (isSelected || n.ID == ch.removed):
			out = append(out, replica{library: l, node: n})
		case !stays || !ch.Alive(n.ID):
		case n.State == peer.StateDraining: // An autoscaler drains and removes several nodes at once, so they must not rely on each other.
			draining = n.Name
		default:
			keepers = append(keepers, n.ID)
		}
	}

	for i := range out {
		out[i].keepers = keepers
		out[i].draining = draining
		out[i].isAlone = len(out) == 1 && draining == ""
	}
	return out
}

// describe says what only the replica has, and whether another node will get it.
func (r replica) describe(ch change) api.SoleFiles {
	out := api.SoleFiles{Library: r.library.Name, Node: rest.RefOf(ch.View, r.node.ID), Outlook: api.OutlookStranded}
	out.Text = r.losses()
	status := "usher library status " + r.library.Name

	var fetching []string
	for _, id := range r.keepers {
		if c := ch.View.Carrier(r.library.ID(), id); c == nil || !c.IsStuck() {
			fetching = append(fetching, rest.RefOf(ch.View, id).Name)
		}
	}

	switch {
	case ch.isDown(r.node):
		out.Text += ", and it is down"
		out.Next = "start " + r.node.Name
		if r.node.ID == ch.removed {
			out.Outlook = api.OutlookDown
		}
	case !ch.Alive(r.node.ID): // It may only be slow.
		out.Text += ", and it does not respond"
		out.Next = "see what usher status says about " + r.node.Name
	case countText(r.sole) == "":
		out.Text += ", and it has not checked its folder in time"
		out.Next = "see what usher status says about " + r.node.Name
		out.Outlook = api.OutlookPending
	case len(r.keepers) == 0 && r.draining != "":
		out.Text += ", and the other replicas are draining too"
		out.Next = "first activate one of them: usher node activate " + r.draining
	case len(r.keepers) == 0:
		out.Text += ", and no other running node keeps a replica"
		out.Next, out.Action = r.howToReplicate(ch)
	case r.sole.Blocked != "":
		out.Text += ", which it cannot publish: " + r.sole.Blocked
		out.Next = "run " + status + " on " + r.node.Name + ", and correct or move these files"
	case len(fetching) == 0:
		out.Text += ", and the other replicas are stuck"
		out.Next = "correct what " + status + " shows"
	case r.sole.Delay != "":
		out.Text += ", which it has not published yet: " + r.sole.Delay
		out.Next = "wait, or correct that"
		out.Outlook = api.OutlookPending
	default:
		out.Text += "; they are being copied to " + excerpt.List(fetching, 3, ", ")
		out.Next = "wait; " + status + " shows what delays them"
		out.Outlook = api.OutlookPending
	}
	return out
}

// losses says what would leave the cluster with the replica.
func (r replica) losses() string {
	count := countText(r.sole)
	example := excerpt.Of(r.sole.Example, 80)
	switch {
	case count == "":
		return fmt.Sprintf("node %s may have unpublished changes of library %s", r.node.Name, r.library.Name)
	case r.isAlone:
		return fmt.Sprintf("only node %s has %s of library %s, such as %q", r.node.Name, count, r.library.Name, example)
	}
	return fmt.Sprintf("node %s has %s of library %s that no remaining active node has, such as %q", r.node.Name, count, r.library.Name, example)
}

// howToReplicate advises on a library that has no other replica.
func (r replica) howToReplicate(ch change) (advice string, action api.Action) {
	l := r.library
	next := ch.after.Library(l.Name)
	isAway := func(n *fsm.Node) bool {
		return n.ID != r.node.ID && library.Carries(l, n, false) && library.Carries(next, n, false)
	}

	switch i := slices.IndexFunc(ch.nodes, isAway); {
	case i >= 0 && !ch.Alive(ch.nodes[i].ID):
		return "start " + ch.nodes[i].Name, action
	case !slices.Equal(l.Nodes, next.Nodes):
		both := []string{"''"} // Without tags, every node with an engine has a replica.
		if len(l.Nodes) > 0 && len(next.Nodes) > 0 {
			both = slices.Compact(slices.Sorted(slices.Values(slices.Concat(l.Nodes, next.Nodes))))
		}
		if len(l.Nodes) > 0 {
			return "first select the new nodes as well as the old ones: usher library set " + l.Name + " --tag " + strings.Join(both, " --tag "),
				api.Action{Command: "library set", Name: l.Name}
		}
		return "first give a node that has an engine one of the new tags: usher node set NODE --add-tag " + next.Nodes[0], action
	case len(l.Nodes) > 0:
		return "first give another node that has an engine the library's tag: usher node set NODE --add-tag " + l.Nodes[0], action
	}
	return "first give another node an engine, or a folder for the library under library.folders in its configuration", action
}

func countText(s library.Sole) string {
	var parts []string
	add := func(n int, noun string) {
		if n == 1 {
			parts = append(parts, "1 "+noun)
		} else if n > 1 {
			parts = append(parts, fmt.Sprintf("%d %ss", n, noun))
		}
	}

	add(s.Files, "file")
	add(s.Past, "past version")
	add(s.Unpublished, "unpublished change")
	return strings.Join(parts, " and ")
}

// warnings names what a replica has besides the library's files. No other node would ever get it, so it does not delay the change.
func (r replica) warnings(ch change) (out []string) {
	for _, w := range ch.Warnings() {
		isCounted := w.Code == api.WarnLibraryUnpublished && r.sole.Unpublished > 0
		if w.Object.Name == r.library.Name && w.StrandsFilesOn(r.node.Name) && !isCounted {
			out = append(out, "the cluster will not get these files: "+w.Text)
		}
	}

	var documents []string
	for _, h := range ch.View.HomesIn(r.library.ID()) {
		if h.IsAt(r.node.ID) && ch.Alive(r.node.ID) {
			documents = append(documents, h.Document)
		}
	}
	if len(documents) > 0 {
		out = append(out, fmt.Sprintf("node %s has %s of library %s open, and later saves there are lost; run usher node drain %[1]s first",
			r.node.Name, excerpt.List(documents, 3, ", "), r.library.Name))
	}
	return out
}
