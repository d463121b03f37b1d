package main

import (
	"context"
	"fmt"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
)

func (p *program) centralCommand() *cli.Command {
	return &cli.Command{
		Name: "central", Usage: "show or change which node is central",
		Subcommands: []*cli.Command{
			{Name: "show", Usage: "show which node is central", Action: p.action(exactly(0), (*call).centralShow)},
			{
				Name: "move", Usage: "move the central role to another voter", ArgsUsage: "[NODE]",
				Description: "If you omit NODE, the cluster chooses one. Sessions are not affected.",
				Action:      p.action(between(0, 1), (*call).centralMove),
			},
		},
	}
}

func (c *call) centralShow() error {
	r, err := callAPI(c, func(ctx context.Context) (api.Central, error) { return c.api.Central(ctx) })
	if err != nil {
		return err
	}
	stale := c.staleNotice(r.Meta)
	return c.emit(c.cli, r, func(o *printer) {
		stale(o)
		o.facts("central", refName(r.Node, "none"), "term", fmt.Sprint(r.Term))
	})
}

func (c *call) centralMove() error {
	g := &progress{p: c.program}
	defer g.done()
	g.show("moving the central role")
	r, err := callAPI(c, func(ctx context.Context) (api.Central, error) { return c.api.MoveCentral(ctx, c.arg(0)) })
	if err != nil {
		return explainInterrupt(err, "the central role may still move", "usher central show")
	}
	g.done()
	return c.emit(c.cli, r, func(o *printer) { o.line("%s is central", refName(r.Node, "no node")) })
}
