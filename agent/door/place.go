package door

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// binding is a session and the engine that it belongs to.
type binding struct {
	session   session.ID
	engine    peer.EngineID
	issued    time.Time        // when the session began
	moves     uint32           // how often it has moved
	open      session.OpenMode // "" when it is open already
	movedFrom string           // name of the node that it had to leave
	left      session.Move     // the engine that it left, and why
	decided   session.Stamp    // when the engine was chosen; 0 when it was not chosen just now
}

// placeRequest is a session that needs an engine.
type placeRequest struct {
	session session.ID
	issued  time.Time
	moves   uint32 // number of moves, including this one
	open    session.OpenMode
	left    session.Move // with session.OpenMove
	exclude []peer.EngineID
	busy    bool // a busy engine is acceptable
	once    bool // the request has a body that cannot be sent twice
	request FilterRequest
	set     *Settings // the application's settings
}

// strategy returns the placement strategy for this session.
func (w *placeRequest) strategy() placement.Strategy {
	return placement.For(w.set.Place.Strategy, w.request.User, w.request.Document)
}

// placeRounds is how many pairs of engines are queried before the door gives up. Both engines can refuse if their load reports were
// outdated.
const placeRounds = 3

// place chooses an engine for a session. The engine's owner holds a reservation for two seconds, unless no owner responded in time.
func (d *Door) place(ctx context.Context, w placeRequest) (binding, *page.Problem) {
	b := binding{session: w.session, issued: w.issued, moves: w.moves, open: w.open}
	if b.left = w.left; w.left.From != "" {
		b.movedFrom = d.nodeName(w.left.From.Node())
	}
	f, pr := d.candidates(w)
	if pr != nil {
		d.metrics.place("none")
		return b, pr
	}
	if w.open == session.OpenKey {
		b.engine = d.engineOfKey(ctx, w, f.in[openEngines])
		return b, nil
	}
	var ok bool
	if b.engine, b.decided, ok = d.askGroups(ctx, w, &f, engineGroups); ok {
		return b, nil
	}
	d.metrics.place("refused")
	return b, problemNoPlace(f.closed)
}

// engineOfKey returns the first engine in the rendezvous order of a client key. An engine that refuses new sessions may still have
// this one. If it does not, it refuses the request, which is retried on the next engine. For a request that cannot be retried,
// engineOfKey asks the owner first.
func (d *Door) engineOfKey(ctx context.Context, w placeRequest, cs []placement.Candidate) peer.EngineID {
	placement.Rendezvous(w.session[:], cs)
	for _, c := range cs[:len(cs)-1] {
		if open, _ := placement.Eligible(c, placement.Request{}); open || !w.once || c.Local || !d.refusesKey(ctx, w, c.Engine) {
			return c.Engine
		}
	}
	return cs[len(cs)-1].Engine
}

// Groups of candidate engines, in the order in which they are tried.
const (
	openEngines    = iota
	fullEngines    // full according to reports, which are a second old; the owner decides
	busyEngines    // slow but alive: as a last resort, new users wait as they would without a door
	suspectEngines // suspected by gossip but otherwise eligible; such nodes usually still respond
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

// askGroups tries the given number of groups in order until an engine accepts the session.
func (d *Door) askGroups(ctx context.Context, w placeRequest, f *candidateSet, groups int) (peer.EngineID, session.Stamp, bool) {
	for group, cs := range f.in[:groups] {
		w.busy = group >= busyEngines
		for _, tier := range placement.Tiers(w.strategy(), cs) {
			if e, at, ok := d.askRounds(ctx, w, f, tier, group == fullEngines || group == suspectEngines); ok {
				return e, at, true
			}
		}
	}
	return "", 0, false
}

// candidates returns the engines that may take the session, or a problem if there are none.
func (d *Door) candidates(w placeRequest) (candidateSet, *page.Problem) {
	f, pr := d.candidatesFor(w)
	if pr != nil && f.rule != "" {
		d.metrics.ruledOut.WithLabelValues(f.rule).Inc()
		d.cfg.Rules.Refused(f.rule, w.request)
	}
	return f, pr
}

// candidatesFor is like candidates but does not count or report a refusal by a rule.
func (d *Door) candidatesFor(w placeRequest) (candidateSet, *page.Problem) {
	dir := d.cfg.Directory()
	if dir == nil {
		return candidateSet{}, page.NotReady
	}
	all := w.set.own(d.corrected(dir, w.set, w.request.Document))
	if w.open != session.OpenKey && !w.strategy().Needs().User { // slow start must not change where keys and users are mapped
		placement.SlowStart(all, d.cfg.Now(), w.set.Place.SlowStart)
	}
	var f candidateSet
	if w.open == session.OpenKey {
		f.in[openEngines] = slices.DeleteFunc(all, func(c placement.Candidate) bool {
			return peers.Gone(c.Status) || c.Health == peer.Dead || c.State == peer.StateStandby || slices.Contains(w.exclude, c.Engine)
		})
	} else {
		f.partition(all, w.exclude)
	}
	if f.empty() {
		return f, problemNoPlace(f.closed)
	}
	if f.narrow(d.cfg.Rules, w.request); f.empty() {
		return f, page.NoEngineAllowed(f.rule)
	}
	return f, nil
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
			c.Status = peer.StatusAlive
			if ok, why := placement.Eligible(c, placement.Request{Exclude: exclude}); ok || why == placement.Busy {
				add(suspectEngines, c)
			}
		}
	}
}

