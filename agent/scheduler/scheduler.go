package scheduler

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/base/supervise"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Store is the replicated state.
type Store interface {
	// View returns this node's view of the state, which may be stale.
	View() fsm.View
	// Apply proposes a command and waits for its result. A refusal is an *fsm.Error, or in the result. Any other error
	// means that the outcome is unknown; a retry with the same ID finds out. Apply returns soon after ctx ends.
	Apply(ctx context.Context, p fsm.Proposal) (fsm.Result, error)
}

// Job is one attempt that a committed command has started.
type Job struct {
	Task     string
	Due      time.Time // nominal, UTC
	Attempt  int       // starts at 1
	Fence    uint64    // the fencing token, which orders attempts; the engine refuses a lower one than it has seen
	Document string
	Engine   string // name of an engine of this node
	Timeout  time.Duration

	Action  fsm.Action
	Call    fsm.Call   // ActionHTTP
	Program string     // ActionExec
	Zone    string     // see ZoneOf
	Values  []fsm.Pair // parameters supplied when the run was requested

	Files     JobFiles          // the library files that the job may change
	Earlier   []*fsm.Occurrence // the runs whose files the job may read
	Dependent bool              // another task has started the run
	Patience  time.Duration     // how long it may wait for its files before the work begins

	App    string      // the app whose script the job runs, or ""
	Output OutputStore // with App: what Config.Files has returned

	// Lease is when the lease ends. The job's context ends then too, unless this process hangs.
	Lease *supervise.Deadline

	// Processes describes those of a program while it runs.
	Processes *supervise.Tree
}

// Outcome is how a job ended.
type Outcome struct {
	Rows      int64
	Took      time.Duration // duration reported by the engine; zero means the duration of Run
	Output    string        // at most fsm.MaxOutputBytes of it are recorded
	Err       error         // nil: succeeded
	Permanent bool          // with Err: another attempt cannot succeed
	Unsent    bool          // with Err: if the job is a call, it certainly never reached its server
	LeftOpen  []string      // absolute paths of the files that background processes had open when they were killed

	unpublished bool // see fsm.FinishOccurrence
}

// Config holds the parameters of New. Store, Self, Peers and Run are required.
type Config struct {
	Self  peer.ID
	Store Store

	// Peers is gossip's view of the cluster, including this node. PeersChanged signals a change; the Scheduler must be its
	// only reader. If it is nil, peers are read when the state changes, and every few seconds.
	Peers        func() []peer.Peer
	PeersChanged <-chan struct{}

	// Rules returns the current BlockingRule, or nil when there are no rules. Rules may be nil, too.
	Rules func() func(t *fsm.Task, n *fsm.Node, load peer.Load, engine string) string

	// Programs lists the programs that this node offers. The node does not start a job for any other program, which the leader may
	// assign before it learns that the list has changed.
	Programs func() []string // nil means none

	// Slots is this node's own limit of concurrent jobs, which slotLimits combines with the settings; zero: one.
	Slots int

	// InEveryQuorum reports whether the cluster can decide nothing without this node. Its jobs then get extended leases. A wrong
	// result only delays their retry after a failure. It may be nil.
	InEveryQuorum func() bool
	// HasQuorum reports whether the cluster has a leader. It may be nil.
	HasQuorum func() bool

	// Run does the work of a job. It must return soon after its context ends; the attempt counts as running until then.
	// Several goroutines call it concurrently.
	Run func(context.Context, Job) Outcome

	// Note adds a remark about a job's files to the output that Run has stored. It may be nil.
	Note func(fence uint64, text string)

	// Files prepares this node's library replicas for a job, after the start is committed and before Run. It may return nil if
	// there is nothing to prepare. Files itself may be nil.
	Files func(context.Context, Job) (FileChanges, error)

	// Stopping is closed when the node begins to shut down. Running jobs continue, but no new ones start. It may be nil.
	Stopping <-chan struct{}

	// Leaving reports whether the agent has decided to exit for a planned restart, so that no job may start. It may be nil.
	Leaving func() bool

	// HasFailed reports whether the agent is stopping because of an error, and so cannot publish files anymore. It may be nil.
	HasFailed func() bool

	// StopTimeout limits how long a stopping worker waits for its jobs and their records, not counting the time in which
	// Scheduler.Flushes is true; zero means DefaultStopTimeout.
	StopTimeout time.Duration

	Log        zerolog.Logger
	Registerer prometheus.Registerer // nil: metrics are not registered
	Now        func() time.Time      // the state's clock, by which tasks are due; nil means time.Now
}

// DefaultStopTimeout is used when Config.StopTimeout is zero.
const DefaultStopTimeout = 5 * time.Second

// Scheduler has two halves. Lead plans runs while this node is the leader, and Run executes runs on every node.
type Scheduler struct {
	cfg     Config
	log     zerolog.Logger
	metrics *metrics

	flushing atomic.Int32 // see Flushes
}

