// Package apps serves the routes for deployed apps. It also takes part in every change of files, because any of them may change an app.
package apps

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/http"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/admin/applications"
	"github.com/ushercluster/usher/agent/admin/fanout"
	"github.com/ushercluster/usher/agent/admin/files"
	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	shownDeployments = 10
	defaultLogLines  = 100
)

// Service serves the routes of this package, and implements files.Apps. All fields but AppData are required. admin.Config describes those
// that the agent provides.
type Service struct {
	Overview     *overview.Service
	Applications applications.Deps
	Engines      func() []*engine.Engine
	Files        files.Files
	Homes        Homes
	Pauses       Pauses
	AppData      func() string
	Seal         func(name string, plain []byte) (keyID uint64, sealed []byte, err error)
}

// Homes finds and claims the homes of documents. See home.Homes.
type Homes interface {
	Route(document string) *placement.Home
	Enter(ctx context.Context, document string, open bool) (leave func(), err error)
}

// Routes returns the routes of this package.
func (h *Service) Routes() []rest.Route {
	return slices.Concat(h.statusRoutes(), h.secretRoutes(), h.deployRoutes(), h.dataRoutes())
}

func (h *Service) statusRoutes() []rest.Route {
	const one = "/v1/apps/{app}"
	return []rest.Route{
		rest.ShowRoute("/v1/apps", fsm.RoleViewer, "List the apps and their engines", h.listApps, rest.WithScope, rest.WithFallback),
		rest.ShowRoute(one, fsm.RoleViewer, "Show an app and its deployments", h.showApp, rest.WithScope, rest.WithFallback),
		rest.ShowRoute(one+"/log", fsm.RoleAuthor, "Show the last lines of an app's output on all nodes; also for operators", h.appLog,
			rest.WithScope, rest.WithOperators, rest.WithFallback, rest.WithQuery("limit", "number of lines, 1 to 1000; 100 by default"),
			rest.WithQuery("before", "only lines before this time, such as that of the first line of another response")),
		rest.ActionRoute(http.MethodPost, one+"/trial", fsm.RoleAuthor,
			"Start an app's newest deployment on all nodes, or show how far that is; also for operators", h.tryApp, rest.WithScope,
			rest.WithOperators),
		rest.InternalRoute(http.MethodPost, "/v1/internal/apps", "Query this node's engines for apps",
			func(c *rest.Call, q appQuery) (api.List[engineApps], error) {
				return h.localApps(c.BoundedContext(), c, q)
			}),
	}
}

// appQuery is a query to each node. Without Trial and Lines, it requests the state of the apps.
type appQuery struct {
	App   string         `json:"app,omitempty"` // empty for all
	Trial *api.TrialSpec `json:"trial,omitempty"`
	Lines int            `json:"lines,omitempty"`
	Scan  bool           `json:"scan,omitempty"` // see engine.TrialRequest
	Drop  bool           `json:"drop,omitempty"` // likewise

	Before time.Time `json:"before,omitzero"` // limits Lines to older ones
}

// engineApps is the response of one engine to an appQuery.
type engineApps struct {
	api.AppsEngine
	Apps  map[string]api.AppNode `json:"apps,omitempty"`
	Trial engine.Trial           `json:"trial"`
	Log   []engine.LogLine       `json:"log,omitempty"`
	Data  string                 `json:"data,omitempty"` // the library for the apps' data

	ReadOnly bool `json:"read_only,omitempty"` // see engine.AppsReport
}

// servesApps reports whether an engine is running and serves the library of apps. An engine for another folder may have apps with the
// same names, which must not share their logs or secrets.
func servesApps(v fsm.View, self peer.ID, st engine.Status) bool {
	l := v.Library(api.AppsLibrary)
	if st.Report == nil || st.Report.Apps == nil || st.Health == peer.Dead {
		return false
	}
	if l != nil && v.Carrier(l.ID(), self) != nil && v.Carrier(l.ID(), self).Folder == st.Report.Apps.Folder {
		return true
	}
	return filepath.Base(st.Report.Apps.Folder) == api.AppsLibrary // In a container, the folder may have another path.
}

