package seats

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/clientaddr"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Session is a session of one of this node's engines.
type Session struct {
	ID       fsm.SessionID
	Engine   string          // the engine's name
	User     string          // "" if unknown
	Document string          // "" for none
	Machine  string          // the user's address
	Seen     time.Time       // time of the last request
	Busy     bool            // a request or a WebSocket is open
	Siblings []fsm.SessionID // the other sessions of the same browser at the time when this one opens

	seat *fsm.Seat // set only by reconcile
}

// Config is the configuration of an Allocator; only Registerer is optional.
type Config struct {
	Self peer.ID
	// View returns this node's state. Current reports whether that is up to date, as far as the node knows.
	View    func() fsm.View
	Current func() bool
	// Read returns the latest state (linearizable). It fails if the cluster cannot be reached.
	Read func(context.Context) (fsm.View, error)
	// Apply applies a command of this node. An error other than *fsm.Error means that the cluster
	// could not be reached, or that the outcome is not known.
	Apply func(context.Context, fsm.Command) error
	// Sessions appends this node's open sessions. Open reports whether a session is open, and End closes it.
	Sessions func(to []Session) []Session
	Open     func(fsm.SessionID) bool
	End      func(fsm.SessionID)

	Now        func() time.Time
	Log        zerolog.Logger
	Registerer prometheus.Registerer
}

// Refusal is the error with which Admit reports that there is no seat. Its text is meant for the user.
type Refusal struct {
	Text        string
	Cause       fsm.SeatCause // "" if unknown
	Free        time.Duration // time until a seat may be free; 0 if unknown
	Unreachable bool          // the cluster could not be reached
}

func (r *Refusal) Error() string { return r.Text }

// admitTimeout bounds how long a user waits for a seat.
const admitTimeout = 5 * time.Second

// Allocator allocates seats. It is safe for concurrent use.
type Allocator struct {
	cfg     Config
	metrics *metrics
	wake    chan struct{}

	mu               sync.Mutex
	queue            queue
	lease            lease
	unreachableSince time.Time        // zero while the cluster is reachable
	refused          *fsm.SeatRequest // the last one of a user without a seat; nil if there was none
	refusedAt        time.Time

	// Only Run uses the fields below. The times record when each condition was first seen.
	orphans map[fsm.SessionID]time.Time // seats without a session
	strays  map[fsm.SessionID]time.Time // sessions whose seat is at another node
	fetched map[fsm.SessionID]bool      // sessions whose seat this node has already moved here once
	open    []Session                   // reconcile's buffer, whose garbage would otherwise keep an idle agent collecting
}

// New returns an Allocator. The caller must call Run, which does its background work.
func New(cfg Config) *Allocator {
	return &Allocator{
		cfg: cfg, metrics: newMetrics(cfg.Registerer), wake: make(chan struct{}, 1),
		lease: lease{used: map[fsm.SessionID]bool{}}, orphans: map[fsm.SessionID]time.Time{}, fetched: map[fsm.SessionID]bool{},
	}
}

// Admit gets a seat for a session that is opening, or returns a *Refusal. known means that the session is not new: it has moved
// here, or this agent was restarted.
func (a *Allocator) Admit(ctx context.Context, s Session, known bool) error {
	v := a.cfg.View()
	// Without a limit no seat is needed, but a license that is not valid now still refuses new sessions.
	if !v.SeatsLimited() && (known || v.SeatsClosed(a.now()) == nil) {
		return nil
	}
	began := a.cfg.Now()
	result, err := a.admit(ctx, v, s, known)
	a.metrics.admissions.WithLabelValues(result).Inc()
	a.metrics.seconds.Observe(a.cfg.Now().Sub(began).Seconds())
	return err
}

// Check returns the *Refusal that Admit would return if this node's view shows that no seat is available. It does not take a seat.
func (a *Allocator) Check(ctx context.Context, s Session) error {
	v := a.cfg.View()
	if !v.SeatsLimited() && v.SeatsClosed(a.now()) == nil {
		return nil
	}
	return a.refuseEarly(ctx, v, s, a.cfg.Current())
}

