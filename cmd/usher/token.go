package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

const (
	maxTokenTTL = 10 * 365 * 24 * time.Hour

	aboutRoles = `Every role may read everything that is not secret. A runner may start tasks. An operator may also drain nodes, end sessions and move the central role. A scheduler may start, create and change tasks. The role license manages licenses and seats. An author may read and change files in libraries. An admin may do everything.

Three flags limit a token to part of the cluster. --document limits it to matching documents and files (LIBRARY/PATH), with their tasks and sessions. --tag limits it to tagged nodes, with the tasks and sessions bound to them. --task limits it to tasks by name. For example:
  usher token create reloads --role runner --document 'sales*' --ttl 30d
  usher token create loader --role runner --task nightly`
)

func (p *program) tokenCommand() *cli.Command {
	return &cli.Command{
		Name: "token", Usage: "manage the tokens for the admin API",
		Subcommands: []*cli.Command{
			{
				Name: "create", Usage: "create an API token and show it once", ArgsUsage: "NAME",
				Description: aboutRoles,
				Flags: []cli.Flag{
					withDefault(stringFlag("role", "ROLE", "viewer, runner, operator, scheduler, license, author or admin"), "viewer"),
					repeatedFlag("document", "PATTERN", "limit the token to these documents, with the wildcards * and ?"),
					repeatedFlag("tag", "TAG", "limit the token to nodes with this tag"),
					repeatedFlag("task", "PATTERN", "limit the token to these tasks, with the wildcards * and ?"),
					ttlFlag(), boolFlag("quiet", "print only the token"),
				},
				Action: p.action(exactly(1), (*call).tokenCreate),
			},
			{Name: "list", Usage: "list the API tokens, without their secrets", Action: p.action(exactly(0), (*call).tokenList)},
			{
				Name: "show", Usage: "show one API token, without its secret", ArgsUsage: "ID",
				Description: "The time of last use is accurate to within 5 minutes.",
				Action:      p.action(exactly(1), (*call).tokenShow),
			},
			{
				Name: "rotate", Usage: "replace an API token with a new one, and show the new one once", ArgsUsage: "ID",
				Description: "The new token has the same name, role and limits as the old one, which expires after the overlap period.",
				Flags: []cli.Flag{
					overlapFlag(), ttlFlag(), boolFlag("quiet", "print only the token"),
				},
				Action: p.action(exactly(1), (*call).tokenRotate),
			},
			{
				Name: "sign-out", Usage: "sign out all browsers that signed in with a token", ArgsUsage: "ID",
				Description: "The token remains valid. You can do this for your own token; other tokens require the role admin.",
				Action:      p.action(exactly(1), (*call).tokenSignOut),
			},
			{Name: "revoke", Usage: "revoke an API token immediately", ArgsUsage: "ID", Action: p.action(exactly(1), (*call).tokenRevoke)},
		},
	}
}

// ttlFlag returns --ttl, which accepts a Go duration, a number of days, or "never".
func ttlFlag() cli.Flag {
	f := withDefault(stringFlag("ttl", "DURATION", "time until the token expires, such as 12h or 30d, at most 3650d; or never"), "90d")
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
	if days, ok := strings.CutSuffix(s, "d"); ok {
		var n int64
		n, err = strconv.ParseInt(days, 10, 64)
		ttl = time.Duration(min(max(n, 0), 36500)) * 24 * time.Hour // larger values are out of range anyway
	} else {
		ttl, err = time.ParseDuration(s)
	}
	switch {
	case err != nil:
		return 0, false, usage("write it like 12h, 30d or never", "--ttl: invalid value %q", s)
	case ttl < time.Second || ttl > maxTokenTTL:
		return 0, false, usage("use 1s to 3650d, or never", "--ttl %s is out of range", s)
	}
	return ttl, false, nil
}

func overlapFlag() cli.Flag {
	f := durationFlag("overlap", "how long the old token remains valid, 0s to 87600h (default 1h)")
	f.Action = func(_ *cli.Context, v time.Duration) error {
		if v < 0 || v > maxTokenTTL {
			return usage("use 0s to 87600h", "--overlap %s is out of range", api.Duration(v))
		}
		return nil
	}
	return f
}

func (c *call) tokenCreate() error {
	ttl, never, err := parseTTL(c.cli.String("ttl"))
	if err != nil {
		return err
	}
	spec := api.TokenSpec{
		Name: c.arg(0), Role: c.cli.String("role"), Documents: c.cli.StringSlice("document"), Tags: c.cli.StringSlice("tag"), Tasks: c.cli.StringSlice("task"),
		TTL: api.Duration(ttl), NeverExpires: never,
	}
	t, err := invokeWith(c, c.api.CreateToken, spec)
	if err != nil {
		return err
	}
	return c.printToken(t, "")
}