func (h *Service) localApps(ctx context.Context, c *rest.Call, q appQuery) (out api.List[engineApps], err error) {
	v := c.Backend().View()
	for _, e := range h.Engines() {
		st := e.Status()
		if !servesApps(v, c.Self(), st) {
			continue
		}
		one := engineApps{Data: h.localDataLibrary(), AppsEngine: api.AppsEngine{
			Node: rest.RefOf(v, c.Self()), Engine: e.Name(), Isolation: st.Report.Isolation.String(),
			Rules:         rest.NonNil(cmp.Or(st.Report.Isolation, &engine.Isolation{}).Rules),
			StandardKinds: st.Report.Apps.StandardKinds, OwnHosts: st.Report.Apps.OwnHosts, Refreshes: st.Report.Apps.Refreshes,
		}}
		one.ReadOnly = st.Report.Apps.ReadOnly
		if owner := fsm.OwnerOf(v.Owners(), e.Name()); owner != nil && owner.Name == fsm.ClosedEngines && v.BeforeFirstApp(e.Name()) {
			one.Unclaimed = excerpt.List(slices.Sorted(maps.Keys(appStates(st, ""))), 10, ", ")
		}
		switch {
		case q.Trial != nil:
			one.Trial = h.localTrial(ctx, c, e, q)
		case q.Lines == 0:
			one.Apps = appStates(st, q.App)
			running := e.Versions(ctx)
			for name, n := range one.Apps {
				n.Running = running[name]
				one.Apps[name] = n
			}
		// The engine would also accept a name with another capitalization, which is another app.
		case len(appStates(st, q.App)) > 0:
			if one.Log, err = e.Log(ctx, q.App, q.Lines, q.Before); err != nil {
				return out, err
			}
		}
		out.Items = append(out.Items, one)
	}
	return out, nil
}

// appStates returns what an engine has reported about one app, or about all if only is empty.
func appStates(st engine.Status, only string) map[string]api.AppNode {
	out := map[string]api.AppNode{}
	for _, d := range st.Listing.Documents {
		if only == "" || d.Key == only {
			out[d.Key] = api.AppNode{Version: d.Version, Error: d.Error, Data: d.Data}
		}
	}
	for _, d := range st.Report.Documents {
		if n, ok := out[d.Key]; ok {
			n.Processes, n.Users, n.Bytes, n.CPUPercent = d.Processes, d.Users, d.Bytes, max(d.CPUPercent, 0)
			out[d.Key] = n
		}
	}
	return out
}

func (h *Service) localTrial(ctx context.Context, c *rest.Call, e *engine.Engine, q appQuery) engine.Trial {
	v, apps := c.Backend().View(), uint64(0)
	skip := func(why string) engine.Trial {
		if q.Trial.ID != "" { // The author may be deploying again because this node has been repaired.
			_, _ = e.Try(ctx, engine.TrialRequest{Document: q.App, Elsewhere: q.Trial.ID}) // Otherwise, its failure expires later.
		}
		return engine.Trial{State: api.TrialSkipped, Detail: why}
	}
	for _, l := range v.Libraries() {
		// What the app writes at its start or exit would be set aside on this node.
		if home := v.Home(l.ID(), q.App); home != nil && home.Node != c.Self() && !home.Lost && !q.Scan {
			return skip("the app runs only on its home, " + rest.RefOf(v, home.Node).Name)
		}
		if l.Name == api.AppsLibrary {
			apps = l.ID()
		}
	}
	if library.ExcludesFromApps(v, v.Node(c.Self())) {
		return skip("the node lacks the tags of library " + api.AppsLibrary)
	}
	if !h.Files.Installed(apps, q.Trial.Revision, q.App+"/") {
		return engine.Trial{State: api.TrialWaiting, Detail: "the files have not arrived; see usher library status " + api.AppsLibrary}
	}
	if q.Trial.ID != "" {
		// An idle app has no home. Without a claim, it would start on all nodes, which would each write its data.
		switch leave, err := h.Homes.Enter(ctx, q.App, false); {
		case errors.Is(err, placement.ErrNoHomeHere):
			return skip("the node is drained, lacks the app's current data, or cannot start it")
		case err != nil:
			return engine.Trial{State: api.TrialWaiting, Detail: "the app has no home yet"}
		case leave != nil:
			defer leave()
		}
	}
	t, err := e.Try(ctx, engine.TrialRequest{Document: q.App, ID: q.Trial.ID, SecretsTag: engine.SecretsTag(v), Scan: q.Scan, Drop: q.Drop})
	if err != nil {
		return engine.Trial{State: api.TrialWaiting, Detail: err.Error()}
	}
	if q.Trial.ID == "" && t.State == api.TrialWaiting && h.Homes.Route(q.App) != nil { // Only its homes have tried the app.
		t.State, t.Detail = api.TrialSkipped, "the app has not been tried on this node"
	}
	return t
}

