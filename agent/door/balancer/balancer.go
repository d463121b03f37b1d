// Package balancer chooses the engine for a session that opens or moves.
//
// The strategies of package placement are pure functions. The balancer supplies their input and talks to the engines' owners:
//
//	load reports ─► add recent placements ─► apply rules ─► choose two ─► query both owners ─► take the better one
//	                                                                      (each reserves)      (release the other)
package balancer

import (
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/door/circuit"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// Settings say how new sessions find their engine.
type Settings struct {
	Strategy             placement.Strategy
	AskTimeout           time.Duration // timeout of a placement query
	FailAfter            time.Duration // sessions of a dead engine move after this long
	NodeFailAfter        time.Duration // a silent node gets no new sessions after this long
	Hold                 time.Duration // a silent node's sessions move after this long, but not before NodeFailAfter
	MaxSessionsPerEngine int           // 0 for no limit
	SlowStart            time.Duration // time until a newly started engine gets its full share; 0 for immediately
	MemoryReserve        int           // percent of a machine's memory that should stay free
	Circuit              circuit.Settings
}

// Rules restrict which engines may get a new session. The methods are safe for concurrent use and do not block.
type Rules interface {
	// Narrow returns the allowed candidates and the rule that excluded the others, or "" if all are allowed. It must not modify cs.
	Narrow(r FilterRequest, cs []placement.Candidate) (allowed []placement.Candidate, by string)
	// Names returns the names of the rules that apply to a document.
	Names(document string) []string
	// GuardAccess reports whether a rule may refuse some users or requests of an application. "" is the default one.
	GuardAccess(application string) bool
	// Refused is called when a rule has excluded all engines for a session.
	Refused(by string, r FilterRequest)
}

// FilterRequest is the input of a placement rule.
type FilterRequest struct {
	Document string
	User     string // "" for an anonymous user
	Client   string
	Path     string
}

// Application describes the application for which a session is placed.
type Application struct {
	Place    *Settings
	Has      func(peer.EngineID) bool      // reports whether an engine belongs to this application
	OfEngine func(engine string) *Settings // returns the settings of any engine's application
	// CatchAll marks the default application of a cluster that has named ones. It gets the addresses that they do not claim.
	CatchAll bool
}

// Peers is the part of peers.Set that the balancer uses.
type Peers interface {
	Call(ctx context.Context, node peer.ID, path string, in, out any) error
	CallVia(ctx context.Context, node, via peer.ID, path string, in, out any) error
	Reach(peer.ID) (peers.Reachability, peer.ID)
	Check(peer.ID) <-chan struct{}
	IsLost(dir *peers.Directory, node peer.ID) bool
	Avoids(dir *peers.Directory, node peer.ID) bool
	Route(dir *peers.Directory, e peer.EngineID) peer.EngineID
	Expired(dir *peers.Directory, node peer.ID, h peers.Hold) bool
	Lapsed(dir *peers.Directory, node peer.ID, h peers.Hold) bool
	Absence(peer.ID) (d time.Duration, known bool)
}

// Config configures a Balancer. Only Rules and Home may be nil. All functions must be safe for concurrent use.
type Config struct {
	Self      peer.ID
	Owner     *session.Owner
	Peers     Peers
	Directory func() *peers.Directory // returns nil until the cluster is known
	Rules     Rules
	Home      func(document string) *placement.Home
	Rand      *rand.Rand // for the balancer's exclusive use

	OnPlace    func(result string)      // counts a placement: "asked", "guessed", "returned", "refused" or "none"
	OnRuledOut func(rule string)        // counts a placement for which a rule excluded all engines
	OnQuery    func(took time.Duration) // measures a query to remote owners
	// OnArbiterFailure counts a call to an arbiter that got no response, which may split a session.
	OnArbiterFailure func()

	Go  func(func()) bool // starts a goroutine that the door waits for, or returns false if the door is closing
	Now func() time.Time
	Log zerolog.Logger
}

// Balancer places sessions and serves the placement queries of other doors. It is safe for concurrent use.
type Balancer struct {
	cfg     Config
	ctx     context.Context
	placer  *placer
	batcher batcher
	arbiter arbiter
	keys    keyCache
}

// New returns a balancer whose calls to other agents end when ctx is done.
func New(ctx context.Context, cfg Config) *Balancer {
	return &Balancer{cfg: cfg, ctx: ctx, placer: newPlacer(cfg.Rand)}
}

// Sweep forgets old placements, responses, proposals and keys. The door calls it periodically.
func (lb *Balancer) Sweep(now time.Time) {
	lb.placer.sweep(now)
	lb.arbiter.sweep(now)
	lb.keys.sweep(now)
}

// Undo forgets the placement of a session that did not open.
func (lb *Balancer) Undo(b Binding) { lb.placer.undo(b.Engine, b.Decided) }

// Placements returns the times of this door's recent placements on an engine.
func (lb *Balancer) Placements(e peer.EngineID) []session.Stamp {
	lb.placer.mu.Lock()
	defer lb.placer.mu.Unlock()
	return slices.Clone(lb.placer.decided[e])
}

// Binding is a session and the engine that it belongs to.
type Binding struct {
	Session   session.ID
	Engine    peer.EngineID
	User      cookie.User      // the user for whom the session was placed, or whom its cookie names
	Issued    time.Time        // when the session began
	Moves     uint32           // how often it has moved
	Open      session.OpenMode // "" when it is open already
	Trace     session.TraceState
	Key       session.ID    // the ID of the client key by whose trace the session is found, or zero
	MovedFrom string        // name of the node that it had to leave
	Left      session.Move  // the engine that it left, and why
	Decided   session.Stamp // when the engine was chosen; 0 if it was not chosen for this request
}

// Keyed reports whether the session was found or placed by PlaceKey.
func (b Binding) Keyed() bool { return b.Key != session.ID{} }

// IsOpen reports whether the session is already open on its engine.
func (b Binding) IsOpen() bool { return b.Open == "" || b.Trace == session.TraceOpen }

// Opening reports whether the session is yet to open on an engine that has none of the user's work, so that any other would do.
func (b Binding) Opening() bool {
	return b.Trace == "" && (b.Open == session.OpenNew || b.Open == session.OpenMove || b.Keyed())
}

// Request is a session that needs an engine.
type Request struct {
	Session session.ID
	Issued  time.Time
	Moves   uint32 // number of moves, including this one
	Open    session.OpenMode
	Left    session.Move // with session.OpenMove
	Exclude []peer.EngineID
	Prefer  peer.EngineID // with session.OpenKey: the engine to try first, if it is a candidate
	Former  Former
	byLoad  bool // with session.OpenKey: a trace will record the choice, so it may depend on the load
	busy    bool // a busy engine is acceptable
	Once    bool // the request has a body that cannot be sent twice
	CutOff  bool // this door may be cut off: the last owner was unreachable, and no witness confirmed its loss
	Filter  FilterRequest
	App     Application
}

// hashed reports whether the session's ID alone must determine its engine, because nothing records where the session is.
func (w *Request) hashed() bool { return w.Open == session.OpenKey && !w.byLoad }

// strategy returns the placement strategy for this session.
func (w *Request) strategy() placement.Strategy {
	return placement.For(w.App.Place.Strategy, w.Filter.User, w.Filter.Document)
}

// placeRounds is how many pairs of engines are queried before the door gives up. Both engines can refuse if their load reports were
// outdated.
const placeRounds = 3

// Place chooses an engine for a session. The engine's owner holds a reservation for two seconds, unless no owner responded in time.
func (lb *Balancer) Place(ctx context.Context, w Request) (Binding, *page.Problem) {
	b := Binding{Session: w.Session, User: cookie.UserOf([]byte(w.Filter.User)), Issued: w.Issued, Moves: w.Moves, Open: w.Open}
	if b.Left = w.Left; w.Left.From != "" {
		b.MovedFrom = lb.cfg.Directory().NodeName(w.Left.From.Node())
	}
	home := lb.restrictToHome(&w)
	if lb.returnsToFormer(w) {
		lb.cfg.OnPlace("returned")
		b.Engine = w.Former.Engine
		if !w.Former.IsUnconfirmed {
			b.Trace = cmp.Or(w.Former.Trace, session.TraceExpired)
		}
		return b, nil
	}
	// A document that has a home node leaves no choice between nodes.
	if home != nil && home.Node != "" {
		var pr *page.Problem
		b.Engine, pr = lb.engineAtHome(w, home)
		return b, pr
	}
	f, pr := lb.candidates(w)
	if pr != nil {
		lb.cfg.OnPlace("none")
		return b, pr
	}
	if w.hashed() {
		b.Engine = lb.engineOfKey(ctx, w, f.in[openEngines])
		return b, nil
	}
	var ok bool
	if b.Engine, b.Decided, ok = lb.tryGroups(ctx, w, &f, engineGroups); !ok {
		lb.cfg.OnPlace("refused")
		return b, problemNoPlace(f.closed)
	}
	if w.Open != session.OpenNew { // other doors may be placing the same session
		b = lb.agree(ctx, w, &f, b)
	}
	return b, nil
}

// engineOfKey returns the first engine in the rendezvous order of a client key. An engine that refuses new sessions may still have
// this one. If it does not, it refuses the request, which is retried on the next engine. For a request that cannot be retried,
// engineOfKey asks the owner first.
func (lb *Balancer) engineOfKey(ctx context.Context, w Request, cs []placement.Candidate) peer.EngineID {
	placement.Rendezvous(w.Session[:], cs)
	dir := lb.cfg.Directory()
	cs = replacementsLast(dir, cs)
	i := slices.IndexFunc(cs, func(c placement.Candidate) bool { return dir.Routes.Same(c.Engine, w.Prefer) })
	if i >= 0 {
		cs[i].Engine = w.Prefer // A guest must take the same route as its host, whose seat it shares.
		cs = slices.Concat(cs[i:i+1], cs[:i], cs[i+1:])
	}
	for _, c := range cs[:len(cs)-1] {
		if open, _ := placement.Eligible(c, placement.Request{}); open || !w.Once || c.Local || !lb.refusesKey(ctx, w, c.Engine) {
			return c.Engine
		}
	}
	return cs[len(cs)-1].Engine
}

// tryGroups offers the session to the groups of candidates in f, in order, and stops after the given number of groups. It returns the
// chosen engine and the time stamp of the placement, or false if no engine takes the session.
func (lb *Balancer) tryGroups(ctx context.Context, w Request, f *candidateSet, groups int) (peer.EngineID, session.Stamp, bool) {
	for group, cs := range f.in[:groups] {
		w.busy = group >= busyEngines
		for _, tier := range placement.Tiers(w.strategy(), cs) {
			noGuess := group == fullEngines || group == suspectEngines // such an engine gets the session only if its owner agrees
			if e, at, ok := lb.tryPairs(ctx, w, f, tier, noGuess); ok {
				return e, at, true
			}
		}
	}
	return "", 0, false
}

// tryPairs queries two engines from cs and returns the better one. It records refusals in f and tries again without those engines.
// If no owner responds, it guesses the better of two random engines, unless noGuess is true. With w.CutOff, it tries the local
// engines before it guesses.
func (lb *Balancer) tryPairs(
	ctx context.Context, w Request, f *candidateSet, cs []placement.Candidate, noGuess bool,
) (peer.EngineID, session.Stamp, bool) {
	strategy := w.strategy()
	// The order depends on the user, so every door tries the same engines first for that user.
	if strategy.Needs().User {
		cs = slices.Clone(cs)
		placement.Rendezvous([]byte("user\x00"+w.Filter.User), cs)
	}
	for range placeRounds {
		queried, answers := lb.queryTwo(ctx, w, strategy, cs)
		if len(queried) == 0 {
			return "", 0, false
		}
		if noGuess || w.CutOff { // do not assume that an engine that has not responded has room and is reachable
			answers = slices.DeleteFunc(answers, func(h Response) bool { return h.presumed })
		}
		if best, at := lb.placer.settle(strategy, queried, answers, lb.cfg.Now()); best >= 0 {
			lb.cfg.OnPlace("asked")
			lb.releaseOthers(w.Session, queried[best].Engine, answers)
			// Remember the choice, so that the document's next session can find this engine before a load report lists the document.
			if strategy.Needs().Document {
				lb.placer.rememberSent(w.Filter.Document, queried[best].Engine, lb.cfg.Now())
			}
			return queried[best].Engine, at, true
		}
		cs = f.closed.without(cs, answers)
		switch {
		case len(answers) == len(queried): // all queried engines refused, so try another pair
			continue
		case noGuess:
			return "", 0, false
		}
		// Prefer a local engine, because guessing another remote one would cost another timeout.
		if w.CutOff && len(answers) == 0 {
			local := slices.DeleteFunc(slices.Clone(cs), func(c placement.Candidate) bool { return !c.Local })
			if e, at, ok := lb.tryPairs(ctx, w, f, local, true); ok {
				return e, at, true
			}
		}
		if i, at := lb.placer.guess(strategy, cs, lb.cfg.Now()); i >= 0 {
			lb.cfg.OnPlace("guessed")
			return cs[i].Engine, at, true
		}
	}
	return "", 0, false
}

// queryTwo chooses up to two engines and queries their owners.
func (lb *Balancer) queryTwo(
	ctx context.Context, w Request, s placement.Strategy, cs []placement.Candidate,
) (queried []placement.Candidate, answers []Response) {
	first, second := lb.placer.choose(s, cs)
	for _, i := range []int{first, second} {
		if i >= 0 {
			queried = append(queried, cs[i])
		}
	}
	answers, late := lb.QueryEngines(ctx, w, queried)
	// If no owner responded, the caller guesses among all engines instead of estimating these two.
	if len(answers) > 0 {
		answers = append(answers, lb.presumed(queried, late)...)
	}
	return queried, answers
}

// reportFresh returns the maximum age of a load report that shows that a late node is slow rather than lost. Nodes report less often
// in a large cluster, where gossip therefore suspects a lost node long before its report expires.
func reportFresh(nodes int) time.Duration {
	return max(3*time.Second, time.Duration(nodes)*300*time.Millisecond)
}

// presumed estimates the responses of late nodes from their load reports. A local engine always responds in time, so without the
// estimates a burst that slows down all machines would go entirely to the entry door's own engine.
func (lb *Balancer) presumed(queried []placement.Candidate, late []peer.ID) []Response {
	dir := lb.cfg.Directory()
	now := lb.cfg.Now()
	var out []Response
	for _, c := range queried {
		node := c.Engine.Node()
		if slices.Contains(late, node) && now.Sub(dir.Nodes[node].Reported) <= reportFresh(len(dir.Nodes)) {
			out = append(out, lb.placer.presume(c, dir.Nodes[node].Reported, now))
		}
	}
	return out
}

// releaseOthers cancels the session's reservations on the engines that were not chosen.
func (lb *Balancer) releaseOthers(id session.ID, chosen peer.EngineID, answers []Response) {
	for _, a := range answers {
		if a.OK && a.Engine != chosen {
			lb.release(id, a.Engine)
		}
	}
}

// release cancels the session's reservation on an engine. It does not wait, because reservations expire anyway.
func (lb *Balancer) release(id session.ID, e peer.EngineID) {
	if e.Node() == lb.cfg.Self {
		lb.cfg.Owner.Release(id, e.Name())
		return
	}
	lb.sendQuery(e.Node(), newPendingQuery(Query{Session: id.String(), Engines: []string{e.Name()}, Release: true}))
}
