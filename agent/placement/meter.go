package placement

import (
	"math"
	"sync"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// The time constants of the moving averages. The results of waiting_test.go change little between half and twice these values.
const (
	loadWindow = 2 * time.Second  // for Busy, Queue and Fresh, which must follow sessions that come and go
	costWindow = 30 * time.Second // for SessionCost, which is a property of the engine and of its users

	sustainedWindow = 5 * time.Second // for Sustained; the mean age of its data is then that of the last ten seconds
)

// LongestWait is the most that one call of Waited counts. The wait enters the averages all at once, so one that took minutes
// would keep users away for minutes from an engine that is idle again.
const LongestWait = 5 * time.Second

// A request counts as keeping its engine busy for the rest of the busyPeriod in which it began, and for the next one. After that it
// counts only as queued, because it may be a long poll, which costs nothing. If it does block the engine, newer requests have to wait,
// and they count as busy.
const busyPeriod = int64(time.Second)

// priorSessions is a number of imaginary sessions without any cost. They are added to the active sessions, so that one demanding user
// does not make an engine look slow.
const priorSessions = 3

// Meter measures the work of one engine from the requests that pass its agent. Only Read computes averages, so the calls on
// a request's path are a few additions. Call Read about once a second or more often.
//
// Times are nanoseconds on any one clock. The zero value is ready to use. A Meter is safe for concurrent use.
type Meter struct {
	mu       sync.Mutex
	waiting  int64 // requests in progress
	at       int64 // the time up to which the sums are current
	lastBusy int64 // the latest time at which a request kept the engine busy
	// recent counts the requests in progress that are still young enough to keep the engine busy; see busyPeriod. Only requests from the
	// current and the previous period can be, so two slots suffice, which the periods use in turn.
	recent   [2]struct{ period, waiting int64 }
	polled   int64 // when the last suspected long poll ended; 0 once another request has begun
	outcomes outcomes

	// Sums since the last Read.
	busySum, queueSum, activeSum int64
	idleSum                      int64 // the part of queueSum during which the engine was not busy; SessionCost leaves it out
	opened                       int

	// Averages as of the last Read.
	read               int64
	busy, queue, fresh float64
	sustained          float64
	demand, active     float64 // over costWindow
}

// Begin records that a request starts to wait for its response.
func (m *Meter) Begin(now int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.advance(now)
	m.waiting++
	polled := m.polled
	// A request right after a long poll is probably the next poll, so it does not count as busy.
	if m.polled = 0; polled != 0 && now-polled < busyPeriod {
		return
	}
	r := &m.recent[now/busyPeriod&1]
	if r.period != now/busyPeriod {
		r.period, r.waiting = now/busyPeriod, 0
	}
	r.waiting++
}

// End records that the response to a request has begun, or that the request has failed. began is the time that Begin got.
func (m *Meter) End(began, now int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.advance(now)
	if m.waiting--; now-began > 2*busyPeriod && m.lastBusy < now { // too long to count as busy, so it may have been a long poll
		m.polled = now
	}
	// Nothing is subtracted if the slot has since been reused for a later period.
	if r := &m.recent[began/busyPeriod&1]; r.period == began/busyPeriod && r.waiting > 0 {
		r.waiting--
	}
}

// EndWork is End for a wait that was no long poll, so that its last seconds count as busy too.
func (m *Meter) EndWork(began, now int64) {
	m.Waited((began/busyPeriod+2)*busyPeriod, now)
	m.End(began, now)
}

// IsAwaited reports whether a request is between Begin and End.
func (m *Meter) IsAwaited() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.waiting > 0
}

// Waited records a wait that has just ended, for callers that cannot know in advance whether a response will come.
func (m *Meter) Waited(since, now int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.advance(now)
	if since = max(since, now-int64(LongestWait)); since >= now {
		return
	}
	alone := max(0, now-max(since, m.lastBusy)) // the part of the wait in which no other request kept the engine busy
	m.busySum += alone
	m.queueSum += now - since - alone
	m.lastBusy = max(m.lastBusy, now)
}

// Resumed records that a session is in use again after a pause. The sum of the pauses per unit of time estimates the number of
// active sessions. The session table cannot provide that number, because it keeps abandoned sessions until they expire.
func (m *Meter) Resumed(pause time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.activeSum += int64(min(max(pause, 0), costWindow))
}

// Opened records a new session.
func (m *Meter) Opened() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.opened++
}

// advance brings the sums up to now. It ignores times in the past, because concurrent callers read the clock before they take the lock.
func (m *Meter) advance(now int64) {
	if now <= m.at {
		return
	}
	busyUntil := m.at
	for _, r := range m.recent {
		if r.waiting > 0 {
			busyUntil = max(busyUntil, min(now, (r.period+2)*busyPeriod))
			m.lastBusy = max(m.lastBusy, min(now, (r.period+2)*busyPeriod))
		}
	}
	m.busySum += busyUntil - m.at
	m.queueSum += m.waiting*(now-m.at) - (busyUntil - m.at)
	m.idleSum += m.waiting * (now - busyUntil)
	m.at = now
}