// queryApps sends a query to all nodes that have engines. Those that are down, or do not respond, are listed in Missing.
func (h *Service) queryApps(c *rest.Call, v fsm.View, q appQuery) api.List[engineApps] {
	var nodes []api.Ref
	for _, n := range v.Nodes() {
		if len(n.Engines) > 0 {
			nodes = append(nodes, rest.RefOf(v, n.ID))
		}
	}
	s := h.Overview.State(v)
	down := slices.DeleteFunc(slices.Clone(nodes), func(n api.Ref) bool { return s.Alive(n.ID) })
	nodes = slices.DeleteFunc(nodes, func(n api.Ref) bool { return slices.Contains(down, n) })
	return fanout.Collect(c, nodes, nil, func(ctx context.Context, n api.Ref) (part api.List[engineApps], err error) {
		if n.ID == c.Self() {
			return h.localApps(ctx, c, q)
		}
		err = c.Peers().Call(ctx, n.ID, http.MethodPost, "/v1/internal/apps", q, &part)
		return part, err
	}, func(parts []api.List[engineApps]) api.List[engineApps] {
		out := api.List[engineApps]{Missing: down}
		for _, part := range parts {
			out.Items = append(out.Items, part.Items...)
		}
		slices.SortStableFunc(out.Items, func(a, b engineApps) int { return rest.ByName(a.Node, b.Node) })
		return out
	})
}

func (h *Service) listApps(c *rest.Call, v fsm.View) (api.Apps, error) {
	engines, urls := h.queryApps(c, v, appQuery{}), h.applicationURLs(c, v)
	out := api.Apps{Items: []api.App{}, Engines: []api.AppsEngine{}, Without: []api.Ref{}, Missing: engines.Missing}
	openTo := applications.Audiences(v)
	for _, name := range rest.InScope(c.Caller.Scope, safeguard.AppNames(v), c.Caller.Scope.IncludesApp) {
		a := api.App{Name: name, Deployments: deploymentsOf(v, name, 1)}
		a = describeApp(v, a, engines.Items, urls, openTo)
		a.Refresh = refreshOf(v, a, c.Now())
		out.Items = append(out.Items, a)
	}
	listed := slices.Clone(engines.Missing)
	for _, e := range engines.Items {
		out.Engines, listed = append(out.Engines, e.AppsEngine), append(listed, e.Node)
	}
	for _, n := range v.Nodes() {
		if ref := rest.RefOf(v, n.ID); n.Class == peer.ClassServer && !slices.Contains(listed, ref) {
			out.Without = append(out.Without, ref)
		}
	}
	slices.SortFunc(out.Without, rest.ByName)
	return out, nil
}

// applicationURLs returns the start page of each application by its name.
func (h *Service) applicationURLs(c *rest.Call, v fsm.View) map[string]string {
	all, _ := h.Applications.Status(c, v) // It never fails.
	out := map[string]string{}
	for _, a := range all.Items {
		out[a.Name] = a.URL
	}
	return out
}

func describeApp(v fsm.View, a api.App, engines []engineApps, urls map[string]string,
	openTo func(*fsm.Application, string) *api.Audience,
) api.App {
	a.Nodes = []api.AppNode{}
	for _, e := range engines {
		n := e.Apps[a.Name]
		n.AppsEngine = e.AppsEngine
		a.Nodes = append(a.Nodes, n)
	}
	if len(engines) > 0 {
		owner := fsm.OwnerOf(v.Owners(), engines[0].Engine)
		a.Document = rest.DocumentKey(v, owner.DocumentKey(a.Name))
		a.OpenTo = openTo(owner, a.Name)
		if start := urls[fsm.ApplicationName(owner)]; start != "" {
			a.URL = strings.TrimSuffix(start, "/") + "/" + url.PathEscape(a.Name) + "/"
		}
		if a.OwnHost = ownHosts(owner)[a.Name]; a.OwnHost != "" {
			a.URL = applications.StartPage(&fsm.Application{Hosts: []string{a.OwnHost}}, cmp.Or(a.URL, "http://"))
		}
	}
	return a
}

