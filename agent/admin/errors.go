package admin

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/fsm"
)

func malformed(detail, next string) *api.Problem {
	return problem(http.StatusBadRequest, api.CodeInvalid, detail, next)
}

func invalid(detail, next string) *api.Problem {
	return problem(http.StatusUnprocessableEntity, api.CodeInvalid, detail, next)
}

func notFound(format string, args ...any) *api.Problem {
	return problem(http.StatusNotFound, api.CodeNotFound, fmt.Sprintf(format, args...), "")
}

func invalidParameter(name, value, next string) *api.Problem {
	return malformed(fmt.Sprintf("the parameter %s=%s is not valid", name, truncate(value, 64)), next)
}

// problemOf converts any error to the problem document for the client. The order of the cases matters, because a consensus error
// may wrap the less informative error of the last attempt.
func (c *call) problemOf(err error) *api.Problem {
	var refused *fsm.Error
	var p *api.Problem
	switch {
	case errors.As(err, &refused):
		return c.stateProblem(refused)
	case errors.Is(err, consensus.ErrNoQuorum):
		q := problem(http.StatusServiceUnavailable, api.CodeNoQuorum, quorumDetail(err),
			"bring a majority of the voters back (usher status shows which are unreachable); if they are permanently lost, run usher "+
				"recover on a remaining one")
		q.MaybeDone = errors.Is(err, consensus.ErrUnknown)
		return withRetry(q)
	case errors.Is(err, consensus.ErrUnknown):
		u := problem(http.StatusGatewayTimeout, api.CodeUnknownOutcome, "the change was sent, but it is not known whether it was applied",
			"check the current state, or repeat the request with the same Idempotency-Key, which is safe")
		u.MaybeDone = true
		return u
	case errors.Is(err, consensus.ErrDenied):
		if errors.As(err, &p) {
			return p
		}
		return problem(http.StatusForbidden, api.CodeDenied, "the central node did not accept the caller", "")
	case errors.Is(err, consensus.ErrBusy):
		return busyProblem()
	case errors.Is(err, consensus.ErrClosed), errors.Is(err, context.Canceled):
		return stoppingProblem()
	case errors.Is(err, context.DeadlineExceeded):
		return withRetry(problem(http.StatusGatewayTimeout, api.CodeTimeout, "the request timed out", "try again"))
	case errors.Is(err, fsm.ErrNoState):
		return withRetry(problem(http.StatusServiceUnavailable, api.CodeNoQuorum, err.Error(), "wait until this node has connected to the other nodes"))
	case errors.As(err, &p):
		return p
	}
	c.s.log.Error().Err(err).Str(logs.Method, c.r.Method).Str(logs.Path, c.route.pattern).Msg("admin request failed")
	return problem(http.StatusInternalServerError, api.CodeInternal, "internal error; see the agent's log for details", "")
}

func busyProblem() *api.Problem {
	return withRetry(problem(http.StatusServiceUnavailable, api.CodeBusy, "too many commands are waiting; this one was not applied", "send it again later"))
}

func withRetry(p *api.Problem) *api.Problem {
	p.RetryAfter = 1
	return p
}

// stateProblem returns the problem for a command that the state machine rejected.
func (c *call) stateProblem(e *fsm.Error) *api.Problem {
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
	// If the caller expected the row to be absent, "not found" refers to something else.
	absent := e.Code == fsm.CodeNotFound && c.r.Method == http.MethodPut && c.condition.match != fsm.Absent
	if c.condition.given && (e.Code == fsm.CodeConflict || absent) {
		return problem(http.StatusPreconditionFailed, api.CodePrecondition, e.Message, "read it again, then repeat the change")
	}
	return problem(status, api.Code(e.Code), e.Message, next)
}

// quorumDetail describes the loss of quorum, without the errors of the individual attempts.
func quorumDetail(err error) string {
	detail := consensus.ErrNoQuorum.Error()
	var q *consensus.QuorumError
	if errors.As(err, &q) {
		detail = q.Error()
	}
	if errors.Is(err, consensus.ErrUnknown) {
		detail += "; the command had been sent before the quorum was lost and may still be applied"
	}
	return detail
}

// problem makes a Problem whose title is that of the HTTP status.
func problem(status int, code api.Code, detail, next string) *api.Problem {
	return &api.Problem{
		Type: "urn:usher:problem:" + string(code), Title: http.StatusText(status),
		Status: status, Detail: detail, Code: code, Next: next,
	}
}

// truncate shortens what a caller sent before it is echoed.
func truncate(s string, n int) string {
	if len(s) <= n {
		return s
	}
	return strings.ToValidUTF8(s[:n], "") + "…"
}
