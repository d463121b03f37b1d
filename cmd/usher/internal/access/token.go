package access

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/engine/apps"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	maxTokenTTL = 10 * 365 * 24 * time.Hour

	aboutRoles = "Every role may read everything that is not secret. A runner may start tasks. An operator may also drain nodes, " +
		"end sessions and move the central role. A scheduler may start, create and change tasks. The role license manages " +
		"licenses and seats. An author may read and change files in libraries. An admin may do everything.\n\n" +
		"Four flags limit a token to part of the cluster. --app limits it to an app, for the commands of usher app. " +
		"--document limits it to matching documents and files " +
		"(LIBRARY/PATH), with their tasks and sessions. --tag limits it to tagged nodes, with the tasks and sessions " +
		"bound to them. --task limits it to tasks by name. For example:\n" +
		"  usher token create ci --app sales\n" +
		"  usher token create reloads --role runner --document 'sales*' --ttl 30d\n" +
		"  usher token create loader --role runner --task nightly"
)

func tokenCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "token", Usage: "manage the tokens for the admin API",
		Subcommands: []*cli.Command{
			{
				Name: "create", Usage: "create an API token and show it once", ArgsUsage: "NAME",
				Description: "If NAME is that of a local user, the token is that user's: disabling or removing the user ends its access. " +
					"So give a person's token exactly that person's name.\n\n" + aboutRoles,
				Flags: []cli.Flag{
					command.WithDefault(command.StringFlag("role", "ROLE",
						"viewer, runner, operator, scheduler, license, author or admin"), "viewer"),
					command.RepeatedFlag("app", "APP", "limit the token to this app; the role is then author by default"),
					command.RepeatedFlag("document", "PATTERN", "limit the token to these documents, with the wildcards * and ?"),
					command.RepeatedFlag("tag", "TAG", "limit the token to nodes with this tag"),
					command.RepeatedFlag("task", "PATTERN", "limit the token to these tasks, with the wildcards * and ?"),
					ttlFlag(), command.BoolFlag("quiet", "print only the token"),
				},
				Action: p.Action(command.Exactly(1), tokenCreate),
			},
			{Name: "list", Usage: "list the API tokens, without their secrets", Action: p.Action(command.Exactly(0), tokenList)},
			{
				Name: "show", Usage: "show one API token, without its secret", ArgsUsage: "ID",
				Description: "The time of last use is accurate to within 5 minutes.",
				Action:      p.Action(command.Exactly(1), tokenShow),
			},
			{
				Name: "rotate", Usage: "replace an API token with a new one, and show the new one once", ArgsUsage: "ID",
				Description: "The new token has the same name, role and limits as the old one, which expires after the overlap period.",
				Flags: []cli.Flag{
					overlapFlag(), ttlFlag(), command.BoolFlag("quiet", "print only the token"),
				},
				Action: p.Action(command.Exactly(1), tokenRotate),
			},
			{
				Name: "sign-out", Usage: "sign out all browsers that signed in with a token", ArgsUsage: "ID",
				Description: "The token remains valid. You can do this for your own token; other tokens require the role admin.",
				Action:      p.Action(command.Exactly(1), tokenSignOut),
			},
			{Name: "revoke", Usage: "revoke an API token immediately", ArgsUsage: "ID", Action: p.Action(command.Exactly(1), tokenRevoke)},
		},
	}
}

// ttlFlag returns --ttl, which accepts a Go duration, a number of days, or "never".
func ttlFlag() cli.Flag {
	f := command.WithDefault(command.StringFlag("ttl", "DURATION",
		"time until the token expires, such as 12h or 30d, at most 3650d; or never"), "90d")
	f.Action = func(_ *cli.Context, v string) error {
		_, _, err := parseTTL(v)
		return err
	}
	return f
}

