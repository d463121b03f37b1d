package placement

import (
	"slices"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// DefaultWeight is the weight of an engine without a configured one.
const DefaultWeight = 100

// Candidate is what a door knows about an engine when it places a session: the latest load report, the operator's settings, and the
// door's own placements since that report.
type Candidate struct {
	Engine      peer.EngineID
	NodeName    string
	Weight      int // relative share of new sessions; below 1 means DefaultWeight
	Priority    int // the node's priority, which rules see as node.priority
	State       peer.State
	Status      peer.Status
	Health      peer.Health
	Busy        bool // if Unhealthy: the engine is only slow, and may be used as a last resort
	CircuitOpen bool // the circuit breaker blocks new sessions; the engine's node reports it as unhealthy
	Load        Load
	// Unreported counts the sessions that this door opened on the engine and that the
	// report does not include yet.
	Unreported    int
	MaxSessions   int       // 0 for no limit
	HoldsDocument bool      // the report lists the requested document
	Loaded        bool      // HoldsDocument, with enough free memory; see the function Loaded
	OnDemand      bool      // the engine starts documents on demand, so loading one here too is cheap; see spreadUsers
	Local         bool      // on the same node as this door
	OtherSite     bool      // in another site than this door
	Since         time.Time // when it was first seen healthy, for SlowStart; zero: long ago
	Starting      bool      // its weight is still reduced by SlowStart, so contenders limits its share
	Behind        bool      // its node is stuck with outdated library files, so it is the last resort
	Shared        bool      // the node in Engine is only one route to it; see fsm.SharedEngine
	Tags          []string
}

// Identity returns what identifies the engine, even if it is shared and gets another owner.
func (c *Candidate) Identity() string {
	if c.Shared {
		return c.Engine.Name()
	}
	return string(c.Engine)
}

// Load is the reported load of an engine and its machine.
type Load struct {
	Sessions      int    // bound to the engine
	Permille      int    // load reported by the engine, 0 to 1000; negative if it reports none
	CPUPermille   int    // of all cores of the machine, 0 to 1000
	MemFreeBytes  uint64 // both zero when unknown
	MemTotalBytes uint64
	Usage         peer.Usage
	Baseline      Baseline // the averages that the engine is compared with; set by Tiers
}

// Request is what a session needs from an engine.
type Request struct {
	Tag     string          // required node tag; "" for any
	Exclude []peer.EngineID // engines that were already tried or are lost
}

// Reason is why an engine cannot take a new session; "" when it can. The values are stable:
// metrics and `route explain` show them.
type Reason string

// The reasons that Eligible returns. Callers add their own, such as NotHome.
const (
	Excluded     Reason = "excluded"      // listed in Request.Exclude
	NodeDraining Reason = "node-draining" // keeps its sessions, gets no new ones
	NodeStandby  Reason = "node-standby"
	NodeUnknown  Reason = "node-unknown" // a state that this version does not know
	NodeSuspect  Reason = "node-suspect" // missed a gossip probe
	NodeLost     Reason = "node-lost"    // failed, left, or never seen
	Unhealthy    Reason = "engine-unhealthy"
	Busy         Reason = "engine-busy"         // responds too slowly, but is otherwise eligible
	CircuitOpen  Reason = "engine-circuit-open" // several requests in a row failed
	Dead         Reason = "engine-dead"
	Full         Reason = "engine-full"
	TagMissing   Reason = "tag-missing"
)

// Eligible reports whether c can take a new session for r, and if not, why.
func Eligible(c Candidate, r Request) (bool, Reason) {
	reason := ineligible(c, r)
	return reason == "", reason
}

func ineligible(c Candidate, r Request) Reason {
	switch c.State {
	case peer.StateActive:
	case peer.StateDraining:
		return NodeDraining
	case peer.StateStandby:
		return NodeStandby
	default:
		return NodeUnknown
	}
	switch c.Status {
	case peer.StatusAlive:
	case peer.StatusSuspect:
		return NodeSuspect
	default:
		return NodeLost
	}
	// The reason Busy is returned last, because it implies that nothing else rules the engine out.
	busy := c.Health == peer.Unhealthy && c.Busy
	switch {
	case c.Health == peer.Healthy, busy:
	case c.Health == peer.Dead:
		return Dead
	default:
		return Unhealthy
	}
	switch {
	case c.CircuitOpen:
		return CircuitOpen
	case slices.Contains(r.Exclude, c.Engine):
		return Excluded
	case r.Tag != "" && !slices.Contains(c.Tags, r.Tag):
		return TagMissing
	case c.MaxSessions > 0 && c.Load.Sessions+c.Unreported >= c.MaxSessions:
		return Full
	case busy:
		return Busy
	}
	return ""
}

func weightOf(w int) int64 {
	if w < 1 {
		return DefaultWeight
	}
	return int64(w)
}

// minStartShare is the initial share of an engine's weight in permille.
const minStartShare = 100

// SlowStart reduces the weights in cs of engines that have just started: a tenth at first,
// growing to the full weight over ramp. It marks those that started well after the oldest as Starting.
//
// Weights are relative, so the oldest eligible engine always has its full weight: a cluster that
// starts as a whole distributes sessions as evenly as one that has run for a month, and a single
// engine gets everything. ramp 0 turns it off.
func SlowStart(cs []Candidate, now time.Time, ramp time.Duration) {
	if ramp <= 0 {
		return
	}
	most, oldest := int64(0), now
	for i := range cs {
		if ineligible(cs[i], Request{}) == "" {
			most = max(most, startShare(&cs[i], now, ramp))
			if cs[i].Since.Before(oldest) {
				oldest = cs[i].Since
			}
		}
	}
	if most == 0 { // no engine is eligible
		return
	}
	for i := range cs {
		share := min(most, startShare(&cs[i], now, ramp))
		cs[i].Weight = int(max(1, weightOf(cs[i].Weight)*share/most))
		// An engine that started at about the same time as the oldest one does not count as starting, so that the two compete normally.
		cs[i].Starting = share < most && cs[i].Since.Sub(oldest) > ramp/10
	}
}

// startShare is the current share of an engine's weight in permille.
func startShare(c *Candidate, now time.Time, ramp time.Duration) int64 {
	age := now.Sub(c.Since)
	switch {
	case c.Since.IsZero(), age >= ramp:
		return 1000
	case age < 0: // the clock was set back, so treat the engine as just started
		return minStartShare
	}
	return minStartShare + int64(float64(1000-minStartShare)*float64(age)/float64(ramp))
}

// NoEngine is the reason that a door gives for refusing new users while there is no Candidate at all.
const NoEngine = "the cluster has no engine"
