package access

import (
	"cmp"
	"context"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

func providerUseCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "use", Usage: "turn sign-in on with a provider, or switch to another", ArgsUsage: "NAME",
		Description: "Tests the provider, and then sets sign_in.provider, sign_in.url and user.source in one change. It changes nothing " +
			"if no one could then sign in. The name local creates the provider for local users, unless a provider has that name. " +
			"To turn sign-in off again, run usher setting set user.source none. For example:\n" +
			"  usher user add ada\n  usher provider use local",
		Flags: []cli.Flag{
			command.StringFlag("url", "URL", "address at which users sign in (default: sign_in.url, or else the only host with --https)"),
			command.YesFlag(),
		},
		Action: p.Action(command.Exactly(1), providerUse),
	}
}

// addLocalProvider creates the provider named local, unless it exists. The provider is removed again if it cannot be used.
func addLocalProvider(c *command.Call) error {
	_, err := c.InvokeWith(c.API.Provider, localKind)
	if !command.IsCode(err, api.CodeNotFound) {
		return err
	}
	p, err := providers(c).Add(localKind, api.ProviderChange{ProviderSpec: api.ProviderSpec{Kind: localKind}})
	if err != nil {
		return err
	}
	c.Undo = append(c.Undo, func() {
		err := c.Do(func(ctx context.Context) error { return c.API.RemoveProvider(ctx, localKind, api.IfMatch(p.Etag)) })
		if err != nil {
			c.Warn("the new provider %s stays: %v", localKind, err)
		}
	})
	return nil
}

func providerUse(c *command.Call) error {
	if c.Arg(0) == localKind {
		if err := addLocalProvider(c); err != nil {
			return err
		}
	}
	u, err := c.Request(func(ctx context.Context) (api.ProviderInUse, error) {
		return c.API.UseProvider(ctx, c.Arg(0), api.ProviderUse{URL: c.CLI.String("url")})
	})
	if err != nil {
		return err
	}
	c.Undo = nil
	return c.Print(u, func(o *output.Printer) {
		o.Line("users now sign in at %s with provider %s", u.URL, u.Name)
		if u.Callback != "" {
			o.Line("make sure that this redirect URI is registered with the provider: %s", u.Callback)
		}
		o.Warnings(u.Warnings)
		o.Line("next: open %s in a browser; to admit only some of the provider's users, run usher grant add",
			cmp.Or(u.StartPage, "that address"))
	})
}
