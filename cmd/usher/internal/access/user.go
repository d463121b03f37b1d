package access

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

func userCommand(p *command.Program) *cli.Command {
	groups := command.RepeatedFlag("group", "NAME", "group that the user belongs to, for grants")
	role := command.StringFlag("role", "ROLE", "role of this local account in the console and the API, such as author or admin, or none")
	password := command.StringFlag("password-file", "FILE", "file that contains the password; - is standard input (default: prompt for it)")
	return &cli.Command{
		Name: "user", Usage: "manage local users, show what users can open, and sign them out",
		Subcommands: []*cli.Command{
			{
				Name: "add", Usage: "add a local user with a password", ArgsUsage: "USER",
				Description: "Local users can sign in if the active provider is of kind local or ldap. The cluster stores only a hash " +
					"of the password.",
				Flags: []cli.Flag{password, groups, role, command.YesFlag()}, Action: p.Action(command.Exactly(1), userAdd),
			},
			{
				Name: "set", Usage: "change a local user's groups or role", ArgsUsage: "USER",
				Description: "The groups of --group replace the current ones; --group '' removes them all. The change takes effect within " +
					"seconds, also for open pages, the console and terminals. The user's tokens lose the groups that the user loses.",
				Flags: []cli.Flag{
					command.RepeatedFlag("add-group", "NAME", "add a group and keep the others"),
					command.RepeatedFlag("remove-group", "NAME", "remove a group"), groups, role, command.YesFlag(),
				},
				Action: p.Action(command.Exactly(1), userSet),
			},
			{
				Name: "show", Usage: "show what a user holds and can open", ArgsUsage: "USER",
				Description: "USER may also be a name from an identity provider or a proxy. The tokens need the role admin.",
				Flags:       []cli.Flag{command.RepeatedFlag("group", "NAME", "check with this group, such as a token's, instead of a local user's own")},
				Action:      p.Action(command.Exactly(1), userShow),
			},
			{
				Name: "password", Usage: "change a local user's password", ArgsUsage: "USER",
				Description: "The user is signed out everywhere.",
				Flags:       []cli.Flag{password}, Action: p.Action(command.Exactly(1), userPassword),
			},
			{Name: "list", Usage: "list the local users", Action: p.Action(command.Exactly(0), userList)},
			{
				Name: "disable", Usage: "keep a local user out, without removing anything", ArgsUsage: "USER",
				Description: "The user is signed out everywhere. The tokens that a removal would revoke are suspended.",
				Action:      p.Action(command.Exactly(1), func(c *command.Call) error { return userDisable(c, true) }),
			},
			{
				Name: "enable", Usage: "let a disabled local user sign in again", ArgsUsage: "USER",
				Description: "The user's suspended tokens are valid again.",
				Action:      p.Action(command.Exactly(1), func(c *command.Call) error { return userDisable(c, false) }),
			},
			{
				Name: "remove", Usage: "remove a local user, with their access and their tokens", ArgsUsage: "USER",
				Description: "The user is signed out everywhere. While local users can sign in, the name is dropped from grants and roles. " +
					"The tokens that are named after the user and the admin and join tokens that the user has created are revoked, except yours.",
				Flags: []cli.Flag{
					command.BoolFlag("keep-access", "leave the name in grants and roles, for the next user who has it"),
					command.BoolFlag("revoke-tokens", "also revoke the other tokens that the user has created"), command.YesFlag(),
				},
				Action: p.Action(command.Exactly(1), userRemove),
			},
			{
				Name: "sign-out", Usage: "sign a user out everywhere", ArgsUsage: "USER",
				Description: "The user's sessions, WebSockets and streams end within two seconds. The identity provider may sign the " +
					"user in again without asking for a password, and a JWT stays valid until it expires, so lock the account there too.",
				Flags: []cli.Flag{command.YesFlag()}, Action: p.Action(command.Exactly(1), userSignOut),
			},
		},
	}
}

