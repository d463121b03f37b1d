package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/node/config"
)

func (h *host) leaveCommand() *cli.Command {
	return &cli.Command{
		Name: "leave", Usage: "remove this machine from its cluster permanently",
		Description: "The cluster removes the node, and its agent stops. --purge also deletes the node's identity, log and caches, " +
			"so that the machine can join again; other files in the data directory are kept. --purge also works without a " +
			"running agent, for a node that has already been removed with usher node remove.",
		Flags: append([]cli.Flag{
			boolFlag("purge", "remove the node's files from the data directory"),
			boolFlag("force", "leave even if the cluster would lose its quorum"),
			yesFlag(),
		}, configFlags("data-dir")...),
		Action: h.localAction(exactly(0), h.leave),
	}
}

// leaveResult is what leave prints as JSON.
type leaveResult struct {
	NodeID   string `json:"node_id,omitempty"`
	NodeName string `json:"node_name,omitempty"`
	Removed  bool   `json:"removed"` // this command removed the node from the cluster
	Purged   string `json:"purged,omitempty"`
}

func (h *host) leave(c *call) error {
	cfg, err := c.nodeConfig(c.cli)
	if err != nil {
		return err
	}
	purge := c.cli.Bool("purge")
	s, err := invoke(c, c.api.Status, api.Stale())
	switch {
	case purge && errors.Is(err, api.ErrUnreachable):
		return h.purgeOnly(c, cfg)
	case err != nil:
		return err
	}
	what := ""
	if purge {
		if id, err := h.machine.NodeID(cfg.DataDir); err != nil || id != s.Node.ID {
			return failed("specify that node's directory with --data-dir, or omit --purge",
				"the agent at %s is node %s, which is not the node in %s", c.api.Address(), s.Node.Name, cfg.DataDir)
		}
		what = " and remove its files in " + cfg.DataDir
	}
	if err := c.confirm("remove node %s from cluster %s permanently%s%s", s.Node.Name, s.Cluster.Name, what, c.signOutWarning()); err != nil {
		return err
	}
	_, err = callAPI(c, func(ctx context.Context) (struct{}, error) {
		return struct{}{}, c.api.RemoveNode(ctx, string(s.Node.ID), c.cli.Bool("force"))
	})
	if err != nil && !isCode(err, api.CodeRemoved) {
		return err
	}
	out := leaveResult{NodeID: string(s.Node.ID), NodeName: s.Node.Name, Removed: true}
	if purge {
		if err := h.purge(c, cfg); err != nil {
			return err
		}
		out.Purged = cfg.DataDir
	}
	return c.printResult(out, func(o *printer) {
		o.line("%s is no longer a member of %s", s.Node.Name, s.Cluster.Name)
		o.purged(out)
	})
}

func (h *host) purgeOnly(c *call, cfg config.Config) error {
	has, err := h.machine.HasIdentity(cfg.DataDir)
	if err == nil && !has {
		return failed("specify the node's directory with --data-dir", "there is no node in %s", cfg.DataDir)
	}
	// Continue after an error: a damaged identity is a good reason to purge.
	fmt.Fprintln(c.stderr, "no agent is responding; if a cluster still lists this node, remove it there with usher node remove")
	if err := c.confirm("remove this node's files in %s", cfg.DataDir); err != nil {
		return err
	}
	if err := h.purge(c, cfg); err != nil {
		return err
	}
	out := leaveResult{Purged: cfg.DataDir}
	return c.printResult(out, func(o *printer) { o.purged(out) })
}

func (o *printer) purged(a leaveResult) {
	if a.Purged != "" {
		o.line("removed the node's files from %s", a.Purged)
	}
}

// purge deletes the node's files. It retries while the agent that was just removed still holds the directory's lock.
func (h *host) purge(c *call, cfg config.Config) error {
	tries := 0
	return c.pollUntil(func(g *progress) (bool, error) {
		err := h.machine.Purge(cfg.DataDir)
		if tries++; isLocked(err) && tries <= maxPurgeTries {
			g.show("waiting for the agent to stop")
			return false, nil
		}
		if err != nil {
			return false, failed("stop the agent, then run usher leave --purge again", "%w", err)
		}
		return true, nil
	})
}

const maxPurgeTries = 60 // one per polling interval
