package access

import (
	"context"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

func providerUseCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "use", Usage: "make users sign in with a provider", ArgsUsage: "NAME",
		Description: "Tests the provider, and then sets sign_in.provider, sign_in.url and user.source in one change. It changes nothing " +
			"if no one could then sign in. For example:\n" +
			"  usher provider add own --kind local\n  usher user add ada\n  usher provider use own",
		Flags: []cli.Flag{
			command.StringFlag("url", "URL", "address at which users sign in (default: sign_in.url, or else the only host with --https)"),
			command.YesFlag(),
		},
		Action: p.Action(command.Exactly(1), providerUse),
	}
}

func providerUse(c *command.Call) error {
	u, err := command.RequestGuarded(c, func(ctx context.Context, widen api.Option) (api.ProviderInUse, error) {
		return c.API.UseProvider(ctx, c.Arg(0), api.ProviderUse{URL: c.CLI.String("url")}, widen)
	})
	if err != nil {
		return err
	}
	return c.Print(u, func(o *output.Printer) {
		o.Line("users now sign in at %s with provider %s", u.URL, u.Name)
		if u.Callback != "" {
			o.Line("make sure that this redirect URI is registered with the provider: %s", u.Callback)
		}
		o.Warnings(u.Warnings)
		o.Line("next: open that address in a browser; to admit only some of the provider's users, run usher grant add")
	})
}
