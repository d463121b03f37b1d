package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
)

func (p *program) routeCommand() *cli.Command {
	return &cli.Command{
		Name: "route", Usage: "explain where sessions are placed",
		Subcommands: []*cli.Command{{
			Name: "explain", Usage: "show where a session would be placed, and why each node is eligible, excluded or chosen",
			Description: "Queries the responding node's door without opening a session. With --session, it shows where that session " +
				"is, and why it stays or moves.",
			Flags: append([]cli.Flag{
				stringFlag("session", "ID", "ID of an open session, or a prefix of the ID"),
				stringFlag("host", "HOST", "host name of the request, which selects the application"),
				repeatedFlag("group", "GROUP", "group of the user, for applications with grants"),
			}, requestFlags()...),
			Action: p.action(exactly(0), (*call).routeExplain),
		}},
	}
}

func (c *call) routeExplain() error {
	session := c.cli.String("session")
	if session != "" {
		id, err := c.sessionID(session)
		if err != nil {
			return err
		}
		session = id
	}
	r, err := callAPI(c, func(ctx context.Context) (api.Route, error) {
		return c.api.ExplainRoute(ctx, c.routeQuery(), session, api.AtHost(c.cli.String("host")), api.InGroups(c.cli.StringSlice("group")...))
	})
	if err != nil {
		return err
	}
	return c.printState(r, r.Meta, func(o *printer) {
		rules := "none applies: every engine is allowed"
		if len(r.Rules) > 0 {
			rules = strings.Join(r.Rules, ", ")
		}
		o.facts("door", nodeName(r.Door), "application", r.Application, "open to", strings.Join(r.Networks, ", "), "granted by", r.Grant, "not granted", r.Refused, "strategy", r.Strategy, "rules", rules, "moved", c.moveText(r.Moved), "verdict", r.Verdict)
		var rows [][]string
		for _, e := range r.Engines {
			rows = append(rows, routeRow(e))
		}
		o.table([]string{"NODE", "ENGINE", "VERDICT", "WHY", "SESSIONS", "WEIGHT", "SPARE", "SCORE", "LOADED", "LOAD"}, rows)
	})
}

func routeRow(e api.RouteEngine) []string {
	why := e.Reason
	if e.Rule != "" {
		why = "rule " + e.Rule
	}
	if e.Engine == "" {
		return []string{nodeName(e.Node), "", e.Verdict, why, "", "", "", "", "", ""}
	}
	return []string{
		nodeName(e.Node), e.Engine.Name(), e.Verdict, why, strconv.Itoa(e.Sessions), strconv.Itoa(e.Weight),
		fmt.Sprintf("%d.%d%%", e.Spare/10, e.Spare%10), strconv.FormatInt(e.Score, 10), yesNo(e.Loaded), usageText(e.Usage),
	}
}

// requestFlags returns the flags that describe a hypothetical request.
func requestFlags() []cli.Flag {
	return []cli.Flag{
		stringFlag("document", "DOCUMENT", "key of the requested document"),
		stringFlag("user", "USER", "name of the user"),
		stringFlag("client", "ADDRESS", "address that the request comes from"),
		stringFlag("path", "PATH", "path of the request"),
	}
}

func (c *call) routeQuery() api.RouteQuery {
	return api.RouteQuery{
		Document: c.cli.String("document"), User: c.cli.String("user"), Client: c.cli.String("client"), Path: c.cli.String("path"),
	}
}