func (c *call) tokenRotate() error {
	ttl, never, err := parseTTL(c.cli.String("ttl"))
	if err != nil {
		return err
	}
	spec := api.TokenRotation{Overlap: api.Duration(time.Hour), TTL: api.Duration(ttl), NeverExpires: never}
	if c.cli.IsSet("overlap") {
		spec.Overlap = api.Duration(c.cli.Duration("overlap"))
	}
	t, err := callAPI(c, func(ctx context.Context) (api.NewToken, error) { return c.api.RotateToken(ctx, c.arg(0), spec) })
	if err != nil {
		return withNextStep(suggestTokenID(err), api.Code(fsm.CodeState), "create a new token with usher token create")
	}
	old := "has expired"
	if spec.Overlap > 0 {
		old = "expires within " + spec.Overlap.String()
	}
	if err := c.printToken(t, fmt.Sprintf(" The old one, %s, %s.", c.arg(0), old)); err != nil {
		return failed(c.explain(err).next, "%w; the old one, %s, %s", err, c.arg(0), old)
	}
	return nil
}

// suggestTokenID adds a hint to a not-found error that tokens are selected by ID, because their names are not unique.
func suggestTokenID(err error) error {
	return withNextStep(err, api.CodeNotFound, "specify the token's ID, not its name; usher token list shows both")
}

// printToken shows a new token's secret, which is not shown again.
func (c *call) printToken(t api.NewToken, more string) error {
	return emitToken(c, t, t.ID, c.api.RevokeToken, func(o *printer) {
		o.line("%s", t.Secret)
		if c.cli.Bool("quiet") {
			return
		}
		ends := "never expires"
		if !t.Expires.IsZero() {
			ends = "expires " + c.relativeTime(t.Expires)
		}
		limits := ""
		if l := scopeText(t.Token); l != "" {
			limits = " for " + l
		}
		o.line("\n%s has the role %s%s, and %s. The token will not be shown again. Use it as USHER_TOKEN, or in a file with --token-file.%s", t.Name, t.Role, limits, ends, more)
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

func (c *call) expiryOf(t api.Token) string {
	if t.Expires.IsZero() {
		return "never"
	}
	return c.relativeTime(t.Expires)
}

func (c *call) tokenList() error {
	l, err := listAll(c, c.api.Tokens)
	if err != nil {
		return err
	}
	return c.printState(l, l.Meta, func(o *printer) {
		var rows [][]string
		for _, t := range l.Items {
			used := ""
			if t.LastUse != nil {
				used = c.relativeTime(t.LastUse.At)
			}
			rows = append(rows, []string{t.ID, t.Name, t.Role, scopeText(t), t.State, c.expiryOf(t), used, t.By, c.relativeTime(t.Born)})
		}
		o.table([]string{"ID", "NAME", "ROLE", "ONLY", "STATE", "EXPIRES", "USED", "BY", "MADE"}, rows)
		for _, t := range l.Items {
			c.warnOfExpiry(o, t)
		}
	})
}

func (c *call) warnOfExpiry(o *printer, t api.Token) {
	if t.EndsSoon(c.now()) {
		o.line("warning: token %s (%s) expires %s; run usher token rotate %s if you have not replaced it yet", t.ID, t.Name, c.relativeTime(t.Expires), t.ID)
	}
}

func (c *call) tokenShow() error {
	t, err := invokeWith(c, c.api.Token, c.arg(0))
	if err != nil {
		return suggestTokenID(err)
	}
	return c.printState(t, t.Meta, func(o *printer) {
		used := "no use recorded"
		if u := t.LastUse; u != nil {
			used = fmt.Sprintf("%s, to within 5 minutes, from %s through %s", c.relativeTime(u.At), u.From, nodeName(u.Node))
		}
		o.facts(
			"id", t.ID, "name", t.Name, "role", t.Role, "documents", strings.Join(t.Documents, ", "), "tags", strings.Join(t.Tags, ", "), "tasks", strings.Join(t.Tasks, ", "),
			"state", t.State, "expires", c.expiryOf(t), "revoked", c.relativeTime(t.Revoked), "used", used, "signed out", c.relativeTime(t.SignedOut),
			"made", c.relativeTime(t.Born)+" by "+t.By,
		)
		c.warnOfExpiry(o, t)
	})
}

func (c *call) tokenSignOut() error {
	t, err := invokeWith(c, c.api.SignOutToken, c.arg(0))
	if err != nil {
		return suggestTokenID(err)
	}
	return c.printResult(t, func(o *printer) { o.line("browsers that signed in with token %s (%s) are signed out", t.ID, t.Name) })
}

func (c *call) tokenRevoke() error {
	t, err := invokeWith(c, c.api.RevokeToken, c.arg(0))
	if err != nil {
		return suggestTokenID(err)
	}
	return c.printResult(t, func(o *printer) { o.line("token %s (%s) is revoked", t.ID, t.Name) })
}
