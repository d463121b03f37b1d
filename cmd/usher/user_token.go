package main

import (
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
)

const aboutUserTokens = `If users must sign in, a program can send this token as Authorization: Bearer to act as USER in one application. The identity provider is not consulted: the token has the groups that you specify until it expires or you revoke it. For example:
  usher user-token create ada@corp.example --group finance --note 'nightly export' --ttl 30d`

func (p *program) userTokenCommand() *cli.Command {
	return &cli.Command{
		Name: "user-token", Usage: "manage the tokens that let programs access applications as a user",
		Subcommands: []*cli.Command{
			{
				Name: "create", Usage: "create a token for a user's program, and show it once", ArgsUsage: "USER", Description: aboutUserTokens,
				Flags: []cli.Flag{
					withDefault(stringFlag("application", "NAME", "application for which the token is valid"), "default"),
					repeatedFlag("group", "NAME", "group that the token belongs to, for grants"),
					stringFlag("note", "TEXT", "what the token is for"),
					withDefault(stringFlag("ttl", "DURATION", "time until the token expires, such as 12h or 30d, at most 365d"), "90d"),
					boolFlag("quiet", "print only the token"),
				},
				Action: p.action(exactly(1), (*call).userTokenCreate),
			},
			{Name: "list", Usage: "list the tokens of users, without their secrets", Action: p.action(exactly(0), (*call).userTokenList)},
			{
				Name: "revoke", Usage: "revoke a user's token immediately", ArgsUsage: "ID",
				Description: "Its session, WebSockets and streams end within two seconds.",
				Action:      p.action(exactly(1), (*call).userTokenRevoke),
			},
		},
	}
}

func (c *call) userTokenCreate() error {
	ttl, never, err := parseTTL(c.cli.String("ttl"))
	if err != nil || never {
		return usage("write it like 12h or 30d, at most 365d", "--ttl: invalid value %q", c.cli.String("ttl"))
	}
	spec := api.UserTokenSpec{User: c.arg(0), Groups: c.userGroups(), Application: c.cli.String("application"), Note: c.cli.String("note"), TTL: api.Duration(ttl)}
	t, err := invokeWith(c, c.api.CreateUserToken, spec)
	if err != nil {
		return withNextStep(err, api.CodeNotFound, "usher application list shows the names")
	}
	return emitToken(c, t, t.ID, c.api.RevokeUserToken, func(o *printer) {
		o.line("%s", t.Secret)
		if !c.cli.Bool("quiet") {
			o.line("\nToken %s acts as %s in the application %s, and expires %s. It will not be shown again. Send it as Authorization: Bearer.", t.ID, t.User, t.Application, c.relativeTime(t.Expires))
		}
	})
}

func (c *call) userTokenList() error {
	return printList(c, c.api.UserTokens, []string{"ID", "USER", "GROUPS", "APPLICATION", "STATE", "EXPIRES", "NOTE"}, func(t api.UserToken) []string {
		return []string{t.ID, t.User, strings.Join(t.Groups, ", "), t.Application, t.State, c.relativeTime(t.Expires), t.Note}
	})
}

func (c *call) userTokenRevoke() error {
	t, err := invokeWith(c, c.api.RevokeUserToken, c.arg(0))
	if err != nil {
		return withNextStep(err, api.CodeNotFound, "usher user-token list shows the IDs")
	}
	return c.printResult(t, func(o *printer) { o.line("token %s of %s is revoked", t.ID, t.User) })
}

// tokensOf returns the IDs of a user's valid tokens. It returns none if the caller may not list them.
func (c *call) tokensOf(user string) []string {
	l, _ := listAll(c, c.api.UserTokens)
	var ids []string
	for _, t := range l.Items {
		if t.State == api.TokenValid && strings.EqualFold(t.User, user) {
			ids = append(ids, t.ID)
		}
	}
	return ids
}
