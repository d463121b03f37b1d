package admin

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// maxStep is the longest interval that one value of the statistics may cover.
const maxStep = time.Hour

func statisticsRoutes() []route {
	return []route{
		readRoute("/v1/figures", fsm.RoleViewer, "Show per-minute statistics of the last 24 hours, for the cluster or one node", showStatistics, withFallback,
			withQuery("node", "name or ID of the node whose statistics to fetch"),
			withQuery("since", "start time, in RFC 3339 format or as a duration before now, such as 2h"),
			withQuery("step", "interval between values, such as 15m: whole minutes up to 1h, 1m by default")),
		readRoute("/v1/figures/runs", fsm.RoleViewer, "List the failed and the longest task runs of the last 24 hours, for a chart", showDayRuns, withScope, withTables(fsm.InTasks|fsm.InOccurrences|fsm.InNodes),
			withQuery("node", "only runs on this node (name or ID)")),
	}
}

// showStatistics responds from this node's memory, unless the request is for another node's statistics.
func showStatistics(c *call) (api.Figures, error) {
	q, err := c.statisticsQuery()
	if err != nil {
		return api.Figures{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.Figures{}, err
	}
	if c.param("node") == "" {
		out := c.statistics(q)
		out.Absences = c.absences(v, q.Since, "")
		return out, nil
	}
	n, err := findNode(v, c.param("node"))
	if err != nil {
		return api.Figures{}, err
	}
	q.Own = true
	var out api.Figures
	if n.ID == c.self() {
		out = c.statistics(q)
	} else {
		err = c.callNode(n.Name, peerTimeout, func(ctx context.Context, f *rpc.Client) (err error) {
			out, err = f.Figures(ctx, n.ID, q)
			return err
		})
	}
	out.Node, out.Absences = &api.Ref{ID: n.ID, Name: n.Name}, c.absences(v, q.Since, n.ID)
	return out, err
}

// absences returns the outages of one node, or of all nodes if of is "". They are those that this node observed, because a node
// that is cut off does not observe its own outage.
func (c *call) absences(v fsm.View, since time.Time, of peer.ID) []api.Absence {
	out := slices.DeleteFunc(c.s.cfg.Figures.Absences.Since(since), func(a api.Absence) bool { return of != "" && a.Node.ID != of })
	for i := range out {
		out[i].Removed = v.Node(out[i].Node.ID) == nil
	}
	return out
}

func internalStatistics(c *call, _ api.Nothing) (api.Figures, error) {
	q, err := c.statisticsQuery()
	if err != nil {
		return api.Figures{}, err
	}
	if q.Own, err = c.boolParam("own"); err != nil {
		return api.Figures{}, err
	}
	if q.Nodes, err = c.boolParam("nodes"); err != nil {
		return api.Figures{}, err
	}
	out := c.statistics(q)
	if q.Nodes {
		out.OfNodes, out.Absences = c.s.cfg.Figures.Nodes.All(c.now()), c.s.cfg.Figures.Absences.Since(q.Since)
	}
	return out, nil
}

func (c *call) statisticsQuery() (rpc.FiguresQuery, error) {
	var q rpc.FiguresQuery
	var err error
	if q.Since, err = c.sinceParam(); err != nil {
		return q, err
	}
	if text := c.param("step"); text != "" {
		q.Step, err = time.ParseDuration(text)
		if err != nil || q.Step < time.Minute || q.Step > maxStep || q.Step%time.Minute != 0 {
			return q, invalidParameter("step", text, "use whole minutes up to 1h, such as 15m")
		}
	}
	return q, nil
}

// statistics returns the statistics that this node has in memory.
func (c *call) statistics(q rpc.FiguresQuery) api.Figures {
	keeper := c.s.cfg.Figures
	day := keeper.Cluster
	if q.Own {
		day = keeper.Own
	}
	return day.Figures(q.Since, c.now(), q.Step)
}

// callNode calls another node that the client has named, and converts a failure to a problem that names the node.
func (c *call) callNode(name string, timeout time.Duration, query func(context.Context, *rpc.Client) error) error {
	ctx, cancel := context.WithTimeout(c.boundedContext(), timeout)
	defer cancel()
	err := query(ctx, c.s.cfg.Peers)
	var p *api.Problem
	switch {
	case err == nil:
		return nil
	// Every release has this text in its error for an unknown route.
	case errors.As(err, &p) && p.Code == api.CodeNotFound && strings.Contains(p.Detail, " at /v1/internal/"):
		return problem(http.StatusBadGateway, api.CodeUnreachable, "node "+name+" runs an older usher that does not support this request", "upgrade it")
	case p != nil:
		return p
	}
	return problem(http.StatusBadGateway, api.CodeUnreachable, "node "+name+" does not respond", "try again when it is back: usher node show "+name)
}
