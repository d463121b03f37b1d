package session

import (
	"context"
	"time"

	"github.com/ushercluster/usher/agent/door/ending"
)

// BrokenAfter is the least time for which a broken engine has failed its probes. It lets an application restart behind its own proxy.
const BrokenAfter = 20 * time.Second

// Probed is an Engine that can tell failed probes from late ones.
type Probed interface {
	// FailingFor returns how long the engine has been failing its probes without being slow or unreachable, or 0.
	FailingFor() time.Duration
	// LastResponse returns when the engine last responded to a probe. A probe that only connects gets no response.
	LastResponse() time.Time
	// AwaitProbe sends a probe, and waits until ctx ends. It returns the status, or 0 if there is none, and false if probes only connect.
	AwaitProbe(ctx context.Context) (status int, isSent bool)
}

// WasBroken reports whether the engine accepts connections, but had already been failing its probes for long some time ago, when a
// request was sent. Only then is that request not the cause of its failure. In every other case, the engine may have died on it.
func (e *LocalEngine) WasBroken(ago time.Duration) bool {
	probed, canTell := e.Engine.(Probed)
	return canTell && probed.FailingFor()-ago >= max(BrokenAfter, e.limits(e.Name()).FailAfter)
}

// DropBroken drops a session on a broken engine, so that it can continue elsewhere. It returns false if the session has a WebSocket
// or another request in progress, because its work may then be alive. own is the caller's lease, or nil if it holds none.
func (o *Owner) DropBroken(id ID, e *LocalEngine, own *Lease) bool {
	s := o.table.shard(id)
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.rows[id]
	if r == nil || r.Engine != e {
		return true
	}
	others := r.inFlight
	if own != nil && own.Session == r {
		others--
	}
	if others > 0 || r.former.inUse() {
		return false
	}
	s.remove(r)
	o.table.reportEnd(r, ending.EngineUnavailable)
	return true
}