// readPassword reads a password from --password-file, or prompts for it twice.
func readPassword(c *command.Call) (string, error) {
	if file := c.CLI.String("password-file"); file != "" {
		return pki.ReadSecret(file, "", c.StdinReader(c.Ctx))
	}
	if !c.Terminal.In {
		return "", command.Usage("specify a file with --password-file, or - for standard input",
			"cannot prompt for the password: standard input is not a terminal")
	}
	first, err := c.AskSecret(c.Ctx, "new password for "+c.Arg(0))
	if err != nil {
		return "", err
	}
	again, err := c.AskSecret(c.Ctx, "repeat the password")
	switch {
	case err != nil:
		return "", err
	case first == "":
		return "", command.Usage("enter a password", "the password is empty")
	case first != again:
		return "", command.Usage("try again", "the passwords do not match")
	}
	return first, nil
}

func userGroups(c *command.Call) []string {
	if !c.CLI.IsSet("group") {
		return nil
	}

	groups := []string{} // Unlike nil, this gives a user token no groups.
	for _, g := range c.CLI.StringSlice("group") {
		if g != "" {
			groups = append(groups, g)
		}
	}
	return groups
}

// userRole returns the value of --role for the API. It fails before the user has typed a password in vain.
func userRole(c *command.Call) (string, error) {
	if !c.CLI.IsSet("role") {
		return "", nil
	}
	role := cmp.Or(fsm.Role(c.CLI.String("role")), fsm.NoRole)
	if role != fsm.NoRole && !role.Valid() {
		return "", command.Usage("use one of "+grant.RoleNames()+", or none", "--role: there is no role %.32q", role)
	}
	return string(role), nil
}

func userAdd(c *command.Call) error {
	role, err := userRole(c)
	if err != nil {
		return err
	}
	password, err := readPassword(c)
	if err != nil {
		return err
	}
	u, err := c.Request(func(ctx context.Context) (api.User, error) {
		return c.API.PutUser(ctx, c.Arg(0), api.UserChange{Groups: userGroups(c), Password: password, Role: role}, api.IfAbsent())
	})
	if command.IsCode(err, api.CodePrecondition) {
		return command.Failed("change the password with usher user password "+c.Arg(0), "there is already a user %s", c.Arg(0))
	} else if err != nil {
		return err
	}
	return userPrint(c, u)
}

func userSet(c *command.Call) error {
	isEdit := c.CLI.IsSet("add-group") || c.CLI.IsSet("remove-group")
	switch {
	case isEdit && c.CLI.IsSet("group"):
		return command.Usage("omit one of them", "--add-group and --remove-group cannot be combined with --group")
	case !isEdit && !c.CLI.IsSet("group") && !c.CLI.IsSet("role"):
		return command.Usage("see usher user set --help", "there is nothing to change")
	}
	role, err := userRole(c)
	if err != nil {
		return err
	}

	return userChange(c, func(u *api.UserChange) (err error) {
		u.Role = role
		u.Groups, err = nextGroups(c, u.Groups)
		return err
	})
}

// nextGroups applies the flags for groups to a user's current ones.
func nextGroups(c *command.Call, current []string) ([]string, error) {
	if c.CLI.IsSet("group") {
		next := userGroups(c)
		lost := grant.Lost(current, next)
		if len(lost) == 0 || !c.Terminal.In {
			return next, nil
		}
		return next, c.Confirm("--group replaces all groups, unlike --add-group: take %s out of %s", c.Arg(0), strings.Join(lost, ", "))
	}

	add, remove := c.CLI.StringSlice("add-group"), c.CLI.StringSlice("remove-group")
	if len(grant.Lost(add, remove)) < len(add) {
		return nil, command.Usage("omit one of them", "a group is in both --add-group and --remove-group")
	}
	for _, group := range grant.Lost(remove, current) {
		c.Warn("user %s is not in the group %s", c.Arg(0), group)
	}

	next := grant.Lost(current, remove)
	for _, group := range grant.Lost(add, []string{""}) {
		next = append(next, grant.Lost([]string{group}, next)...)
	}
	return next, nil
}