// ownHosts returns the host names of an application's apps that have their own. a may be nil.
func ownHosts(a *fsm.Application) map[string]string {
	out := map[string]string{}
	for _, p := range a.DocumentHosts() {
		name, _ := url.PathUnescape(p.Value) // The setting has been validated.
		out[name] = p.Key
	}
	return out
}

// requestedApp returns the name and the deployments of the app in the request path. An app outside the caller's scope is reported as
// not found.
func requestedApp(c *rest.Call, v fsm.View) (api.App, error) {
	name := c.Request.PathValue("app")
	if all := deploymentsOf(v, name, shownDeployments); all != nil && c.Caller.Scope.IncludesApp(name) {
		return api.App{Name: name, Deployments: all}, nil
	}
	p := rest.NotFound("there is no app %q", excerpt.Of(name, 64))
	p.Next = "run usher app list to see the names; for a server that you added with usher application add, use usher application show"
	return api.App{}, p.With(api.Action{Command: "application add"})
}

func (h *Service) showApp(c *rest.Call, v fsm.View) (api.App, error) {
	a, err := requestedApp(c, v)
	if err != nil {
		return a, err
	}
	engines := h.queryApps(c, v, appQuery{App: a.Name})
	a.Missing = engines.Missing
	a = describeApp(v, a, engines.Items, h.applicationURLs(c, v), applications.Audiences(v))
	a.Refresh = refreshOf(v, a, c.Now())
	return a, nil
}

func (h *Service) appLog(c *rest.Call, v fsm.View) (out api.List[api.DocumentLine], _ error) {
	limit, err := c.LimitOr(defaultLogLines)
	if err != nil {
		return out, err
	}
	before, err := c.TimeParam("before")
	if err != nil {
		return out, err
	}
	a, err := requestedApp(c, v)
	if err != nil {
		return out, err
	}

	engines := h.queryApps(c, v, appQuery{App: a.Name, Lines: limit, Before: before})
	out = api.List[api.DocumentLine]{Items: []api.DocumentLine{}, Missing: engines.Missing}
	for _, e := range engines.Items {
		for _, l := range e.Log {
			out.Items = append(out.Items, api.DocumentLine{Time: l.Time, Node: e.Node, Text: l.Text})
		}
	}
	slices.SortStableFunc(out.Items, func(a, b api.DocumentLine) int { return a.Time.Compare(b.Time) })
	out.Items = out.Items[max(0, len(out.Items)-limit):]
	return out, nil
}

func (h *Service) tryApp(c *rest.Call, in api.TrialSpec) (out api.List[api.Trial], _ error) {
	if len(in.ID) > 64 {
		return out, rest.Invalid("id must have at most 64 bytes", "")
	}
	v, err := readDeployed(c, in.Revision)
	if err != nil {
		return out, err
	}
	out.Items = h.trials(c, v, c.Request.PathValue("app"), in)
	// Engines start whatever their folder holds, so the results are this deployment's only if it is still the newest.
	if v, err = readDeployed(c, in.Revision); err != nil || resultOf(out.Items) == "" {
		return out, err
	}
	return out, recordDeployment(c, v, fsm.RecordDeployment{
		App: c.Request.PathValue("app"), Revision: in.Revision, Result: resultOf(out.Items),
	})
}