// Admit counts each session in its metrics under one of these results.
const (
	resultSeat    = "seat"
	resultKnown   = "known"   // the session already had a seat, or this could not be checked
	resultNone    = "none"    // refused
	resultOffline = "offline" // admitted without a quorum
	resultFailed  = "failed"  // refused without a quorum
)

func (a *Allocator) admit(ctx context.Context, v fsm.View, s Session, known bool) (string, error) {
	current := a.cfg.Current()
	if known && current && v.Seat(s.ID) == nil {
		v, current = a.readLatest(ctx, v) // Read the latest state, because the session may have arrived here before the row of its seat.
	}
	if known && (!current || v.Seat(s.ID) != nil) { // A session is never closed just because its seat cannot be checked.
		a.reportMove(s)
		return resultKnown, nil
	}
	if why := a.refuseEarly(ctx, v, s, current); why != nil {
		return resultNone, why
	}
	if a.cutOff() {
		if why := a.admitOffline(v, s); why != nil {
			return resultFailed, why
		}
		return resultOffline, nil
	}
	ctx, cancel := context.WithTimeout(ctx, admitTimeout)
	defer cancel()
	machine := machineOf(v, s)
	err := a.cfg.Apply(ctx, a.takeCommand(s, machine))
	// Retry if another session has just moved the named seat to a new address.
	if now := machineOf(a.cfg.View(), s); fsm.IsCode(err, fsm.CodeSeat) && now != machine {
		err = a.cfg.Apply(ctx, a.takeCommand(s, now))
	}
	var refused *fsm.Error
	switch {
	case err == nil:
		return resultSeat, nil
	case errors.As(err, &refused):
		why := a.refusalIn(a.cfg.View(), s)
		return resultNone, a.refuse(s, refused.Message, why)
	}
	if why := a.admitOffline(v, s); why != nil {
		a.SessionEnded(s.ID, true) // Give the seat back, in case the command was applied after all.
		a.cfg.Log.Warn().Err(err).Msg("cannot get a seat for a new session: the cluster is unreachable")
		return resultFailed, why
	}
	return resultOffline, nil
}

// readLatest returns the latest state, or v and false if the cluster cannot be reached.
func (a *Allocator) readLatest(ctx context.Context, v fsm.View) (fsm.View, bool) {
	ctx, cancel := context.WithTimeout(ctx, admitTimeout)
	defer cancel()
	newer, err := a.cfg.Read(ctx)
	if err != nil {
		return v, false
	}
	return newer, true
}

// reportMove queues the report that a session has moved here.
func (a *Allocator) reportMove(s Session) {
	a.enqueue(func(q *queue) { q.moved = append(q.moved, fsm.SeatAt{Session: s.ID, Engine: s.Engine}) })
}

// refuseEarly refuses if this node's view shows that no seat can be free, so that users who retry
// do not cost the cluster a write each time.
func (a *Allocator) refuseEarly(ctx context.Context, v fsm.View, s Session, current bool) error {
	if !current {
		return nil
	}
	why := a.refusalIn(v, s)
	// Check the latest state before refusing, because the user's door may have just assigned a seat through a group.
	if why != nil && s.User != "" && len(v.SeatGroups()) > 0 {
		if newer, ok := a.readLatest(ctx, v); ok {
			why = a.refusalIn(newer, s)
		}
	}
	if why != nil {
		return a.refuse(s, why.Text, why)
	}
	return nil
}

func (a *Allocator) takeCommand(s Session, machine string) *fsm.TakeSeat {
	return &fsm.TakeSeat{Session: s.ID, Node: a.cfg.Self, Engine: s.Engine, User: s.User, Document: s.Document, Machine: machine}
}

// refusalIn returns why the state v has no seat for a session, or nil if it has one.
func (a *Allocator) refusalIn(v fsm.View, s Session) *fsm.SeatRefusal {
	_, why := v.SeatFor(a.request(v, s), a.now())
	return why
}

