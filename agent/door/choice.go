package door

import (
	"math"
	"slices"

	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// choice records how a session was placed and how many engines were available, so that operators can see why it is on its engine.
// It is compact because every session has one.
type choice struct {
	opening          byte // an index into openings
	held, documented bool // the engine had the document loaded; the strategy also prefers such engines
	engines, holders uint16
}

// openings lists the ways in which a session opens. "" means that it was adopted: its cookie predates this agent's start.
func openings() [4]opening { return [...]opening{"", openNew, openMove, openKey} }

// Choice explains why a session is on its engine.
type Choice struct {
	Adopted, Moved, Keyed bool // it predates the agent's start; it left another engine; its client key maps here
	Engines, Holders      int  // engines that accepted sessions, including this one; those that had the document loaded
	Held, ByDocument      bool // this engine had the document loaded; the strategy also prefers such engines
}

func (c choice) export() Choice {
	how := openings()[c.opening]
	return Choice{
		Adopted: how == "", Moved: how == openMove, Keyed: how == openKey,
		Engines: int(c.engines), Holders: int(c.holders), Held: c.held, ByDocument: c.documented,
	}
}

// choiceFor builds the choice for a session that is opening from the current directory.
func (d *Door) choiceFor(e peer.EngineID, how opening, document string) choice {
	all := openings()
	c := choice{opening: byte(max(slices.Index(all[:], how), 0))}
	dir := d.cfg.Directory()
	if dir == nil || how == "" {
		return c
	}
	set := d.settings().OfEngine(e.Name())
	_, byDocument := set.Place.Strategy.(placement.LoadedDocument)
	engines, holders := 0, 0
	for i := range dir.Engines {
		o := &dir.Engines[i]
		if takes, _ := placement.Eligible(*o, placement.Request{}); o.Engine != e && (!takes || !set.has(o.Engine)) {
			continue
		}
		engines++
		if document == "" {
			continue
		}
		if _, held := slices.BinarySearch(dir.Documents[o.Engine], document); held {
			holders++
			c.held = c.held || o.Engine == e
		}
	}
	c.engines, c.holders = uint16(min(engines, math.MaxUint16)), uint16(min(holders, math.MaxUint16))
	c.documented = byDocument && c.held
	return c
}
