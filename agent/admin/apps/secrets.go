package apps

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/engine"
	appengine "github.com/ushercluster/usher/agent/engine/apps"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/fsm"
)

func (h *Service) secretRoutes() []rest.Route {
	const all = "/v1/apps/{app}/secrets"
	return []rest.Route{
		rest.ListRoute(all, fsm.RoleAdmin, "List an app's secrets, without their values; also for its authors", listAppSecrets,
			rest.WithScope, rest.WithAuthors),
		rest.WriteRoute(http.MethodPut, all+"/{name}", fsm.KindSetAppSecret, "Set an environment variable of an app; also for its authors",
			h.putAppSecret, rest.WithCondition, rest.WithScope, rest.WithAuthors),
		rest.WriteRoute(http.MethodDelete, all+"/{name}", fsm.KindSetAppSecret, "Delete a secret of an app; also for its authors",
			removeAppSecret, rest.WithCondition, rest.WithScope, rest.WithAuthors),
	}
}

func variableOf(s *fsm.Secret) string { return s.Name[strings.LastIndexByte(s.Name, '/')+1:] }

func appSecretOf(s *fsm.Secret) api.Secret {
	return api.Secret{Row: rest.RowOf(s.Meta), Name: variableOf(s), At: s.At.Time(), Tasks: []string{}}
}

func listAppSecrets(c *rest.Call, v fsm.View, w rest.PageRequest) (api.List[api.Secret], error) {
	app := c.Request.PathValue("app")
	if !c.Caller.Scope.IncludesApp(app) {
		return api.List[api.Secret]{}, rest.OutOfScope(c.Caller.Scope, "app "+excerpt.Of(app, 64))
	}
	return rest.ListOf(w, v.Secrets(fsm.AppSecret(app, "")), variableOf, appSecretOf), nil
}

// putAppSecret also accepts an app that does not exist yet, which may need the secret for its first start.
func (h *Service) putAppSecret(c *rest.Call, in api.SecretValue) (none api.Secret, err error) {
	cmd := &fsm.SetAppSecret{App: c.Request.PathValue("app"), Variable: c.Request.PathValue("name"), If: c.Condition.Match}
	if err := appengine.CheckName(cmd.App); err != nil {
		return none, rest.Invalid(err.Error(), "")
	}
	if len(in.Value) == 0 || len(in.Value) > fsm.MaxSecretBytes || strings.Contains(in.Value, "\x00") {
		return none, rest.Invalid(fmt.Sprintf("a secret must be text of 1 to %d bytes", fsm.MaxSecretBytes), "")
	}

	name := fsm.AppSecret(cmd.App, cmd.Variable)
	if cmd.KeyID, cmd.Sealed, err = h.Seal(name, []byte(in.Value)); err != nil {
		return none, err
	}
	if _, err := c.Propose(cmd); err != nil {
		return none, err
	}
	row := c.View.Secret(name)
	if row == nil {
		return none, rest.NotFound("the secret has been removed in the meantime")
	}
	return appSecretOf(row), nil
}

func removeAppSecret(c *rest.Call, _ api.Nothing) (api.Nothing, error) {
	_, err := c.Propose(&fsm.SetAppSecret{App: c.Request.PathValue("app"), Variable: c.Request.PathValue("name"), If: c.Condition.Match})
	return api.Nothing{}, err
}

// Courier keeps this node's engines for apps supplied with the apps' secrets. All fields but DemoEngine are required.
type Courier struct {
	Backend rest.Backend
	Engines func() []*engine.Engine
	Open    func(name string) ([]byte, error)
	Notices *node.Notices
	Now     func() time.Time
	Log     zerolog.Logger

	DemoEngine func() string // see agent.Options
}

// Run checks every second whether an engine lacks the current secrets, until ctx ends.
func (d Courier) Run(ctx context.Context) error {
	log := d.Log.Sample(&zerolog.BurstSampler{Burst: 1, Period: time.Minute})
	// An engine that was not authenticated has the current tag, but no values, so the tag alone does not show that it is supplied.
	authenticated := map[*engine.Engine]bool{}
	for cadence.Sleep(ctx, time.Second) == nil {
		v, was := d.Backend.View(), authenticated
		authenticated = map[*engine.Engine]bool{}
		for _, e := range d.Engines() {
			st := e.Status()
			if v.Cluster() == nil || !servesApps(v, d.Backend.ID(), st) {
				continue
			}

			// An engine of 0.8.0 or earlier may outlive its agent. It would give a variable such as LD_PRELOAD, which an author can
			// set, to processes that are not isolated yet.
			if !st.Report.Apps.ConfinesSecrets {
				text := "the engine for apps is too old to get secrets or to run scripts; restart it with usher node restart --self"
				d.Notices.Set("old engine for apps", text, d.Now())
				continue
			}

			if authenticated[e] = was[e]; was[e] && st.Report.Apps.SecretsTag == engine.SecretsTag(v) {
				continue
			}
			var err error
			if authenticated[e], err = d.deliver(ctx, v, e); err != nil && ctx.Err() == nil {
				log.Warn().Err(err).Str(logs.Engine, e.Name()).Msg("cannot deliver the secrets of apps; will retry")
			}
		}
	}
	return nil
}

func (d Courier) deliver(ctx context.Context, v fsm.View, e *engine.Engine) (authenticated bool, _ error) {
	out := engine.Secrets{Tag: engine.SecretsTag(v), Apps: map[string]engine.AppSecrets{}, Hosts: ownHosts(fsm.OwnerOf(v.Owners(), e.Name()))}
	for _, s := range v.Secrets(fsm.AppSecrets) {
		app, variable, _ := strings.Cut(strings.TrimPrefix(s.Name, fsm.AppSecrets), "/")
		if out.Apps[app].Variables == nil {
			out.Apps[app] = engine.AppSecrets{Variables: map[string][]byte{}}
		}
		value, err := d.Open(s.Name)
		if err != nil {
			return false, err
		}
		out.Apps[app].Variables[variable] = value
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	inDemo := d.DemoEngine != nil && d.DemoEngine() == e.Config().URL.String()
	authenticated, err := e.SendSecrets(ctx, out, inDemo)
	return (authenticated || len(out.Apps) == 0) && err == nil, err
}
