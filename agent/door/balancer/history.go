package balancer

import (
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	// historyLife is how long the door remembers its placements and the owners' responses in order to correct load reports.
	historyLife = time.Minute
)

// ownerReportLife is how long an owner's response takes precedence over load reports.
const ownerReportLife = 500 * time.Millisecond

// ownerReport is the engine load that an owner returned for a placement query.
type ownerReport struct {
	load  placement.Load
	since session.Stamp // load includes this door's placements up to this time
	heard time.Time
}

// Response is an owner's response, with what the door needs to add its own placements.
type Response struct {
	placement.Answer
	Since    session.Stamp // as in ownerReport
	presumed bool          // the owner did not respond, so this is its last known load
}

// placer holds the state of placement: the random source, the strategies' state, the owners' last responses and this door's recent
// decisions.
type placer struct {
	mu      sync.Mutex
	rng     *rand.Rand
	state   placement.State
	decided map[peer.EngineID][]session.Stamp // the times of this door's recent placements on each engine, ascending
	last    session.Stamp                     // the latest decision for any engine
	pending map[peer.EngineID]int             // queries in progress per engine; each counts as half a session in its load
	reports map[peer.EngineID]ownerReport     // the latest response for each engine
	sent    map[string]sentTo                 // the engine on which each document was last placed; at most maxSent entries
}

// sentTo is the engine on which this door last placed a document. The engine loads the document before any report shows it.
type sentTo struct {
	engine peer.EngineID
	at     time.Time
}

// maxSent limits the remembered documents. For further ones the door relies on load reports.
const maxSent = 10_000

// rememberSent records on which engine a document was placed.
func (c *placer) rememberSent(document string, e peer.EngineID, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, known := c.sent[document]; known || len(c.sent) < maxSent {
		c.sent[document] = sentTo{e, now}
	}
}

// sentLately reports whether the document was recently placed on the engine.
func (c *placer) sentLately(document string, e peer.EngineID, now time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	s, ok := c.sent[document]
	return ok && s.engine == e && now.Sub(s.at) < historyLife
}

func newPlacer(rng *rand.Rand) *placer {
	return &placer{
		rng: rng, decided: map[peer.EngineID][]session.Stamp{}, pending: map[peer.EngineID]int{}, reports: map[peer.EngineID]ownerReport{},
		sent: map[string]sentTo{},
	}
}

// choose picks the two engines to query. The caller must then call settle. Queries in progress count as load, because in a burst
// all choices are made before any is settled.
func (c *placer) choose(s placement.Strategy, cs []placement.Candidate) (first, second int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	ranked := slices.Clone(cs)
	for i := range ranked {
		ranked[i].Unreported += (c.pending[ranked[i].Engine] + 1) / 2
	}
	first, second = placement.Choose(s, ranked, c.rng, &c.state)
	for _, i := range []int{first, second} {
		if i >= 0 {
			c.pending[cs[i].Engine]++
		}
	}
	return first, second
}

// guess chooses an engine from the known loads when no owner has responded, and records the placement. It returns the engine's index in
// cs and the time stamp of the placement, or -1 if there is no engine to choose.
func (c *placer) guess(s placement.Strategy, cs []placement.Candidate, now time.Time) (int, session.Stamp) {
	c.mu.Lock()
	defer c.mu.Unlock()
	i := s.Guess(cs, c.rng)
	if i < 0 {
		return -1, 0
	}
	return i, c.remember(cs[i].Engine, now)
}

// remember records a placement on e. The caller must hold c.mu.
func (c *placer) remember(e peer.EngineID, now time.Time) session.Stamp {
	if ahead := time.Duration(int64(c.last) - now.UnixNano()); ahead > session.CountLag {
		c.decided, c.last = map[peer.EngineID][]session.Stamp{}, 0 // the clock was set back
	}
	// Stamps are strictly increasing, so that undo can identify a placement by its stamp.
	c.last = max(c.last+1, session.Stamp(now.UnixNano()))
	old, _ := slices.BinarySearch(c.decided[e], session.StampAt(now.Add(-historyLife)))
	c.decided[e] = append(c.decided[e][old:], c.last)
	return c.last
}

