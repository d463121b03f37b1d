package applications

import (
	"context"
	"fmt"
	"net"
	"slices"

	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/placement/routes"
	"github.com/ushercluster/usher/fsm"
)

// RouteWarnings warns of the servers without an agent that would be out of service if one node stopped.
func RouteWarnings(s overview.State) (out []api.Warning) {
	for _, a := range s.View.Applications() {
		if w := tiedWarning(s.View, a); w != nil {
			out = append(out, *w)
		}
	}
	for _, e := range s.View.SharedEngines() {
		if node := onlyRoute(s.Routes()[e.Name]); node != "" && len(s.Nodes()) > 1 {
			out = append(out, overview.NewWarning(api.WarnSingleRoute, api.WarningObject{Kind: "engine", Name: e.Name},
				fmt.Sprintf("only node %s reaches engine %s at %s", node, e.Name, e.Application.EngineURL(e.Name)),
				"check that the application selects other nodes, and that the firewalls admit them; usher doctor on such a node shows its probe"))
		}
	}
	return out
}

// onlyRoute returns the name of the one node that reaches a shared engine, or "". A node that is down has its own warning, and so
// counts as reaching it.
func onlyRoute(all []routes.Route) string {
	usable := slices.DeleteFunc(slices.Clone(all), func(r routes.Route) bool { return r.Reported() && !r.Gone() && !r.Works() })
	if len(usable) != 1 || usable[0].Gone() || !usable[0].Works() {
		return ""
	}
	return usable[0].Node.Name
}

// tiedWarning returns a warning if an application ties servers on other machines to one node, and otherwise nil.
func tiedWarning(v fsm.View, a *fsm.Application) *api.Warning {
	if len(a.EngineNodes) != 1 || len(a.SharedURLs) > 0 {
		return nil
	}
	nodes := v.Nodes()
	at := slices.IndexFunc(nodes, a.Selects)
	if at < 0 || len(nodes) == 1 {
		return nil
	}
	n := nodes[at]
	address, _, _ := net.SplitHostPort(n.Addr)
	remote := slices.DeleteFunc(slices.Clone(a.EngineURLs), func(text string) bool {
		u, err := engine.ParseURL(text)
		return err != nil || engine.IsLoopback(u) || slices.Contains([]string{address, n.Name, n.PublicName, "0.0.0.0"}, u.Hostname())
	})
	if len(remote) == 0 {
		return nil
	}
	return new(overview.NewWarning(api.WarnSingleRoute, api.WarningObject{Kind: "application", Name: a.Name},
		fmt.Sprintf("only node %s forwards to %s, so application %s is out of service there if %[1]s stops", n.Name,
			excerpt.List(remote, 3, ", "), a.Name),
		"let all nodes forward: usher application set "+a.Name+" --node ''", api.Action{Command: "application set", Name: a.Name}))
}

// duplicateProblems points out the servers of an application that other applications have too. a may be nil.
func duplicateProblems(v fsm.View, a *fsm.Application) (out []string) {
	for _, e := range v.SharedEngines() {
		if a == nil || e.Application.Name != a.Name {
			continue
		}
		if twins := overview.SameServer(v, e.Name); len(twins) > 0 {
			out = append(out, fmt.Sprintf("%s is also engine %s, so a user may get different servers in the applications, and each counts and "+
				"drains it separately; if they share logins, give one application all of their hosts and prefixes",
				a.EngineURL(e.Name), excerpt.List(twins, 3, ", ")))
		}
	}
	return out
}

// checkSharedNames refuses a new shared engine if a node's configuration has its name for another server, which would lose its users.
func checkSharedNames(c *rest.Call, s overview.State, after fsm.View) error {
	before := s.View
	for _, e := range after.SharedEngines() {
		for _, n := range before.Nodes() {
			if before.IsShared(e.Name) || !slices.Contains(n.Engines, e.Name) || !s.Alive(n.ID) {
				continue
			}
			if url := configuredURL(c, n, e.Name); url != "" && !engine.SameURL(url, e.Application.EngineURL(e.Name)) {
				return rest.Invalid(fmt.Sprintf("the configuration of node %s has an engine %s at %s, but that name would stand for %s on all nodes",
					n.Name, e.Name, url, e.Application.EngineURL(e.Name)),
					"nothing was changed; rename that engine or the application")
			}
		}
	}
	return nil
}

// configuredURL returns the URL that a node's own configuration has for an engine. It is "" if there is none, or no response.
func configuredURL(c *rest.Call, n *fsm.Node, name string) string {
	local := c.Backend().Local()
	if n.ID != c.Self() {
		ctx, cancel := context.WithTimeout(c.BoundedContext(), rest.PeerTimeout)
		defer cancel()
		local, _ = c.Peers().Local(ctx, n.ID) // The node warns of a conflict itself when it returns.
	}
	for _, e := range local.Engines {
		if e.Name == name && !e.FromCluster {
			return e.URL
		}
	}
	return ""
}
