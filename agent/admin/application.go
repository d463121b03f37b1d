package admin

import (
	"maps"
	"net/http"
	"slices"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/assertion"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func applicationRoutes() []route {
	const tables = fsm.InApplications | fsm.InNodes | fsm.InSettings
	const one = "/v1/applications/{name}"
	return []route{
		readRoute("/v1/applications", fsm.RoleViewer, "List the applications, except the default one", listApplications, withTables(tables), withPages),
		readRoute(one, fsm.RoleViewer, "Show an application", showApplication, withTables(tables)),
		readRoute(one+"/user", fsm.RoleViewer, "Show the name under which an application's engines know a user", showAssertedUser, withTables(fsm.InApplications|fsm.InSettings), withQuery("name", "the user's name, as doors know it")),
		writeRoute(http.MethodPut, one, fsm.KindPutApplication, "Create or update an application", putApplication, withCondition),
		writeRoute(http.MethodDelete, one, fsm.KindRemoveApplication, "Remove an application; its hosts and engines move to the default application, but protected engines are closed", removeApplication, withCondition),
	}
}

func listApplications(c *call) (api.List[api.Application], error) {
	w, err := c.parsePage()
	if err != nil {
		return api.List[api.Application]{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.List[api.Application]{}, err
	}
	return listOf(w, v.Applications(), func(a *fsm.Application) string { return a.Name }, func(a *fsm.Application) api.Application { return applicationOf(v, a) }), nil
}

func showApplication(c *call) (api.Application, error) {
	v, err := c.read()
	if err != nil {
		return api.Application{}, err
	}
	return c.application(v, c.r.PathValue("name"))
}

// application returns an application together with the problems that prevent users from reaching it.
func (c *call) application(v fsm.View, name string) (api.Application, error) {
	a, err := applicationIn(v, name)
	if err == nil {
		row := v.Application(name)
		a.HostProblems = c.s.cfg.HostProblems(v, row)
		if why := grant.NobodyGranted(v, row); why != "" {
			a.HostProblems = append(a.HostProblems, why+"; "+grantAdvice(v, row))
		}
	}
	return a, err
}

func showAssertedUser(c *call) (api.AssertedUser, error) {
	v, err := c.read()
	if err != nil {
		return api.AssertedUser{}, err
	}
	name := c.r.PathValue("name")
	if name != fsm.DefaultApplication {
		if _, err := applicationIn(v, name); err != nil {
			return api.AssertedUser{}, err
		}
	}
	out := api.AssertedUser{Application: name, User: canonicalUser(v, c.param("name"))}
	identity, err := assertion.In(v.For(v.Application(name)), name)
	switch out.Headers, out.Name = identity.Headers, identity.Name(out.User); {
	case err != nil:
		out.Problem = err.Error()
	case len(identity.Headers) == 0:
		out.Problem = "engine.identity is none"
	case out.User == "":
		out.Problem = "no user was specified"
	case out.Name == "":
		out.Problem = "the name has no domain, but engine.identity_name requires one"
	}
	return out, nil
}

func applicationIn(v fsm.View, name string) (api.Application, error) {
	if row := v.Application(name); row != nil {
		return applicationOf(v, row), nil
	}
	p := notFound("there is no application %q", truncate(name, 64))
	p.Next = "run usher application list to see the names"
	if name == fsm.DefaultApplication {
		p.Next = "the default application gets all hosts and engines that no other one claims, and uses the cluster's settings: " +
			"usher setting list"
	}
	return api.Application{}, p
}

func applicationOf(v fsm.View, a *fsm.Application) api.Application {
	out := api.Application{
		Row: rowOf(a.Meta), Name: a.Name, By: a.By, At: a.At.Time(), EngineIDs: []peer.EngineID{},
		ApplicationSpec: api.ApplicationSpec{
			Hosts: a.Hosts, Engines: a.Engines, Maintenance: a.Maintenance, Seats: a.Seats,
			RequestHeaders: mapOf(a.Request), AnswerHeaders: mapOf(a.Answer), Settings: mapOf(a.Settings),
		},
	}
	all := v.Owners()
	for _, n := range v.Nodes() {
		for _, engine := range n.Engines {
			if owner := fsm.OwnerOf(all, engine); owner != nil && owner.Name == a.Name {
				out.EngineIDs = append(out.EngineIDs, peer.MakeEngineID(n.ID, engine))
			}
		}
	}
	return out
}

func mapOf(pairs []fsm.Pair) map[string]string {
	out := make(map[string]string, len(pairs))
	for _, p := range pairs {
		out[p.Key] = p.Value
	}
	return out
}

func pairsOf(values map[string]string) []fsm.Pair {
	out := make([]fsm.Pair, 0, len(values))
	for _, key := range slices.Sorted(maps.Keys(values)) {
		out = append(out, fsm.Pair{Key: key, Value: values[key]})
	}
	return out
}

func putApplication(c *call, in api.ApplicationSpec) (api.Application, error) {
	name := c.r.PathValue("name")
	row := fsm.Application{
		Name: name, Hosts: in.Hosts, Engines: in.Engines, Maintenance: in.Maintenance, Seats: in.Seats,
		Request: pairsOf(in.RequestHeaders), Answer: pairsOf(in.AnswerHeaders), Settings: pairsOf(in.Settings),
	}
	if err := c.s.cfg.ValidateApplication(&row); err != nil {
		return api.Application{}, invalid(err.Error(), "")
	}
	if _, err := c.propose(&fsm.PutApplication{Application: row, If: c.condition.match}); err != nil {
		return api.Application{}, err
	}
	out, err := c.application(c.view, name)
	if why := closedEngines(c.view); why != "" {
		out.HostProblems = append(out.HostProblems, why+"; "+closedAdvice)
	}
	return out, err
}

func removeApplication(c *call, _ api.Nothing) (api.Nothing, error) {
	_, err := c.propose(&fsm.RemoveApplication{Name: c.r.PathValue("name"), If: c.condition.match})
	return api.Nothing{}, err
}

// applicationName returns the name of an application. A nil application is the default one.
func applicationName(a *fsm.Application) string {
	if a == nil {
		return fsm.DefaultApplication
	}
	return a.Name
}