// undo forgets a placement whose session did not open.
func (c *placer) undo(e peer.EngineID, s session.Stamp) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if i, found := slices.BinarySearch(c.decided[e], s); found {
		c.decided[e] = slices.Delete(c.decided[e], i, i+1)
	}
}

// settle returns the index of the better engine, or -1, and records the placement. To the load in each response it adds this door's
// placements after Response.Since, whether or not those sessions are open yet. Otherwise a whole burst would go to the engine that
// was ahead at that instant. Each query in progress counts as half a session, because queries to two remote agents finish last and
// could no longer even out the load.
func (c *placer) settle(s placement.Strategy, queried []placement.Candidate, answers []Response, now time.Time) (int, session.Stamp) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, a := range queried {
		if c.pending[a.Engine]--; c.pending[a.Engine] <= 0 {
			delete(c.pending, a.Engine)
		}
	}
	full := make([]placement.Answer, len(answers))
	for i, h := range answers {
		full[i] = h.Answer
		full[i].Unreported = c.decidedAfter(h.Engine, h.Since) + (c.pending[h.Engine]+1)/2
		// Keep only real responses, and never let an older one replace a newer one.
		if h.OK && !h.presumed && h.Since >= c.reports[h.Engine].since {
			c.reports[h.Engine] = ownerReport{load: h.Load, since: h.Since, heard: now}
		}
	}
	best := pick(s, queried, full)
	if best < 0 {
		return -1, 0
	}
	return best, c.remember(queried[best].Engine, now)
}

// decidedAfter counts the placements on e after s. The caller must hold c.mu.
func (c *placer) decidedAfter(e peer.EngineID, s session.Stamp) int {
	i, _ := slices.BinarySearch(c.decided[e], s+1)
	return len(c.decided[e]) - i
}

// correct replaces a candidate's reported load with the owner's last response if that is newer, and adds this door's placements
// since then. Local engines are treated like remote ones. If the door used their live counts, it would avoid them whenever users
// arrive and favor them whenever users leave.
func (c *placer) correct(cand *placement.Candidate, reported, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	w := c.newest(*cand, reported, now)
	cand.Load, cand.Unreported = w.load, c.decidedAfter(cand.Engine, w.since)
}

// presume makes up the response of an owner that is late. The response accepts the session and has the engine's last known load.
func (c *placer) presume(cand placement.Candidate, reported, now time.Time) Response {
	c.mu.Lock()
	defer c.mu.Unlock()
	w := c.newest(cand, reported, now)
	return Response{placement.Answer{Engine: cand.Engine, OK: true, Load: w.load}, w.since, true}
}

// newest returns an engine's latest load, from its report or its owner's response. A recent response wins even over a newer report,
// because reports arrive one by one, and one made during a burst would make its engine look fuller than the others. The caller must
// hold c.mu.
func (c *placer) newest(cand placement.Candidate, reported, now time.Time) ownerReport {
	said, ok := c.reports[cand.Engine]
	if ok && (now.Sub(said.heard) < ownerReportLife || said.heard.After(reported)) {
		return said
	}
	since := session.StampAt(now.Add(-historyLife))
	if !reported.IsZero() {
		since = max(since, session.StampAt(reported))
	}
	return ownerReport{load: cand.Load, since: since, heard: reported}
}

// sweep forgets everything older than historyLife.
func (c *placer) sweep(now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.sent, func(_ string, s sentTo) bool { return now.Sub(s.at) >= historyLife })
	maps.DeleteFunc(c.reports, func(_ peer.EngineID, w ownerReport) bool { return now.Sub(w.heard) >= historyLife })
	maps.DeleteFunc(c.decided, func(_ peer.EngineID, all []session.Stamp) bool {
		return len(all) == 0 || all[len(all)-1] < session.StampAt(now.Add(-historyLife))
	})
}

// pick returns the index in queried of the engine that gets the session, or -1 if none accepted it.
func pick(s placement.Strategy, queried []placement.Candidate, answers []placement.Answer) int {
	var a [2]placement.Answer
	for i, c := range queried {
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
