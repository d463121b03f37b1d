package balancer

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// Groups of candidate engines, in the order in which they are tried.
const (
	openEngines    = iota
	fullEngines    // full according to reports that may be a second old, so their owners are still asked
	busyEngines    // slow but alive: as a last resort, new users wait as they would without a door
	suspectEngines // suspected by gossip but otherwise eligible; such nodes usually still respond
	behindEngines  // their nodes have outdated library files
	engineGroups
)

// candidateSet holds the candidate engines for a session, by group.
type candidateSet struct {
	in     [engineGroups][]placement.Candidate
	closed closedEngines
	rule   string // the rule that excluded engines, or ""
}

func (f *candidateSet) empty() bool {
	return !slices.ContainsFunc(f.in[:], func(cs []placement.Candidate) bool { return len(cs) > 0 })
}

func (f *candidateSet) contains(e peer.EngineID) bool {
	return slices.ContainsFunc(slices.Concat(f.in[:]...), func(c placement.Candidate) bool { return c.Engine == e })
}

// candidates returns the engines that may take the session, or a problem if there are none.
func (lb *Balancer) candidates(w Request) (candidateSet, *page.Problem) {
	f, pr := lb.candidatesFor(w)
	if pr != nil && f.rule != "" {
		lb.cfg.OnRuledOut(f.rule)
		lb.cfg.Rules.Refused(f.rule, w.Filter)
	}
	return f, pr
}

// candidatesFor is like candidates but does not count or report a refusal by a rule.
func (lb *Balancer) candidatesFor(w Request) (candidateSet, *page.Problem) {
	dir := lb.cfg.Directory()
	if dir == nil {
		return candidateSet{}, page.NotReady
	}
	all := lb.Engines(dir, w.App, w.Filter.Document)
	all = slices.DeleteFunc(all, func(c placement.Candidate) bool { return !w.App.Has(c.Engine) })
	if len(all) == 0 && w.App.CatchAll && dir.DefaultUnused {
		return candidateSet{}, page.UnknownHost
	}
	if !w.hashed() && !w.strategy().Needs().User { // slow start must not change where keys and users are mapped
		placement.SlowStart(all, lb.cfg.Now(), w.App.Place.SlowStart)
	}
	var f candidateSet
	// An engine that accepts no new sessions may already have the session of a client key, so it stays a candidate.
	if w.hashed() {
		f.in[openEngines] = slices.DeleteFunc(all, func(c placement.Candidate) bool {
			return !lb.mayHaveKeys(dir, w, c) || slices.Contains(w.Exclude, c.Engine)
		})
	} else {
		f.partition(all, w.Exclude)
	}
	if f.empty() {
		return f, problemNoPlace(f.closed)
	}
	f.narrow(lb.cfg.Rules, w.Filter)
	if f.empty() {
		return f, page.NoEngineAllowed(f.rule)
	}
	if !w.hashed() {
		f.putBehindLast()
	}
	return f, nil
}

// mayHaveKeys reports whether an engine is a candidate for hashed sessions. Nothing records where such a session is, so
// a silent node stays a candidate until the hold ends. A node that was replaced and put on standby, but returned before the hold
// ended, stays a candidate while it has sessions.
func (lb *Balancer) mayHaveKeys(dir *peers.Directory, w Request, c placement.Candidate) bool {
	node, hold := c.Engine.Node(), max(w.App.Place.Hold, w.App.Place.NodeFailAfter)
	if c.State == peer.StateStandby {
		if absence, known := lb.cfg.Peers.Absence(node); !known || absence >= hold || c.Load.Sessions == 0 {
			return false
		}
	}
	return c.Health != peer.Dead && !lb.cfg.Peers.Expired(dir, node, dir.Hold(c.Engine, w.App.Place.Hold))
}

// replacementsLast moves an engine to the end if its node has replaced the node of another candidate, so that client keys keep
// leading to that candidate.
func replacementsLast(dir *peers.Directory, cs []placement.Candidate) []placement.Candidate {
	var first, last []placement.Candidate
	for _, c := range cs {
		old := dir.Nodes[c.Engine.Node()].Replaces
		if old != "" && slices.ContainsFunc(cs, func(o placement.Candidate) bool { return o.Engine.Node() == old }) {
			last = append(last, c)
		} else {
			first = append(first, c)
		}
	}
	return append(first, last...)
}

// narrow removes the engines that the rules exclude.
func (f *candidateSet) narrow(rules Rules, r FilterRequest) {
	if rules == nil {
		return
	}
	for group, cs := range f.in {
		allowed, by := rules.Narrow(r, cs)
		f.in[group], f.rule = slices.Clone(allowed), cmp.Or(f.rule, by)
	}
}

// partition sorts the engines into groups and records why any of them refuses new sessions.
func (f *candidateSet) partition(all []placement.Candidate, exclude []peer.EngineID) {
	f.closed = closedEngines{}
	add := func(group int, c placement.Candidate) { f.in[group] = append(f.in[group], c) }
	for _, c := range all {
		ok, reason := placement.Eligible(c, placement.Request{Exclude: exclude})
		if ok {
			add(openEngines, c)
			continue
		}
		f.closed[c.Engine] = reason
		switch reason {
		case placement.Full:
			add(fullEngines, c)
		case placement.Busy:
			add(busyEngines, c)
		case placement.NodeSuspect:
			// Find out whether the suspicion is the only obstacle.
			c.Status = peer.StatusAlive
			if ok, why := placement.Eligible(c, placement.Request{Exclude: exclude}); ok || why == placement.Busy {
				add(suspectEngines, c)
			}
		}
	}
}

