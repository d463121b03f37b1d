package door

import (
	"bytes"
	"cmp"
	_ "embed" // for go:embed
	"encoding/json"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/door/signin"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

//go:embed status.html
var statusHTML string

// statusPage is the content of the status page. It has enough for load balancers and users, and nothing that helps an attacker.
type statusPage struct {
	Status  string `json:"status"` // "ok", "stopping", "not_ready", "no_engine" or, on request, "draining" or "local_engine_down"
	Node    string `json:"node"`
	Engines int    `json:"engines"`
	Healthy int    `json:"engines_healthy"`
	Busy    int    `json:"engines_busy,omitempty"` // engines that are slow but not down
	Open    int    `json:"engines_open"`           // engines that accept new sessions, as far as this door knows
	Stale   bool   `json:"stale"`                  // this door's view of the cluster is outdated
	// Note explains why new users are refused although Status is "ok".
	Note string `json:"note,omitempty"`
}

// readStatus returns the status page and its HTTP status, from local knowledge only.
//
// The status stays 200 if all engines are draining, full or busy, and Note explains the situation. With 503, a load balancer would
// remove all doors and cut off the users who have sessions. If doorOnly is true, the same applies while all engines fail; see
// doorParameter.
func (d *Door) readStatus(doorOnly bool) (statusPage, int) {
	p := statusPage{Status: "ok", Node: d.nodeName(d.cfg.Self)}
	needsEngine := true
	if dir := d.cfg.Directory(); dir != nil {
		p.Stale = dir.Stale
		set := d.settings()
		all := d.balancer.Engines(dir, set.forBalancer(), "")
		for _, c := range all {
			switch {
			case c.Status != peer.StatusAlive:
			case c.Health == peer.Healthy:
				p.Healthy++
			case c.Busy && c.Health == peer.Unhealthy:
				p.Busy++
			}
		}
		p.Engines, p.Open = len(all), balancer.CountOpen(all)
		p.Note, _ = set.availability(all, true)
		needsEngine = !set.allInMaintenance(all) && (!doorOnly || d.isCutOff(dir))
	}
	switch {
	case !d.life.serving.Load():
		p.Status = "stopping"
	case p.Healthy+p.Busy == 0 && needsEngine:
		p.Status = "no_engine"
	case d.settings().areUnusable(): // the door refuses all users, even those who have a session
		p.Status = "not_ready"
	// Users would reach another program. But if no door is better, 503 would only take the plain applications out of service too.
	case d.httpsClosed() && d.cfg.Directory().OtherDoorServes:
		p.Status = "not_ready"
	default:
		return p, http.StatusOK
	}
	return p, http.StatusServiceUnavailable
}

// isCutOff reports whether this node has lost all other nodes and all servers on other machines, so that another door may do better.
func (d *Door) isCutOff(dir *peers.Directory) bool {
	for name, e := range d.owner.Engines() {
		if dir.Routes.Has(name) && e.Responds() {
			return false
		}
	}

	lostAny := false
	for id := range dir.Nodes {
		switch {
		case id == d.cfg.Self, dir.Departed(id):
		case !d.peers.Avoids(dir, id):
			return false
		default:
			lostAny = true
		}
	}
	return lostAny
}

// allInMaintenance reports whether the door has only maintenance pages to serve. The default application has no such page, so it must
// have no engines.
func (s *Settings) allInMaintenance(engines []placement.Candidate) bool {
	if s.applications == nil {
		return false
	}
	for _, a := range s.applications.named {
		if a.Application.Maintenance == "" {
			return false
		}
	}
	return len(s.applications.fallback.own(slices.Clone(engines))) == 0
}

// Down reports whether the status page returns 503, regardless of a drain, or would do so if another door served. The result must not
// depend on other doors, or two that lack the HTTPS port would take turns to rely on each other.
func (d *Door) Down() bool {
	_, code := d.readStatus(false)
	return code != http.StatusOK || d.httpsClosed()
}

func (d *Door) httpsClosed() bool { return d.cfg.HTTPSClosed != nil && d.cfg.HTTPSClosed() }

// drainParameter is the query parameter with which the status page also returns 503 while Directory.Avoided is set. It is optional
// because some probes must not fail then: keepalived would move its address, which breaks the open connections.
const drainParameter = "drain"

// doorParameter is the query parameter with which the status page returns 503 only if another door may do better. It is meant for
// probes whose failure breaks the open connections, such as keepalived's.
const doorParameter = "door"

// localParameter is the query parameter with which the status page also returns 503 if this node's own engines do not work. It is
// meant for the probe that decides whether a rollout goes on, which the healthy engines of other nodes must not satisfy.
const localParameter = "local"

// localEnginesWork applies enginesWork to this node.
func (d *Door) localEnginesWork(dir *peers.Directory) bool {
	all := d.balancer.Engines(dir, d.settings().forBalancer(), "")
	others := slices.DeleteFunc(all, func(c placement.Candidate) bool { return c.Engine.Node() == d.cfg.Self })
	var local []placement.Candidate
	// The directory lacks this node's engines until its first load report.
	for _, e := range d.owner.Engines() {
		if dir.Routes.Has(e.Name()) { // It is not this node's own.
			continue
		}
		c := placement.Candidate{Engine: e.ID}
		d.owner.Describe(&c)
		local = append(local, c)
	}
	return enginesWork(local, others)
}

// enginesWork reports whether all local engines are up. If one is up, it excuses those that are down on all other nodes too, because
// one broken application would otherwise keep every restarted node from serving the rest.
func enginesWork(local, others []placement.Candidate) bool {
	up := func(c placement.Candidate) bool {
		return c.Status == peer.StatusAlive && (c.Health == peer.Healthy || c.Busy && c.Health == peer.Unhealthy)
	}
	for _, c := range local {
		same := slices.DeleteFunc(slices.Clone(others), func(o placement.Candidate) bool { return o.Engine.Name() != c.Engine.Name() })
		if !up(c) && (len(same) == 0 || slices.ContainsFunc(same, up)) {
			return false
		}
	}
	return len(local) == 0 || slices.ContainsFunc(local, up)
}

// status serves the status page as JSON or HTML.
func (d *Door) status(p *reply) {
	if p.r.Method != http.MethodGet && p.r.Method != http.MethodHead {
		p.page(page.MethodNotAllowed)
		return
	}
	s, code := d.readStatus(p.r.URL.Query().Has(doorParameter))
	if p.r.URL.Query().Has(drainParameter) {
		d.draining.probed.Store(true)
		if dir := d.cfg.Directory(); code == http.StatusOK && dir.Avoided {
			s.Status, code = "draining", http.StatusServiceUnavailable
		}
	}
	if code == http.StatusOK && p.r.URL.Query().Has(localParameter) && !d.localEnginesWork(d.cfg.Directory()) {
		s.Status, code = "local_engine_down", http.StatusServiceUnavailable
	}
	if p.req.conn.edge || p.req.conn.httpsOnly {
		s.Note = "" // The note may name applications that this connection does not reach.
	}
	var body bytes.Buffer
	kind := page.ContentType
	if page.WantsJSON(p.r) {
		kind = "application/json"
		_ = json.NewEncoder(&body).Encode(s) // a struct of plain values cannot fail
	} else if err := d.statusPage.Execute(&body, s); err != nil {
		p.page(page.Internal)
		return
	}
	p.send(code, kind, body.Bytes())
}

// Refuses explains to operators why this door would refuse all new users, or all new users of one application. It returns "" if the
// door accepts them. It uses only local knowledge and does not consider licenses.
func (d *Door) Refuses() (why string, causes peer.Causes) {
	dir, set := d.cfg.Directory(), d.settings()
	switch {
	case !d.life.serving.Load():
		return peer.RefusesStopping, peer.Causes{peer.CauseStopping}
	case dir == nil:
		return "the door does not know the cluster's engines yet", peer.Causes{peer.CauseStarting}
	case set.areUnusable():
		return d.SettingsFault(), peer.Causes{peer.CauseSettings}
	case len(dir.Engines) == 0:
		return placement.NoEngine, peer.Causes{peer.CauseNoEngine}
	}

	if why, causes := set.availability(d.balancer.Engines(dir, set.forBalancer(), ""), false); why != "" {
		return why, causes
	}
	if why := set.providerFault(); why != "" {
		return why, peer.Causes{peer.CauseSignIn}
	}
	return "", nil
}

// SettingsFault returns what Refuses says if the door has no usable settings, and otherwise "".
func (d *Door) SettingsFault() string {
	if d.cfg.Directory() == nil || !d.settings().areUnusable() {
		return ""
	}
	return "this node cannot use the cluster's settings (see usher status on that node)"
}

// SignInFault returns why a required sign-in fails at this door, or "". Refuses reports it only if all applications have an open engine.
func (d *Door) SignInFault() string { return d.settings().providerFault() }

// Outage describes an application none of whose engines accepts new sessions.
type Outage struct {
	Application string // "" is the default one
	Reason      string // as in Refuses
	Summary     string // Reason without the counts of engines
	Causes      peer.Causes
	Unreported  bool // none of the engines' nodes has reported to this agent, so Refuses does not mention the application
}

// Outages lists the applications that have lost their last open engine, by name, and counts those that have engines. It skips
// applications in maintenance.
func (d *Door) Outages() (outages []Outage, applications int) {
	dir, set := d.cfg.Directory(), d.settings()
	if dir == nil || set.areUnusable() {
		return nil, 0
	}

	reported := d.balancer.Engines(dir, set.forBalancer(), "")
	for _, a := range set.all() {
		engines := a.own(slices.Clone(reported))
		isUnreported := len(engines) == 0
		if isUnreported {
			engines = a.own(slices.Clone(dir.Unreported))
		}
		if len(engines) == 0 {
			continue
		}
		applications++

		// The first report of a running node is about to arrive.
		isStarting := isUnreported && slices.ContainsFunc(engines, func(c placement.Candidate) bool { return c.Status == peer.StatusAlive })
		why := balancer.DescribeClosed(a.ofApplication(), engines, false)
		if why != "" && !isStarting && a.Application.closed == nil {
			outages = append(outages, Outage{
				Application: a.Application.Name, Reason: why, Summary: balancer.ClosedSummary(a.ofApplication()),
				Causes: a.outageCauses(engines), Unreported: isUnreported,
			})
		}
	}

	slices.SortFunc(outages, func(a, b Outage) int { return cmp.Compare(a.Application, b.Application) })
	return outages, applications
}

// outageCauses returns the causes of an outage of the application, given its engines.
func (s *Settings) outageCauses(engines []placement.Candidate) peer.Causes {
	name := cmp.Or(s.Application.Name, fsm.DefaultApplication)
	isFull := slices.ContainsFunc(engines, func(c placement.Candidate) bool {
		_, why := placement.Eligible(c, placement.Request{})
		return why == placement.Full
	})

	// A full engine still serves the users who have sessions.
	if isFull {
		return peer.Causes{peer.CauseOutage + name}
	}
	return peer.Causes{peer.CauseOutage + name, peer.CauseDown + name}
}

// ofApplication names the application for balancer.DescribeClosed.
func (s *Settings) ofApplication() string {
	switch {
	case s.applications == nil:
		return ""
	case s.Application.Name == "":
		return " of the default application"
	}
	return " of application " + s.Application.Name
}

// availability explains which applications have no engine that accepts new sessions, or returns "". If waits is true, it also
// mentions those whose new users must wait for a busy engine. It skips applications that have no engines or are in maintenance.
func (s *Settings) availability(all []placement.Candidate, waits bool) (why string, causes peer.Causes) {
	var notes []string
	describe := func(a *Settings, engines []placement.Candidate) {
		if note := balancer.DescribeClosed(a.ofApplication(), engines, waits); note != "" {
			notes = append(notes, note)
			causes = append(causes, a.outageCauses(engines)...)
		}
	}

	if s.applications == nil {
		describe(s, all)
		return strings.Join(notes, "; "), causes
	}

	fallback := s.applications.fallback
	describe(fallback, fallback.own(slices.Clone(all)))
	for _, name := range slices.Sorted(maps.Keys(s.applications.named)) {
		if a := s.applications.named[name]; a.Application.closed == nil {
			describe(a, a.own(slices.Clone(all)))
		}
	}
	return strings.Join(notes, "; "), causes
}

// providerFault returns why a required sign-in fails at this door, or "" if no fault is known.
func (s *Settings) providerFault() string {
	for _, own := range s.all() {
		in := own.SignIn
		if in == nil || in.Open {
			continue
		}
		used := cmp.Or[any](in.Provider, in.Accounts)
		if used == nil {
			return "sign-in fails because no provider is in use (see sign_in.provider)"
		}
		if p, ok := used.(signin.FaultReporter); ok {
			if why := p.Fault(); why != "" {
				return "sign-in fails because " + why + " (see usher provider test " + in.Name + ")"
			}
		}
	}
	return ""
}

// Explanation says where a new session would go, and why.
type Explanation struct {
	Application string // "" is the default one
	Strategy    placement.Strategy
	Rules       []string // the rules that apply to the document; if there are none, every engine is allowed
	Engines     []ExplainedEngine
	Path        string // the requested path as engines see it
}

// ExplainedEngine is one engine as this door sees it.
type ExplainedEngine struct {
	placement.Explanation
	Rule string // the rule that excludes the engine, if Reason is RuledOut
}

// RuledOut means that a rule excludes an engine that could otherwise take the session.
const RuledOut placement.Reason = "rule"

// OtherApplication means that an engine belongs to another application.
const OtherApplication placement.Reason = "other-application"

// Explain ranks all engines for a request: first the eligible ones, best first, then the others with their reasons. It opens no
// session and queries no owner, so a real placement, which queries the best two, may differ. The application is chosen by host or,
// if host is "", by the document.
func (d *Door) Explain(host string, r balancer.FilterRequest) (Explanation, bool) {
	dir := d.cfg.Directory()
	if dir == nil {
		return Explanation{}, false
	}
	set := d.settings()
	if a := set.applications; a != nil {
		name, _, _ := strings.Cut(r.Document, ":")
		path, _, _ := strings.Cut(r.Path, "?")
		address := host
		if !strings.Contains(host, "/") {
			address += path
		}
		if set = a.find(address); host == "" && a.named[name] != nil {
			set = a.named[name]
		}
		if at := strings.IndexByte(host, '/'); at >= 0 && r.Path+r.Document == "" {
			r.Path = host[at:]
		}
		host, _, _ = strings.Cut(host, "/")
		if p := a.pathAt([]byte(host), []byte(cmp.Or(path, r.Path))); p != nil && p.set == set && set.Application.StripPrefix {
			r.Path = r.Path[len(p.path)-1:]
		}
		if own := set.Application.ownHostPath([]byte(host)); own != "" {
			r.Path = own + "/" + strings.TrimPrefix(r.Path, "/")
		}
		if prefix := set.Application.prefix; r.Document != "" && !strings.HasPrefix(r.Document, prefix) {
			r.Document = prefix + r.Document
		}
	}
	r = set.asRead(r)
	out := Explanation{
		Application: set.Application.Name, Strategy: placement.For(set.Place.Strategy, r.User, r.Document),
		Path: r.Path,
	}
	all := d.balancer.Engines(dir, set.forBalancer(), r.Document)
	// As in a real placement, slow start must not change where a user is mapped.
	if out.Strategy.Needs().User {
		placement.Rendezvous([]byte("user\x00"+r.User), all)
	} else {
		placement.SlowStart(all, d.cfg.Now(), set.Place.SlowStart)
	}
	ruled := map[peer.EngineID]string{}
	if d.cfg.Rules != nil {
		out.Rules = d.cfg.Rules.Names(r.Document)
		for i := range all {
			if allowed, by := d.cfg.Rules.Narrow(r, all[i:i+1]); len(allowed) == 0 {
				ruled[all[i].Engine] = by
			}
		}
	}
	home := d.homeOf(r.Document)
	for i := range all {
		// Show the document's home as active, because it accepts sessions even while it drains.
		if home != nil && home.Node == all[i].Engine.Node() {
			all[i].State = peer.StateActive
		}
	}
	excluded := func(c *placement.Candidate) placement.Reason {
		switch eligible, _ := placement.Eligible(*c, placement.Request{}); {
		case !set.has(c.Engine):
			return OtherApplication
		case !home.Allows(c.Engine.Node()):
			return placement.NotHome
		case eligible && ruled[c.Engine] != "":
			return RuledOut
		}
		return ""
	}
	for _, l := range placement.Explain(out.Strategy, all, excluded) {
		e := ExplainedEngine{Explanation: l}
		if l.Reason == RuledOut {
			e.Rule = ruled[l.Engine]
		}
		out.Engines = append(out.Engines, e)
	}
	return out, true
}

// alternatives counts the engines that could take a session that is opening on e.
func (d *Door) alternatives(e peer.EngineID, document string) session.Choice {
	var c session.Choice
	dir := d.cfg.Directory()
	if dir == nil {
		return c
	}
	set := d.settings().OfEngine(e.Name())
	_, byDocument := set.Place.Strategy.(placement.LoadedDocument)
	for i := range dir.Engines {
		o := &dir.Engines[i]
		// e itself always counts, because the session is opening there.
		if takes, _ := placement.Eligible(*o, placement.Request{}); o.Engine != e && (!takes || !set.has(o.Engine)) {
			continue
		}
		c.Engines++
		if document == "" {
			continue
		}
		if _, held := slices.BinarySearch(dir.Documents[o.Engine], document); held {
			c.Holders++
			c.Held = c.Held || o.Engine == e
		}
	}
	c.ByDocument = byDocument && c.Held
	return c
}
