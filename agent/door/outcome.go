package door

import (
	"errors"
	"net/http"
	"os"

	"github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

// Log keys that only the door uses.
const (
	fieldLogClient  = "client"
	fieldLogHost    = "host"
	fieldLogCode    = "code"
	fieldLogRequest = "request"
	fieldLogBytes   = "bytes"
	fieldLogUser    = "user"
	fieldLogFrom    = "from"
)

// result is the outcome of a user's request.
type result struct {
	status  int           // 0 if no response header was sent
	bytes   int64         // size of the response body
	broken  bool          // the response was truncated
	isCut   bool          // the client is not to blame for that; see brokeOff
	code    string        // the door's error code; "" for an engine's response
	engine  peer.EngineID // the engine that responded or was tried last
	session session.ID

	isStarting bool // see attempt
}

// recordResult records a user's finished request in the metrics and, if the settings say so, in the access log.
func (d *Door) recordResult(r *request, a *result) {
	took := d.cfg.Now().Sub(r.began)
	isAbandoned := a.status == 0 && r.waitedInVain(took)
	hasFailed := isServerError(a.status, a.isStarting) || a.isCut || isAbandoned

	d.metrics.countResponse(a.status, took, hasFailed)
	if a.status != http.StatusSwitchingProtocols { // the duration of a WebSocket is not a response time
		d.metrics.applications.Record(r.set.Application.Name, took, hasFailed)
	}
	if r.logged(a.status, a.broken) {
		line := r.accessLine(a)
		d.writeAccess(&line, a.status, a.bytes, took)
	}
}

// logged reports whether the request belongs in the access log.
func (r *request) logged(status int, broken bool) bool {
	failed := status < 100 || status >= 400 || broken
	return r.set.AccessLog == AccessAll || r.set.AccessLog != AccessOff && failed || r.sampled
}

// sample selects one request in every AccessSample for the access log.
func (d *Door) sample(set *Settings) bool {
	return set.AccessLog == AccessSampled && d.sampleCount.Add(1)%uint64(max(set.AccessSample, 1)) == 0
}

// recordFailure counts and logs a failed attempt to forward a request.
func (d *Door) recordFailure(x *exchange, f *session.Failure) {
	kind := string(f.Refusal)
	switch {
	case f.CircuitOpenFor > 0:
		kind = kindCircuitOpen
	case f.ClientGone:
		kind = "client_gone"
	case f.Final != nil:
		kind = f.Final.Code
	}
	d.metrics.failures.WithLabelValues(knownKind(kind)).Inc()
	d.log.Debug().Str(logs.Engine, string(x.engine)).Str(logs.Session, x.session.Short()).
		Str("kind", kind).Err(f.Err).Msg("request not served")
}

// kindCircuitOpen is the metric label for an attempt that an open circuit breaker refused.
const kindCircuitOpen = "engine_circuit_open"

// knownKind maps unknown kinds, which a peer of another version may send, to "other", so that they do not become metric labels.
func knownKind(kind string) string {
	switch session.Refusal(kind) {
	case session.RefusedNotHere, session.RefusedDead, session.RefusedLost, session.RefusedBusy, session.RefusedUnhealthy,
		session.RefusedDraining, session.RefusedFull, session.RefusedEnded, session.RefusedMoved, session.RefusedOtherUser,
		session.RefusedNotHome, session.RefusedNoHome,
		session.RefusedNoSeat, session.RefusedGone, session.RefusedUnreachable, "client_gone", kindCircuitOpen:
		return kind
	}
	for _, p := range []*page.Problem{page.BodyTooLarge, page.BodyStalled, page.EngineTimeout, page.BadResponse, page.BadRequest,
		page.HeadersTooLarge, page.NotFound} {
		if p.Code == kind {
			return kind
		}
	}
	return "other"
}

// recordBroken records that a response or a tunnel ended early. It does nothing if err is nil.
func (d *Door) recordBroken(p *reply, engine peer.EngineID, err error) {
	if err == nil {
		return
	}
	p.cause = err
	kind := "answer_cut"
	if _, ok := errors.AsType[*clientError](err); ok || p.r.Context().Err() != nil {
		kind = "client_gone"
	}
	d.recordTruncated(engine, kind, err)
}

// recordTruncated counts and logs a truncated response. It does nothing if err is nil.
func (d *Door) recordTruncated(engine peer.EngineID, kind string, err error) {
	if err == nil {
		return
	}
	d.metrics.failures.WithLabelValues(kind).Inc()
	if engine.Node() == d.cfg.Self {
		d.reportEngine(engine, err)
	}
	// The response has begun, so the door cannot tell the client with a 408. Log the exceeded limit instead.
	if errors.Is(err, errBodyStalled) {
		if show, hidden := d.damper.See("idle request "+string(engine), d.wall()); show {
			d.log.Info().Str(logs.Engine, string(engine)).Str("setting", settingBodyIdle).Uint64("repeated", hidden).
				Msg("ended a request whose client and engine were both idle for longer than a setting allows")
		}
	}
	d.log.Debug().Str(logs.Engine, string(engine)).Str("kind", kind).Str("setting", exceededTimeout(err)).Err(err).Msg("response truncated")
}

// recordMove counts, logs and reports a session's move to another engine.
func (d *Door) recordMove(from session.Ending, to peer.EngineID, why placement.Reason) {
	d.reportEnding(from)
	d.metrics.moves.Inc()
	d.metrics.total.moves.Add(1)
	d.log.Info().Str(logs.Session, from.Session.Short()).Str(fieldLogFrom, string(from.Engine)).
		Str(logs.Engine, string(to)).Str("reason", string(why)).Msg("session moves")
}

// Names of the timeout settings that end an idle request.
const (
	settingHeadTimeout = "door.head_timeout"        // the engine does not start its response
	settingAnswerIdle  = "door.answer_idle_timeout" // the engine stalls during its response
	settingBodyIdle    = "door.body_idle_timeout"   // the client stalls
)

// exceededTimeout returns the name of the timeout setting that caused err, or "" for other errors.
func exceededTimeout(err error) string {
	var (
		limit  *upstream.TimeoutError
		client *clientError
	)
	late := errors.As(err, &limit)
	switch {
	case errors.Is(err, errBodyStalled), errors.As(err, &client) && errors.Is(err, os.ErrDeadlineExceeded):
		return settingBodyIdle
	case late && (limit.Phase == upstream.PhaseHead || limit.Phase == upstream.PhaseSend):
		return settingHeadTimeout
	case late && limit.Phase == upstream.PhaseBody:
		return settingAnswerIdle
	}
	return ""
}

// notHTTP returns why a response was not valid HTTP, or "" for other errors.
func notHTTP(err error) string {
	var (
		bad  *upstream.BadAnswerError
		head *http1.Error
	)
	switch {
	case errors.As(err, &bad):
		return bad.Reason
	case errors.As(err, &head):
		return head.Reason
	}
	return ""
}

// reportEngine logs the faults of a local engine that operators can fix: invalid HTTP and timeouts. It logs each fault at most once
// a minute per engine.
func (d *Door) reportEngine(engine peer.EngineID, err error) {
	reason, setting := notHTTP(err), exceededTimeout(err)
	// Log only faults of the engine: an invalid response or one of its timeouts. A stalled client is not its fault.
	if reason == "" && (setting == "" || setting == settingBodyIdle) {
		return
	}
	show, hidden := d.damper.See("engine "+string(engine)+" "+reason+setting, d.wall())
	if !show {
		return
	}
	ev := d.log.Warn().Str(logs.Engine, string(engine)).Uint64("repeated", hidden)
	if reason != "" {
		ev.Str("reason", reason).Msg("the engine's response is not valid HTTP")
		return
	}
	ev.Str("setting", setting).Msg("the engine was silent for longer than a setting allows")
}

// The entry door reports sign-ins and refusals to Config.Record. The owner reports each document of a session when the engine first
// serves it.

// record writes an audit record for this request.
func (x *exchange) record(kind audit.Kind, user, reason string) {
	if x.d.cfg.Record != nil {
		x.d.cfg.Record(audit.Record{
			Kind: kind, User: user, Document: x.document, Application: x.set.Application.Name, Client: string(x.req.client.addr.Text),
			Reason: reason,
		})
	}
}

// opens reports whether a response with this status counts as opening a document.
func opens(status int) bool { return status < http.StatusBadRequest }

// recordOpening writes an audit record the first time that a session opens a document.
func (d *Door) recordOpening(r *session.Session, document string) {
	user, client, first := d.owner.MarkOpened(r, document)
	if !first || d.cfg.Record == nil {
		return
	}
	a := audit.Record{
		Kind: audit.Opened, User: user, Document: document, Application: d.settings().OfEngine(r.Engine.Name()).Application.Name,
		Session: r.ID.Short(), Adopted: r.Adopted(),
	}
	if client.IsValid() {
		a.Client = client.String()
	}
	d.cfg.Record(a)
}
