package access

import (
	"cmp"
	"context"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

func providerUseCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "use", Usage: "make users sign in with a provider", ArgsUsage: "NAME",
		Description: "Tests the provider, and then sets sign_in.provider, sign_in.url and user.source in one change. It changes nothing " +
			"if no one could then sign in. The name local creates the provider for local users, unless a provider has that name. " +
			"For example:\n" +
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
	_, err := command.InvokeWith(c, c.API.Provider, localKind)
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

// confirmHost asks at a terminal if only a private root covers the host of --url. The agent accepts such a host, even if it is mistyped.
func confirmHost(c *command.Call) error {
	host := safeguard.HostOf(c.CLI.String("url"))
	if host == "" || !c.Terminal.In || c.CLI.Bool("yes") {
		return nil
	}

	roots, err := command.ListAll(c, c.API.PrivateCAs)
	if err != nil || len(roots.Items) == 0 {
		return err
	}

	settings, settingsErr := command.InvokeWith(c, c.API.ExportSettings, false)
	applications, err := command.ListAll(c, c.API.Applications)
	if err = cmp.Or(settingsErr, err); err != nil {
		return err
	}

	if !safeguard.IsUnknownSignInHost(host, roots.Items, settings.Settings, applications.Items) {
		return nil
	}
	return c.Confirm("neither the console nor an application has the host %s. If it is mistyped, no one can sign in. Use it anyway", host)
}

// confirmSwitch asks at a terminal before another provider replaces the one in use.
func confirmSwitch(c *command.Call) error {
	if !c.Terminal.In || c.CLI.Bool("yes") {
		return nil
	}
	current, err := command.InvokeWith(c, c.API.Setting, string(fsm.SignInProvider))
	if err != nil || current.Value == "" || current.Value == c.Arg(0) {
		return err
	}

	if c.Arg(0) != localKind { // That provider is created if it is missing.
		if _, err := command.InvokeWith(c, c.API.Provider, c.Arg(0)); err != nil {
			return err
		}
	}

	err = c.Confirm("users sign in with provider %s now. Sign everyone out, and admit the users of provider %s instead", current.Value,
		c.Arg(0))
	if err != nil {
		return err
	}
	return c.CLI.Set("yes", "true") // The question about wider access would ask the same again.
}

func providerUse(c *command.Call) error {
	if err := confirmHost(c); err != nil {
		return err
	}
	if err := confirmSwitch(c); err != nil {
		return err
	}
	if c.Arg(0) == localKind {
		if err := addLocalProvider(c); err != nil {
			return err
		}
	}
	u, err := command.RequestGuarded(c, func(ctx context.Context, widen api.Option) (api.ProviderInUse, error) {
		return c.API.UseProvider(ctx, c.Arg(0), api.ProviderUse{URL: c.CLI.String("url")}, widen)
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