func userPassword(c *command.Call) error {
	return userChange(c, func(u *api.UserChange) (err error) { u.Password, err = readPassword(c); return err })
}

func userDisable(c *command.Call, disabled bool) error {
	return userChange(c, func(u *api.UserChange) error { u.Disabled = &disabled; return nil })
}

func userChange(c *command.Call, change func(*api.UserChange) error) error {
	u, err := localUser(c)
	if err != nil {
		return err
	}
	to := api.UserChange{Groups: u.Groups}
	if err := change(&to); err != nil {
		return err
	}
	u, err = c.Request(func(ctx context.Context) (api.User, error) {
		return c.API.PutUser(ctx, u.Name, to, api.IfMatch(u.Etag))
	})
	if err != nil {
		return err
	}
	return userPrint(c, u)
}

func localUser(c *command.Call) (api.User, error) {
	return c.InvokeWith(c.API.User, c.Arg(0))
}

func userPrint(c *command.Call, u api.User) error {
	return c.Print(u, func(o *output.Printer) {
		o.Facts("user", u.Name, "groups", strings.Join(u.Groups, ", "), "role", u.Role, "state", userState(u.Disabled),
			"changed", c.RelativeTime(u.At)+" by "+u.By)
		o.Warnings(u.Warnings)
	})
}

func userState(isDisabled bool) string {
	if isDisabled {
		return "disabled"
	}
	return "enabled"
}

func userList(c *command.Call) error {
	return c.PrintList(c.API.Users, []string{"USER", "GROUPS", "ROLE", "STATE", "CHANGED"}, func(u api.User) []string {
		state := userState(u.Disabled)
		if !u.Disabled && !u.LockedUntil.IsZero() {
			state = "locked, ends " + c.RelativeTime(u.LockedUntil)
		}
		return []string{u.Name, strings.Join(u.Groups, ", "), u.Role, state, c.RelativeTime(u.At) + " by " + u.By}
	})
}

func userRemove(c *command.Call) error {
	u, err := localUser(c)
	if err != nil {
		return err
	}

	// The removal itself reports any error.
	how := api.UserRemoval{KeepAccess: c.CLI.Bool("keep-access"), RevokeTokens: c.CLI.Bool("revoke-tokens")}
	_ = c.Do(func(ctx context.Context) error { return c.API.RemoveUserWith(ctx, u.Name, how, api.Preview()) })
	c.AnnounceEnding(api.SessionFilter{User: u.Name}, false)
	if err := c.Confirm("remove user %s and sign them out (their unsaved work will be lost)", u.Name); err != nil {
		return err
	}

	if err := c.Do(func(ctx context.Context) error { return c.API.RemoveUserWith(ctx, u.Name, how, api.IfMatch(u.Etag)) }); err != nil {
		return err
	}
	return c.Print(u, func(o *output.Printer) { o.Line("user %s is removed", u.Name) })
}

func userSignOut(c *command.Call) error {
	// The sign-out must not depend on the list, which only serves to report what ends.
	open, listErr := c.ListAll(command.WithFilter(c.API.Sessions, api.SessionFilter{User: c.Arg(0)}))
	c.AnnounceEndingOf(open.Items, false)
	if err := c.Confirm("sign out user %s (their unsaved work will be lost)", c.Arg(0)); err != nil {
		return err
	}
	err := c.Do(func(ctx context.Context) error { return c.API.SignOutUser(ctx, c.Arg(0)) })
	if err != nil {
		return err
	}
	switch {
	case listErr != nil || len(open.Missing) > 0:
		fmt.Fprintln(c.Stderr, "warning: not all sessions could be counted; check usher session list")
	case len(open.Items) == 0:
		fmt.Fprintf(c.Stderr, "warning: no session has the user name %q; check its spelling and case with usher session list or "+
			"usher audit access --kind signed-in\n", c.Arg(0))
	}

	result := struct {
		Sessions int `json:"sessions"`
	}{len(open.Items)}
	return c.Print(result, func(o *output.Printer) {
		o.Line("user %s is signed out, and had %s", c.Arg(0), output.Plural(result.Sessions, "open session"))
	})
}

