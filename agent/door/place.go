package door

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// binding is a session and the engine that it belongs to.
type binding struct {
	session   SessionID
	engine    peer.EngineID
	issued    time.Time // when the session began
	moves     uint32    // how often it has moved
	open      opening   // "" when it is open already
	movedFrom string    // name of the node that it had to leave
	left      departure // likewise, the engine and why
	decided   stamp     // when the engine was chosen; 0 when it was not chosen just now
}

// placeRequest is a session that needs an engine.
type placeRequest struct {
	session SessionID
	issued  time.Time
	moves   uint32 // this one included
	open    opening
	left    departure // with openMove
	exclude []peer.EngineID
	busy    bool // a busy engine will do
	once    bool // the request has a body that cannot be sent twice
	request FilterRequest
	set     *Settings // of the application
}

// strategy is the one for this session.
func (w *placeRequest) strategy() placement.Strategy {
	return placement.For(w.set.Place.Strategy, w.request.User, w.request.Document)
}

// placeRounds is how often two engines are asked before the door gives up: when
// both refuse, the reports were old.
const placeRounds = 3

// place finds an engine for a session. The engine's owner keeps the place for two
// seconds, unless nobody answered in time.
func (d *Door) place(ctx context.Context, w placeRequest) (binding, *problem) {
	b := binding{session: w.session, issued: w.issued, moves: w.moves, open: w.open}
	if b.left = w.left; w.left.from != "" {
		b.movedFrom = d.nodeName(w.left.from.Node())
	}
	f, pr := d.candidates(w)
	if pr != nil {
		d.metrics.place("none")
		return b, pr
	}
	if w.open == openKey {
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

// engineOfKey is the first engine in the order of a client's key. One that opens no sessions may still have this one, and refuses
// the request if not, which then goes to the next. A request that can be sent only once asks before.
func (d *Door) engineOfKey(ctx context.Context, w placeRequest, cs []placement.Candidate) peer.EngineID {
	placement.Rendezvous(w.session[:], cs)
	for _, c := range cs[:len(cs)-1] {
		if open, _ := placement.Eligible(c, placement.Request{}); open || !w.once || c.Local || !d.refusesKey(ctx, w, c.Engine) {
			return c.Engine
		}
	}
	return cs[len(cs)-1].Engine
}

// Groups of engines that a session may go to, in the order in which they are asked.
const (
	openEngines    = iota
	fullEngines    // by reports, which are a second old: only the owner's word counts
	busyEngines    // busy is not dead: where all others are out, newcomers wait as they would without a door
	suspectEngines // nothing else speaks against them, and a node that gossip has missed once answers more often than not
	engineGroups
)

// candidateSet are the engines that a session may go to.
type candidateSet struct {
	in     [engineGroups][]placement.Candidate
	closed closedEngines
	rule   string // that took engines out; "" when none did
}

func (f *candidateSet) empty() bool {
	return !slices.ContainsFunc(f.in[:], func(cs []placement.Candidate) bool { return len(cs) > 0 })
}

// askGroups asks the first groups, one after the other, until an engine takes the session.
func (d *Door) askGroups(ctx context.Context, w placeRequest, f *candidateSet, groups int) (peer.EngineID, stamp, bool) {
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

// candidates are the engines that may take the session; a problem when there are none.
func (d *Door) candidates(w placeRequest) (candidateSet, *problem) {
	f, pr := d.candidatesFor(w)
	if pr != nil && f.rule != "" {
		d.metrics.ruledOut.WithLabelValues(f.rule).Inc()
		d.cfg.Rules.Refused(f.rule, w.request)
	}
	return f, pr
}

// candidatesFor is candidates for a session that no user waits for.
func (d *Door) candidatesFor(w placeRequest) (candidateSet, *problem) {
	dir := d.cfg.Directory()
	if dir == nil {
		return candidateSet{}, problemNotReady
	}
	all := w.set.own(d.corrected(dir, w.set, w.request.Document))
	if w.open != openKey && !w.strategy().Needs().User { // keys and users stay where they are
		placement.SlowStart(all, d.cfg.Now(), w.set.Place.SlowStart)
	}
	var f candidateSet
	if w.open == openKey {
		f.in[openEngines] = slices.DeleteFunc(all, func(c placement.Candidate) bool {
			return lostNode(c.Status) || c.Health == peer.Dead || c.State == peer.StateStandby || slices.Contains(w.exclude, c.Engine)
		})
	} else {
		f.partition(all, w.exclude)
	}
	if f.empty() {
		return f, problemNoPlace(f.closed)
	}
	if f.narrow(d.cfg.Rules, w.request); f.empty() {
		return f, problemNoRule(f.rule)
	}
	return f, nil
}

// narrow leaves what the rules allow.
func (f *candidateSet) narrow(rules Rules, r FilterRequest) {
	if rules == nil {
		return
	}
	for group, cs := range f.in {
		allowed, by := rules.Narrow(r, cs)
		f.in[group], f.rule = slices.Clone(allowed), cmp.Or(f.rule, by)
	}
}

// partition divides the engines into groups, and notes of those that take no new session why.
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

// corrected are all engines with what this door knows better than the reports: what
// the owners told it since, what it decided itself, and how the engines beside it are. Each has the limits of its own
// application.
func (d *Door) corrected(dir *Directory, set *Settings, document string) []placement.Candidate {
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
		switch s, _ := d.peerWatch.of(c.Engine.Node()); {
		case s == unreachable:
			c.Status = peer.StatusFailed
		case s == reachedByOther && c.Status == peer.StatusAlive:
			c.Status = peer.StatusSuspect
		}
		if c.Engine.Node() != d.cfg.Self {
			continue
		}
		e := d.owner.engines[c.Engine.Name()]
		if e == nil {
			c.Health = peer.Dead
			continue
		}
		c.Health, _ = e.Health()
		c.Busy = e.Busy()
		c.CircuitOpen, c.State = d.owner.circuitOpen(e), d.owner.state(c.Engine)
		c.MaxSessions, c.Status, c.Local = d.owner.limit(e), peer.StatusAlive, true
	}
	return cs
}

// askRounds chooses two of cs, which are some of f, asks them and takes the better; those that refuse
// are out, and why is noted. When nobody answers, the better of two random ones is taken, but not of
// those that were full when they reported.
func (d *Door) askRounds(ctx context.Context, w placeRequest, f *candidateSet, cs []placement.Candidate, full bool) (peer.EngineID, stamp, bool) {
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
		if full { // what is late is not presumed to have room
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

// askTwo chooses two and asks them; nobody is asked when there is none.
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

// reportFresh is how old a load report may be to show that a node which did not
// answer a question in time is slow rather than gone.
const reportFresh = 3 * time.Second

// presumed are the answers of those that were asked and are late, as far as their
// reports tell. An engine beside this door always answers in time: without this, a
// burst that makes all machines slow would stay on the engine next to the door that
// it came through.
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

// releaseOthers gives back the places that other engines than the chosen one kept for the
// session. It is not waited for: a place that nobody gives back lapses.
func (d *Door) releaseOthers(id SessionID, chosen peer.EngineID, answers []loadAnswer) {
	for _, a := range answers {
		node, name := a.Engine.Node(), a.Engine.Name()
		switch {
		case !a.OK || a.Engine == chosen:
		case node == d.cfg.Self:
			d.owner.release(id, name)
		default:
			r := askRequest{Session: id.String(), Engines: []string{name}, Release: true}
			d.sendQuestion(node, &question{askRequest: r, answered: make(chan []placement.Answer, 1)})
		}
	}
}

// pick is the index of the one that takes the session, -1 when none said yes.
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
