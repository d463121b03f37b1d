package sessions

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/certs"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

// HTTPSFlags returns the flags that AskHTTPS reads.
func HTTPSFlags() []cli.Flag {
	return []cli.Flag{
		command.BoolFlag("https", "get a certificate, and serve the application on port 443 of every door; --https=false ends this"),
		command.BoolFlag("accept-terms", "with --https: accept the terms of Let's Encrypt without being asked"),
	}
}

// HTTPS is what remains of --https once the application is stored. The zero value does nothing.
type HTTPS struct {
	c        *command.Call
	hosts    []string // the hosts whose certificates ACME must provide
	failed   []string // those of them whose last order has failed
	accepted bool     // the user has just accepted the terms
	held     bool     // the cluster makes no orders
}

// AskHTTPS applies --https to spec, whose hosts must be final, and asks about the CA's terms if they are needed and not yet accepted.
// It changes nothing in the cluster.
func AskHTTPS(c *command.Call, spec *api.ApplicationSpec) (HTTPS, error) {
	const key = string(fsm.DoorHTTPS)
	if !c.CLI.Bool("https") {
		if c.CLI.IsSet("accept-terms") {
			return HTTPS{}, command.Usage("add --https", "--accept-terms has no effect by itself")
		}
		if c.CLI.IsSet("https") {
			before := maps.Clone(spec.Settings)
			delete(spec.Settings, key)
			return HTTPS{}, confirmEndOfHTTPS(c, before, spec.Settings)
		}
		return HTTPS{}, nil
	}
	all, err := command.InvokeWith(c, c.API.ExportSettings, false)
	if err != nil {
		return HTTPS{}, err
	}
	have, err := command.ListAll(c, c.API.Certificates)
	if err != nil {
		return HTTPS{}, err
	}
	settings := map[string]string{}
	maps.Copy(settings, spec.Settings)
	settings[key], spec.Settings = "true", settings
	h := HTTPS{c: c, held: all.Settings[string(fsm.ClusterHold)] == "true"}
	for _, host := range hostNames(spec.Hosts) {
		added := func(x api.DoorCertificate) bool { return x.Source != "acme" && certs.Matches(x.Hosts, host) }
		if certs.Orderable(host) && !slices.ContainsFunc(have.Items, added) {
			h.hosts = append(h.hosts, host)
		}
	}
	for _, x := range have.Items {
		if x.State == api.CertificateFailed && slices.Contains(h.hosts, x.Name) {
			h.failed = append(h.failed, x.Name)
		}
	}
	if len(h.hosts) == 0 || all.Settings[string(fsm.ACMEDirectory)] != "" || all.Settings[string(fsm.ACMEAcceptTerms)] == "true" {
		return h, nil
	}
	h.accepted = true
	switch {
	case c.CLI.Bool("accept-terms"):
		return h, nil
	case !c.Terminal.In || c.CLI.Bool("yes"): // --yes is in many scripts for other reasons, so it does not enter into an agreement.
		return h, command.Usage("add --accept-terms; or first set acme.directory to another CA, or run usher cluster certificate add",
			"a certificate from Let's Encrypt requires accepting its terms (%s), and makes the host name public", fsm.LetsEncryptTerms)
	}
	return h, c.Confirm("Let's Encrypt publishes the host names that it certifies. Accept its terms (%s)", fsm.LetsEncryptTerms)
}

// confirmEndOfHTTPS asks if a change to an application's settings turns HTTPS off although its users sign in, which requires HTTPS.
func confirmEndOfHTTPS(c *command.Call, before, after map[string]string) error {
	if key := string(fsm.DoorHTTPS); before[key] != "true" || after[key] == "true" || c.CLI.Bool("https") {
		return nil
	}
	all, err := command.InvokeWith(c, c.API.ExportSettings, false)
	if err != nil || cmp.Or(after[string(fsm.UserSource)], all.Settings[string(fsm.UserSource)]) != "sign-in" {
		return err
	}
	return c.Confirm("signing in requires HTTPS, so this locks the application's users out unless something else serves it. Continue")
}

func hostNames(hosts []string) []string {
	a := fsm.Application{Hosts: make([]string, len(hosts))}
	for i, host := range hosts {
		a.Hosts[i] = strings.ToLower(host)
	}
	return a.HostNames()
}

// Await records the consent, and shows progress until each host of the stored application a has a certificate or an order has failed.
// It returns the application as it is then.
func (h HTTPS) Await(a api.Application) (api.Application, error) {
	c := h.c
	if len(h.hosts) == 0 {
		return a, nil
	}
	again := "usher application set " + a.Name + " --https"
	err := c.Do(func(ctx context.Context) (err error) {
		if h.accepted {
			_, err = c.API.SetSetting(ctx, string(fsm.ACMEAcceptTerms), "true")
		}
		for _, host := range h.failed { // The cause may have been fixed, so do not wait for the backoff.
			if err == nil {
				_, err = c.API.RenewCertificate(ctx, host)
			}
		}
		return err
	})
	if err == nil {
		a, err = command.InvokeWith(c, c.API.Application, a.Name)
	}
	if err != nil {
		return a, command.Failed("run "+again, "application %s is stored, but its certificate may not be ordered: %w", a.Name, err)
	}
	if h.held {
		a.HostProblems = append(a.HostProblems, "no certificate is ordered while "+string(fsm.ClusterHold)+" is set")
		return a, nil
	}
	for _, host := range h.hosts {
		x, err := h.awaitOrder(host)
		if err != nil {
			return a, command.ExplainInterrupt(err, "the application is stored, and the order continues", "usher cluster certificate list")
		}
		if x.Error == "" {
			continue
		}
		for _, problem := range a.HostProblems { // A port that is in use may be the cause.
			fmt.Fprintln(c.Stderr, "warning: "+output.Printable(problem))
		}
		return a, command.Failed(
			fmt.Sprintf("make sure that %s resolves to a door that the CA can reach on port 443 or 80, wait if the CA reports a limit, "+
				"then run %s; to go back to plain HTTP, run %[2]s=false", host, again),
			"application %s is stored, but the order of a certificate for %s failed: %s", a.Name, host, output.Printable(x.Error))
	}
	return a, nil
}

func (h HTTPS) awaitOrder(host string) (x api.DoorCertificate, err error) {
	err = h.c.PollUntil(func(g *command.Progress) (bool, error) {
		all, err := command.ListAll(h.c, h.c.API.Certificates)
		i := slices.IndexFunc(all.Items, func(x api.DoorCertificate) bool { return x.Name == host })
		if err != nil || i < 0 {
			return true, cmp.Or(err, command.Failed("usher cluster certificate list", "the cluster orders no certificate for %s", host))
		}
		if x = all.Items[i]; x.State == api.CertificatePending {
			g.Show("ordering a certificate for %s", host)
		} else if x.Error == "" {
			g.Show("%s has a certificate from %s", host, x.Issuer)
		}
		return x.State != api.CertificatePending, nil
	})
	return x, err
}
