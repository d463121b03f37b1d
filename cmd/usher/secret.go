package main

import (
	"context"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/node/pki"
)

func (p *program) secretCommand() *cli.Command {
	return &cli.Command{
		Name: "secret", Usage: "manage the secrets that tasks send in HTTP headers",
		Subcommands: []*cli.Command{
			{
				Name: "set", Usage: "set a secret", ArgsUsage: "NAME",
				Description: "The file must contain the value as a single line. The cluster stores it encrypted and never shows it. " +
					"A task substitutes it for ${secret:NAME} in a header:\n  usher secret set hook --file token.txt\n" +
					"  usher task add notify --url https://example.com/hook --header 'Authorization: Bearer ${secret:hook}' " +
					"--trigger 'after nightly failed'",
				Flags:  []cli.Flag{stringFlag("file", "FILE", "file with the value; - is standard input")},
				Action: p.action(exactly(1), (*call).secretSet),
			},
			{Name: "list", Usage: "list the secrets, without their values", Action: p.action(exactly(0), (*call).secretList)},
			{
				Name: "remove", Usage: "delete a secret that no task uses", ArgsUsage: "NAME",
				Flags: []cli.Flag{yesFlag()}, Action: p.action(exactly(1), (*call).secretRemove),
			},
		},
	}
}

func (c *call) secretSet() error {
	file := c.cli.String("file")
	if file == "" {
		return usage("write the value to a file, and use --file FILE", "--file is required, because other users could see a value on the command line")
	}
	value, err := pki.ReadSecret(file, "", c.stdinReader(c.ctx))
	if err != nil {
		return err
	}
	s, err := callAPI(c, func(ctx context.Context) (api.Secret, error) { return c.api.PutSecret(ctx, c.arg(0), value) })
	if err != nil {
		return err
	}
	return c.printResult(s, func(o *printer) { o.line("secret %s is set", s.Name) })
}

func (c *call) secretList() error {
	return printList(c, c.api.Secrets, []string{"SECRET", "SET", "SENT BY"}, func(s api.Secret) []string {
		return []string{s.Name, c.relativeTime(s.At), strings.Join(s.Tasks, ", ")}
	})
}

func (c *call) secretRemove() error {
	if err := c.confirm("delete secret %s", c.arg(0)); err != nil {
		return err
	}
	_, err := callAPI(c, func(ctx context.Context) (struct{}, error) { return struct{}{}, c.api.RemoveSecret(ctx, c.arg(0)) })
	if err != nil {
		return err
	}
	return c.printResult(struct{}{}, func(o *printer) { o.line("secret %s is deleted", c.arg(0)) })
}