func (a *Allocator) request(v fsm.View, s Session) fsm.SeatRequest {
	return fsm.SeatRequest{Node: a.cfg.Self, User: s.User, Document: s.Document, Machine: machineOf(v, s)}
}

func (a *Allocator) now() fsm.Stamp { return fsm.StampOf(a.cfg.Now()) }

// refuse returns the *Refusal for a session, and remembers it for Refused. why is nil if this node's state does not explain it yet.
func (a *Allocator) refuse(s Session, text string, why *fsm.SeatRefusal) error {
	r := &Refusal{Text: text}
	if why != nil {
		r.Cause, r.Free = why.Cause, time.Duration(max(why.Free-a.now(), 0))
	}

	if !r.Cause.IsOwnSeat() {
		q := a.request(a.cfg.View(), s)
		a.mu.Lock()
		defer a.mu.Unlock()
		a.refused, a.refusedAt = &q, a.cfg.Now()
	}
	return r
}

// refusalLife is how long a refusal shows that new users are refused. It spans the gaps between the newcomers of a small site.
const refusalLife = 15 * time.Minute

// Refused returns the last request of a new user that has got no seat at this node, or nil if none is recent.
func (a *Allocator) Refused() *fsm.SeatRequest {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.cfg.Now().Sub(a.refusedAt) >= refusalLife {
		return nil
	}
	return a.refused
}

type metrics struct {
	admissions *prometheus.CounterVec
	seconds    prometheus.Histogram
	without    prometheus.Gauge
}

func newMetrics(r prometheus.Registerer) *metrics {
	m := &metrics{
		admissions: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "usher_seats_admissions_total",
			Help: "Sessions that opened here under a license, by result (seat, known: it had one, none: refused, " +
				"offline: let in without a majority, failed: refused without a majority).",
		}, []string{"result"}),
		seconds: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "usher_seats_admission_seconds", Help: "Time that a new session waited for its seat.",
			Buckets: []float64{.0005, .001, .002, .005, .01, .02, .05, .1, .5, 1, 5},
		}),
		without: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "usher_seats_missing",
			Help: "Sessions here that are in use although no seat is free: the license came later, " +
				"or became smaller while this node was cut off.",
		}),
	}
	if r != nil {
		r.MustRegister(m.admissions, m.seconds, m.without)
	}
	return m
}

// A named seat is for one machine at a time, and machines are identified by their addresses. Addresses change while people work, so a
// browser that sends the cookie of one of the seat's sessions counts as the same machine, and the seat moves to the new address.

// machineOf returns the machine address to use in a session's seat request.
func machineOf(v fsm.View, s Session) string {
	a := v.Assignment(fsm.SeatNamed, s.User, "")
	if a == nil || a.Open == 0 {
		return s.Machine
	}
	onTheSeat := func(id fsm.SessionID) bool {
		seat := v.Seat(id)
		return seat != nil && seat.Kind == fsm.SeatNamed && seat.User == s.User
	}
	if sameMachine(a.Machine, s.Machine) || slices.ContainsFunc(s.Siblings, onTheSeat) {
		return a.Machine
	}
	return s.Machine
}

// sameMachine reports whether two addresses count as one machine.
func sameMachine(a, b string) bool {
	x, _ := netip.ParseAddr(a)
	y, _ := netip.ParseAddr(b)
	return a == b || x.IsValid() && clientaddr.Key(x) == clientaddr.Key(y)
}

// followSessions moves named seats to the addresses that their sessions have moved to.
func (a *Allocator) followSessions(ctx context.Context, v fsm.View, open []Session) {
	if !fsm.LicenseOneMachine.In(v) {
		return
	}
	for _, s := range open {
		seat := s.seat
		if seat == nil || seat.Kind != fsm.SeatNamed || seat.Node != a.cfg.Self || s.Machine == "" || sameMachine(seat.Machine, s.Machine) {
			continue
		}
		if err := a.cfg.Apply(ctx, a.takeCommand(s, s.Machine)); err != nil {
			a.cfg.Log.Debug().Err(err).Msg("a seat cannot follow its session yet")
			return
		}
	}
}
