package agent

import (
	"context"
	"errors"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/door/recovery"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/fsm/peer"
)

// localEngines holds this node's engines. One goroutine at a time may change the set, and any may read it.
type localEngines struct {
	options engineOptions
	current atomic.Pointer[engineList]
}

// engineList is one version of the set. Versions share the engines whose configuration is the same.
type engineList []*localEngine

func (l *localEngines) list() engineList {
	if list := l.current.Load(); list != nil {
		return *list
	}
	return nil
}

// all returns the current engines.
func (l *localEngines) all() []*engine.Engine { return l.list().engines() }

// prepare returns the engines of cfg and of the applications, without starting the new ones or affecting the current ones.
func (l *localEngines) prepare(ctx context.Context, cfg config.Config) (engineList, error) {
	n := l.options.node
	specs, problems, err := engineSpecs(cfg, n.View(), n.Self)
	if err != nil {
		return nil, config.Permanent(err)
	}
	if len(problems) == 0 {
		n.Notices.Clear(noticeClusterEngines)
	} else {
		n.Notices.Keep(noticeClusterEngines, n.Name()+" cannot run these engines of applications: "+strings.Join(problems, ", "), n.Now())
	}
	var next engineList
	for _, spec := range specs {
		e := l.list().named(spec.Name)
		if e == nil || !e.spec.equal(spec) {
			if e, err = openEngine(ctx, cfg, spec, l.options); err != nil {
				return nil, errors.Join(err, next.without(l.list()).close())
			}
		}
		next = append(next, e)
	}
	return next, nil
}

// commit makes the result of prepare current. The caller must start the added engines and close the removed ones.
func (l *localEngines) commit(next engineList) (added, removed engineList) {
	added, removed = next.without(l.list()), l.list().without(next)
	for _, e := range removed {
		l.options.registerer.Unregister(e.metrics)
	}
	for _, e := range added {
		e.handle = new(engineHandle)
		if old := removed.named(e.Name()); old != nil && old.Config().URL.String() == e.Config().URL.String() {
			e.handle = old.handle
			e.Inherit(old.Engine)
		}
		e.handle.Store(e.Engine)
		if err := l.options.registerer.Register(e.metrics); err != nil {
			l.options.node.Log.Error().Err(err).Msg("cannot register the metrics of an engine")
		}
	}
	l.current.Store(&next)
	return added, removed
}

func (l engineList) named(name string) *localEngine {
	if i := slices.IndexFunc(l, func(e *localEngine) bool { return e.Name() == name }); i >= 0 {
		return l[i]
	}
	return nil
}

func (l engineList) without(others engineList) engineList {
	return slices.DeleteFunc(slices.Clone(l), func(e *localEngine) bool { return slices.Contains(others, e) })
}

func (l engineList) engines() (out []*engine.Engine) {
	for _, e := range l {
		out = append(out, e.Engine)
	}
	return out
}

func (l engineList) handles() (out []session.Engine) {
	for _, e := range l {
		out = append(out, e.handle)
	}
	return out
}

func (l engineList) close() (err error) {
	for _, e := range l {
		err = errors.Join(err, e.close())
	}
	return err
}

// engineHandle is the door's reference to an application server. It stays the same, and so keeps its sessions and connections, for
// as long as the engine's name and URL do.
type engineHandle struct{ atomic.Pointer[engine.Engine] }

func (h *engineHandle) Name() string                               { return h.Load().Name() }
func (h *engineHandle) Host() string                               { return h.Load().Host() }
func (h *engineHandle) Dial(ctx context.Context) (net.Conn, error) { return h.Load().Dial(ctx) }
func (h *engineHandle) Health() (peer.Health, time.Time)           { return h.Load().Health() }
func (h *engineHandle) Busy() bool                                 { return h.Load().Busy() }
func (h *engineHandle) MaxSessions() int                           { return h.Load().MaxSessions() }
func (h *engineHandle) HostHeader() string                         { return h.Load().HostHeader() }

// Isolates implements session.Isolating.
func (h *engineHandle) Isolates() bool { return h.Load().Status().Listing.Hash != 0 }

var _ session.Isolating = (*engineHandle)(nil)

var _ recovery.Engine = (*engineHandle)(nil)

func (h *engineHandle) SessionStates(ctx context.Context, since string, each func(string, []byte, string)) (string, error) {
	return h.Load().SessionStates(ctx, since, each)
}

func (h *engineHandle) SessionsCursor(ctx context.Context, since string) (string, error) {
	return h.Load().SessionsCursor(ctx, since)
}

func (h *engineHandle) RestoreSession(ctx context.Context, id string, state []byte, header http.Header) (bool, error) {
	return h.Load().RestoreSession(ctx, id, state, header)
}
