package door

import (
	"slices"

	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// choiceFor counts the engines that could take a session that is opening on e.
func (d *Door) choiceFor(e peer.EngineID, document string) session.Choice {
	var c session.Choice
	dir := d.cfg.Directory()
	if dir == nil {
		return c
	}
	set := d.settings().OfEngine(e.Name())
	_, byDocument := set.Place.Strategy.(placement.LoadedDocument)
	for i := range dir.Engines {
		o := &dir.Engines[i]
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
