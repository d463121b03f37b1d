// Package applications serves the routes for applications, which assign host names and settings to engines.
package applications

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/access"
	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/assertion"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/projection"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Deps holds the dependencies of this package. All are required. admin.Config describes those that the agent provides.
type Deps struct {
	Overview            *overview.Service
	ValidateApplication func(*fsm.Application) error
	TryEngines          func(context.Context, rpc.EngineTrial) rpc.EngineTrialResult
	HostProblems        func(fsm.View, *fsm.Application) []api.Advice
	TLSPort             int
}

// Routes returns the routes of this package.
func Routes(d Deps) []rest.Route {
	const tables = fsm.InApplications | fsm.InNodes | fsm.InSettings
	const one = "/v1/applications/{name}"
	return []rest.Route{
		rest.ListRoute("/v1/applications", fsm.RoleViewer, "List the applications, except the default one",
			listApplications, rest.WithTables(tables)),
		rest.ShowRoute("/v1/application-status", fsm.RoleViewer, "List the access, health and sessions of all applications",
			d.Status, rest.WithFallback),
		rest.ShowRoute(one, fsm.RoleViewer, "Show an application", d.showApplication, rest.WithTables(tables)),
		rest.ShowRoute(one+"/user", fsm.RoleViewer, "Show the name under which an application's engines know a user", showAssertedUser,
			rest.WithTables(fsm.InApplications|fsm.InSettings), rest.WithQuery("name", "the user's name, as doors know it")),
		rest.ShowRoute(one+"/audience", fsm.RoleViewer, "Show who can open an application, or one of its documents or paths", showAudience,
			rest.WithTables(tables|fsm.InGrants|fsm.InRules), rest.WithQuery("document", "a name or pattern, as in a grant"),
			rest.WithQuery("path", "a path or pattern, as in a grant")),
		rest.WriteRoute(http.MethodPut, one, fsm.KindPutApplication, "Create or update an application", d.putApplication,
			rest.WithCondition,
			rest.WithQuery(rest.ParamAccept, "store it despite these problems: engine_unreachable, exceeds_license, or both")),
		rest.WriteRoute(http.MethodDelete, one, fsm.KindRemoveApplication, "Remove an application; its hosts and engines move to the "+
			"default application, but protected engines are closed", removeApplication, rest.WithCondition, rest.WithPreview),
		rest.InternalRoute(http.MethodPost, tryEnginesPath, "Connect from this node to engine URLs", d.internalTryEngines),
	}
}

func listApplications(_ *rest.Call, v fsm.View, w rest.PageRequest) (api.List[api.Application], error) {
	return rest.ListOf(w, v.Applications(), func(a *fsm.Application) string { return a.Name }, func(a *fsm.Application) api.Application {
		return applicationOf(v, a)
	}), nil
}

// Status lists the access, health and start page of all applications. It never fails.
func (d Deps) Status(_ *rest.Call, v fsm.View) (out api.List[api.ApplicationStatus], _ error) {
	s, owners := d.Overview.State(v), v.Owners()
	counts := map[string]api.ApplicationStatus{}
	for _, n := range s.Nodes() {
		for _, e := range n.Engines {
			name := fsm.ApplicationName(fsm.OwnerOf(owners, e.Name))
			sum := counts[name]
			if sum.Engines++; s.Alive(n.ID) {
				sum.Sessions += e.Sessions
				switch e.Condition() {
				case api.ConditionHealthy:
					sum.Healthy++
				case api.ConditionFailing:
					sum.Failing++
				case api.ConditionBusy:
					sum.Busy++
				}
			}
			counts[name] = sum
		}
	}
	door := "http://" + s.Local.Door
	if d.TLSPort != 0 {
		door = "https://" + s.Local.Door
	}
	for _, a := range v.ApplicationsAndDefault() {
		st := counts[fsm.ApplicationName(a)]
		st.Name, st.Access, st.URL = fsm.ApplicationName(a), admitted(v, a), StartPage(a, cmp.Or(fsm.SignInURL.In(v.For(a)), door))
		if v.HTTPS(a) && !v.HTTPSPending(a) {
			st.URL = StartPage(a, v.HTTPSOrigin(a, "host", d.TLSPort))
		} else if port, _ := v.HTTPSPorts(); port != 0 && d.TLSPort == 0 && len(fsm.DoorTrustedNetworks.In(v)) == 0 {
			st.URL = StartPage(a, door) // sign_in.url then names the port for door.https, which does not serve this application
		}
		st.OpenTo = Audiences(v)(a, "")
		st.Unused = a == nil && grant.DefaultUnused(v)
		out.Items = append(out.Items, st)
	}
	return out, nil
}

