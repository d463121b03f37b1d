// Package recovery keeps the states of sessions on a second node, so that users keep their work when a session moves.
//
//	engine ── GET sessions ──► owner ── keep ──► keeper ── find ──► new owner ── PUT sessions/ID ──► new engine
//
// Every node has all three roles. States exist only in memory, and must never appear in an error or a log line.
package recovery

import (
	"context"
	"crypto/rand"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/fsm/peer"
)

// Engine is the part of the engine API that hands over states. A session.Engine may implement it.
type Engine interface {
	// SessionStates calls each for the sessions that changed since a cursor. It returns the next cursor, even with an error, and
	// errors.ErrUnsupported if the engine has no such call.
	SessionStates(ctx context.Context, since string, each func(id string, state []byte, problem string)) (string, error)
	// SessionsCursor returns the cursor with which the engine would respond to SessionStates, at less cost.
	SessionsCursor(ctx context.Context, since string) (string, error)
	RestoreSession(ctx context.Context, id string, state []byte, h http.Header) (accepted bool, err error)
}

// Config configures a Service. All functions are required and must be safe for concurrent use.
type Config struct {
	Self      peer.ID
	Owner     *session.Owner
	Limits    func(engine string) session.Limits
	Directory func() *peers.Directory
	SignOuts  func() *pass.SignOuts
	Reachable func(peer.ID) bool
	Call      func(ctx context.Context, node peer.ID, path string, in, out any) error

	Go  func(func()) bool // starts a goroutine that the door waits for, or returns false if the door is closing
	Now func() time.Time  // a monotonic clock
	Log zerolog.Logger
}

// Service saves, keeps and restores states. It is safe for concurrent use.
type Service struct {
	cfg      Config
	ctx      context.Context
	start    string // a random ID of this run of the agent; when it changes, other nodes know that this one has restarted
	restores *prometheus.CounterVec
	failures *prometheus.CounterVec

	sending semaphore // guards links
	queued  atomic.Bool
	passing semaphore // held by passOn
	links   map[route]*link

	mu       sync.Mutex // never held during a call
	sources  map[*session.LocalEngine]*source
	sessions map[session.ID]*tracked
	final    []*Record // the last records of sessions that have ended or left, until a keeper has them
	keeper   peer.ID   // the node that keeps this node's states; "" if there is none
	kept     store     // the records of sessions on other nodes
}

// New returns a service without states. Its background work ends when ctx is done.
func New(ctx context.Context, cfg Config) *Service {
	return &Service{
		cfg: cfg, ctx: ctx, start: rand.Text(), sending: make(semaphore, 1), passing: make(semaphore, 1),
		sources: map[*session.LocalEngine]*source{}, sessions: map[session.ID]*tracked{},
		restores: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "usher_recovery_restores_total",
			Help: "Attempts to restore a session's state, by outcome (restored, not_found, too_large, refused, failed, denied).",
		}, []string{"outcome"}),
		failures: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "usher_recovery_save_failures_total", Help: "Failed attempts to save session states, by what failed (engine, keeper).",
		}, []string{"at"}),
	}
}

// Collectors returns the service's metrics.
func (s *Service) Collectors() []prometheus.Collector {
	read := func(n *int) func() float64 {
		return func() float64 {
			s.mu.Lock()
			defer s.mu.Unlock()
			return float64(*n)
		}
	}
	// Prometheus misses the first increase of a series that did not exist before.
	for _, outcome := range []string{
		api.StateRestored, api.StateNotFound, api.StateTooLarge, api.StateRefused, api.StateFailed, api.StateDenied,
	} {
		s.restores.WithLabelValues(outcome)
	}
	s.failures.WithLabelValues("engine")
	s.failures.WithLabelValues("keeper")
	return []prometheus.Collector{
		s.restores, s.failures,
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "usher_recovery_kept_bytes", Help: "Memory for the session states that this node keeps for others; at most 256 MiB.",
		}, read(&s.kept.bytes)),
		prometheus.NewCounterFunc(prometheus.CounterOpts{
			Name: "usher_recovery_evictions_total", Help: "Session states that this node dropped because that memory was full.",
		}, read(&s.kept.evicted)),
	}
}

// Describe reports on the state of a local session. It returns nil if recovery is off for the session's engine.
func (s *Service) Describe(id session.ID, engine string) *api.SessionState {
	s.mu.Lock()
	defer s.mu.Unlock()
	src := s.sourceOf(s.cfg.Owner.Engines()[engine])
	if src == nil {
		return nil
	}
	out := &api.SessionState{Save: api.StateNone}
	if t := s.sessions[id]; t != nil {
		switch out.Restore = t.outcome; {
		case t.record == nil:
		case t.record.TooLarge:
			out.Save = api.StateTooLarge
		case t.record.State != nil:
			out.Save, out.Bytes, out.Keeper = api.StateSaved, len(t.record.State), s.cfg.Directory().NodeName(s.keeper)
		}
		if t.record != nil && t.record.Problem != "" && !t.record.TooLarge {
			out.Save = t.record.Problem
		}
	}
	if src.problem != "" { // a problem of the whole engine takes precedence
		out.Save = src.problem
	}
	return out
}

// semaphore is a lock that may be held during a call, because waiting for it can be canceled. Its capacity is 1.
type semaphore chan struct{}

func (l semaphore) acquire(ctx context.Context) bool {
	select {
	case l <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

func (l semaphore) release() { <-l }
