package main

import (
	"context"
	"errors"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/pki"
)

func (h *host) joinCommand() *cli.Command {
	return &cli.Command{
		Name: "join", Usage: "join this machine to a cluster, without starting the agent", ArgsUsage: "HOST[:PORT]...",
		Description: "The join token comes from --join-token-file or USHER_JOIN_TOKEN, never from an argument. The command retries " +
			"until a member admits this machine. usher agent --join does the same, and then starts the agent.",
		Flags:  configFlags("data-dir", "name", "bind", "advertise", "door", "join-token-file"),
		Action: h.joinRun,
	}
}

// joinResult is what join prints as JSON.
type joinResult struct {
	ClusterID   string   `json:"cluster_id"`
	ClusterName string   `json:"cluster_name"`
	NodeName    string   `json:"node_name"`
	DataDir     string   `json:"data_dir"`
	Contacts    []string `json:"contacts"`
	Warnings    []string `json:"warnings"`
}

func (h *host) joinRun(c *cli.Context) error {
	if err := between(1, -1).check(c); err != nil {
		return err
	}
	cfg, err := h.nodeConfig(c)
	if err != nil {
		return err
	}
	cfg.Cluster.Join = c.Args().Slice()
	if err := cfg.Validate(); err != nil {
		return err
	}
	switch has, err := h.machine.HasIdentity(cfg.DataDir); {
	case err != nil:
		return err
	case has:
		return permanent("start it with "+h.startCommand(c)+", or choose another directory with --data-dir", "there is already a node in %s", cfg.DataDir)
	}
	g := h.newProgress()
	defer g.done()
	a, err := h.join(c.Context, cfg, func(line string) { g.show("%s", line) })
	g.done()
	if config.IsAddressMissing(err) { // permanent here: unlike the agent, this command is not retried by a service manager
		return permanent("specify an address of this machine with --advertise and --bind", "%w", err)
	}
	if err != nil {
		return err
	}
	out := joinResult{ClusterID: a.ClusterID, ClusterName: a.ClusterName, NodeName: a.NodeName, DataDir: cfg.DataDir, Contacts: a.Contacts, Warnings: a.Warnings}
	return h.emit(c, out, func(o *printer) {
		o.line("%s is a node of %s", a.NodeName, a.ClusterName)
		for _, w := range a.Warnings {
			o.line("warning: %s", w)
		}
		o.line("\nStart it:\n\n  %s", h.startCommand(c))
	})
}

// join reads the join token and joins the cluster.
func (h *host) join(ctx context.Context, cfg config.Config, report func(string)) (pki.JoinAnswer, error) {
	ctx, cancel := h.untilSignal(ctx)
	defer cancel()
	token, err := h.joinToken(ctx, cfg)
	if err != nil {
		return pki.JoinAnswer{}, err
	}
	return h.machine.Join(ctx, cfg, setup.JoinOptions{Token: token, Now: h.now, Progress: report})
}

func (p *program) joinToken(ctx context.Context, cfg config.Config) (string, error) {
	const next = "create one on a node of the cluster with usher join-token create, and set USHER_JOIN_TOKEN or --join-token-file"
	value, _ := p.env("USHER_JOIN_TOKEN")
	token, err := pki.ReadSecret(cfg.Cluster.JoinTokenFile, value, p.stdinReader(ctx))
	if errors.Is(err, pki.ErrNoSecret) {
		return "", permanent(next, "there is no join token")
	}
	if err != nil {
		return "", permanent(next, "%w", err)
	}
	return token, nil
}

// joinFailure determines the exit code and the next step for a rejected join.
func joinFailure(err error, refused *pki.JoinError) *failure {
	f := newFailure(exitFailed, err, refused.Next)
	switch {
	case refused.Code == pki.JoinNoQuorum:
		f.code = exitNoQuorum
	case isPermanent(err):
		f.code = exitPermanent
	}
	return f
}
