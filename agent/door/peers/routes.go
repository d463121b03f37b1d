package peers

import (
	"github.com/ushercluster/usher/agent/placement/routes"
	"github.com/ushercluster/usher/fsm/peer"
)

// SharedRoutes returns dir.Routes. dir may be nil.
func (dir *Directory) SharedRoutes() routes.Table {
	if dir == nil {
		return nil
	}
	return dir.Routes
}

// Avoids reports whether shared engines are better reached through other nodes than this one. Unlike IsLost, it needs no witness,
// because a session loses nothing if it changes its route in error.
func (ps *Set) Avoids(dir *Directory, node peer.ID) bool {
	if node == ps.cfg.Self {
		return false
	}
	if dir.Departed(node) || dir.failed(node) {
		return true
	}
	if !ps.Watching() {
		return false
	}
	w := ps.state(node)
	return w.Reach != Reachable || w.For > 0
}

// Route returns e, or a better route if e leads to a shared engine. dir may be nil.
func (ps *Set) Route(dir *Directory, e peer.EngineID) peer.EngineID {
	if len(dir.SharedRoutes()) == 0 {
		return e
	}
	if r := dir.Routes.Detour(e, func(node peer.ID) bool { return ps.Avoids(dir, node) }); r != nil {
		return r.Engine
	}
	return e
}