// Engines returns all engines, with their load reports updated by what this door knows: newer responses from owners, its own
// recent placements, and the state of the local engines. Each engine gets the limits of its own application.
func (lb *Balancer) Engines(dir *peers.Directory, set Application, document string) []placement.Candidate {
	now := lb.cfg.Now()
	cs := slices.Clone(dir.Engines)
	for i := range cs {
		c := &cs[i]
		if c.Shared { // This door may know sooner than gossip that the owner is lost.
			since := c.Since
			*c = dir.Shared[lb.cfg.Peers.Route(dir, c.Engine)]
			c.Since = since
		}
		place := set.OfEngine(c.Engine.Name())
		// The lower of the application's and the engine's limit applies. For both, 0 means no limit.
		if most := place.MaxSessionsPerEngine; most > 0 && (c.MaxSessions == 0 || most < c.MaxSessions) {
			c.MaxSessions = most
		}
		if document != "" {
			_, c.HoldsDocument = slices.BinarySearch(dir.Documents[c.Engine], document)
			c.HoldsDocument = c.HoldsDocument || lb.placer.sentLately(document, c.Engine, now)
		}
		lb.placer.correct(c, dir.Nodes[c.Engine.Node()].Reported, now)
		c.Loaded = placement.Loaded(c, place.MemoryReserve)
		// This door's own checks may have found a fault that gossip does not report yet.
		switch s, _ := lb.cfg.Peers.Reach(c.Engine.Node()); {
		case s == peers.Unreachable:
			c.Status = peer.StatusFailed
		case s == peers.Relayed && c.Status == peer.StatusAlive:
			c.Status = peer.StatusSuspect
		}
		if c.Engine.Node() == lb.cfg.Self {
			lb.cfg.Owner.Describe(c)
		}
	}
	return cs
}

// closedEngines maps the engines that refuse new sessions to their reasons.
type closedEngines map[peer.EngineID]placement.Reason

// without returns cs without the engines that responded, and records the reasons of those that refused. It modifies neither slice.
func (s closedEngines) without(cs []placement.Candidate, answers []Response) []placement.Candidate {
	for _, a := range answers {
		if !a.OK {
			s[a.Engine] = a.Reason
		}
	}
	return slices.DeleteFunc(slices.Clone(cs), func(c placement.Candidate) bool {
		return slices.ContainsFunc(answers, func(a Response) bool { return a.Engine == c.Engine })
	})
}

// String summarizes the reasons for operators, as in "2 draining, 1 full". It returns "" if there are none.
func (s closedEngines) String() string {
	words := []string{"draining", "standby", "full", "busy", "unhealthy", "dead", "unreachable"}
	counts := make([]int, len(words))
	for _, reason := range s {
		if i := slices.Index(words, reasonWord(reason)); i >= 0 {
			counts[i]++
		}
	}
	var parts []string
	for i, n := range counts {
		if n > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", n, words[i]))
		}
	}
	return strings.Join(parts, ", ")
}

// reasonWord returns the word that operators see for a reason, or "" if the reason applies to only one request.
func reasonWord(r placement.Reason) string {
	switch r {
	case placement.NodeDraining:
		return "draining"
	case placement.NodeStandby:
		return "standby"
	case placement.Full:
		return "full"
	case placement.Busy:
		return "busy"
	case placement.Unhealthy, placement.CircuitOpen:
		return "unhealthy"
	case placement.Dead:
		return "dead"
	case placement.NodeSuspect, placement.NodeLost, placement.NodeUnknown:
		return "unreachable"
	}
	return ""
}

// problemNoPlace is page.NoEngine with the reason. Only programs and operators get that, because it would not help a user in a browser.
func problemNoPlace(s closedEngines) *page.Problem {
	p := *page.NoEngine
	if why := s.String(); why != "" {
		p.Title = "No engine accepts new sessions: " + why + ". Please try again."
		p.TitleIn = func(l locale.Locale) string { return l.T(page.NoEngine.Title) }
	}
	for _, reason := range s {
		p.EnginesDown = p.EnginesDown || reason == placement.Dead || reason == placement.Unhealthy
	}
	return &p
}

// DescribeClosed explains why none of an application's engines accepts new sessions, or returns "". of names the application, as in
// " of application wiki". If waits is true, it also reports that new sessions must wait for a busy engine.
func DescribeClosed(of string, all []placement.Candidate, waits bool) string {
	var f candidateSet
	f.partition(all, nil)
	switch why := f.closed.String(); {
	case len(f.in[openEngines])+len(f.in[suspectEngines]) > 0 || why == "":
		return ""
	case len(f.in[busyEngines]) == 0:
		return ClosedSummary(of) + ": " + why
	case waits:
		return "new sessions" + of + " wait for a busy engine: " + why
	}
	return ""
}

// ClosedSummary is how DescribeClosed begins if no engine accepts new sessions. It omits the counts of engines.
func ClosedSummary(of string) string { return "no engine" + of + " accepts new sessions" }

// CountOpen returns how many of the engines accept new sessions.
func CountOpen(all []placement.Candidate) int {
	var f candidateSet
	f.partition(all, nil)
	return len(f.in[openEngines])
}
