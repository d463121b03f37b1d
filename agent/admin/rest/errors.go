package rest

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
)

// Malformed returns the problem for a request that cannot be parsed (400). next is the advice, and may be empty.
func Malformed(detail, next string) *api.Problem {
	return NewProblem(http.StatusBadRequest, api.CodeInvalid, detail, next)
}

// Invalid returns the problem for a well-formed request with an unacceptable value (422). next is the advice, and may be empty.
func Invalid(detail, next string) *api.Problem {
	return NewProblem(http.StatusUnprocessableEntity, api.CodeInvalid, detail, next)
}

// NotFound returns a problem with status 404.
func NotFound(format string, args ...any) *api.Problem {
	return NewProblem(http.StatusNotFound, api.CodeNotFound, fmt.Sprintf(format, args...), "")
}

// InvalidParameter returns the problem for an invalid query parameter (400).
func InvalidParameter(name, value, next string) *api.Problem {
	return Malformed(fmt.Sprintf("the parameter %s=%s is not valid", name, excerpt.Of(value, 64)), next)
}

// ProblemOf converts any error to the problem document for the client. The order of the cases matters, because a consensus error
// may wrap the less informative error of the last attempt.
func (c *Call) ProblemOf(err error) *api.Problem {
	var refused *fsm.Error
	var p *api.Problem
	switch {
	case errors.As(err, &refused):
		return c.stateProblem(refused)
	case errors.Is(err, consensus.ErrNoQuorum):
		q := NewProblem(http.StatusServiceUnavailable, api.CodeNoQuorum, quorumDetail(err),
			"bring a majority of the voters back (usher status shows which are unreachable); if they are permanently lost, run usher "+
				"recover on a remaining one")
		q.MaybeDone = errors.Is(err, consensus.ErrUnknown)
		return WithRetry(q)
	case errors.Is(err, consensus.ErrUnknown):
		u := NewProblem(http.StatusGatewayTimeout, api.CodeUnknownOutcome,
			"the change was sent, but it is not known whether it was applied",
			"check the current state, or repeat the request with the same Idempotency-Key, which is safe")
		u.MaybeDone = true
		return u
	case errors.Is(err, consensus.ErrDenied):
		if errors.As(err, &p) {
			return p
		}
		return NewProblem(http.StatusForbidden, api.CodeDenied, "the central node did not accept the caller", "")
	case errors.Is(err, consensus.ErrBusy):
		return BusyProblem()
	case errors.Is(err, consensus.ErrClosed), errors.Is(err, context.Canceled):
		return stoppingProblem()
	case errors.Is(err, context.DeadlineExceeded):
		return WithRetry(NewProblem(http.StatusGatewayTimeout, api.CodeTimeout, "the request timed out", "try again"))
	case errors.Is(err, fsm.ErrNoState):
		return WithRetry(NewProblem(http.StatusServiceUnavailable, api.CodeNoQuorum, err.Error(),
			"wait until this node has connected to the other nodes"))
	case errors.As(err, &p):
		return p
	}
	c.s.log.Error().Err(err).Str(logs.Method, c.Request.Method).Str(logs.Path, c.Route.Pattern).Msg("admin request failed")
	return NewProblem(http.StatusInternalServerError, api.CodeInternal, "internal error; see the agent's log for details", "")
}

// BusyProblem returns the problem for a command that was dropped because too many are queued.
func BusyProblem() *api.Problem {
	return WithRetry(NewProblem(http.StatusServiceUnavailable, api.CodeBusy, "too many commands are waiting; this one was not applied",
		"send it again later"))
}

// WithRetry tells the client to retry after a second, and returns p.
func WithRetry(p *api.Problem) *api.Problem {
	p.RetryAfter = 1
	return p
}

