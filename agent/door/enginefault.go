package door

import (
	"errors"
	"os"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

// Settings that end a request on which nothing happens, each for whoever is silent.
const (
	settingHeadTimeout = "door.head_timeout"        // the engine, until it answers
	settingAnswerIdle  = "door.answer_idle_timeout" // the engine, within its answer
	settingBodyIdle    = "door.body_idle_timeout"   // the client
)

// limitPassed names the setting by which a request has ended, "" when it ended otherwise.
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

// notHTTP is why an answer is not HTTP, "" when that was not the fault.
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

// reportEngine tells operators what they can mend of an engine beside this agent: an answer that is
// not HTTP, or that takes longer than a setting allows. Each fault of an engine has a line a minute.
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
		ev.Str("reason", reason).Msg("the engine's answer is not HTTP")
		return
	}
	ev.Str("setting", setting).Msg("the engine was silent for longer than a setting allows")
}
