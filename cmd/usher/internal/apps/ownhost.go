package apps

import (
	"cmp"
	"context"
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/fsm"
)

// checkOwnHost fails before a deployment if --own-host could certainly not be applied after it.
func checkOwnHost(c *command.Call, engines []api.AppsEngine) error {
	if i := slices.IndexFunc(engines, func(e api.AppsEngine) bool { return !e.OwnHosts }); i >= 0 && c.CLI.String("own-host") != "" {
		return command.Failed("upgrade that node, and restart usher-apps there", "the engine on %s is too old for --own-host", engines[i].Node.Name)
	}
	if host := c.CLI.String("own-host"); host != "" && (!fsm.ValidHost(host) || host[0] == '*') {
		return command.Usage("write it like sales.example, without a scheme, port or path", "--own-host: %.80q is not a host name", host)
	}
	me, err := command.Invoke(c, c.API.Whoami)
	if err == nil && me.Role != string(fsm.RoleAdmin) {
		return command.Failed("ask an administrator to add it once; later deployments keep the host", "--own-host needs the role admin")
	}
	return err
}

// setOwnHost gives a deployed app a host name of its own, or takes it away if host is empty.
func setOwnHost(c *command.Call, app api.App, host string) error {
	const key = string(fsm.DoorDocumentHosts)
	owner, _, named := strings.Cut(app.Document, ":")
	if !named {
		return command.Failed("an administrator creates it with --host HOST", "--own-host needs an application for the apps")
	}
	a, err := command.InvokeWith(c, c.API.Application, owner)
	if err != nil {
		return err
	}
	own := "=" + url.PathEscape(app.Name)
	entries := slices.DeleteFunc(strings.Split(a.Settings[key], ","), func(e string) bool { return e == "" || strings.HasSuffix(e, own) })
	if host != "" {
		entries = append(entries, strings.ToLower(host)+own)
	}
	settings := map[string]string{key: strings.Join(entries, ",")}
	if settings[key] == a.Settings[key] {
		return nil
	}
	delete(a.Settings, key)
	if maps.Copy(settings, a.Settings); len(entries) == 0 {
		delete(settings, key)
	}
	a.Settings = settings
	a, err = command.RequestGuarded(c, func(ctx context.Context, widen api.Option) (api.Application, error) {
		return c.API.PutApplication(ctx, owner, a.ApplicationSpec, api.IfMatch(a.Etag), widen)
	})
	for _, problem := range a.HostProblems {
		warn(c, problem)
	}
	return err
}

// startAtOwnHost applies --own-host, and calls start. It does that even if the host is refused, because the files are deployed.
func startAtOwnHost(c *command.Call, name string, start func() error) error {
	host := c.CLI.String("own-host")
	a, refused := command.InvokeWith(c, c.API.App, name)
	if refused == nil {
		refused = setOwnHost(c, a, host)
	}
	err := start()
	switch {
	case refused != nil:
		warn(c, "the files are deployed, but "+name+" keeps its address")
	case err != nil && !strings.EqualFold(host, a.OwnHost):
		// The version that still serves must stay where its users find it.
		if setOwnHost(c, a, a.OwnHost) == nil {
			warn(c, name+" keeps its address")
		} else {
			warn(c, name+" has its new address anyway")
		}
	}
	return cmp.Or(err, refused)
}
