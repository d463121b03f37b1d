package applications

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

const httpsKey = string(fsm.DoorHTTPS)

// HTTPSFlags returns the flags that AskHTTPS reads.
func HTTPSFlags() []cli.Flag {
	return append([]cli.Flag{
		command.BoolFlag("https", "get a certificate, and serve the application on port 443 of every door; --https=false ends this"),
	}, CertificateFlags("--https")...)
}

// HTTPS is what remains of --https once the application is stored. The zero value does nothing.
type HTTPS struct {
	Certificates
	plain bool // the user has said nothing about HTTPS, and the application does not have it
}

// AskHTTPS applies --https to spec, whose hosts must be final, and asks what PrepareCertificates does. If users of a plain
// application would need a new root, it asks about that too.
func AskHTTPS(c *command.Call, application string, spec *api.ApplicationSpec) (h HTTPS, err error) {
	h.again = "usher application set " + output.ShellQuote(application) + " --https"
	if !c.CLI.Bool("https") {
		for _, name := range []string{"accept-terms", "private-ca"} {
			if c.CLI.IsSet(name) {
				return h, command.Usage("add --https", "--%s has no effect by itself", name)
			}
		}
		if c.CLI.IsSet("https") {
			delete(spec.Settings, httpsKey)
			return h, nil
		}
		h.c, h.plain = c, spec.Settings[httpsKey] == ""
		return h, nil
	}
	spec.Settings = WithHTTPS(spec.Settings)
	if h.Certificates, err = PrepareCertificates(c, hostNames(spec.Hosts), h.again); err != nil || len(h.created) == 0 || len(h.replaced) > 0 {
		return h, err
	}
	all, err := c.ListAll(c.API.Applications)
	inUse := func(a api.Application) bool {
		return slices.ContainsFunc(hostNames(a.Hosts), func(host string) bool { return slices.Contains(h.hosts, host) })
	}
	if err != nil || !slices.ContainsFunc(all.Items, inUse) {
		return h, err
	}
	err = h.ConfirmNewRoot("the application", "Switch to HTTPS")
	return h, err
}

// ConfirmNewRoot asks before a change to something that has users, if it needs a private CA that has just been created.
func (h *Certificates) ConfirmNewRoot(subject, change string) error {
	if len(h.created) == 0 || len(h.replaced) > 0 { // A replacement has been confirmed already.
		return nil
	}
	h.ExplainRoots()
	h.roots = nil
	if err := h.c.Confirm("browsers without this root will refuse %s. %s now", subject, change); err != nil {
		h.KeepRoots() // The change is postponed until the user has distributed them.
		return command.Failed("once users have the root, run this again", "%s is unchanged", subject)
	}
	return nil
}

// hostNames returns the lowercase names in an application's hosts, without their paths.
func hostNames(hosts []string) []string {
	a := fsm.Application{Hosts: make([]string, len(hosts))}
	for i, host := range hosts {
		a.Hosts[i] = strings.ToLower(host)
	}
	return a.HostNames()
}

// WithHTTPS returns a copy of an application's settings that turns HTTPS on.
func WithHTTPS(settings map[string]string) map[string]string {
	out := map[string]string{}
	maps.Copy(out, settings)
	out[httpsKey] = "true"
	return out
}

// Await shows progress until each host of the stored application a has a certificate or an order has failed. If sign-in needs HTTPS
// although the user has not asked for it, it first takes care of that. It returns the application as it is then.
func (h HTTPS) Await(a api.Application) (_ api.Application, err error) {
	c := h.c
	if h.plain {
		if a, err = h.forSignIn(a); err != nil {
			return a, err
		}
	}
	if len(h.hosts) == 0 {
		return a, nil
	}
	failure := h.AwaitCertificates("application " + a.Name)
	now, err := c.InvokeWith(c.API.Application, a.Name)
	if failure == nil {
		return now, err
	}
	for _, problem := range now.HostProblems { // A port that is in use may be the cause.
		fmt.Fprintln(c.Stderr, "warning: "+output.Printable(problem))
	}
	return a, failure
}

// forSignIn prepares for the certificates of an application to which the cluster has added HTTPS. If the cluster could not, it offers
// Let's Encrypt at a terminal. Otherwise the application keeps its warning.
func (h *HTTPS) forSignIn(a api.Application) (_ api.Application, err error) {
	c, hosts := h.c, hostNames(a.Hosts)
	switch {
	case a.Settings[httpsKey] == "true":
		fmt.Fprintln(c.Stderr, "HTTPS is turned on, because users sign in to this application")
		h.Certificates, err = PrepareCertificates(c, hosts, h.again)
		return a, err
	case !a.NeedsHTTPS || !c.Terminal.In || c.CLI.Bool("yes"):
		return a, nil
	}
	fmt.Fprintln(c.Stderr, "users sign in to this application, so no one can open it without HTTPS")
	wanted, err := PrepareCertificates(c, hosts, h.again)
	if err != nil || len(wanted.hosts) == 0 {
		return a, nil //nolint:nilerr // the application is stored as asked, and its problems say what it lacks
	}
	h.Certificates, a.Settings = wanted, WithHTTPS(a.Settings)
	return c.Request(func(ctx context.Context) (api.Application, error) {
		return c.API.PutApplication(ctx, a.Name, a.ApplicationSpec, api.IfMatch(a.Etag))
	})
}
