package admin

import (
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/node/pki"
)

// Limits for log lines about refused requests.
const (
	refusalWindow   = time.Minute
	maxRefusalKinds = 100 // number of distinct kinds that are logged per window
)

// refusalLog limits the log lines about refused requests, so that clients cannot fill the disk. Each kind of refusal is logged once
// per minute, followed by a count of the omitted ones. The first request after the minute triggers that count.
type refusalLog struct {
	now       func() time.Time
	windowEnd atomic.Int64 // when the minute ends, in Unix nanoseconds; 0: none has started
	mu        sync.Mutex
	kinds     map[refusal]int // how many of each were not logged
	overflow  int             // not logged because there were too many kinds
}

// refusal identifies a kind of refused request.
type refusal struct {
	addr   netip.Addr
	status int
	reason string
}

// omittedRefusals counts refusals without a log line. The address is invalid if there were too many
// kinds.
type omittedRefusals struct {
	refusal
	count int
}

// add counts a refusal, and reports whether it is the first of its kind.
func (r *refusalLog) add(k refusal) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.windowEnd.Load() == 0 {
		r.windowEnd.Store(r.now().Add(refusalWindow).UnixNano())
		r.kinds = map[refusal]int{}
	}
	switch _, known := r.kinds[k]; {
	case known:
		r.kinds[k]++
	case len(r.kinds) == maxRefusalKinds:
		r.overflow++
	default:
		r.kinds[k] = 0
		return true
	}
	return false
}

// windowOver reports whether the minute has ended. Every request calls it.
func (r *refusalLog) windowOver() bool {
	due := r.windowEnd.Load()
	return due != 0 && r.now().UnixNano() >= due
}

// omittedSince returns and resets the counts of unlogged refusals if the minute has ended. Otherwise it returns nil.
func (r *refusalLog) omittedSince() []omittedRefusals {
	if !r.windowOver() {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.windowOver() {
		return nil // another request came first
	}
	var out []omittedRefusals
	for k, n := range r.kinds {
		if n > 0 {
			out = append(out, omittedRefusals{k, n})
		}
	}
	if r.overflow > 0 {
		out = append(out, omittedRefusals{count: r.overflow})
	}
	r.windowEnd.Store(0)
	r.kinds, r.overflow = nil, 0
	return out
}

// logRefusal logs requests that were refused for lack of permission.
func (c *call) logRefusal(p *api.Problem) {
	switch p.Status {
	case http.StatusUnauthorized, http.StatusForbidden, http.StatusMisdirectedRequest, http.StatusTooManyRequests:
	default:
		return
	}
	k := refusal{limitedAddress(c.r.RemoteAddr), p.Status, string(p.Code)}
	if p.Status == http.StatusUnauthorized {
		k.reason = p.Detail // This is one of a few fixed texts. The details of other statuses may contain client input.
	}
	if !c.s.refusals.add(k) {
		return
	}
	e := c.s.log.WithLevel(refusalLevel(p.Status)).Str(logs.Addr, c.r.RemoteAddr).Str("origin", string(c.from)).
		Str(logs.Method, truncate(c.r.Method, 16)).Str(logs.Path, truncate(c.r.URL.Path, 128)).
		Int(logs.Status, p.Status).Str("code", string(p.Code)).Str("reason", p.Detail)
	if id := c.tokenID(); id != "" {
		e = e.Str("token", id)
	}
	e.Msg("request refused")
}

func refusalLevel(status int) zerolog.Level {
	if status == http.StatusTooManyRequests {
		return zerolog.WarnLevel
	}
	return zerolog.InfoLevel
}

// tokenID returns the ID in the request's bearer token, even if no such token exists. It returns "" without a well-formed token.
func (c *call) tokenID() string {
	text, _ := bearer(c.r.Header)
	t, err := pki.ParseAPIToken(text)
	if err != nil {
		return ""
	}
	return t.ID()
}

// logOmittedRefusals logs how many refusals were not logged individually.
func (s *Server) logOmittedRefusals() {
	for _, l := range s.refusals.omittedSince() {
		e := s.log.WithLevel(refusalLevel(l.status)).Int("count", l.count)
		if l.status != 0 {
			e = e.Int(logs.Status, l.status).Str("reason", l.reason)
		}
		if l.addr.IsValid() {
			e = e.Str(logs.Addr, l.addr.String())
		}
		e.Msg("more requests refused")
	}
}