// admitted returns the value of sign_in.access that describes whom an application admits, given its source of users.
func admitted(v fsm.View, a *fsm.Application) string {
	switch source := fsm.UserSource.In(v.For(a)); {
	case v.Access(a) == fsm.AccessGranted:
		return fsm.AccessGranted
	case source == fsm.SourceForwardAuth:
		return fsm.ToSignedIn
	case source == fsm.SourceNone:
		return "open"
	}
	return v.Access(a)
}

// StartPage returns an application's URL with the scheme and port of the URL like, or "" if it has no definite host.
func StartPage(a *fsm.Application, like string) string {
	u, err := url.Parse(like)
	if err != nil || a == nil {
		return ""
	}
	for _, address := range a.Hosts {
		if host, path, _ := strings.Cut(address, "/"); !strings.HasPrefix(host, "*") {
			return u.Scheme + "://" + strings.TrimSuffix(host+":"+u.Port(), ":") + "/" + path
		}
	}
	return ""
}

func (d Deps) showApplication(c *rest.Call, v fsm.View) (api.Application, error) {
	return d.application(c, v, c.Request.PathValue("name"))
}

// application returns an application together with the problems that prevent users from reaching it.
func (d Deps) application(c *rest.Call, v fsm.View, name string) (api.Application, error) {
	a, err := Find(v, name)
	if err != nil {
		return a, err
	}

	row := v.Application(name)
	a.NeedsHTTPS = safeguard.NeedsHTTPS(v, v, row, d.TLSPort)
	a.Advice = d.HostProblems(v, row)
	for _, text := range slices.Concat(d.portProblems(c, v, row), variableProblems(row), duplicateProblems(v, row)) {
		a.Advice = append(a.Advice, api.Advice{Text: text})
	}
	if w := tiedWarning(v, row); w != nil {
		a.Advice = append(a.Advice, api.Advice{Text: w.Text, Next: w.Next, Actions: w.Actions})
	}
	if why := grant.NobodyGranted(v, row); why != "" {
		a.Advice = append(a.Advice, api.Advice{Text: why, Next: access.GrantAdvice(v, row), Actions: access.GrantActions(v, row)})
	}
	for _, text := range access.UselessGrants(v, name) {
		a.Advice = append(a.Advice, api.Advice{Text: text})
	}
	a.HostProblems, _ = rest.Flatten(a.Advice)
	return a, nil
}

// proxyVariable matches a variable of nginx, or a sample fetch of HAProxy.
var proxyVariable = regexp.MustCompile(`\$\{?[a-z][a-z0-9_]*\}?|%\[[^\]]+\]`)

// variableProblems describes the headers whose values seem to be copied from another proxy's configuration.
func variableProblems(a *fsm.Application) (out []string) {
	for _, h := range slices.Concat(a.Request, a.Answer) {
		if variable := proxyVariable.FindString(h.Value); variable != "" {
			out = append(out, fmt.Sprintf("header %s is sent with the text %s, because usher has no variables; engines get the host, scheme "+
				"and client in X-Forwarded-*, and the whole URL with --setting %s=NAME", h.Key, variable, fsm.DoorURLHeader))
		}
	}
	return out
}

