package upstream

import (
	"net/http"
	"strconv"
	"strings"
	"time"
)

// Programs close connections that have been idle for a while: gunicorn after 2 s, Node and uvicorn after 5 s. A
// request that crosses that end on its way is lost. One that may be sent twice is; any other takes only a
// connection that has rested for less than its engine surely allows.
const (
	restMargin  = time.Second // between a request and the end that the engine has in mind
	restUnknown = time.Second // that every engine allows
)

// mayRest is how long c may have been idle for its next request.
func (p *Pool) mayRest(c *conn, repeatable bool) time.Duration {
	most := p.cfg.IdleTimeout
	if c.keepAlive > 0 {
		most = min(most, c.keepAlive)
	}
	switch {
	case repeatable || p.cfg.KeepsIdle:
		return most
	case c.keepAlive > 0:
		return min(most, c.keepAlive-min(restMargin, c.keepAlive/2))
	}
	return min(most, max(restUnknown, time.Duration(p.rested.Load())-restMargin))
}

// learnRest learns from a connection that was idle for that long, and then was alive or not, how long the
// engine keeps them: what one survives the next does, until one does not.
func (p *Pool) learnRest(idle time.Duration, alive bool) {
	switch known := p.rested.Load(); {
	case alive && int64(idle) > known:
		p.rested.Store(int64(idle))
	case !alive && int64(idle) <= known:
		p.rested.Store(0)
	}
}

// keepAliveOf is for how long an answer says that its connection is kept; 0 when it does not say so.
func keepAliveOf(h http.Header) (d time.Duration) {
	eachElement(h["Keep-Alive"], func(e string) bool {
		name, value, _ := strings.Cut(e, "=")
		if !strings.EqualFold(trimOWS(name), "timeout") {
			return true
		}
		if n, err := strconv.ParseUint(trimOWS(value), 10, 31); err == nil {
			d = time.Duration(n) * time.Second
		}
		return false
	})
	return d
}
