package command

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm/peer"
)

// isReading reports whether a command only shows what it reads, by the last word of its name. usher cluster export does not count, because
// applying an outdated file would undo changes.
func isReading(c *cli.Context) bool {
	names := []string{
		"list", "show", "get", "history", "status", "log", "explain", "output", "next", "graph", "metadata", "ca", "access", "export",
		"seats", "groups", "quarantine", "days", "turned-away",
	}
	return slices.Contains(names, c.Command.Name) && !strings.HasSuffix(c.Command.HelpName, "cluster export")
}

// read runs a reading command. Without a quorum, it shows the responding node's own state. The exit code says so, and also that a list is
// incomplete.
func (c *Call) read(do func(*Call) error) error {
	var noQuorum func() *api.Problem
	c.API, noQuorum = c.API.WithFallback()
	c.missing = new(atomic.Pointer[[]api.Ref])
	err := do(c)

	switch p := noQuorum(); {
	case p != nil && err == nil:
		return NewFailure(ExitNoQuorum, errors.New(p.Detail+"; the result is this node's own state, and may be stale"), p.Next)
	case p != nil: // Something that seems to be missing may only be unknown here.
		return NewFailure(ExitNoQuorum, fmt.Errorf("%s; in this node's own state, which may be stale: %w", p.Detail, err), p.Next)
	case err != nil || c.missing.Load() == nil:
		return err
	}

	// A node that is known to be down has nothing to list. If the nodes cannot be read, none is known to be.
	silent := slices.Clone(*c.missing.Load())
	nodes, _ := c.ListAll(AllowStale(c.API.Nodes))
	silent = slices.DeleteFunc(silent, func(missing api.Ref) bool {
		return slices.ContainsFunc(nodes.Items, func(n api.Node) bool {
			return n.ID == missing.ID && (n.Status == peer.StatusLeft || n.Status == peer.StatusFailed)
		})
	})
	if len(silent) == 0 {
		return nil
	}
	return NewFailure(ExitIncomplete, fmt.Errorf("incomplete: no response from %s", output.NodeNames(silent, ", ")), "try again")
}
