package cluster

import (
	"cmp"
	"errors"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/charset"
	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

func receiverCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "receiver", Usage: "send warnings to webhooks, Slack, Teams and e-mail",
		Subcommands: []*cli.Command{
			{
				Name: "add", Usage: "notify a webhook or mailbox when warnings begin and end", ArgsUsage: "NAME",
				Description: "A URL is stored encrypted and never shown. E-mail needs the settings smtp.server and smtp.from. " +
					"For example:\n  usher warning receiver add chat --url-file webhook.txt\n" +
					"  usher warning receiver add sales --email bi@example.com --code task_failed --object 'sales-*'",
				Flags: receiverFlags(), Action: p.Action(command.Exactly(1), receiverAdd),
			},
			{
				Name: "set", Usage: "change a receiver; an empty value removes a filter", ArgsUsage: "NAME",
				Flags: receiverFlags(), Action: p.Action(command.Exactly(1), receiverSet),
			},
			{Name: "list", Usage: "list the receivers and their last deliveries", Action: p.Action(command.Exactly(0), receiverList)},
			{
				Name: "remove", Usage: "remove a receiver", ArgsUsage: "NAME",
				Flags: []cli.Flag{command.YesFlag()}, Action: p.Action(command.Exactly(1), receiverRemove),
			},
		},
	}
}

func receiverFlags() []cli.Flag {
	return []cli.Flag{
		command.StringFlag("url", "URL", "address of the webhook"),
		command.StringFlag("url-file", "FILE", "file that contains the webhook's address; - is standard input"),
		command.StringFlag("email", "ADDRESS", "e-mail address"),
		command.StringFlag("format", "FORMAT", "json, slack or teams (default: derived from the URL)"),
		command.StringFlag("severity", "SEVERITY", "lowest severity to send: warning or critical (default: warning)"),
		command.RepeatedFlag("code", "PATTERN", "send only warnings with this code, such as task_failed or 'library_*'"),
		command.RepeatedFlag("object", "PATTERN", "send only warnings about this NAME or KIND/NAME, such as 'task/sales-*'"),
		command.StringFlag("ca-file", "FILE", "CA certificates of the webhook or mail server (default: the nodes' system CAs)"),
	}
}

func receivers(c *command.Call) command.Resource[api.Receiver, api.ReceiverChange] {
	return command.NewResource(c, "warning receiver", c.API.Receiver, c.API.PutReceiver, c.API.RemoveReceiver, receiverPrint)
}

func receiverChange(c *command.Call, r *api.ReceiverChange) (err error) {
	given := func(all ...string) []string { return slices.DeleteFunc(all, func(s string) bool { return s == "" }) }
	url, file, email := c.CLI.String("url"), c.CLI.String("url-file"), c.CLI.String("email")
	switch n := len(given(url, file, email)); {
	case n > 1 || n == 0 && r.Format == "":
		return command.Usage("add one receiver for each address", "a receiver needs exactly one of --url, --url-file and --email")
	case email != "":
		r.Format = api.ReceiverEmail
	case n == 1 && r.Format == api.ReceiverEmail:
		r.Format = ""
	}
	for flag, into := range map[string]*string{"format": &r.Format, "severity": &r.Severity, "ca-file": &r.CA} {
		if c.CLI.IsSet(flag) {
			*into = c.CLI.String(flag)
		}
	}
	for flag, into := range map[string]*[]string{"code": &r.Codes, "object": &r.Objects} {
		if c.CLI.IsSet(flag) {
			*into = given(c.CLI.StringSlice(flag)...)
		}
	}
	if path := c.CLI.String("ca-file"); path != "" {
		if r.CA, err = readCA(path); err != nil {
			return command.Failed("give --ca-file a file with PEM certificates", "cannot read the CA: %w", err)
		}
	}
	if r.Address = url + email; file != "" {
		r.Address, err = pki.ReadSecret(file, "", c.StdinReader(c.Ctx))
	}
	return err
}

func receiverAdd(c *command.Call) error {
	var change api.ReceiverChange
	if err := receiverChange(c, &change); err != nil {
		return err
	}
	r, err := receivers(c).Add(c.Arg(0), change)
	if err != nil {
		return err
	}
	return receiverPrint(c, r)
}

func receiverSet(c *command.Call) error {
	r, err := receivers(c).Fetch()
	if err != nil {
		return err
	}
	return receivers(c).Set(r.Name, r.Etag, api.ReceiverChange{ReceiverSpec: r.ReceiverSpec}, receiverChange)
}

func receiverPrint(c *command.Call, r api.Receiver) error {
	return c.Print(r, func(o *output.Printer) {
		o.Facts("receiver", r.Name, "format", r.Format, "e-mail", r.Email, "filters", cmp.Or(r.Filters(), "none"), "failure", r.Failure)
		o.Line("next: usher warning test sends it a test warning")
	})
}

func receiverList(c *command.Call) error {
	head := strings.Fields("RECEIVER FORMAT FILTERS ACCEPTED WAITING FAILURE")
	return c.PrintList(c.API.Receivers, head, func(r api.Receiver) []string {
		return []string{r.Name, r.Format, r.Filters(), c.RelativeTime(r.Delivered), strconv.Itoa(r.Waiting), r.Failure}
	})
}

func receiverRemove(c *command.Call) error {
	r, err := receivers(c).Fetch()
	if err != nil {
		return err
	}
	if err := c.Confirm("remove receiver %s with its address and its undelivered warnings (%d)", r.Name, r.Waiting); err != nil {
		return err
	}
	return receivers(c).Delete(r.Name, r.Etag, r)
}

// readCA returns the text of a receiver's CA certificate file. It reads more bytes than the agent accepts, so that the agent rejects a
// file that is too long instead of storing a truncated one.
func readCA(path string) (string, error) {
	b, err := durable.ReadStart(path, 40<<10)
	text, undecodable := charset.Decode(b)
	// Reject an empty file, because an empty CA would make the receiver trust the system's root certificates.
	if err == nil && undecodable == nil && text == "" {
		return "", errors.New(path + " is empty")
	}
	return text, cmp.Or(err, undecodable)
}
