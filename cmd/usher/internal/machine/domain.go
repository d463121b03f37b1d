package machine

import (
	"context"
	"fmt"
	"net"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/cluster/doorcerts"
	"github.com/ushercluster/usher/agent/engine/presets"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/cmd/usher/internal/applications"
	"github.com/ushercluster/usher/cmd/usher/internal/apps"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

func domainFlag() cli.Flag {
	return command.StringFlag("domain", "DOMAIN", "with --start: serve apps at apps.DOMAIN and the console at admin.DOMAIN, over HTTPS "+
		"with a private CA that can certify every name in DOMAIN")
}

// domain is what init --domain sets up in a new cluster.
type domain struct {
	name, appsHost, adminHost string
	sudo                      string
	fingerprint               string // of the root, once it exists
}

// planDomain validates --domain before the machine becomes a node. It returns nil without that flag.
func (h *Host) planDomain(c *cli.Context, cfg config.Config) (*domain, error) {
	if !c.IsSet("domain") {
		return nil, nil
	}
	name := strings.TrimSuffix(strings.ToLower(c.String("domain")), ".")
	if err := doorcerts.CheckDomain(name); err != nil {
		return nil, command.Usage("name a domain of your intranet, such as corp.internal", "--domain: %w", err)
	}
	d := &domain{name: name, appsHost: "apps." + name, adminHost: "admin." + name, sudo: hint.For(h.Facts.Windows).Sudo}
	switch {
	case !h.isService(c) || cfg.API.Socket == "":
		return nil, command.Usage("omit it, start the agent, and "+d.commands(),
			"--domain works only for a node that is installed as a service, and has a local socket")
	case !c.Bool("start") && !c.Bool("apps"):
		return nil, command.Usage("add --start --apps", "--domain needs a running node")
	}
	return d, nil
}

// commands says how to set up the domain in steps. They keep the parts that exist.
func (d *domain) commands() string {
	return fmt.Sprintf("run %susher console --host %s --private-ca %s, and deploy the first app with %[1]susher app deploy DIR --host %[4]s "+
		"--https", d.sudo, d.adminHost, d.name, d.appsHost)
}

// setUpDomain creates the parts of the domain through the agent that has just started.
func (s *starter) setUpDomain(c *cli.Context) error {
	ctx, cancel := s.UntilSignal(c.Context)
	defer cancel()
	client, err := s.connect()
	if err != nil {
		return err
	}
	defer client.Close()

	// The cluster is new and has no users, and the instructions say who can open the apps.
	call := (&command.Call{Program: s.Program, CLI: c, API: client, Ctx: ctx}).Confirmed(api.CodeWidensAccess)
	d := s.domain
	existing := []string{"the cluster"}
	for _, part := range []struct {
		name   string
		create func(*command.Call) error
	}{
		{"the private CA", d.createRoot},
		{"the library " + api.AppsLibrary, createAppsLibrary},
		{"the application " + appsEngine, d.createApplication},
		{"the console's host", d.serveConsole},
		{"the certificates", d.awaitCertificates},
	} {
		if err := part.create(call); err != nil {
			return command.Failed("correct the cause, "+d.commands(), "created %s, but not %s: %s", strings.Join(existing, ", "), part.name,
				err.Error())
		}
		existing = append(existing, part.name)
	}
	a, _ := call.InvokeWith(client.Application, appsEngine) // An error only costs the warnings.
	for _, problem := range a.HostProblems {
		call.Warn("%s", problem)
	}
	return nil
}

func (d *domain) createRoot(c *command.Call) error {
	ca, err := c.InvokeWith(c.API.CreatePrivateCA, d.name)
	d.fingerprint = ca.Root.Fingerprint
	return err
}

func createAppsLibrary(c *command.Call) error {
	_, err := c.Request(func(ctx context.Context) (api.Library, error) {
		return c.API.PutLibrary(ctx, api.AppsLibrary, api.LibrarySpec{}, api.IfAbsent())
	})
	return err
}

func (d *domain) createApplication(c *command.Call) error {
	if err := apps.CheckUnclaimed(c); err != nil { // An engine that an operator has set up may serve another folder.
		return err
	}
	spec := api.ApplicationSpec{Hosts: []string{d.appsHost}, Engines: []string{appsEngine}, Settings: presets.All()[appsEngine]}
	presets.Move(api.ApplicationSpec{}, &spec, appsEngine)
	spec.Settings = applications.WithHTTPS(spec.Settings)
	_, err := c.Request(func(ctx context.Context) (api.Application, error) {
		return c.API.PutApplication(ctx, appsEngine, spec, api.IfAbsent())
	})
	return err
}

func (d *domain) serveConsole(c *command.Call) error {
	_, err := c.Request(func(ctx context.Context) (api.Setting, error) {
		return c.API.SetSetting(ctx, string(fsm.APIHost), d.adminHost)
	})
	return err
}

func (d *domain) awaitCertificates(c *command.Call) error {
	for _, host := range []string{d.appsHost, d.adminHost} {
		x, err := applications.AwaitOrder(c, host)
		if err != nil {
			return err
		}
		if x.Error != "" {
			return fmt.Errorf("%s: %s", host, output.Printable(x.Error))
		}
	}
	return nil
}

// instructions says what the operator has to do outside the cluster. advertised is this node's cluster address.
func (d *domain) instructions(advertised string) string {
	address, _, _ := net.SplitHostPort(advertised)
	kind := "A"
	if strings.Contains(address, ":") {
		kind = "AAAA"
	}
	return fmt.Sprintf(`Create these DNS records, and the same for each machine that joins. Use the addresses at which users reach them:

  %[1]s.   %[3]s  %[4]s
  %[2]s.  %[3]s  %[4]s

Users must install the root of the cluster's private CA, as http://%[1]s/usher/ca explains. Its SHA-256 fingerprint is

  %[5]s

The root can certify %[6]s and every name below it, also those of other servers, and every node has its key.`,
		d.appsHost, d.adminHost, kind, address, output.Printable(d.fingerprint), d.name)
}

func (d *domain) printNext(o *output.Printer) {
	o.Line("\nnext: add an author, and turn on sign-in. Until then, anyone who reaches the nodes can open the apps that you deploy:\n\n"+
		"  %susher user add NAME --role author\n  %[1]susher provider use local", d.sudo)
	o.Line("\nThe author then runs this on their own computer:\n\n  usher login %s\n  usher app deploy DIR", d.adminHost)
}
