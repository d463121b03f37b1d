package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"time"

	"github.com/ushercluster/usher/agent/base/egress"
	"github.com/ushercluster/usher/fsm/peer"
)

// evidence is one observation of an engine.
type evidence int

const (
	sawRefusal    evidence = iota // the connection was refused
	sawConnection                 // a connection was accepted
	sawGoodProbe                  // the engine responded as expected
	sawBadProbe                   // an unexpected response, or a closed connection
	sawLateProbe                  // a timeout, although the engine accepts connections
	sawSilence                    // a probe's connection was neither accepted nor refused in time
	sawNoRoute                    // a probe had no address or no route to connect to
)

// healthState is the state machine of an engine's health. It is immutable: next returns the following state.
type healthState struct {
	health peer.Health
	since  time.Time // when health last changed
	diedAt time.Time // when a healthy or busy engine last began to refuse connections

	// The probes.
	probed       bool      // at least one has finished
	err          string    // why the last probe or dial failed; empty after a good probe
	fails        int       // bad ones in a row
	passes       int       // good ones in a row
	answeredAt   time.Time // when one last ended in time, whether it was good or bad
	failingSince time.Time // since when each has got a wrong response or a closed connection; zero if the last has not
	busy         bool      // the last one timed out; the engine may otherwise be fine
	// mayBeBlocked means that a long computation could explain why the engine does not respond. It is set once the engine has been busy,
	// and before the first probe. A good probe clears it.
	mayBeBlocked bool

	// The connections.
	refusals     int       // refused ones in a row
	acceptedAt   time.Time // when the engine last accepted one
	dialTimedOut bool      // the last probe's was neither accepted nor refused: the machine is gone, or the engine's queue is full
	silentSince  time.Time // since when the machine has shown no sign of life; zero if it has accepted or refused the last one
	lastOpenAt   time.Time // when an earlier one was last found open during that silence
}

// refusalsUntilDead is how many refused connections in a row make an engine dead. A
// single one may be a full backlog, which some systems answer with a reset.
const refusalsUntilDead = 2

// silenceUntilDead is how long an engine on another machine may be unreachable before its sessions move, unless Timing.Hold is
// longer. It exceeds the default hold, because one agent's view is weaker evidence than that of the whole cluster.
const silenceUntilDead = 20 * time.Second

// blockedUntilDead replaces silenceUntilDead for an engine that may only be blocked, while no connection is open to tell.
const blockedUntilDead = 5 * time.Minute

// acknowledgedWithin is how long a machine that is there may take to acknowledge something. It allows for a lost keepalive.
const acknowledgedWithin = 5 * time.Second

// NotProbed is Status.Err until the first probe has finished.
const NotProbed = "not probed yet"

// newHealthState is the state before the first probe: the engine gets no sessions yet.
func newHealthState(now time.Time) healthState {
	return healthState{health: peer.Unhealthy, since: now, err: NotProbed, mayBeBlocked: true}
}

// next returns the state after an observation. The package comment has the state diagram.
func (m healthState) next(saw evidence, err string, now time.Time, t Timing) healthState {
	m.dialTimedOut = saw == sawSilence
	if saw == sawSilence || saw == sawNoRoute {
		m.silentSince = cmp.Or(m.silentSince, now)
	} else {
		m.silentSince = time.Time{}
	}

	if saw == sawGoodProbe || saw == sawBadProbe {
		m.answeredAt = now
	}

	if saw == sawBadProbe {
		m.failingSince = cmp.Or(m.failingSince, now)
	} else if saw != sawConnection {
		m.failingSince = time.Time{}
	}
	switch saw {
	case sawRefusal:
		m.passes, m.err = 0, err
		m.refusals = min(m.refusals+1, refusalsUntilDead)
		if m.refusals == refusalsUntilDead {
			// While a server stops gracefully, probes time out in its queue.
			wasOnlyBusy := m.health == peer.Unhealthy && m.mayBeBlocked && m.probed
			if m.health == peer.Healthy || wasOnlyBusy {
				m.diedAt = now
			}
			m = m.withHealth(peer.Dead, now)
		}
	case sawConnection:
		m.refusals, m.acceptedAt = 0, now
		if m.health == peer.Dead {
			m = m.withHealth(peer.Unhealthy, now)
		}
	case sawGoodProbe:
		m.fails, m.refusals, m.err, m.busy, m.mayBeBlocked = 0, 0, "", false, false
		m.passes = min(m.passes+1, t.PassThreshold)
		// One good probe is enough if it is the first, so that an agent that has just started can take users at once.
		if m.passes >= t.PassThreshold || !m.probed {
			m = m.withHealth(peer.Healthy, now)
		} else if m.health == peer.Dead {
			m = m.withHealth(peer.Unhealthy, now)
		}
		m.probed = true
	case sawBadProbe, sawLateProbe, sawSilence, sawNoRoute:
		m.passes, m.err, m.probed = 0, err, true
		m.fails = min(m.fails+1, t.FailThreshold)
		if m.fails >= t.FailThreshold && m.health == peer.Healthy {
			m = m.withHealth(peer.Unhealthy, now)
		}

		// An engine that computes for minutes also falls silent, once its queue of connections is full. It stays busy until withContact
		// doubts that, so that other nodes, which may have no connection to it, leave its users there.
		m.busy = saw == sawLateProbe || m.busy && m.dialTimedOut
		m.mayBeBlocked = m.mayBeBlocked || m.busy

		isUnwatched := now.Sub(m.silentSince) >= blockedUntilDead && now.Sub(m.lastOpenAt) >= blockedUntilDead
		if m.longSilent(now, t) && (!m.mayBeBlocked || isUnwatched) {
			m = m.withHealth(peer.Dead, now)
		}
	}
	return m
}