func parseTTL(s string) (ttl time.Duration, never bool, err error) {
	if s == "never" {
		return 0, true, nil
	}
	ttl, err = peer.ParseDuration(s)
	switch {
	case err != nil:
		return 0, false, command.Usage("write it like 12h, 30d or never", "--ttl: invalid value %q", s)
	case ttl < time.Second || ttl > maxTokenTTL:
		return 0, false, command.Usage("use 1s to 3650d, or never", "--ttl %s is out of range", s)
	}
	return ttl, false, nil
}

func overlapFlag() cli.Flag {
	f := command.DurationFlag("overlap", "how long the old token remains valid, 0s to 87600h (default 1h)")
	f.Action = func(_ *cli.Context, v time.Duration) error {
		if v < 0 || v > maxTokenTTL {
			return command.Usage("use 0s to 87600h", "--overlap %s is out of range", api.Duration(v))
		}
		return nil
	}
	return f
}

func tokenCreate(c *command.Call) error {
	ttl, never, err := parseTTL(c.CLI.String("ttl"))
	if err != nil {
		return err
	}
	spec := api.TokenSpec{
		Name: c.Arg(0), Role: c.CLI.String("role"), Documents: c.CLI.StringSlice("document"), Tags: c.CLI.StringSlice("tag"),
		Tasks: c.CLI.StringSlice("task"),
		TTL:   api.Duration(ttl), NeverExpires: never,
	}
	if err := limitToApps(c, &spec); err != nil {
		return err
	}
	t, err := c.InvokeWith(c.API.CreateToken, spec)
	if err != nil {
		return err
	}
	return printToken(c, t, "")
}

// limitToApps applies --app, which stands for an app's files and its document.
func limitToApps(c *command.Call, spec *api.TokenSpec) error {
	for _, name := range c.CLI.StringSlice("app") {
		if err := apps.CheckName(name); err != nil {
			return command.Usage("repeat --app for each app", "--app: %w", err)
		}
		if len(spec.Tags)+len(spec.Tasks) > 0 {
			return command.Usage("create two tokens", "a token that is limited by --tag or --task cannot access apps")
		}
		spec.LimitToApp(name)
		if !c.CLI.IsSet("role") {
			spec.Role = string(fsm.RoleAuthor)
		}
	}
	return nil
}

func tokenRotate(c *command.Call) error {
	ttl, never, err := parseTTL(c.CLI.String("ttl"))
	if err != nil {
		return err
	}
	spec := api.TokenRotation{Overlap: api.Duration(time.Hour), TTL: api.Duration(ttl), NeverExpires: never}
	if c.CLI.IsSet("overlap") {
		spec.Overlap = api.Duration(c.CLI.Duration("overlap"))
	}
	t, err := c.Request(func(ctx context.Context) (api.NewToken, error) { return c.API.RotateToken(ctx, c.Arg(0), spec) })
	if err != nil {
		return command.WithNextStep(suggestTokenID(err), api.Code(fsm.CodeState), "create a new token with usher token create")
	}
	old := "has expired"
	if spec.Overlap > 0 {
		old = "expires within " + spec.Overlap.String()
	}
	if err := printToken(c, t, fmt.Sprintf(" The old one, %s, %s.", c.Arg(0), old)); err != nil {
		return command.Failed(c.Explain(err).Next, "%w; the old one, %s, %s", err, c.Arg(0), old)
	}
	return nil
}

// suggestTokenID adds a hint to a not-found error that tokens are selected by ID, because their names are not unique.
func suggestTokenID(err error) error {
	return command.WithNextStep(err, api.CodeNotFound, "specify the token's ID, not its name; usher token list shows both")
}

// printToken shows a new token's secret, which is not shown again.
func printToken(c *command.Call, t api.NewToken, more string) error {
	return c.EmitToken(t, t.ID, c.API.RevokeToken, func(o *output.Printer) {
		o.Line("%s", t.Secret)
		if c.CLI.Bool("quiet") {
			return
		}
		ends := "never expires"
		if !t.Expires.IsZero() {
			ends = "expires " + c.RelativeTime(t.Expires)
		}
		limits := ""
		if l := scopeText(t.Token); l != "" {
			limits = " for " + l
		}
		o.Line("\n%s has the role %s%s, and %s. The token will not be shown again. Use it as USHER_TOKEN, or in a file with "+
			"--token-file.%s", t.Name, t.Role, limits, ends, more)
	})
}

