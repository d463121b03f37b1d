package consensus

import (
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/fsm/peer"
)

// giveWayAfter is how long a leader must be the one that stalls. If all machines begin to stall, the others report it by then.
const giveWayAfter = 5 * time.Second

// giveWayIfSlow moves the leadership away from a machine that stalls while a majority does not. No election would do that, because the
// leader's delays lengthen the others' timeouts. planned is the previous result: when to act, or zero if there is no reason to.
func (h *handover) giveWayIfSlow(voters []peer.ID, planned, now time.Time) time.Time {
	to := h.steadierVoter(voters)
	switch {
	case to == "":
		return time.Time{}
	case planned.IsZero():
		return now.Add(giveWayAfter)
	case now.Before(planned):
		return planned
	}

	local := h.local
	local.log.Warn().Str(logs.Peer, string(to)).Msg("this agent stalls repeatedly, so it hands over the central role")
	local.life.loops.Go(func() {
		if err := h.Handover(local.life.ctx, to); err != nil && local.Leader() == local.self {
			h.Yield() // This node may be too slow even for a handover.
		}
	})
	return now.Add(yieldPause)
}

// steadierVoter returns another voter if this node stalls repeatedly, and those that do not are a majority. Otherwise it returns "".
func (h *handover) steadierVoter(voters []peer.ID) peer.ID {
	if !h.timing.stallsRepeatedly() {
		return ""
	}

	steady := slices.DeleteFunc(slices.Clone(voters), func(id peer.ID) bool {
		beat, _ := h.links.hub.Latest(id)
		return id == h.local.self || beat.Stalls || h.links.wall().Sub(beat.Received) >= stallsHeldFor
	})
	if len(steady) <= len(voters)/2 {
		return ""
	}
	return steady[0]
}