// withContact returns the state after a check of the connections that are still open. While new ones time out, they tell a blocked engine
// from a lost machine, because the kernel acknowledges data even if the engine reads none.
func (m healthState) withContact(c contact, now time.Time) healthState {
	// The engine has accepted or refused a connection since the check began, which is better evidence.
	if m.silentSince.IsZero() {
		return m
	}
	if c.isOpen {
		m.lastOpenAt = now
	}

	isAcknowledging := now.Sub(c.heard) < acknowledgedWithin
	switch {
	case isAcknowledging && m.dialTimedOut && c.heard.After(m.silentSince):
		// The machine still acknowledges, so new connections time out only because the engine's queue is full. Its users stay. This does
		// not apply if the probe has found no address or no route, because then no request can reach the engine.
		m.silentSince = c.heard
		m.mayBeBlocked = true
		m.busy = true
		if m.health == peer.Dead {
			m = m.withHealth(peer.Unhealthy, now)
		}
	case !isAcknowledging && c.awaited >= acknowledgedWithin:
		// Even the kernel does not respond, which no busy engine can cause. The engine counts as dead if this lasts.
		m.mayBeBlocked = false
		m.busy = false
	case c.heard.IsZero():
		// This node has no acknowledgment to judge by. If it reported the engine as busy, it would keep users there even though another
		// node has found the machine gone.
		m.busy = false
	}
	return m
}

// restartInterval is the pause between the probes of an engine that may be restarting.
const restartInterval = 200 * time.Millisecond

// interval returns the pause until the next probe. It is short while users wait for the engine's restart.
func (m healthState) interval(now time.Time, t Timing) time.Duration {
	if m.restarting(now, t) {
		return min(t.Interval, restartInterval)
	}
	return t.Interval
}

func (m healthState) restarting(now time.Time, t Timing) bool {
	return m.health != peer.Healthy && now.Sub(m.diedAt) < t.FailAfter+time.Second
}

// Restarting reports whether the engine has died so recently that its users wait for it, and is not healthy again yet.
func (e *Engine) Restarting() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.state.restarting(e.now(), e.timing)
}

// longSilent reports whether the engine's machine has been unreachable for so long that it counts as gone.
func (m healthState) longSilent(now time.Time, t Timing) bool {
	return !m.silentSince.IsZero() && now.Sub(m.silentSince) >= max(silenceUntilDead, t.Hold)
}

// Silent reports whether the engine's machine has been unreachable for long. A dead engine that is not silent refuses connections.
func (e *Engine) Silent() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.state.longSilent(e.now(), e.timing)
}

// Responds reports whether the engine's machine has accepted or refused the last connection.
func (e *Engine) Responds() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.state.silentSince.IsZero()
}

// FailingFor returns how long an unhealthy engine has been failing its probes without being slow or unreachable, or 0.
func (e *Engine) FailingFor() time.Duration {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.state.health != peer.Unhealthy || e.state.failingSince.IsZero() {
		return 0
	}
	return e.now().Sub(e.state.failingSince)
}

// LastResponse returns when the engine last responded to a probe, or the zero time if its probes only connect.
func (e *Engine) LastResponse() time.Time {
	// The kernel accepts connections for a process that hangs.
	if e.Probe().Kind == ProbeTCP {
		return time.Time{}
	}

	e.mu.Lock()
	defer e.mu.Unlock()
	return e.state.answeredAt
}

func (m healthState) withHealth(h peer.Health, now time.Time) healthState {
	if m.health != h {
		m.health, m.since, m.passes = h, now, 0
		m.busy = m.busy && h != peer.Dead
	}
	return m
}

// errProbeTimeout is the cause of a probe's timeout, so that the status says more than
// "context deadline exceeded".
var errProbeTimeout = errors.New("timed out waiting for a response")

