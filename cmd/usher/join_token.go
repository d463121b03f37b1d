package main

import (
	"fmt"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
)

func (h *host) joinTokenCommand() *cli.Command {
	return &cli.Command{
		Name: "join-token", Usage: "manage the tokens that machines use to join the cluster",
		Subcommands: []*cli.Command{
			{
				Name: "create", Usage: "create a join token and show it once",
				Flags: []cli.Flag{
					inRange(intFlag("uses", "how many machines may join with it, 1 to 1000 (default 10, with --replace 1)"), 1, 1000),
					durationInRange(durationFlag("ttl", "time until the token expires, at most 8760h (default 24h)"), 365*24*time.Hour),
					stringFlag("replace", "NODE", "let the new machine replace this node and take its name"),
					boolFlag("quiet", "print only the token"),
				},
				Action: h.action(exactly(0), h.joinTokenCreate),
			},
			{Name: "list", Usage: "list the join tokens, without their secrets", Action: h.action(exactly(0), (*call).joinTokenList)},
			{
				Name: "revoke", Usage: "revoke a join token", ArgsUsage: "ID",
				Description: "Nodes that have already joined with the token stay in the cluster.",
				Action:      h.action(exactly(1), (*call).joinTokenRevoke),
			},
		},
	}
}

func (h *host) joinTokenCreate(c *call) error {
	spec := api.JoinTokenSpec{Uses: c.cli.Int("uses"), TTL: api.Duration(c.cli.Duration("ttl")), Replace: c.cli.String("replace")}
	t, err := invokeWith(c, c.api.CreateJoinToken, spec)
	if err != nil {
		return err
	}
	return emitToken(c, t, t.ID, c.api.RevokeJoinToken, func(o *printer) {
		o.line("%s", t.Token)
		if c.cli.Bool("quiet") {
			return
		}
		service := h.isService(c.cli)
		o.line("\nThe token is valid for %s and expires %s. On the new machine, run:\n", plural(t.Uses, "machine"), c.relativeTime(t.Expires))
		o.line("  %s", joinLine(t.Token, t.Contacts, service))
		if !service {
			o.line("\nIf usher is installed there as a service, run usher join ADDRESS as root instead, then %s.", startService)
		}
	})
}

// joinLine returns the command that joins a machine and starts it, as a service or in the foreground. The token is passed in the
// environment, because process lists show arguments.
func joinLine(token string, contacts []string, service bool) string {
	line, flag, then := "USHER_JOIN_TOKEN="+token+" usher agent", " --join ", ""
	if service {
		line, flag, then = "USHER_JOIN_TOKEN="+token+" usher join", " ", " && "+startService
	}
	for _, c := range contacts {
		line += flag + shellQuote(c)
	}
	return line + then
}

func (c *call) joinTokenList() error {
	return printList(c, c.api.JoinTokens, []string{"ID", "STATE", "USED", "EXPIRES", "REPLACES", "BY", "MADE"}, func(t api.JoinToken) []string {
		return []string{
			t.ID, strings.ReplaceAll(t.State, "_", " "), fmt.Sprintf("%d of %d", t.Used, t.Uses), c.relativeTime(t.Expires), t.Replace, t.By, c.relativeTime(t.Born),
		}
	})
}

func (c *call) joinTokenRevoke() error {
	t, err := invokeWith(c, c.api.RevokeJoinToken, c.arg(0))
	if err != nil {
		return err
	}
	return c.printResult(t, func(o *printer) { o.line("join token %s is revoked", t.ID) })
}
