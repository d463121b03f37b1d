package cluster

import (
	"context"
	"errors"
	"io/fs"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/keypair"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

func certificateCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "certificate", Usage: "manage the certificates for applications with --https, and for doors with --door-tls cluster",
		Subcommands: []*cli.Command{
			{Name: "list", Usage: "list the certificates and their orders", Action: p.Action(command.Exactly(0), certificateList)},
			{
				Name: "add", Usage: "give your own certificate to all doors", ArgsUsage: "FILE [KEY-FILE]",
				Description: "FILE is a PEM or PFX file. KEY-FILE holds the PEM key unless FILE contains it, or the PFX file's " +
					"password; - is standard input. The certificate is named after its alphabetically first host, and replaces any " +
					"certificate with that name. To obtain certificates automatically instead, set acme.directory.",
				Flags: []cli.Flag{
					command.BoolFlag("force", "replace a certificate even if the new one lacks some of its hosts"), command.YesFlag(),
				},
				Action: p.Action(command.Between(1, 2), certificateAdd),
			},
			{
				Name: "renew", Usage: "order a certificate through ACME now", ArgsUsage: "NAME",
				Description: "Renewal is automatic. Use this command after fixing the cause of a failed order, or to replace a key.",
				Flags:       []cli.Flag{command.DetachFlag()}, Action: p.Action(command.Exactly(1), certificateRenew),
			},
			{
				Name: "remove", Usage: "delete a certificate and its key", ArgsUsage: "NAME",
				Description: "The certificate is not revoked. If acme.directory or acme.accept_terms is set, hosts that are in use " +
					"may get new certificates.",
				Flags: []cli.Flag{command.YesFlag()}, Action: p.Action(command.Exactly(1), certificateRemove),
			},
		},
	}
}

func certificateList(c *command.Call) error {
	head := []string{"CERTIFICATE", "STATE", "SOURCE", "EXPIRES", "NEXT ORDER", "HOSTS", "ERROR"}
	return c.PrintList(c.API.Certificates, head, func(x api.DoorCertificate) []string {
		return []string{
			x.Name, x.State, x.Source, c.RelativeTime(x.Expires), c.RelativeTime(x.NextOrder), strings.Join(x.Hosts, ","), x.Error,
		}
	})
}

func readCertificateFile(c *command.Call, path string) ([]byte, error) {
	const limit = 256 << 10
	b, err := c.ReadImport(path, limit)
	if cause, ok := errors.AsType[*fs.PathError](err); ok {
		return nil, command.Failed("check the path and its permissions", "%w", cause)
	}
	return b, err
}

// readRoots converts a file with CA certificates to a value for acme.root.
func readRoots(c *command.Call, path string) (string, error) {
	b, err := readCertificateFile(c, path)
	if err != nil {
		return "", err
	}
	roots, err := keypair.ParseRoots(b)
	if err != nil {
		return "", command.Failed("use the CA's root certificate in PEM or DER", "%s: %w", path, err)
	}
	return keypair.FormatRoots(roots), nil
}

func certificateAdd(c *command.Call) (err error) {
	var files [2][]byte
	for i, path := range c.CLI.Args().Slice() {
		if files[i], err = readCertificateFile(c, path); err != nil {
			return err
		}
	}
	in := api.CertificateFiles{Certificate: files[0], Key: files[1], Force: c.CLI.Bool("force")}
	x, err := c.InvokeWith(c.API.AddCertificate, in)
	if err != nil {
		return err
	}
	return certificatePrint(c, x)
}

func certificatePrint(c *command.Call, x api.DoorCertificate) error {
	return c.Print(x, func(o *output.Printer) {
		o.Facts("certificate", x.Name, "state", x.State, "hosts", strings.Join(x.Hosts, ", "), "issuer", x.Issuer,
			"expires", c.RelativeTime(x.Expires), "served by", "all doors with --door-tls cluster, and others for applications with --https")
		o.Warnings(x.Warnings)
	})
}

func certificateRenew(c *command.Call) error {
	x, err := c.InvokeWith(c.API.RenewCertificate, c.Arg(0))
	if err != nil {
		return err
	}
	if c.CLI.Bool("detach") {
		return certificatePrint(c, x)
	}
	err = c.PollUntil(func(g *command.Progress) (bool, error) {
		g.Show("ordering a certificate for %s", x.Name)
		all, err := c.ListAll(c.API.Certificates)
		if err != nil {
			return false, err
		}
		i := slices.IndexFunc(all.Items, func(other api.DoorCertificate) bool { return other.Name == x.Name })
		if i < 0 {
			return true, command.Failed("usher cluster certificate list", "certificate %s has been removed in the meantime", x.Name)
		}
		x = all.Items[i]
		return x.State != api.CertificatePending, nil
	})
	if err != nil {
		return command.ExplainInterrupt(err, "the order continues", "usher cluster certificate list")
	}
	if x.Error != "" {
		return command.Failed("see docs/operate/runbook.md#a-door-certificate-cannot-be-obtained",
			"the order failed: %s", output.Printable(x.Error))
	}
	return certificatePrint(c, x)
}

func certificateRemove(c *command.Call) error {
	question := "delete certificate %s and its key from all doors"
	if strings.HasPrefix(c.Arg(0), fsm.RootPrefix) {
		question = "delete the private CA %s permanently; its hosts get certificates from another CA, which users must trust"
	}
	if err := c.Confirm(question, c.Arg(0)); err != nil {
		return err
	}
	if err := c.Do(func(ctx context.Context) error { return c.API.RemoveCertificate(ctx, c.Arg(0)) }); err != nil {
		return err
	}
	return c.Print(struct{}{}, func(o *output.Printer) { o.Line("certificate %s is deleted", c.Arg(0)) })
}
