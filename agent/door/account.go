package door

import (
	"errors"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// Log fields that only the door has.
const (
	fieldLogClient  = "client"
	fieldLogCode    = "code"
	fieldLogRequest = "request"
	fieldLogBytes   = "bytes"
	fieldLogUser    = "user"
	fieldLogFrom    = "from"
	fieldStanding   = "standing"
	fieldCircuit    = "circuit"
)

// answered is how a request of a user ended.
type answered struct {
	status  int           // 0 when no head was sent
	bytes   int64         // of the body
	broken  bool          // the answer was cut short
	code    string        // of a problem; "" for an engine's answer
	engine  peer.EngineID // that answered, or was tried last
	session SessionID
}

// account counts a request of a user that is done, and writes its line in the access log if it is
// to have one.
func (d *Door) account(r *request, a *answered) {
	took := d.cfg.Now().Sub(r.began)
	d.metrics.answered(a.status, took)
	if r.logged(a.status, a.broken) {
		line := r.line(a.engine, a.session)
		line.code = a.code
		d.writeAccess(line, a.status, a.bytes, took)
	}
}

// logged reports whether a request has a line in the access log.
func (r *request) logged(status int, broken bool) bool {
	failed := status < 100 || status >= 400 || broken
	return r.set.AccessLog == AccessAll || r.set.AccessLog != AccessOff && failed || r.sampled
}

// sample picks one request in so many for the access log.
func (d *Door) sample(set *Settings) bool {
	return set.AccessLog == AccessSampled && d.draws.Add(1)%uint64(max(set.AccessSample, 1)) == 0
}

// failed counts and logs an attempt that came to nothing.
func (d *Door) failed(x *exchange, f *failure) {
	kind := string(f.refused)
	switch {
	case f.circuitOpenFor > 0:
		kind = kindCircuitOpen
	case f.gone:
		kind = "client_gone"
	case f.final != nil:
		kind = f.final.Code
	}
	d.metrics.failures.WithLabelValues(knownKind(kind)).Inc()
	d.log.Debug().Str(logs.Engine, string(x.engine)).Str(logs.Session, x.session.Short()).
		Str("kind", kind).Err(f.err).Msg("request not served")
}

// kindCircuitOpen is the kind of an attempt that an open circuit refused.
const kindCircuitOpen = "engine_circuit_open"

// knownKind keeps what a peer of another version may say out of the labels.
func knownKind(kind string) string {
	switch refusal(kind) {
	case refusedNotHere, refusedDead, refusedLost, refusedBusy, refusedUnhealthy, refusedDraining, refusedFull,
		refusedEnded, refusedMoved, refusedOtherUser, refusedNoSeat, refusedGone, refusedUnreachable, "client_gone", kindCircuitOpen:
		return kind
	}
	for _, p := range []*problem{problemTooLarge, problemBodyStalled, problemTimeout, problemBadAnswer, problemHead, problemFields, problemNotFound} {
		if p.Code == kind {
			return kind
		}
	}
	return "other"
}

// broke notes that an answer or a tunnel did not come to its end; nil is a good end.
func (d *Door) broke(p *reply, engine peer.EngineID, err error) {
	if err == nil {
		return
	}
	kind := "answer_cut"
	var c *clientError
	if errors.As(err, &c) || p.r.Context().Err() != nil {
		kind = "client_gone"
	}
	d.cutShort(engine, kind, err)
}

// cutShort notes what broke, unless err is nil.
func (d *Door) cutShort(engine peer.EngineID, kind string, err error) {
	if err == nil {
		return
	}
	d.metrics.failures.WithLabelValues(kind).Inc()
	if engine.Node() == d.cfg.Self {
		d.reportEngine(engine, err)
	}
	if errors.Is(err, errBodyStalled) { // The response has begun, so no 408 can name the limit.
		if show, hidden := d.damper.See("idle request "+string(engine), d.wall()); show {
			d.log.Info().Str(logs.Engine, string(engine)).Str("setting", settingBodyIdle).Uint64("repeated", hidden).
				Msg("ended a request whose client and engine were both idle for longer than a setting allows")
		}
	}
	d.log.Debug().Str(logs.Engine, string(engine)).Str("kind", kind).Str("setting", limitPassed(err)).Err(err).Msg("answer cut short")
}

// moved notes that a session has a new engine.
func (d *Door) moved(from, to binding, why placement.Reason) {
	d.metrics.moves.Inc()
	d.metrics.total.moves.Add(1)
	d.log.Info().Str(logs.Session, from.session.Short()).Str(fieldLogFrom, string(from.engine)).
		Str(logs.Engine, string(to.engine)).Str("reason", string(why)).Msg("session moves")
}