// trials begins or queries the trials of an app's newest deployment on all nodes.
func (h *Service) trials(c *rest.Call, v fsm.View, app string, in api.TrialSpec) []api.Trial {
	if v.AwaitsOutput(app) {
		return trialsWithoutOutput(v, app, h.queryApps(c, v, appQuery{App: app}).Items)
	}
	if output, there := v.AppOutput(app).Present(); there { // The nodes must wait for that file too.
		in.Revision = max(in.Revision, output.Revision)
	}

	engines := h.queryApps(c, v, appQuery{App: app, Trial: &in})
	out := []api.Trial{}
	for _, e := range engines.Items {
		t := e.Trial
		out = append(out, api.Trial{
			Node: e.Node, State: t.State, Version: t.Version, Detail: t.Detail, Output: t.Output, Warning: t.Warning, Written: t.Written,
			Folder: t.Folder, OlderPages: t.OlderPages, OlderClients: t.OlderClients,
		})
	}
	for _, n := range engines.Missing {
		t := api.Trial{Node: n, State: api.TrialSkipped, Detail: "the node is down"}
		if h.Overview.State(v).Alive(n.ID) {
			t.State, t.Detail = api.TrialWaiting, "the node does not respond"
		}
		out = append(out, t)
	}
	return out
}

// resultOf returns the result of a deployment, or "" if its trials do not show one yet.
func resultOf(trials []api.Trial) string {
	some := func(state string) bool {
		return slices.ContainsFunc(trials, func(t api.Trial) bool { return t.State == state && t.Warning == "" })
	}
	switch {
	case some(api.TrialReady):
		return fsm.DeploymentStarted
	case some(api.TrialFailed) && !some(api.TrialWaiting) && !some(api.TrialStarting):
		return fsm.DeploymentFailed
	}
	return ""
}

// readDeployed reads the state, and fails unless the requested app's newest deployment has the given revision.
func readDeployed(c *rest.Call, revision uint64) (fsm.View, error) {
	v, err := c.Read()
	if err != nil {
		return v, err
	}
	a, err := requestedApp(c, v)
	if err == nil && a.Deployments[0].Revision != revision {
		err = overtaken(a.Name)
	}
	return v, err
}

func (h *Service) localDataLibrary() string {
	if h.AppData == nil {
		return ""
	}
	return h.AppData()
}

// dataLibrary returns the name of the library in which apps keep their data. Only the engines know it, so a node without one
// queries the others.
func (h *Service) dataLibrary(c *rest.Call) string {
	v, name := c.Backend().View(), h.localDataLibrary()
	if name == "" && v.Library(api.AppsLibrary) != nil {
		for _, e := range h.queryApps(c, v, appQuery{}).Items {
			name = cmp.Or(name, e.Data)
		}
	}
	return cmp.Or(name, api.AppDataLibrary)
}

// enginesKnowReadOnly reports whether all running engines for apps can make an app's folder read-only.
func (h *Service) enginesKnowReadOnly(c *rest.Call) bool {
	engines := h.queryApps(c, c.Backend().View(), appQuery{}).Items
	return !slices.ContainsFunc(engines, func(e engineApps) bool { return !e.ReadOnly })
}

// savedFolders returns the folders, each after its node's name, in which a deployment of an app has saved files beside its code.
// needsData is engine.Trial.NeedsData of any node.
func (h *Service) savedFolders(c *rest.Call, app string, revision uint64) (folders []string, needsData bool) {
	query := appQuery{App: app, Trial: &api.TrialSpec{Revision: revision}} // Without an ID, this starts nothing.
	for _, e := range h.queryApps(c, c.Backend().View(), query).Items {
		needsData = needsData || e.Trial.NeedsData
		for _, folder := range e.Trial.Written {
			folders = append(folders, e.Node.Name+": "+folder)
		}
	}
	return folders, needsData
}

// scanApp makes the engines take an app's files as of a revision and, with drop, stop and forget its earlier versions. It returns the
// running nodes that have not done that yet.
func (h *Service) scanApp(c *rest.Call, app string, revision uint64, drop bool) []api.Ref {
	v := c.Backend().View()
	l := h.queryApps(c, v, appQuery{App: app, Trial: &api.TrialSpec{Revision: revision}, Scan: true, Drop: drop})
	late := slices.DeleteFunc(l.Missing, func(n api.Ref) bool { return !h.Overview.State(v).Alive(n.ID) })
	for _, e := range l.Items {
		if e.Trial.State != engine.TrialScanned {
			late = append(late, e.Node)
		}
	}

	// A node that never gets the files has no users of apps either.
	return slices.DeleteFunc(late, func(n api.Ref) bool { return library.ExcludesFromApps(v, v.Node(n.ID)) })
}
