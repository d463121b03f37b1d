package main

import (
	"context"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/node/pki"
)

func (p *program) userCommand() *cli.Command {
	groups := repeatedFlag("group", "NAME", "group that the user belongs to, for grants")
	password := stringFlag("password-file", "FILE", "file that contains the password; - is standard input (default: prompt for it)")
	return &cli.Command{
		Name: "user", Usage: "manage local users, and sign users out",
		Subcommands: []*cli.Command{
			{
				Name: "add", Usage: "add a local user with a password", ArgsUsage: "USER",
				Description: "Local users can sign in if the active provider is of kind local or ldap. The cluster stores only a hash of the password.",
				Flags:       []cli.Flag{password, groups}, Action: p.action(exactly(1), (*call).userAdd),
			},
			{
				Name: "set", Usage: "change a local user's groups", ArgsUsage: "USER",
				Description: "The groups that you specify replace the current ones; --group '' removes them all. The change takes " +
					"effect after the interval sign_in.recheck.",
				Flags: []cli.Flag{groups}, Action: p.action(exactly(1), (*call).userSet),
			},
			{
				Name: "password", Usage: "change a local user's password", ArgsUsage: "USER",
				Description: "The user is signed out everywhere.",
				Flags:       []cli.Flag{password}, Action: p.action(exactly(1), (*call).userPassword),
			},
			{Name: "list", Usage: "list the local users", Action: p.action(exactly(0), (*call).userList)},
			{
				Name: "remove", Usage: "remove a local user", ArgsUsage: "USER", Description: "The user is signed out everywhere.",
				Flags: []cli.Flag{yesFlag()}, Action: p.action(exactly(1), (*call).userRemove),
			},
			{
				Name: "sign-out", Usage: "sign a user out everywhere", ArgsUsage: "USER",
				Description: "This applies to users who sign in at the door. Their sessions, WebSockets and streams end within two " +
					"seconds. The identity provider may sign them in again without asking for a password, so lock the account " +
					"there too.",
				Flags: []cli.Flag{yesFlag()}, Action: p.action(exactly(1), (*call).userSignOut),
			},
		},
	}
}

// newPassword reads a password from --password-file, or prompts for it twice.
func (c *call) newPassword() (string, error) {
	if file := c.cli.String("password-file"); file != "" {
		return pki.ReadSecret(file, "", c.stdinReader(c.ctx))
	}
	if !c.terminal.in {
		return "", usage("specify a file with --password-file, or - for standard input", "cannot prompt for the password: standard input is not a terminal")
	}
	first, err := c.askSecret(c.ctx, "new password for "+c.arg(0))
	if err != nil {
		return "", err
	}
	again, err := c.askSecret(c.ctx, "repeat the password")
	switch {
	case err != nil:
		return "", err
	case first == "":
		return "", usage("enter a password", "the password is empty")
	case first != again:
		return "", usage("try again", "the passwords do not match")
	}
	return first, nil
}

func (c *call) userGroups() []string {
	var groups []string
	for _, g := range c.cli.StringSlice("group") {
		if g != "" {
			groups = append(groups, g)
		}
	}
	return groups
}

func (c *call) userAdd() error {
	password, err := c.newPassword()
	if err != nil {
		return err
	}
	u, err := callAPI(c, func(ctx context.Context) (api.User, error) {
		return c.api.PutUser(ctx, c.arg(0), api.UserChange{Groups: c.userGroups(), Password: password}, api.IfAbsent())
	})
	if isCode(err, api.CodePrecondition) {
		return failed("change the password with usher user password "+c.arg(0), "there is already a user %s", c.arg(0))
	} else if err != nil {
		return err
	}
	return c.userPrint(u)
}

func (c *call) userSet() error {
	if !c.cli.IsSet("group") {
		return usage("see usher user set --help", "there is nothing to change")
	}
	return c.userChange(func(u *api.UserChange) error { u.Groups = c.userGroups(); return nil })
}

func (c *call) userPassword() error {
	return c.userChange(func(u *api.UserChange) (err error) { u.Password, err = c.newPassword(); return err })
}

func (c *call) userChange(change func(*api.UserChange) error) error {
	u, err := c.localUser()
	if err != nil {
		return err
	}
	to := api.UserChange{Groups: u.Groups}
	if err := change(&to); err != nil {
		return err
	}
	u, err = callAPI(c, func(ctx context.Context) (api.User, error) {
		return c.api.PutUser(ctx, u.Name, to, api.IfMatch(u.Etag))
	})
	if err != nil {
		return err
	}
	return c.userPrint(u)
}

func (c *call) localUser() (api.User, error) {
	return invokeWith(c, c.api.User, c.arg(0))
}

func (c *call) userPrint(u api.User) error {
	return c.printResult(u, func(o *printer) {
		o.facts("user", u.Name, "groups", strings.Join(u.Groups, ", "), "changed", c.relativeTime(u.At)+" by "+u.By)
	})
}

func (c *call) userList() error {
	return printList(c, c.api.Users, []string{"USER", "GROUPS", "CHANGED"}, func(u api.User) []string {
		return []string{u.Name, strings.Join(u.Groups, ", "), c.relativeTime(u.At) + " by " + u.By}
	})
}

func (c *call) userRemove() error {
	u, err := c.localUser()
	if err != nil {
		return err
	}
	if err := c.confirm("remove user %s and sign them out (their unsaved work will be lost)", u.Name); err != nil {
		return err
	}
	_, err = callGuarded(c, func(ctx context.Context, widen api.Option) (struct{}, error) {
		return struct{}{}, c.api.RemoveUser(ctx, u.Name, api.IfMatch(u.Etag), widen)
	})
	if err != nil {
		return err
	}
	return c.printResult(u, func(o *printer) { o.line("user %s is removed", u.Name) })
}

func (c *call) userSignOut() error {
	if err := c.confirm("sign out user %s (their unsaved work will be lost)", c.arg(0)); err != nil {
		return err
	}
	_, err := callAPI(c, func(ctx context.Context) (struct{}, error) { return struct{}{}, c.api.SignOutUser(ctx, c.arg(0)) })
	if err != nil {
		return err
	}
	return c.printResult(struct{}{}, func(o *printer) {
		o.line("user %s is signed out", c.arg(0))
		for _, id := range c.tokensOf(c.arg(0)) {
			o.line("this user still has a valid token for programs; to revoke it, run usher user-token revoke %s", id)
		}
	})
}