// corrected returns all engines, with their load reports updated by what this door knows: newer responses from owners, its own
// recent placements, and the state of the local engines. Each engine gets the limits of its own application.
func (d *Door) corrected(dir *peers.Directory, set *Settings, document string) []placement.Candidate {
	now := d.cfg.Now()
	cs := slices.Clone(dir.Engines)
	for i := range cs {
		c := &cs[i]
		place := &set.OfEngine(c.Engine.Name()).Place
		if most := place.MaxSessionsPerEngine; most > 0 && (c.MaxSessions == 0 || most < c.MaxSessions) {
			c.MaxSessions = most
		}
		if document != "" {
			_, c.HoldsDocument = slices.BinarySearch(dir.Documents[c.Engine], document)
			c.HoldsDocument = c.HoldsDocument || d.placer.sentLately(document, c.Engine, now)
		}
		d.placer.correct(c, dir.Nodes[c.Engine.Node()].Reported, now)
		c.Loaded = placement.Loaded(c, place.MemoryReserve)
		switch s, _ := d.peers.Reach(c.Engine.Node()); {
		case s == peers.Unreachable:
			c.Status = peer.StatusFailed
		case s == peers.Relayed && c.Status == peer.StatusAlive:
			c.Status = peer.StatusSuspect
		}
		if c.Engine.Node() == d.cfg.Self {
			d.owner.Describe(c)
		}
	}
	return cs
}

// askRounds queries two engines from cs and returns the better one. It records refusals in f and tries again without those engines.
// If no owner responds, it guesses the better of two random engines, unless full is true.
func (d *Door) askRounds(ctx context.Context, w placeRequest, f *candidateSet, cs []placement.Candidate, full bool) (peer.EngineID, session.Stamp, bool) {
	strategy := w.strategy()
	if strategy.Needs().User {
		cs = slices.Clone(cs)
		placement.Rendezvous([]byte("user\x00"+w.request.User), cs)
	}
	for range placeRounds {
		asked, answers := d.askTwo(ctx, w, strategy, cs)
		if len(asked) == 0 {
			return "", 0, false
		}
		if full { // do not assume that an engine that has not responded has room
			answers = slices.DeleteFunc(answers, func(h loadAnswer) bool { return h.presumed })
		}
		if best, at := d.placer.settle(strategy, asked, answers, d.cfg.Now()); best >= 0 {
			d.metrics.place("asked")
			d.releaseOthers(w.session, asked[best].Engine, answers)
			if strategy.Needs().Document {
				d.placer.rememberSent(w.request.Document, asked[best].Engine, d.cfg.Now())
			}
			return asked[best].Engine, at, true
		}
		cs = f.closed.without(cs, answers)
		switch {
		case len(answers) == len(asked): // all refused
			continue
		case full:
			return "", 0, false
		}
		if i, at := d.placer.guess(strategy, cs, d.cfg.Now()); i >= 0 {
			d.metrics.place("guessed")
			return cs[i].Engine, at, true
		}
	}
	return "", 0, false
}

// askTwo chooses up to two engines and queries their owners.
func (d *Door) askTwo(ctx context.Context, w placeRequest, s placement.Strategy, cs []placement.Candidate) (asked []placement.Candidate, answers []loadAnswer) {
	first, second := d.placer.choose(s, cs)
	for _, i := range []int{first, second} {
		if i >= 0 {
			asked = append(asked, cs[i])
		}
	}
	answers, late := d.ask(ctx, w, asked)
	if len(answers) > 0 {
		answers = append(answers, d.presumed(asked, late)...)
	}
	return asked, answers
}

// reportFresh is the maximum age of a load report that shows that a late node is slow rather than lost.
const reportFresh = 3 * time.Second

// presumed estimates the responses of late nodes from their load reports. A local engine always responds in time, so without the
// estimates a burst that slows down all machines would go entirely to the entry door's own engine.
func (d *Door) presumed(asked []placement.Candidate, late []peer.ID) []loadAnswer {
	dir := d.cfg.Directory()
	now := d.cfg.Now()
	var out []loadAnswer
	for _, c := range asked {
		node := c.Engine.Node()
		if slices.Contains(late, node) && now.Sub(dir.Nodes[node].Reported) <= reportFresh {
			out = append(out, d.placer.presume(c, dir.Nodes[node].Reported, now))
		}
	}
	return out
}

// releaseOthers cancels the session's reservations on the engines that were not chosen. It does not wait, because reservations
// expire anyway.
func (d *Door) releaseOthers(id session.ID, chosen peer.EngineID, answers []loadAnswer) {
	for _, a := range answers {
		node, name := a.Engine.Node(), a.Engine.Name()
		switch {
		case !a.OK || a.Engine == chosen:
		case node == d.cfg.Self:
			d.owner.Release(id, name)
		default:
			r := askRequest{Session: id.String(), Engines: []string{name}, Release: true}
			d.sendQuestion(node, &question{askRequest: r, answered: make(chan []placement.Answer, 1)})
		}
	}
}

// pick returns the index in asked of the engine that gets the session, or -1 if none accepted it.
func pick(s placement.Strategy, asked []placement.Candidate, answers []placement.Answer) int {
	var a [2]placement.Answer
	for i, c := range asked {
		for _, got := range answers {
			if got.Engine == c.Engine {
				a[i] = got.WithCandidate(c)
			}
		}
	}
	switch {
	case placement.Better(s, a[0], a[1]):
		return 1
	case a[0].OK:
		return 0
	}
	return -1
}