func showAssertedUser(c *rest.Call, v fsm.View) (api.AssertedUser, error) {
	name := c.Request.PathValue("name")
	if name != fsm.DefaultApplication {
		if _, err := Find(v, name); err != nil {
			return api.AssertedUser{}, err
		}
	}
	out := api.AssertedUser{Application: name, User: rest.CanonicalUser(v, c.Param("name"))}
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

// Find returns the application with a name, or the problem that there is none.
func Find(v fsm.View, name string) (api.Application, error) {
	if row := v.Application(name); row != nil {
		return applicationOf(v, row), nil
	}
	p := rest.NotFound("there is no application %q", excerpt.Of(name, 64))
	p.Next = "run usher application list to see the names"
	if name == fsm.DefaultApplication {
		p.Next = "the default application gets all hosts and engines that no other one claims, and uses the cluster's settings: " +
			"usher setting list"
	}
	return api.Application{}, p
}

func applicationOf(v fsm.View, a *fsm.Application) api.Application {
	out := api.Application{
		Row: rest.RowOf(a.Meta), Name: a.Name, By: a.By, At: a.At.Time(), EngineIDs: []peer.EngineID{},
		ApplicationSpec: Spec(a), EngineNames: a.EngineNames,
	}
	all, nodes := v.Owners(), v.Nodes()
	for _, n := range nodes {
		for _, name := range n.Engines {
			if owner := fsm.OwnerOf(all, name); owner != nil && owner.Name == a.Name && !a.Shares(name) {
				out.EngineIDs = append(out.EngineIDs, peer.MakeEngineID(n.ID, name))
			}
		}
	}
	// The response must not change with gossip, so a shared engine is listed under the first of its nodes instead of its owner.
	first := slices.IndexFunc(nodes, a.Selects)
	for _, name := range a.EngineNames {
		if first >= 0 && a.Shares(name) {
			out.EngineIDs = append(out.EngineIDs, peer.MakeEngineID(nodes[first].ID, name))
		}
	}
	return out
}

// Spec returns the definition of a stored application.
func Spec(a *fsm.Application) api.ApplicationSpec {
	return api.ApplicationSpec{
		Hosts: a.Hosts, Engines: a.Engines, Maintenance: a.Maintenance, Seats: a.Seats,
		RequestHeaders: rest.MapOf(a.Request), AnswerHeaders: rest.MapOf(a.Answer), Settings: rest.MapOf(a.Settings),
		EngineURLs: a.EngineURLs, EngineNodes: a.EngineNodes, EngineTags: a.EngineTags,
	}
}

// Row is the reverse of ApplicationSpec.
func Row(name string, in api.ApplicationSpec) fsm.Application {
	row := fsm.Application{
		Name: name, Hosts: in.Hosts, Engines: in.Engines, Maintenance: in.Maintenance, Seats: in.Seats,
		Request: rest.PairsOf(in.RequestHeaders), Answer: rest.PairsOf(in.AnswerHeaders), Settings: rest.PairsOf(in.Settings),
		EngineURLs: in.EngineURLs, EngineNodes: in.EngineNodes, EngineTags: in.EngineTags,
	}
	row.SharedURLs = engine.SharedURLs(&row)
	return row
}

func (d Deps) putApplication(c *rest.Call, in api.ApplicationSpec) (api.Application, error) {
	name := c.Request.PathValue("name")
	v, err := c.Read()
	if err != nil {
		return api.Application{}, err
	}
	// Released clients do not know these fields, and must not remove the engines when they change something else.
	if old := v.Application(name); old != nil && in.EngineURLs == nil && len(in.EngineNodes)+len(in.EngineTags) == 0 {
		in.EngineURLs, in.EngineNodes, in.EngineTags = old.EngineURLs, old.EngineNodes, old.EngineTags
	}
	row := Row(name, in)
	if err := d.ValidateApplication(&row); err != nil {
		return api.Application{}, rest.Invalid(err.Error(), "")
	}
	if _, err := c.Propose(&fsm.PutApplication{Application: row, If: c.Condition.Match}); err != nil {
		return api.Application{}, err
	}

	out, err := d.application(c, c.View, name)
	out.EngineChecks = c.EngineChecks()
	if why := access.ClosedEngines(d.Overview.State(c.View)); why != "" {
		reopen := api.Action{Command: "setting unset", Name: fsm.SettingClosed}
		out.Advice = append(out.Advice, api.Advice{Text: why, Next: access.ClosedAdvice, Actions: []api.Action{reopen}})
		out.HostProblems, _ = rest.Flatten(out.Advice)
	}
	return out, err
}

func removeApplication(c *rest.Call, _ api.Nothing) (api.Nothing, error) {
	_, err := c.Propose(&fsm.RemoveApplication{Name: c.Request.PathValue("name"), If: c.Condition.Match})
	return api.Nothing{}, err
}

func showAudience(c *rest.Call, v fsm.View) (api.Audience, error) {
	name := c.Request.PathValue("name")
	if _, err := Find(v, name); err != nil && name != fsm.DefaultApplication {
		return api.Audience{}, err
	}
	access, err := projection.AccessTo(v, v.Application(name))
	if err != nil {
		return api.Audience{}, err
	}
	return *access.Audience(c.Param("document"), c.Param("path")), nil
}

// Audiences returns a function that says who can open a document of an application, or returns nil if the doors cannot use its settings.
// It compiles each application's grants once.
func Audiences(v fsm.View) func(a *fsm.Application, document string) *api.Audience {
	known := map[*fsm.Application]*projection.Access{}
	return func(a *fsm.Application, document string) *api.Audience {
		if known[a] == nil {
			access, err := projection.AccessTo(v, a)
			if err != nil { // A warning reports that.
				return nil
			}
			known[a] = access
		}
		return known[a].Audience(document, "")
	}
}
