// Package access implements the commands that control who may sign in, open documents or use the admin API.
package access

import (
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

// Commands returns the commands for sign-in, grants and tokens.
func Commands(p *command.Program) []*cli.Command {
	return []*cli.Command{
		providerCommand(p), userCommand(p), grantCommand(p), userTokenCommand(p), tokenCommand(p), loginCommand(p), logoutCommand(p),
		whoamiCommand(p),
	}
}

func whoamiCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "whoami", Usage: "show your identity and permissions in the cluster",
		Description: "This works with any token, whereas usher token show requires the role admin.",
		Action:      p.Action(command.Exactly(0), whoami),
	}
}

func whoami(c *command.Call) error {
	w, err := c.Invoke(c.API.Whoami)
	if err != nil {
		return err
	}
	return c.Print(w, func(o *output.Printer) {
		who, expires := "token "+w.ID, ""
		switch w.Kind {
		case "token":
			expires = expiryOf(c, api.Token{Expires: w.Expires})
		case "user":
			who, expires = "user "+w.ID, expiryOf(c, api.Token{Expires: w.Expires})
		default:
			who = "user " + w.ID + " of this machine"
		}
		o.Facts(
			"you are", who, "name", w.Name, "role", w.Role, "by", w.Rule, "documents", strings.Join(w.Documents, ", "),
			"tags", strings.Join(w.Tags, ", "), "tasks", strings.Join(w.Tasks, ", "),
			"expires", expires, "asked", output.NodeName(w.Node),
		)
	})
}
