// Package removal finds out what the cluster would lose with a node, or with a change of tags. One check serves the preview, the removal
// of a node, changes of a node's or a library's tags, and cluster files. See ADR 0118.
package removal

import (
	"context"
	"net/http"
	"slices"

	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Checker predicts the losses of a change. All fields are required, and admin.Config describes those that the agent provides.
type Checker struct {
	Overview       *overview.Service
	Files          Files
	TaskRules      func() scheduler.BlockingRule
	RulesLeftEmpty func(v fsm.View, before, after []*fsm.Node) []string
}

// Files gives access to this node's library replicas.
type Files interface {
	Sole(ctx context.Context, library, revision uint64, keepers []peer.ID) (library.Sole, error)
}

// Routes returns the routes of this package.
func (k Checker) Routes() []rest.Route {
	return []rest.Route{
		rest.ActionRoute(http.MethodPost, "/v1/nodes/{id}/removal", fsm.RoleOperator,
			"Preview what the cluster would lose if a node were removed, or got other tags", k.preview, rest.WithOptionalBody, rest.WithAnyLevel),
		rest.InternalRoute(http.MethodPost, solePath, "Count the files of this node's replica that other nodes lack", k.serveSole),
	}
}

func (k Checker) preview(c *rest.Call, in api.RemovalSpec) (api.Removal, error) {
	v, err := c.Read()
	if err != nil {
		return api.Removal{}, err
	}
	n, err := rest.FindNode(v, c.Request.PathValue("id"))
	if err != nil {
		return api.Removal{}, err
	}

	var cmd fsm.Command = &fsm.RemoveNode{ID: n.ID}
	if in.Tags != nil {
		cmd = &fsm.UpdateNode{ID: n.ID, Tags: in.Tags}
	}
	return k.Check(c, v, []fsm.Command{cmd}), nil
}

// change holds the state before some commands, and what they would leave of it.
type change struct {
	overview.State
	after   fsm.View    // has only the configuration, and still lists a removed node
	removed peer.ID     // empty if no node is removed
	nodes   []*fsm.Node // those that remain, with their new tags
}

// Check returns what the cluster in the state v would lose by some commands. It returns nothing for commands that the state machine will
// reject, so that the caller gets that error.
func (k Checker) Check(c *rest.Call, v fsm.View, commands []fsm.Command) api.Removal {
	defer c.RestartTimeout() // Nodes that do not respond must not use up the time for the change.
	out := api.Removal{Files: []api.SoleFiles{}, Warnings: []string{}}
	ch := change{State: k.Overview.State(v), after: v}

	if remove, ok := commands[0].(*fsm.RemoveNode); ok {
		ch.removed = remove.ID
	} else {
		draft := v.Draft()
		if draft.Finish(commands) != nil {
			return out
		}
		ch.after = draft.View()
	}

	ch.nodes = slices.DeleteFunc(ch.after.Nodes(), func(n *fsm.Node) bool { return n.ID == ch.removed })
	if len(ch.nodes) == 0 { // The last node cannot be removed.
		return out
	}

	replicas := k.leavingReplicas(c, ch)
	for _, r := range replicas {
		if r.sole.Any() {
			out.Files = append(out.Files, r.describe(ch))
		}
		out.Warnings = append(out.Warnings, r.warnings(ch)...)
	}
	out.Warnings = append(out.Warnings, k.needs(ch)...)
	return out
}
