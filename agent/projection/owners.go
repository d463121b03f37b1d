package projection

import (
	"maps"
	"sync"
	"sync/atomic"

	"github.com/ushercluster/usher/fsm"
)

// owners maps engine names to their applications. The door looks this up for every request, so each name is matched against the
// patterns on first use and then cached. This also covers nodes that join later.
type owners struct {
	applications []*fsm.Application
	mu           sync.Mutex
	known        atomic.Pointer[map[string]*fsm.Application] // by engine name; copy-on-write
}

func newOwners(all []*fsm.Application) *owners {
	o := &owners{applications: all}
	o.known.Store(&map[string]*fsm.Application{})
	return o
}

// of returns the application that owns an engine, or nil for the default application.
func (o *owners) of(engine string) *fsm.Application {
	if len(o.applications) == 0 {
		return nil
	}
	if a, ok := (*o.known.Load())[engine]; ok {
		return a
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	known, a := maps.Clone(*o.known.Load()), fsm.OwnerOf(o.applications, engine)
	known[engine] = a
	o.known.Store(&known)
	return a
}

// name returns the name of the application that owns an engine, or "" for the default application.
func (o *owners) name(engine string) string {
	if a := o.of(engine); a != nil {
		return a.Name
	}
	return ""
}
