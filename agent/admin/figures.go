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

// maxStep is the longest step of figures.
const maxStep = time.Hour

func figureRoutes() []route {
	return []route{
		readRoute("/v1/figures", fsm.RoleViewer, "The last day in figures, a value a minute: the cluster's, or a node's own", showFigures, withFallback,
			withQuery("node", "this node's own figures, asked of it; name or ID"),
			withQuery("since", "from this time on (RFC 3339), or from this long ago, such as 2h"),
			withQuery("step", "a value for so long, such as 15m: whole minutes up to 1h, 1m by default")),
		readRoute("/v1/figures/runs", fsm.RoleViewer, "The runs of tasks of the last day, for a chart: those that failed, and the longest", showDayRuns, withScope, withTables(fsm.InTasks|fsm.InOccurrences|fsm.InNodes),
			withQuery("node", "only those on this node; name or ID")),
	}
}

// showFigures answers from this node's memory, unless another node's own figures are asked for.
func showFigures(c *call) (api.Figures, error) {
	q, err := c.figuresQuery()
	if err != nil {
		return api.Figures{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.Figures{}, err
	}
	if c.param("node") == "" {
		out, err := c.figures(q)
		out.Absences = c.absences(v, q.Since, "")
		return out, err
	}
	n, err := findNode(v, c.param("node"))
	if err != nil {
		return api.Figures{}, err
	}
	q.Own = true
	var out api.Figures
	if n.ID == c.self() {
		out, err = c.figures(q)
	} else {
		err = c.askNode(n.Name, askTimeout, func(ctx context.Context, f *rpc.Client) (err error) {
			out, err = f.Figures(ctx, n.ID, q)
			return err
		})
	}
	out.Node, out.Absences = &api.Ref{ID: n.ID, Name: n.Name}, c.absences(v, q.Since, n.ID)
	return out, err
}

// absences are those of one node, or of all for "", as this one saw them: a node that is cut off does not see itself go.
func (c *call) absences(v fsm.View, since time.Time, of peer.ID) []api.Absence {
	if c.s.cfg.Figures == nil {
		return nil
	}
	out := slices.DeleteFunc(c.s.cfg.Figures.Absences.Since(since), func(a api.Absence) bool { return of != "" && a.Node.ID != of })
	for i := range out {
		out[i].Removed = v.Node(out[i].Node.ID) == nil
	}
	return out
}

func internalFigures(c *call, _ api.Nothing) (api.Figures, error) {
	q, err := c.figuresQuery()
	if err != nil {
		return api.Figures{}, err
	}
	if q.Own, err = c.boolParam("own"); err != nil {
		return api.Figures{}, err
	}
	if q.Nodes, err = c.boolParam("nodes"); err != nil {
		return api.Figures{}, err
	}
	out, err := c.figures(q)
	if err == nil && q.Nodes {
		out.OfNodes, out.Absences = c.s.cfg.Figures.Nodes.All(c.now()), c.s.cfg.Figures.Absences.Since(q.Since)
	}
	return out, err
}

func (c *call) figuresQuery() (rpc.FiguresQuery, error) {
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

// figures are what this node knows.
func (c *call) figures(q rpc.FiguresQuery) (api.Figures, error) {
	keeper := c.s.cfg.Figures
	if keeper == nil {
		return api.Figures{}, notFound("this agent keeps no figures")
	}
	day := keeper.Cluster
	if q.Own {
		day = keeper.Own
	}
	return day.Figures(q.Since, c.now(), q.Step), nil
}

// askNode makes a call to another node for somebody who asked for it by name.
func (c *call) askNode(name string, patience time.Duration, ask func(context.Context, *rpc.Client) error) error {
	if c.s.cfg.Peers == nil {
		return errNoPeers
	}
	ctx, cancel := context.WithTimeout(c.boundedContext(), patience)
	defer cancel()
	err := ask(ctx, c.s.cfg.Peers)
	var p *api.Problem
	switch {
	case err == nil:
		return nil
	case errors.As(err, &p) && p.Code == api.CodeNotFound && strings.Contains(p.Detail, " at /v1/internal/"): // in the words of any release
		return problem(http.StatusBadGateway, api.CodeUnreachable, "node "+name+" runs an older usher, which cannot tell", "upgrade it")
	case p != nil:
		return p
	}
	return problem(http.StatusBadGateway, api.CodeUnreachable, "node "+name+" does not answer", "try again when it is back: usher node show "+name)
}
