package tunnel

import "time"

const (
	closeGoingAway = 1001
	mostSilence    = time.Minute      // of a client, unless three pings take longer
	closeWait      = 30 * time.Second // from the first close frame to the connections' end
	idleGrace      = 5 * time.Second  // for the answers to our close of an idle tunnel
	linger         = 2 * time.Second  // for what is on its way after one end has closed
)

// activity is what the lanes of a tunnel have noticed.
type activity struct {
	heard        time.Time // last bytes from the client
	user         time.Time // last bytes of a message from the client
	unanswered   time.Time // first ping that nothing was heard after; zero: none
	clientClosed bool      // the client has sent a close frame
	serverClosed bool      // the server has
}

// action is what to do with a tunnel now.
type action uint8

const (
	wait       action = iota // until the time given, or until something happens
	pingClient               // and ask again
	warnIdle                 // tell that it will be closed for being idle, and ask again
	closeIdle                // send close frames, and ask again
	isOver                   // the tunnel has ended; lifecycle.err says why
)

// lifecycle decides what becomes of a tunnel, from what its lanes have noticed and the time. It
// does nothing itself.
type lifecycle struct {
	ping, idle time.Duration
	silence    time.Duration // how long pings may be unanswered
	warn       time.Duration // before the end of an idle one; 0: not at all

	warned   int64 // the client's last message for whose silence was warned, UnixNano
	pinged   int64 // when the last ping was asked for, UnixNano
	finishBy int64 // when it is cut, whatever happens, UnixNano; 0: not yet known
	closing  bool  // we have asked both ends to close
	late     error // why it was cut then
	err      error // valid after isOver
}

func newLifecycle(cfg *Config) lifecycle {
	f := lifecycle{ping: cfg.Ping, silence: max(2*cfg.Ping, mostSilence-cfg.Ping), idle: cfg.IdleTimeout}
	if cfg.Warn != nil && cfg.WarnBefore < cfg.IdleTimeout {
		f.warn = cfg.WarnBefore
	}
	return f
}

// close notes that both ends are asked to close: err is the tunnel's error if they
// do in time, late if they do not.
func (l *lifecycle) close(c closing, err, late error, now time.Time) {
	if l.closing {
		l.finish(now.Add(c.grace))
		return
	}
	l.closing, l.err, l.late = true, err, late
	l.finishBy = now.Add(c.grace).UnixNano()
}

// laneEnded notes that one end has closed its connection.
func (l *lifecycle) laneEnded(now time.Time) { l.finish(now.Add(linger)) }

// finish moves the end forward, never back.
func (l *lifecycle) finish(by time.Time) {
	if l.finishBy == 0 || by.UnixNano() < l.finishBy {
		l.finishBy = by.UnixNano()
	}
}

// next returns what to do, and for wait until when; zero is for ever.
func (l *lifecycle) next(v activity, now time.Time) (action, time.Time) {
	natural := v.clientClosed || v.serverClosed
	if l.closing && v.clientClosed && v.serverClosed {
		return isOver, now
	}
	if natural && l.finishBy == 0 {
		l.finish(now.Add(closeWait))
	}
	if l.finishBy != 0 {
		if now.UnixNano() >= l.finishBy {
			if l.closing {
				l.err = l.late
			}
			return isOver, now
		}
		return wait, time.Unix(0, l.finishBy) // nothing more is sent to ends that are closing
	}
	return l.nextOpen(v, now)
}

// nextOpen is next for a tunnel that nobody has begun to close.
func (l *lifecycle) nextOpen(v activity, now time.Time) (action, time.Time) {
	var next time.Time
	due := func(at time.Time) bool {
		if !now.Before(at) {
			return true
		}
		if next.IsZero() || at.Before(next) {
			next = at
		}
		return false
	}
	if !v.unanswered.IsZero() && due(v.unanswered.Add(l.silence)) {
		l.err = ErrSilent
		return isOver, now
	}
	if l.idle > 0 && due(v.user.Add(l.idle)) {
		l.close(closing{closeGoingAway, idleGrace}, ErrIdle, ErrIdle, now)
		return closeIdle, now
	}
	if l.warn > 0 && l.warned != v.user.UnixNano() && due(v.user.Add(l.idle-l.warn)) {
		l.warned = v.user.UnixNano()
		return warnIdle, now
	}
	if l.ping > 0 {
		last := max(v.heard.UnixNano(), l.pinged)
		if due(time.Unix(0, last).Add(l.ping)) {
			l.pinged = now.UnixNano()
			return pingClient, now
		}
	}
	return wait, next
}