// stateProblem returns the problem for a command that the state machine rejected.
func (c *Call) stateProblem(e *fsm.Error) *api.Problem {
	status := http.StatusConflict
	next := ""
	switch e.Code {
	case fsm.CodeInvalid:
		status = http.StatusUnprocessableEntity
	case fsm.CodeNotFound:
		status = http.StatusNotFound
	case fsm.CodeRemoved:
		status = http.StatusGone
	case fsm.CodeConflict:
		next = "read it again, then repeat the change"
	case fsm.CodeSeat:
		next = "usher license seats shows who holds the seats; release one, or wait until one is free"
	case fsm.CodeFeature:
		next = "upgrade usher on every node"
	}
	// A PUT with If-Match fails its precondition if the row does not exist. If the caller expected the row to be absent, "not
	// found" must refer to another object, so it is reported as it is.
	absent := e.Code == fsm.CodeNotFound && c.Request.Method == http.MethodPut && c.Condition.Match != fsm.Absent
	if c.Condition.Given && (e.Code == fsm.CodeConflict || absent) {
		return NewProblem(http.StatusPreconditionFailed, api.CodePrecondition, e.Error(), "read it again, then repeat the change")
	}
	return NewProblem(status, api.Code(e.Code), e.Error(), next)
}

// quorumDetail describes the loss of quorum, without the errors of the individual attempts.
func quorumDetail(err error) string {
	detail := consensus.ErrNoQuorum.Error()
	if q, ok := errors.AsType[*consensus.QuorumError](err); ok {
		detail = q.Error()
	}
	if errors.Is(err, consensus.ErrUnknown) {
		detail += "; the command had been sent before the quorum was lost and may still be applied"
	}
	return detail
}

// NewProblem makes a Problem whose title is that of the HTTP status.
func NewProblem(status int, code api.Code, detail, next string) *api.Problem {
	return &api.Problem{
		Type: "urn:usher:problem:" + string(code), Title: http.StatusText(status),
		Status: status, Detail: detail, Code: code, Next: next,
	}
}

// Flatten returns the texts and the actions of some advice, for the responses that list them separately.
func Flatten(all []api.Advice) (texts []string, actions []api.Action) {
	for _, a := range all {
		texts = append(texts, a.String())
		actions = append(actions, a.Actions...)
	}
	return texts, actions
}

// Limits for log lines about refused requests.
const (
	RefusalWindow   = time.Minute
	maxRefusalKinds = 100 // number of distinct kinds that are logged per window
)

// refusalLog limits the log lines about refused requests, so that clients cannot fill the disk. Each kind of refusal is logged once
// per minute, followed by a count of the omitted ones. The first request after the minute triggers that count.
type refusalLog struct {
	now       func() time.Time
	windowEnd atomic.Int64 // end of the current minute, in Unix nanoseconds; 0 if no minute has started
	mu        sync.Mutex
	kinds     map[refusal]int // number of unlogged refusals of each kind
	overflow  int             // number of refusals that were not logged because there were too many kinds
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
		r.windowEnd.Store(r.now().Add(RefusalWindow).UnixNano())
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
		return nil // Another request has already taken the counts.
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

// LogRefusal logs requests that were refused for lack of permission.
func (c *Call) LogRefusal(p *api.Problem) {
	switch p.Status {
	case http.StatusUnauthorized, http.StatusForbidden, http.StatusMisdirectedRequest, http.StatusTooManyRequests:
	default:
		return
	}
	k := refusal{limitedAddress(c.Request.RemoteAddr), p.Status, string(p.Code)}
	if p.Status == http.StatusUnauthorized {
		// The detail of a 401 is one of a few fixed texts, so it is safe to log. The details of other statuses may contain client
		// input.
		k.reason = p.Detail
	}
	if !c.s.refusals.add(k) {
		return
	}
	e := c.s.log.WithLevel(refusalLevel(p.Status)).Str(logs.Addr, c.Request.RemoteAddr).Str("origin", string(c.Origin)).
		Str(logs.Method, excerpt.Of(c.Request.Method, 16)).Str(logs.Path, excerpt.Of(c.Request.URL.Path, 128)).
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
func (c *Call) tokenID() string {
	text, _ := Bearer(c.Request.Header)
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
