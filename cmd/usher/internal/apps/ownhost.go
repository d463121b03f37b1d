package apps

import (
	"cmp"
	"context"
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/applications"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

const hostsKey = string(fsm.DoorDocumentHosts)

// prepareOwnHost fails before a deployment if --own-host could not be applied after it. If the apps have HTTPS, it finds a CA for the
// host, and returns the certificate to wait for.
func prepareOwnHost(c *command.Call, l api.Apps, name string) (*applications.Certificates, error) {
	host := strings.ToLower(c.CLI.String("own-host"))
	if err := checkOwnHost(c, host); err != nil || host == "" {
		return nil, err
	}
	all, err := c.ListAll(c.API.Applications)
	if err != nil {
		return nil, err
	}
	var rows []*fsm.Application
	for _, a := range all.Items {
		rows = append(rows, &fsm.Application{
			Name: a.Name, Hosts: a.Hosts, Engines: a.Engines, Settings: []fsm.Pair{{Key: hostsKey, Value: a.Settings[hostsKey]}},
		})
	}
	owner := fsm.OwnerOf(rows, l.Engines[0].Engine)
	hasHost := slices.Contains(owner.DocumentHosts(), fsm.Pair{Key: host, Value: url.PathEscape(name)})
	switch user := slices.IndexFunc(rows, func(a *fsm.Application) bool { return slices.Contains(a.HostNames(), host) }); {
	case owner == nil:
		return nil, errNoApplication()
	case hasHost && !c.CLI.IsSet("private-ca"):
		return nil, nil //nolint:nilnil // Nothing changes.
	case !hasHost && user >= 0:
		return nil, command.Failed("choose another host; usher application show "+rows[user].Name+" lists its hosts",
			"application %s already uses %s, so nothing was uploaded", rows[user].Name, host)
	case all.Items[slices.Index(rows, owner)].Settings[string(fsm.DoorHTTPS)] != "true":
		return nil, nil //nolint:nilnil // It needs no certificate.
	}
	again := "usher app deploy " + output.ShellQuote(c.Arg(0)) + c.RepeatFlags("name") + " --own-host " + host
	certificates, err := applications.PrepareCertificates(c, []string{host}, output.Printable(again))
	if err == nil && slices.ContainsFunc(l.Items, func(a api.App) bool { return a.Name == name }) {
		err = certificates.ConfirmNewRoot("app "+name, "Move it to "+host)
	}
	return &certificates, err
}

func errNoApplication() error {
	return command.Failed("an administrator creates it with --host HOST", "--own-host needs an application for the apps")
}

// checkOwnHost checks the form of the host and the caller's role.
func checkOwnHost(c *command.Call, host string) error {
	if host != "" && (!fsm.ValidHost(host) || host[0] == '*') {
		return command.Usage("write it like sales.example, without a scheme, port or path", "--own-host: %.80q is not a host name", host)
	}
	if me, err := c.Invoke(c.API.Whoami); err != nil {
		return err
	} else if me.Role != string(fsm.RoleAdmin) {
		return command.Failed("ask an administrator to add it once; later deployments keep the host", "--own-host needs the role admin")
	}
	return nil
}

// setOwnHost gives a deployed app a host name of its own, or takes it away if host is empty.
func setOwnHost(c *command.Call, app api.App, host string) error {
	owner, _, named := strings.Cut(app.Document, ":")
	if !named {
		return errNoApplication()
	}
	a, err := c.InvokeWith(c.API.Application, owner)
	if err != nil {
		return err
	}
	own := "=" + url.PathEscape(app.Name)
	entries := slices.DeleteFunc(strings.Split(a.Settings[hostsKey], ","), func(e string) bool { return e == "" || strings.HasSuffix(e, own) })
	if host != "" {
		entries = append(entries, strings.ToLower(host)+own)
	}
	settings := map[string]string{hostsKey: strings.Join(entries, ",")}
	if settings[hostsKey] == a.Settings[hostsKey] {
		return nil
	}
	delete(a.Settings, hostsKey)
	maps.Copy(settings, a.Settings)
	if len(entries) == 0 {
		delete(settings, hostsKey)
	}
	a.Settings = settings
	a, err = c.Request(func(ctx context.Context) (api.Application, error) {
		return c.API.PutApplication(ctx, owner, a.ApplicationSpec, api.IfMatch(a.Etag))
	})
	for _, problem := range a.HostProblems {
		warn(c, problem)
	}
	return err
}

// startAtOwnHost applies --own-host, waits for its certificate if that is not nil, and calls start. It calls start even if the host
// cannot be used, because the files are deployed.
func startAtOwnHost(c *command.Call, name string, certificate *applications.Certificates, start func() error) error {
	host := c.CLI.String("own-host")
	a, err := c.InvokeWith(c.API.App, name)
	if err == nil {
		err = setOwnHost(c, a, host)
	}
	if err != nil {
		warn(c, "the files are deployed, but "+name+" keeps its address")
		return cmp.Or(start(), err)
	}
	undo := func() { // The version that serves must stay where its users can reach it.
		if setOwnHost(c, a, a.OwnHost) == nil {
			warn(c, name+" keeps its address")
		} else {
			warn(c, name+" has its new address anyway")
		}
	}
	if certificate != nil {
		if err := certificate.AwaitCertificates("the deployment"); err != nil {
			undo()
			return cmp.Or(start(), err)
		}
	}
	if err = start(); err != nil && !strings.EqualFold(host, a.OwnHost) {
		undo()
	}
	return err
}
