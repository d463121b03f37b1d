package main

import (
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
)

func (p *program) whoamiCommand() *cli.Command {
	return &cli.Command{
		Name: "whoami", Usage: "show your identity and permissions in the cluster",
		Description: "This works with any token, whereas usher token show requires the role admin.",
		Action:      p.action(exactly(0), (*call).whoami),
	}
}

func (c *call) whoami() error {
	w, err := invoke(c, c.api.Whoami)
	if err != nil {
		return err
	}
	return c.printResult(w, func(o *printer) {
		who, expires := "token "+w.ID, ""
		switch w.Kind {
		case "token":
			expires = c.expiryOf(api.Token{Expires: w.Expires})
		case "user":
			who, expires = "user "+w.ID, c.expiryOf(api.Token{Expires: w.Expires})
		default:
			who = "user " + w.ID + " of this machine"
		}
		o.facts(
			"you are", who, "name", w.Name, "role", w.Role, "by", w.Rule, "documents", strings.Join(w.Documents, ", "), "tags", strings.Join(w.Tags, ", "), "tasks", strings.Join(w.Tasks, ", "),
			"expires", expires, "asked", nodeName(w.Node),
		)
	})
}
