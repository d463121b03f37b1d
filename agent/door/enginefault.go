package door

import (
	"errors"
	"os"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

// Names of the timeout settings that end an idle request.
const (
	settingHeadTimeout = "door.head_timeout"        // the engine does not start its response
	settingAnswerIdle  = "door.answer_idle_timeout" // the engine stalls during its response
	settingBodyIdle    = "door.body_idle_timeout"   // the client stalls
)

// limitPassed returns the name of the timeout setting that caused err, or "" for other errors.
func limitPassed(err error) string {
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
	reason, setting := notHTTP(err), limitPassed(err)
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
