package sessions

import (
	"cmp"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Reasons for excluding an engine or node that the API handles itself.
const (
	reasonNoEngine         = "no-engine" // the node has no engine, or its report has not arrived yet
	reasonRule             = "rule"
	reasonOtherApplication = "other-application"
)

// setVerdicts marks each engine as chosen, in or out. held is the engine that has the session
// already, or "".
func setVerdicts(r *api.Route, v fsm.View, held peer.EngineID) {
	best := -1
	for i := range r.Engines {
		e := &r.Engines[i]
		e.Node, e.Verdict = rest.RefOf(v, e.Engine.Node()), api.RouteOut
		if e.Eligible {
			e.Verdict = api.RouteIn
		}
		// An existing session stays on its engine. A new one goes to the first eligible engine, because the best come first.
		if e.Engine == held && held != "" || held == "" && e.Eligible && best < 0 {
			best = i
		}
	}
	if best >= 0 {
		r.Engines[best].Verdict = api.RouteChosen
	}
	r.Verdict = verdictText(r, held, best)
	r.Engines = append(r.Engines, nodesWithoutEngine(v, r.Engines)...)
}

// verdictText summarizes the placement decision in one sentence.
func verdictText(r *api.Route, held peer.EngineID, best int) string {
	in, unsaturated := 0, 0
	for i := range r.Engines {
		if e := &r.Engines[i]; e.Eligible {
			in++
			if !e.Usage.Saturated {
				unsaturated++
			}
		}
	}
	eligible := in
	if s, err := placement.ParseStrategy(r.Strategy); err == nil && s.Needs().Usage {
		in = cmp.Or(unsaturated, in)
	}
	switch {
	case held != "" && best < 0:
		return fmt.Sprintf("the session is on %s, which this door does not see: it moves at its next request if %s is lost", held,
			held.Node())
	case held != "" && mustMove(r.Engines[best]):
		return fmt.Sprintf("the session is on %s, which is lost (%s): it moves at its next request to one of %d engines", held,
			r.Engines[best].Reason, in)
	case held != "":
		return fmt.Sprintf("the session stays on %s on node %s: rules and load only affect new sessions", held.Name(),
			r.Engines[best].Node.Name)
	case in == 0:
		return "refused: " + noEngineText(r)
	case in == 1 && eligible > 1:
		return fmt.Sprintf("a new session goes to %s on node %s, because all other engines are saturated", r.Engines[best].Engine.Name(),
			r.Engines[best].Node.Name)
	case in == 1:
		return fmt.Sprintf("a new session goes to %s on node %s, the only engine that may take it", r.Engines[best].Engine.Name(),
			r.Engines[best].Node.Name)
	}
	return fmt.Sprintf("a new session goes to one of %d engines: the door picks a few at random, queries the best two, and uses the "+
		"better one; %s on node %s is currently the most likely",
		in, r.Engines[best].Engine.Name(), r.Engines[best].Node.Name)
}

// mustMove reports whether a session has to leave the engine.
func mustMove(e api.RouteEngine) bool {
	return slices.Contains([]string{"node-lost", "node-standby", "engine-dead"}, e.Reason)
}

// noEngineText explains why no engine is eligible. If a rule excludes an otherwise eligible engine, it names that rule.
func noEngineText(r *api.Route) string {
	counts := map[string]int{}
	for _, e := range r.Engines {
		if e.Reason == reasonRule {
			return fmt.Sprintf("rule %s excludes all available engines", e.Rule)
		}
		counts[e.Reason]++
	}
	if len(counts) == 0 {
		return "no node has an engine"
	}
	own := len(r.Engines) - counts[reasonOtherApplication]
	if own == 0 {
		return "all engines belong to other applications"
	}
	delete(counts, reasonOtherApplication)
	limit := slices.MaxFunc(sortedReasons(counts), func(a, b string) int { return cmp.Compare(counts[a], counts[b]) })
	return fmt.Sprintf("no engine accepts sessions; most common reason (%d of %d engines): %s", counts[limit], own, limit)
}

func sortedReasons(counts map[string]int) []string {
	var out []string
	for reason := range counts {
		out = append(out, reason)
	}
	slices.Sort(out)
	return out
}

// nodesWithoutEngine returns an entry for each node that has no engine in known.
func nodesWithoutEngine(v fsm.View, known []api.RouteEngine) []api.RouteEngine {
	with := make(map[peer.ID]bool, len(known))
	for i := range known {
		with[known[i].Node.ID] = true
	}
	var out []api.RouteEngine
	for _, n := range v.Nodes() {
		if !with[n.ID] {
			out = append(out, api.RouteEngine{Node: api.Ref{ID: n.ID, Name: n.Name}, Verdict: api.RouteOut, Reason: reasonNoEngine})
		}
	}
	return out
}

// explainRoute reports where the door would place a session.
func (h *handlers) explainRoute(c *rest.Call) (api.Route, error) {
	limit, err := c.LimitOr(math.MaxInt)
	if err != nil {
		return api.Route{}, err
	}
	v, err := c.Read()
	if err != nil {
		return api.Route{}, err
	}
	host, session := c.Param("host"), c.Param("session")
	var held api.Session
	if session != "" {
		if held, err = h.sessionIn(c, v, session); err != nil {
			return api.Route{}, err
		}
		if a := fsm.OwnerOf(v.Applications(), held.Engine.Name()); a != nil {
			host = a.Hosts[0] // Any of its hosts identifies the application.
		}
	}
	q := api.RouteQuery{
		Document: rest.DocumentKey(v, c.Param("document")), User: rest.CanonicalUser(v, c.Param("user")), Client: c.Param("client"),
		Path: c.Param("path"),
	}
	if host, q.Path, err = requestedAddress(host, q.Path); err != nil {
		return api.Route{}, err
	}
	known, ok := c.Backend().Explain(host, q)
	if !ok {
		return api.Route{}, fsm.ErrNoState
	}
	if err := checkPathReaches(v, v.Application(known.Application), host, q.Path); err != nil {
		return api.Route{}, err
	}
	out := api.Route{
		Application: cmp.Or(known.Application, fsm.DefaultApplication), Door: rest.RefOf(v, c.Self()), RouteQuery: q,
		Strategy: known.Strategy, Site: v.Node(c.Self()).Site(),
		Rules: rest.NonNil(known.Rules), Session: session, Moved: held.Moved, Engines: rest.NonNil(known.Engines),
	}
	setVerdicts(&out, v, held.Engine)
	explainSites(&out, v)
	explainNetworks(&out, v)
	if err := explainAccess(&out, v, known.Path, strings.FieldsFunc(c.Param("groups"), func(r rune) bool { return r == '\n' })); err != nil {
		return api.Route{}, err
	}
	limitEngines(&out, limit)
	return out, nil
}

// requestedAddress returns the host and the path with which a door would choose the application. The host keeps a path of its own, as in
// bi.example/wiki/, only if the other path is not below that one.
func requestedAddress(host, path string) (string, string, error) {
	switch {
	case strings.Contains(host, "://"):
		return "", "", rest.Invalid(fmt.Sprintf("%.128q is not a host", host), "omit the scheme, as in bi.example.com")
	case path != "" && path[0] != '/':
		return "", "", rest.Invalid(fmt.Sprintf("%.128q is not a path", path), "begin it with a slash, and omit the host, as in /reports/q1")
	}

	path, _, _ = strings.Cut(path, "#") // Browsers do not send a fragment.
	if name, prefix, _ := strings.Cut(host, "/"); path != "" && isBelow(path, "/"+prefix) {
		host = name
	}
	return host, path, nil
}

// checkPathReaches refuses a path that no door would send to an application, which is nil for the default one.
func checkPathReaches(v fsm.View, a *fsm.Application, host, path string) error {
	prefixes := v.Prefixes(a)
	isChosenByPath := host != "" && !strings.Contains(host, "/")
	isServed := slices.ContainsFunc(prefixes, func(prefix string) bool { return isBelow(path, prefix) })
	if path == "" || len(prefixes) == 0 || isChosenByPath || isServed {
		return nil
	}

	return rest.Invalid(fmt.Sprintf("application %s gets no request for %.128q, because it is served below %s/", a.Name, path, prefixes[0]),
		fmt.Sprintf("give the whole path, as in %s%.128s", prefixes[0], path))
}

// isBelow reports whether a path, which may have a query, is a folder or lies in it.
func isBelow(path, folder string) bool {
	path, _, _ = strings.Cut(path, "?")
	return strings.HasPrefix(path+"/", strings.TrimSuffix(folder, "/")+"/")
}

// explainSites adds the engines' sites to r, and mentions them in the verdict if they affect the choice.
func explainSites(r *api.Route, v fsm.View) {
	var near, far bool
	for i := range r.Engines {
		e := &r.Engines[i]
		if e.Site = v.Node(e.Node.ID).Site(); e.Eligible {
			near, far = near || e.Site == r.Site, far || e.Site != r.Site
		}
	}
	if near && far && r.Session == "" && r.Strategy != (placement.User{}).Name() {
		r.Verdict += "; other sites are used only if the door's own site has no capacity"
	}
}

// limitEngines truncates the list of engines, but always keeps the chosen one.
func limitEngines(r *api.Route, limit int) {
	if len(r.Engines) <= limit {
		return
	}
	if at := slices.IndexFunc(r.Engines, func(e api.RouteEngine) bool { return e.Verdict == api.RouteChosen }); at >= limit {
		r.Engines[limit-1] = r.Engines[at]
	}
	r.Engines, r.MoreEngines = r.Engines[:limit], len(r.Engines)-limit
}

// explainNetworks adds the allowed client networks to r. If the client is outside all of them, it changes the verdict to a refusal.
func explainNetworks(r *api.Route, v fsm.View) {
	own := v.For(v.Application(r.Application))
	r.Networks = fsm.ListKey(fsm.DoorAllowNetworks).In(own)
	if len(r.Networks) == 0 || r.Client == "" {
		return
	}
	a, err := netip.ParseAddr(r.Client)
	if err == nil && slices.ContainsFunc(fsm.DoorAllowNetworks.In(own),
		func(p netip.Prefix) bool { return p.Contains(a.Unmap().WithZone("")) }) {
		return
	}
	r.Verdict = fmt.Sprintf("refused: %s is not in an allowed network (door.allow_networks: %s)", r.Client, strings.Join(r.Networks, ", "))
}
