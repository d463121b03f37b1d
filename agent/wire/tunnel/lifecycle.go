package tunnel

import "time"

// CloseNormal is the close code of a WebSocket that has served its purpose.
const CloseNormal = 1000

const (
	closeGoingAway = 1001
	idleGrace      = 5 * time.Second // for both ends to acknowledge the close of an idle tunnel
	linger         = 2 * time.Second // for data still in transit after one end has followed our request to close
)

// activity is what the lanes of a tunnel have noticed.
type activity struct {
	lastRead     time.Time // when the client last sent anything
	user         time.Time // when the client last sent message data
	clientClosed bool      // the client has sent a close frame
	serverClosed bool      // the engine has sent a close frame
	halfClosed   bool      // one end has closed its side of the connection
	abandoned    bool      // one end neither sends nor receives any more, and has sent no close frame
	forwarded    int64     // bytes in both directions
}

// action is what to do with a tunnel now.
type action uint8

const (
	wait       action = iota // until the time given, or until something happens
	pingClient               // ping the client, then call next again
	warnIdle                 // warn of the idle timeout, then call next again
	closeIdle                // send close frames, then call next again
	isOver                   // the tunnel has ended; lifecycle.err says why
)

// lifecycle decides when to ping, warn or close, based on a tunnel's activity and the time. It does no I/O.
type lifecycle struct {
	ping, idle time.Duration
	patience   time.Duration // how long an end may make no progress
	warn       time.Duration // how long before the idle timeout to warn; 0 for never

	warned   int64 // activity.user at the last warning, in Unix nanoseconds
	pinged   int64 // when the last ping was requested, in Unix nanoseconds
	finishBy int64 // hard deadline in Unix nanoseconds; 0 if not set
	drainBy  int64 // once an end has closed: the deadline for forwarding more data, in Unix nanoseconds
	drained  int64 // activity.forwarded when drainBy was set
	closing  bool  // we have asked both ends to close
	late     error // the error if they have not closed by finishBy
	err      error // valid after isOver
}

func newLifecycle(cfg *Config) lifecycle {
	f := lifecycle{ping: cfg.Ping, patience: cfg.Patience, idle: cfg.IdleTimeout}
	if cfg.Warn != nil && cfg.WarnBefore < cfg.IdleTimeout {
		f.warn = cfg.WarnBefore
	}
	return f
}

// close records that both ends have been asked to close, and gives them c.grace to do so. The tunnel will end with the error err if they
// close in time, and with the error late if they do not.
func (l *lifecycle) close(c closing, err, late error, now time.Time) {
	if !l.closing {
		l.closing, l.err, l.late = true, err, late
	}
	l.finish(now.Add(c.grace))
}

// finish sets the hard deadline, unless an earlier one is already set.
func (l *lifecycle) finish(by time.Time) {
	if l.finishBy == 0 || by.UnixNano() < l.finishBy {
		l.finishBy = by.UnixNano()
	}
}

// next returns the next action. For wait it also returns when to wake up, or the zero time for no limit.
func (l *lifecycle) next(v activity, now time.Time) (action, time.Time) {
	switch {
	case v.abandoned, l.closing && v.clientClosed && v.serverClosed:
		return isOver, now
	case l.closing:
		if v.halfClosed {
			l.finish(now.Add(linger))
		}
		if now.UnixNano() >= l.finishBy {
			l.err = l.late
			return isOver, now
		}
		return wait, time.Unix(0, l.finishBy) // nothing more is sent to ends that are closing
	case v.clientClosed, v.serverClosed, v.halfClosed:
		// What has been written may still wait in a buffer. If the connection were closed now, the receiver's next frame would reset
		// it and discard that data, so the receiver is left to close first.
		if l.drainBy == 0 || v.forwarded != l.drained { // any progress restarts the wait
			l.drainBy, l.drained = now.Add(l.patience).UnixNano(), v.forwarded
		}
		if now.UnixNano() >= l.drainBy {
			return isOver, now
		}
		return wait, time.Unix(0, l.drainBy)
	}
	return l.nextOpen(v, now)
}

// nextOpen implements next for a tunnel that is not closing.
func (l *lifecycle) nextOpen(v activity, now time.Time) (action, time.Time) {
	var next time.Time
	// due reports whether at has been reached. It also records the earliest future time in next.
	due := func(at time.Time) bool {
		if !now.Before(at) {
			return true
		}
		if next.IsZero() || at.Before(next) {
			next = at
		}
		return false
	}
	if l.idle > 0 && due(v.user.Add(l.idle)) {
		l.close(closing{closeGoingAway, idleGrace}, ErrIdle, ErrIdle, now)
		return closeIdle, now
	}
	if l.warn > 0 && l.warned != v.user.UnixNano() && due(v.user.Add(l.idle-l.warn)) { // once per idle period
		l.warned = v.user.UnixNano()
		return warnIdle, now
	}
	if l.ping > 0 {
		last := max(v.lastRead.UnixNano(), l.pinged)
		if due(time.Unix(0, last).Add(l.ping)) {
			l.pinged = now.UnixNano()
			return pingClient, now
		}
	}
	return wait, next
}