// scopeText describes what a token is limited to. It returns "" for an unrestricted token.
func scopeText(t api.Token) string {
	var parts []string
	if len(t.Documents) > 0 {
		parts = append(parts, "documents "+strings.Join(t.Documents, ","))
	}
	if len(t.Tags) > 0 {
		parts = append(parts, "tags "+strings.Join(t.Tags, ","))
	}
	if len(t.Tasks) > 0 {
		parts = append(parts, "tasks "+strings.Join(t.Tasks, ","))
	}
	return strings.Join(parts, "; ")
}

func expiryOf(c *command.Call, t api.Token) string {
	if t.Expires.IsZero() {
		return "never"
	}
	return c.RelativeTime(t.Expires)
}

func tokenList(c *command.Call) error {
	l, err := c.ListAll(c.API.Tokens)
	if err != nil {
		return err
	}
	return c.PrintState(l, l.Meta, func(o *output.Printer) {
		var rows [][]string
		for _, t := range l.Items {
			used := ""
			if t.LastUse != nil {
				used = c.RelativeTime(t.LastUse.At)
			}
			rows = append(rows, []string{t.ID, t.Name, t.Role, scopeText(t), t.State, expiryOf(c, t), used, t.By, c.RelativeTime(t.Born)})
		}
		o.Table([]string{"ID", "NAME", "ROLE", "ONLY", "STATE", "EXPIRES", "USED", "BY", "MADE"}, rows)
		for _, t := range l.Items {
			warnOfExpiry(c, o, t)
		}
	})
}

func warnOfExpiry(c *command.Call, o *output.Printer, t api.Token) {
	if t.EndsSoon(c.Now()) {
		o.Line("warning: token %s (%s) expires %s; run usher token rotate %s if you have not replaced it yet", t.ID, t.Name,
			c.RelativeTime(t.Expires), t.ID)
	}
}

func tokenShow(c *command.Call) error {
	t, err := c.InvokeWith(c.API.Token, c.Arg(0))
	if err != nil {
		return suggestTokenID(err)
	}
	return c.PrintState(t, t.Meta, func(o *output.Printer) {
		used := "no use recorded"
		if u := t.LastUse; u != nil {
			used = fmt.Sprintf("%s, to within 5 minutes, from %s through %s", c.RelativeTime(u.At), u.From, output.NodeName(u.Node))
		}
		o.Facts(
			"id", t.ID, "name", t.Name, "role", t.Role, "documents", strings.Join(t.Documents, ", "), "tags", strings.Join(t.Tags, ", "),
			"tasks", strings.Join(t.Tasks, ", "),
			"state", t.State, "expires", expiryOf(c, t), "revoked", c.RelativeTime(t.Revoked), "used", used,
			"signed out", c.RelativeTime(t.SignedOut),
			"made", c.RelativeTime(t.Born)+" by "+t.By,
		)
		warnOfExpiry(c, o, t)
	})
}

func tokenSignOut(c *command.Call) error {
	t, err := c.InvokeWith(c.API.SignOutToken, c.Arg(0))
	if err != nil {
		return suggestTokenID(err)
	}
	return c.Print(t, func(o *output.Printer) {
		o.Line("browsers that signed in with token %s (%s) are signed out", t.ID, t.Name)
	})
}

func tokenRevoke(c *command.Call) error {
	t, err := c.InvokeWith(c.API.RevokeToken, c.Arg(0))
	if err != nil {
		return suggestTokenID(err)
	}
	return c.Print(t, func(o *output.Printer) { o.Line("token %s (%s) is revoked", t.ID, t.Name) })
}