// probe checks the health once, and fetches the load report if it is due.
func (e *Engine) probe(ctx context.Context) {
	e.mu.Lock()
	timing := e.timing
	e.mu.Unlock()

	start := e.now()
	conn := new(probeConn)
	err := e.probeHealth(context.WithValue(ctx, probeConnKey{}, conn), timing.Timeout)
	e.connections.finishProbe(conn, errors.Is(err, errProbeTimeout))

	// Qlik Sense's proxy passes the probe even if the engine is down, so the engine's load report must succeed too.
	behindProxy := e.driverName() == DriverQlikSense
	if err == nil && behindProxy {
		err = e.refreshReport(ctx, timing.Timeout)
	}
	took := e.now().Sub(start)
	if ctx.Err() != nil {
		return // The agent is stopping, so the failure is not the engine's.
	}
	e.mu.Lock()
	e.probeDuration = took
	e.probeShare = nextProbeShare(e.probeShare, took, timing.Timeout, err)
	e.mu.Unlock()
	e.metrics.probe(took, err == nil)
	if err != nil {
		e.observe(evidenceOf(err, e.acceptsConnections(start)), err.Error())
		return
	}
	e.observe(sawGoodProbe, "")
	e.connections.release()
	if !behindProxy {
		_ = e.refreshReport(ctx, timing.Timeout) // The error is ignored, because only Qlik Sense's report affects health.
	}
}

// evidenceOf classifies the error of a probe. accepts says whether the engine has accepted a connection since the probe began.
func evidenceOf(err error, accepts bool) evidence {
	// A dial's deadline can pass just before that of its context.
	isLate := errors.Is(err, errProbeTimeout) || errors.Is(err, os.ErrDeadlineExceeded)
	switch {
	case isLate && accepts:
		return sawLateProbe
	case accepts:
		return sawBadProbe
	case isLate:
		return sawSilence
	case egress.Unreachable(err):
		return sawNoRoute
	}
	return sawBadProbe
}

// probesAveraged is roughly how many probes Status.ProbePermille covers.
const probesAveraged = 3

// nextProbeShare adds a probe that ended with err to the moving average of the share of the timeout that probes take.
func nextProbeShare(average float64, took, timeout time.Duration, err error) float64 {
	share := min(max(float64(took)/float64(timeout), 0), 1)
	switch {
	case errors.Is(err, errProbeTimeout):
		share = 1
	case Refused(err):
		return average
	}
	return average + (share-average)/probesAveraged
}

// permille converts a share from 0 to 1 to thousandths.
func permille(share float64) int { return int(share*1000 + 0.5) }

// acceptsConnections reports whether the engine has accepted a connection since the given time, which shows that it is still running
// although its probe timed out. It is always true for an engine on this machine, where only a full accept queue can delay a
// connection.
func (e *Engine) acceptsConnections(since time.Time) bool {
	host := e.cfg.URL.Hostname()
	if ip, err := netip.ParseAddr(host); host == "localhost" || err == nil && ip.IsLoopback() {
		return true
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.localAddr.IsValid() || !e.state.acceptedAt.Before(since)
}

func (e *Engine) probeHealth(ctx context.Context, timeout time.Duration) error {
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("%w (%v)", errProbeTimeout, timeout))
	defer cancel()
	p := e.Probe()
	if p.Kind == ProbeTCP {
		conn, err := e.connect(ctx)
		if err != nil {
			return contextCause(ctx, err)
		}
		return conn.Close()
	}
	if p.Kind == ProbeGRPC {
		return e.probeGRPC(ctx, p)
	}
	resp, err := e.roundTrip(ctx, p.request())
	if err != nil {
		return contextCause(ctx, err)
	}
	return p.checkStatus(resp.status)
}

// AwaitProbe sends the health probe, and waits for its response until ctx ends. It returns the status, or 0 if there is none. It returns
// false if the probe only connects.
func (e *Engine) AwaitProbe(ctx context.Context) (status int, isSent bool) {
	p := e.Probe()
	if p.Kind == ProbeTCP {
		return 0, false
	}
	resp, _ := e.roundTrip(ctx, p.request()) // The periodic probes report errors.
	return resp.status, true
}

// request returns the request of a probe other than ProbeTCP.
func (p Probe) request() request {
	if p.Kind == ProbeGRPC {
		return request{
			method: http.MethodPost, target: "/grpc.health.v1.Health/Check", host: p.Host, kind: "application/grpc", body: healthRequest(p.Service),
		}
	}
	return request{method: p.Method, target: p.Path, host: p.Host}
}

// checkStatus returns an error unless the HTTP status indicates a healthy engine.
func (p Probe) checkStatus(status int) error {
	switch {
	case p.Status != 0 && status != p.Status:
		return fmt.Errorf("%s %s returned status %d, expected %d", p.Method, p.Path, status, p.Status)
	case p.Status == 0 && status >= 500:
		return fmt.Errorf("%s %s returned status %d", p.Method, p.Path, status)
	}
	return nil
}
