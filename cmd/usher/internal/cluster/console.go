package cluster

import (
	"context"
	"fmt"
	"net/url"
	"os"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/certs"
	"github.com/ushercluster/usher/cmd/usher/internal/applications"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

func consoleCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "console", Usage: "open the console in a browser, signed in as you",
		Description: "Prints a single-use link that signs a browser in with your permissions, which come from your token or from the " +
			"local socket. The link is valid for two minutes, while the node that created it is up. It also works without a quorum. " +
			"After usher login with an account, the command opens the console's address instead.\n\n" +
			"With --host, every door serves the console and the API at that name from then on, over HTTPS. The name must point to " +
			"your nodes, and no application can use it. To end that, run usher setting unset api.host.",
		Flags: append([]cli.Flag{
			command.BoolFlag("no-browser", "only print the link"),
			command.StringFlag("host", "NAME", "serve the console and the API at this host name on every door"),
			command.YesFlag(),
		}, applications.CertificateFlags("--host")...),
		Action: p.Action(command.Exactly(0), consoleRun),
	}
}

func consoleRun(c *command.Call) error {
	switch {
	case c.CLI.IsSet("host"):
		return consoleServe(c, strings.ToLower(c.CLI.String("host")))
	case c.CLI.IsSet("accept-terms") || c.CLI.IsSet("private-ca"):
		return command.Usage("add --host NAME", "--accept-terms and --private-ca have no effect by themselves")
	}
	link, err := c.Invoke(c.API.MakeSignInLink)
	if command.IsCode(err, api.CodeInvalid) { // An account's login cannot be transferred, so the browser signs in by itself.
		link = api.SignInLink{URL: strings.TrimSuffix(c.API.Address(), "/") + "/console/"}
		_ = c.OpenBrowser(link.URL) // The address is printed anyway.
		return c.Print(link, func(o *output.Printer) { o.Line("%s", link.URL) })
	} else if err != nil {
		return err
	}
	local := command.IsLocalAddress(link.URL)
	if _, code, ok := strings.Cut(link.URL, "/console/link/"); ok && local && !command.IsLocalAddress(c.API.Address()) {
		link.URL, local = strings.TrimSuffix(c.API.Address(), "/")+"/console/link/"+code, false
	}
	opened := c.OpenBrowser(link.URL) == nil
	return c.Print(link, func(o *output.Printer) {
		o.Line("%s", link.URL)
		switch {
		case opened:
			o.Line("\nOpening the link in your browser. It can be used once, within two minutes.")
		case local: // This may be an SSH session even without the variable, which sudo removes.
			o.Line("\nThe link can be used once, within two minutes. To open it on another machine, first run this there:\n\n  %s",
				tunnel(link.URL))
		default:
			o.Line("\nThe link can be used once, within two minutes.")
			if link.LocalURL != "" {
				o.Line("If you cannot reach that host, run %s on your machine, and open\n\n  %s", tunnel(link.LocalURL), link.LocalURL)
			}
		}
	})
}

// consoleServe makes the doors serve the console at a host, and waits for its certificate.
func consoleServe(c *command.Call, host string) error {
	if !certs.Orderable(host) {
		return command.Usage("write it like admin.corp.internal; usher setting unset api.host turns it off", "--host %q is not a host name", host)
	}
	status, err := c.Invoke(c.API.Status)
	if err != nil {
		return err
	}
	hosts := []string{host}
	if status.OwnCertificates {
		hosts = nil
		fmt.Fprintln(c.Stderr, "the doors serve their own certificates, so usher obtains none; they or your proxy must have one for "+host)
	}
	https, err := applications.PrepareCertificates(c, hosts, "usher console --host "+host)
	if err != nil {
		return err
	}
	old, err := c.InvokeWith(c.API.Setting, string(fsm.APIHost))
	if err != nil {
		return err
	}
	s, err := c.Request(func(ctx context.Context) (api.Setting, error) {
		return c.API.SetSetting(ctx, string(fsm.APIHost), host)
	})
	if err != nil {
		return err
	}
	// The address that this command uses has just stopped serving the API, so it cannot wait for the certificate.
	if u, err := url.Parse(c.API.Address()); err == nil && old.Value != "" &&
		strings.EqualFold(u.Hostname(), old.Value) && !strings.EqualFold(old.Value, host) {
		https.KeepRoots()
		https.ExplainRoots()
		return c.Print(s, func(o *output.Printer) {
			o.Line("the console and the API have moved from %s to %s", old.Value, host)
			o.Line("next: on every computer that has logged in, run usher login %s", strings.Replace(u.Host, u.Hostname(), host, 1))
		})
	}
	if err := https.AwaitCertificates("the console's host"); err != nil {
		return err
	}
	address := "https://" + host
	if link, err := c.Invoke(c.API.MakeSignInLink); err == nil && strings.HasPrefix(link.URL, address+":") { // it has the port
		address, _, _ = strings.Cut(link.URL, "/console/")
	}
	return c.Print(s, func(o *output.Printer) {
		o.Line("every door serves the console and the API at %s", address)
		o.Line("next: usher console prints a link that signs you in; on other machines, run usher login %s",
			strings.TrimPrefix(address, "https://"))
	})
}

// tunnel returns the ssh command with which another machine can reach the link's port on this one.
func tunnel(link string) string {
	host, _ := os.Hostname()
	port := "14748"
	if u, err := url.Parse(link); err == nil && u.Port() != "" {
		port = u.Port()
	}
	return "ssh -L " + port + ":127.0.0.1:" + port + " " + host
}