const aboutUserTokens = "If users must sign in, a program can send this token as Authorization: Bearer to act as USER in one application. " +
	"The identity provider is not consulted: the token has the groups that you specify, or else those that a local user has now. " +
	"It loses a group when the local user does, and never gains one. For example:\n" +
	"  usher user-token create ada@corp.example --application wiki --group finance --note 'nightly export' --ttl 30d"

func userTokenCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "user-token", Usage: "manage the tokens that let programs access applications as a user",
		Subcommands: []*cli.Command{
			{
				Name: "create", Usage: "create a token for a user's program, and show it once",
				ArgsUsage: "USER", Description: aboutUserTokens,
				Flags: []cli.Flag{
					command.WithDefault(command.StringFlag("application", "NAME", "application for which the token is valid"), "default"),
					command.RepeatedFlag("group", "NAME", "group that the token belongs to, for grants; '' for none (default: a local user's groups)"),
					command.StringFlag("note", "TEXT", "what the token is for"),
					command.WithDefault(command.StringFlag("ttl", "DURATION",
						"time until the token expires, such as 12h or 30d, at most 365d"), "90d"),
					command.BoolFlag("quiet", "print only the token"), command.YesFlag(),
				},
				Action: p.Action(command.Exactly(1), userTokenCreate),
			},
			{Name: "list", Usage: "list the tokens of users, without their secrets", Action: p.Action(command.Exactly(0), userTokenList)},
			{
				Name: "revoke", Usage: "revoke a user's token immediately", ArgsUsage: "ID",
				Description: "Its session, WebSockets and streams end within two seconds.",
				Action:      p.Action(command.Exactly(1), userTokenRevoke),
			},
		},
	}
}

func userTokenCreate(c *command.Call) error {
	ttl, never, err := parseTTL(c.CLI.String("ttl"))
	if err != nil || never {
		return command.Usage("write it like 12h or 30d, at most 365d", "--ttl: invalid value %q", c.CLI.String("ttl"))
	}
	spec := api.UserTokenSpec{
		User: c.Arg(0), Groups: userGroups(c), Application: c.CLI.String("application"), Note: c.CLI.String("note"), TTL: api.Duration(ttl),
	}
	t, err := c.InvokeWith(c.API.CreateUserToken, spec)
	if err != nil {
		return command.WithNextStep(err, api.CodeNotFound, "usher application list shows the names")
	}
	return c.EmitToken(t, t.ID, c.API.RevokeUserToken, func(o *output.Printer) {
		o.Line("%s", t.Secret)
		if !c.CLI.Bool("quiet") {
			o.Line("\nToken %s acts as %s in the application %s, and expires %s. It will not be shown again. Send it as "+
				"Authorization: Bearer.", t.ID, t.User, t.Application, c.RelativeTime(t.Expires))
		}
	})
}

func userTokenList(c *command.Call) error {
	return c.PrintList(c.API.UserTokens, []string{"ID", "USER", "GROUPS", "APPLICATION", "STATE", "EXPIRES", "NOTE"},
		func(t api.UserToken) []string {
			return []string{t.ID, t.User, strings.Join(t.Groups, ", "), t.Application, t.State, c.RelativeTime(t.Expires), t.Note}
		})
}

func userTokenRevoke(c *command.Call) error {
	all, _ := c.ListAll(c.API.UserTokens) // An error only costs the warning.
	for _, t := range all.Items {
		if t.ID == c.Arg(0) && t.State == api.TokenValid { // The user's other sessions stay.
			c.AnnounceEnding(api.SessionFilter{User: t.User, Application: t.Application}, true)
		}
	}
	t, err := c.InvokeWith(c.API.RevokeUserToken, c.Arg(0))
	if err != nil {
		return command.WithNextStep(err, api.CodeNotFound, "usher user-token list shows the IDs")
	}
	return c.Print(t, func(o *output.Printer) { o.Line("token %s of %s is revoked", t.ID, t.User) })
}
