package main

import (
	"fmt"

	"github.com/urfave/cli/v2"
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
	r, err := invoke(c, c.api.Central)
	if err != nil {
		return err
	}
	return c.printState(r, r.Meta, func(o *printer) {
		o.facts("central", refName(r.Node, "none"), "term", fmt.Sprint(r.Term))
	})
}

func (c *call) centralMove() error {
	g := c.newProgress()
	defer g.done()
	g.show("moving the central role")
	r, err := invokeWith(c, c.api.MoveCentral, c.arg(0))
	if err != nil {
		return explainInterrupt(err, "the central role may still move", "usher central show")
	}
	g.done()
	return c.printResult(r, func(o *printer) { o.line("%s is central", refName(r.Node, "no node")) })
}