// New checks the configuration and registers the metrics. It starts nothing.
func New(c Config) (*Scheduler, error) {
	if c.Self == "" || c.Store == nil || c.Peers == nil || c.Run == nil {
		return nil, errors.New("scheduler: Self, Store, Peers and Run are required")
	}
	if c.StopTimeout <= 0 {
		c.StopTimeout = DefaultStopTimeout
	}
	if c.Now == nil {
		c.Now = time.Now
	}
	m, err := newMetrics(c.Registerer)
	if err != nil {
		return nil, err
	}
	return &Scheduler{cfg: c, log: logs.For(c.Log, "scheduler"), metrics: m}, nil
}

// Lead schedules tasks until ctx ends. The caller must cancel ctx when the node loses leadership for the term. Lead then waits for
// its goroutines and returns nil. It keeps no state between calls, and may safely overlap with Lead on another node, because the
// state machine rejects outdated decisions.
func (s *Scheduler) Lead(ctx context.Context, term uint64) error {
	return newLeader(s, term).run(ctx)
}

// Run runs the attempts that leaders claimed for this node until ctx ends. It then cancels running jobs and records them
// as failed, within Config.StopTimeout. The error is ErrStuck when a job did not end in time, nil otherwise. Call it only
// once per process: it treats attempts that were started before as left behind by an earlier process.
func (s *Scheduler) Run(ctx context.Context) error {
	return newWorker(s).run(ctx)
}

// ErrStuck means that Config.Run had not returned when Config.StopTimeout was over.
var ErrStuck = errors.New("a job did not end in time")

// applyTimeout limits one call of Store.Apply, which itself retries for 10 s.
const applyTimeout = 15 * time.Second

// apply proposes a command in the name of this node. A refusal is an *fsm.Error, see refusal; any other error means that
// the outcome is unknown.
func (s *Scheduler) apply(ctx context.Context, p fsm.Proposal) (fsm.Result, error) {
	ctx, cancel := context.WithTimeout(ctx, applyTimeout)
	defer cancel()
	p.Actor = fsm.Actor{Kind: fsm.ActorNode, ID: string(s.cfg.Self)}
	res, err := s.cfg.Store.Apply(ctx, p)
	if err != nil {
		return res, err
	}
	return res, res.Err()
}

// refusal returns the state's refusal in err, or nil when there is none.
func refusal(err error) *fsm.Error {
	var e *fsm.Error
	errors.As(err, &e)
	return e
}

type metrics struct {
	ended    *prometheus.CounterVec   // labeled with the result
	lateness *prometheus.HistogramVec // labeled with the step
	running  prometheus.Gauge
	renewals *prometheus.CounterVec // labeled with the result
	refused  prometheus.Counter
	plan     prometheus.Histogram
	broken   prometheus.Gauge
}

func newMetrics(reg prometheus.Registerer) (*metrics, error) {
	m := &metrics{
		ended: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "usher_scheduler_occurrences_total",
			Help: "Outcomes recorded by this node: succeeded, failed and cancelled as a worker; lost, missed and skipped as the " +
				"central node. A failed or lost attempt is counted even if it is retried.",
		}, []string{"result"}),
		lateness: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "usher_scheduler_lateness_seconds",
			Help:    "Time from an occurrence's due time to its first claim and to its first start.",
			Buckets: []float64{.01, .025, .05, .1, .25, .5, 1, 2.5, 5, 15, 60, 300, 1800},
		}, []string{"step"}),
		running: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "usher_scheduler_running",
			Help: "Attempts currently running on this node.",
		}),
		renewals: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "usher_scheduler_lease_renewals_total",
			Help: "Renewals of attempts' leases by this node: ok, refused (the lease was lost), or failed (outcome unknown).",
		}, []string{"result"}),
		refused: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "usher_scheduler_refusals_total",
			Help: "Scheduling commands that were rejected because the cluster state had changed.",
		}),
		plan: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name:    "usher_scheduler_plan_duration_seconds",
			Help:    "Time the central node took to plan one scheduling round.",
			Buckets: prometheus.ExponentialBuckets(.0001, 4, 8),
		}),
		broken: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "usher_scheduler_broken_tasks",
			Help: "Tasks whose schedule the central node cannot parse.",
		}),
	}
	for _, r := range []string{"succeeded", "failed", "cancelled", "lost", "missed", "skipped"} {
		m.ended.WithLabelValues(r)
	}
	for _, r := range []string{"ok", "refused", "failed"} {
		m.renewals.WithLabelValues(r)
	}
	if reg == nil {
		return m, nil
	}
	for _, c := range []prometheus.Collector{m.ended, m.lateness, m.running, m.renewals, m.refused, m.plan, m.broken} {
		if err := reg.Register(c); err != nil {
			return nil, fmt.Errorf("register scheduler metrics: %w", err)
		}
	}
	return m, nil
}