// Read returns the averages as of now.
func (m *Meter) Read(now int64) peer.Work {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.advance(now)
	switch elapsed := float64(now - m.read); {
	case elapsed > 0:
		// Waited reports seconds at once. If what exceeds this period were dropped, a full engine would look idle between its results.
		surplus := min(max(m.busySum-int64(elapsed), 0), int64(LongestWait))
		busy, queue := float64(m.busySum-surplus)/elapsed, float64(m.queueSum)/elapsed

		fast, slow := -math.Expm1(-elapsed/float64(loadWindow)), -math.Expm1(-elapsed/float64(costWindow))
		m.busy = min(1, m.busy+fast*(busy-m.busy)) // The surplus is limited, so busy can exceed 1.
		m.sustained = min(1, m.sustained-math.Expm1(-elapsed/float64(sustainedWindow))*(busy-m.sustained))
		m.queue += fast * (queue - m.queue)
		m.fresh -= fast * m.fresh
		m.demand += slow * (busy + queueFactor*(queue-float64(m.idleSum)/elapsed) - m.demand)
		m.active += slow * (float64(m.activeSum)/elapsed - m.active)
		m.read, m.busySum, m.queueSum, m.idleSum, m.activeSum = now, surplus, 0, 0, 0
	case elapsed < -float64(time.Second): // the clock was set back
		m.read, m.at, m.lastBusy = now, now, now
	}
	m.fresh, m.opened = m.fresh+float64(m.opened), 0
	return peer.Work{
		Busy: thousandths(m.busy), Sustained: thousandths(m.sustained), Queue: thousandths(m.queue), Fresh: thousandths(m.fresh),
		SessionCost: thousandths(m.demand / (max(m.active, m.fresh) + priorSessions)), Failures: m.outcomes.assess(now),
	}
}

func thousandths(v float64) int { return int(min(math.Round(v*1000), math.MaxInt32)) }

const (
	// lastingSaturation is how long an engine must be saturated before a warning reports it.
	lastingSaturation = 30 * time.Second
	// memoryMargin is how many percent above its reserve a machine must recover. Without it, the free memory of a busy machine
	// would cross the reserve back and forth.
	memoryMargin = 1
)

// Signals is everything that an agent observes about the load of one of its engines. Loads range from 0 to 1000.
type Signals struct {
	Work    peer.Work
	Probe   int  // the share of their timeout that health probes take
	Blocked bool // the last health probe timed out

	Driver       int         // the load according to the engine's driver; 1000 means saturated
	DriverSignal peer.Signal // the source of Driver; "" if there is none

	CPU                         int    // of the machine
	MemFreeBytes, MemTotalBytes uint64 // of the machine; both are zero if unknown
	MemoryReserve               int    // percent of the machine's memory that should stay free
}

// Gauge turns the signals of one engine into its usage. The zero value is ready to use.
type Gauge struct {
	saturatedSince time.Time // zero while the engine is not saturated
	memoryLow      bool
}

// Assess returns the usage that the signals show.
//
// Requests and the machine's CPU never saturate an engine. The agent does not know how many requests the engine can serve at
// once, and a backup that keeps all cores busy may hardly affect it.
func (g *Gauge) Assess(s Signals, now time.Time) peer.Usage {
	memory := g.assessMemory(s)
	u := peer.Usage{Work: s.Work, Signal: peer.SignalRequests}
	for _, other := range []struct {
		signal     peer.Signal
		load       int
		saturating bool
	}{
		{peer.SignalMemory, memory, g.memoryLow},
		{s.DriverSignal, s.Driver, s.Driver >= 1000},
		{peer.SignalProbe, s.Probe, s.Blocked},
		{peer.SignalCPU, s.CPU, false},
	} {
		if other.signal == "" {
			continue
		}
		// Name the first signal that saturates the engine, or else the highest one.
		if !u.Saturated && (other.saturating || other.load > u.Permille()) {
			u.Signal, u.Saturated = other.signal, other.saturating
		}
		u.Pressure = max(u.Pressure, other.load)
	}
	switch {
	case !u.Saturated:
		g.saturatedSince = time.Time{}
	case g.saturatedSince.IsZero():
		g.saturatedSince = now
	}
	u.Lasting = u.Saturated && now.Sub(g.saturatedSince) >= lastingSaturation
	return u
}

// assessMemory returns a load that rises from 0 at twice the reserve to 1000 when no memory is left. Above that level, used
// memory says nothing about load, because engines fill it with caches.
func (g *Gauge) assessMemory(s Signals) int {
	if s.MemTotalBytes == 0 || s.MemoryReserve <= 0 {
		g.memoryLow = false
		return 0
	}
	free, reserve := 100*float64(s.MemFreeBytes)/float64(s.MemTotalBytes), float64(s.MemoryReserve)
	g.memoryLow = free < reserve || g.memoryLow && free < reserve+memoryMargin
	return thousandths(max(0, 1-free/(2*reserve)))
}
