package local

import (
	"context"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// Handle is the door's reference to an application server. It stays the same, and so keeps its sessions and connections, for
// as long as the engine's name and URL do. Its methods call those of the engine that is current.
type Handle struct{ current atomic.Pointer[engine.Engine] }

// Name implements session.Engine.
func (h *Handle) Name() string { return h.current.Load().Name() }

// Host implements session.Engine.
func (h *Handle) Host() string { return h.current.Load().Host() }

// Dial implements session.Engine.
func (h *Handle) Dial(ctx context.Context) (net.Conn, error) { return h.current.Load().Dial(ctx) }

// Health implements session.Engine.
func (h *Handle) Health() (peer.Health, time.Time) { return h.current.Load().Health() }

// Busy implements session.Engine.
func (h *Handle) Busy() bool { return h.current.Load().Busy() }

// MaxSessions implements session.Engine.
func (h *Handle) MaxSessions() int { return h.current.Load().MaxSessions() }

// HostHeader implements session.Engine.
func (h *Handle) HostHeader() string { return h.current.Load().HostHeader() }

// FailingFor implements session.Probed.
func (h *Handle) FailingFor() time.Duration { return h.current.Load().FailingFor() }

// LastResponse implements session.Probed.
func (h *Handle) LastResponse() time.Time { return h.current.Load().LastResponse() }

// AwaitProbe implements session.Probed.
func (h *Handle) AwaitProbe(ctx context.Context) (int, bool) { return h.current.Load().AwaitProbe(ctx) }

// Silent implements session.Remote.
func (h *Handle) Silent() bool { return h.current.Load().Silent() }

// Responds implements session.Remote.
func (h *Handle) Responds() bool { return h.current.Load().Responds() }

// CheckConnections implements session.Remote.
func (h *Handle) CheckConnections(open []transport.Socket) map[transport.Socket]bool {
	return h.current.Load().CheckConnections(open)
}

// Starting implements session.Starter.
func (h *Handle) Starting() bool { return h.current.Load().Status().Err == engine.NotProbed }

// Restarting implements session.Restarter.
func (h *Handle) Restarting() bool { return h.current.Load().Restarting() }

// Isolates implements session.Isolating.
func (h *Handle) Isolates() bool { return h.current.Load().Status().Listing.Hash != 0 }

// IsStateless implements session.Stateless.
func (h *Handle) IsStateless() bool { return h.current.Load().Config().URL.Scheme == fsm.LibraryScheme }

// SessionStates implements recovery.Engine.
func (h *Handle) SessionStates(ctx context.Context, since string, each func(string, []byte, string)) (string, error) {
	return h.current.Load().SessionStates(ctx, since, each)
}

// SessionsCursor implements recovery.Engine.
func (h *Handle) SessionsCursor(ctx context.Context, since string) (string, error) {
	return h.current.Load().SessionsCursor(ctx, since)
}

// RestoreSession implements recovery.Engine.
func (h *Handle) RestoreSession(ctx context.Context, id string, state []byte, header http.Header) (bool, error) {
	return h.current.Load().RestoreSession(ctx, id, state, header)
}
