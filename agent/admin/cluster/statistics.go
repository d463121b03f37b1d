package cluster

import (
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/admin/fanout"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/node/stats"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// maxStep is the longest interval that one value of the statistics may cover.
const maxStep = time.Hour

func (h *handlers) statisticsRoutes() []rest.Route {
	return []rest.Route{
		rest.ReadRoute("/v1/figures", fsm.RoleViewer,
			"Show per-minute statistics of the last 24 hours, for the cluster, a node or an application",
			h.showStatistics, rest.WithFallback, rest.WithQuery("node", "name or ID of the node whose statistics to fetch"),
			rest.WithQuery("application", "name of the application whose responses to collect from all doors"), fanout.WithSoon,
			rest.WithQuery("since", "start time, in RFC 3339 format or as a duration before now, such as 2h"),
			rest.WithQuery("step", "interval between values, such as 15m: whole minutes up to 1h, 1m by default")),
		rest.InternalRoute(http.MethodGet, "/v1/internal/figures", "Show the statistics of the last 24 hours", h.internalStatistics,
			rest.WithQuery("own", ""), rest.WithQuery("nodes", ""), rest.WithQuery("since", ""), rest.WithQuery("step", ""),
			rest.WithQuery("application", "")),
	}
}

// showStatistics responds from this node's memory, unless the request is for another node's statistics.
func (h *handlers) showStatistics(c *rest.Call) (api.Figures, error) {
	q, err := statisticsQuery(c)
	if err != nil {
		return api.Figures{}, err
	}
	v, err := c.Read()
	if err != nil {
		return api.Figures{}, err
	}
	if q.Application != "" {
		return h.applicationStatistics(c, v, q)
	}
	if c.Param("node") == "" {
		out := h.statistics(c, q)
		out.Absences = h.absences(v, q.Since, "")
		return out, nil
	}
	n, err := rest.FindNode(v, c.Param("node"))
	if err != nil {
		return api.Figures{}, err
	}
	q.Own = true
	var out api.Figures
	if n.ID == c.Self() {
		out = h.statistics(c, q)
	} else {
		err = c.CallNode(n.Name, rest.PeerTimeout, func(ctx context.Context, f *rpc.Client) (err error) {
			out, err = f.Figures(ctx, n.ID, q)
			return err
		})
	}
	out.Node, out.Absences = &api.Ref{ID: n.ID, Name: n.Name}, h.absences(v, q.Since, n.ID)
	return out, err
}

// applicationStatistics adds up what the doors of all reachable nodes have counted for an application.
func (h *handlers) applicationStatistics(c *rest.Call, v fsm.View, q rpc.FiguresQuery) (api.Figures, error) {
	switch {
	case c.Param("node") != "":
		return api.Figures{}, rest.InvalidParameter("node", c.Param("node"), "select either a node or an application")
	case q.Application != fsm.DefaultApplication && v.Application(q.Application) == nil:
		return api.Figures{}, rest.NotFound("there is no application %q", excerpt.Of(q.Application, 64))
	}
	var others, down []api.Ref
	s := h.Overview.State(v)
	for _, n := range v.Nodes() {
		if !s.Alive(n.ID) {
			down = append(down, rest.RefOf(v, n.ID))
		} else if n.ID != c.Self() {
			others = append(others, rest.RefOf(v, n.ID))
		}
	}
	out := h.statistics(c, q)
	own := out
	l, err := h.figures.Get(c, func(c *rest.Call, partial *fanout.Progress[api.Figures]) api.List[api.Figures] {
		query := func(ctx context.Context, n api.Ref) (api.Figures, error) { return c.Peers().Figures(ctx, n.ID, q) }
		return fanout.Collect(c, others, partial, query, func(parts []api.Figures) api.List[api.Figures] {
			return api.List[api.Figures]{Items: []api.Figures{stats.AddDoors(own, parts)}, Missing: slices.Clone(down)}
		})
	})
	if len(l.Items) > 0 {
		out = l.Items[0]
	}
	out.Missing, out.Gathering, out.Absences = l.Missing, l.Gathering, h.absences(v, q.Since, "")
	return out, err
}

// absences returns the outages of one node, or of all nodes if of is "". They are those that this node observed, because a node
// that is cut off does not observe its own outage.
func (h *handlers) absences(v fsm.View, since time.Time, of peer.ID) []api.Absence {
	out := slices.DeleteFunc(h.Statistics.Absences.Since(since), func(a api.Absence) bool { return of != "" && a.Node.ID != of })
	for i := range out {
		out[i].Removed = v.Node(out[i].Node.ID) == nil
	}
	return out
}

func (h *handlers) internalStatistics(c *rest.Call, _ api.Nothing) (api.Figures, error) {
	q, err := statisticsQuery(c)
	if err != nil {
		return api.Figures{}, err
	}
	if q.Own, err = c.BoolParam("own"); err != nil {
		return api.Figures{}, err
	}
	if q.Nodes, err = c.BoolParam("nodes"); err != nil {
		return api.Figures{}, err
	}
	out := h.statistics(c, q)
	if q.Nodes {
		out.OfNodes, out.Absences = h.Statistics.Nodes.All(c.Now()), h.Statistics.Absences.Since(q.Since)
	}
	return out, nil
}

func statisticsQuery(c *rest.Call) (rpc.FiguresQuery, error) {
	q := rpc.FiguresQuery{Application: c.Param("application")}
	var err error
	if q.Since, err = c.SinceParam(); err != nil {
		return q, err
	}
	if text := c.Param("step"); text != "" {
		q.Step, err = peer.ParseDuration(text)
		if err != nil || q.Step < time.Minute || q.Step > maxStep || q.Step%time.Minute != 0 {
			return q, rest.InvalidParameter("step", text, "use whole minutes up to 1h, such as 15m")
		}
	}
	return q, nil
}

// statistics returns the statistics that this node has in memory.
func (h *handlers) statistics(c *rest.Call, q rpc.FiguresQuery) api.Figures {
	keeper := h.Statistics
	if name := q.Application; name != "" {
		if name == fsm.DefaultApplication {
			name = ""
		}
		return keeper.OfApplication(name, q.Since, c.Now(), q.Step)
	}
	day := keeper.Cluster
	if q.Own {
		day = keeper.Own
	}
	return day.Figures(q.Since, c.Now(), q.Step)
}
