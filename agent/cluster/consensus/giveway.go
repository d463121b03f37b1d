package consensus

import (
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	// giveWayAfter is how long a leader must be the one that stalls. If all machines begin to stall, the others report it by then.
	giveWayAfter = 5 * time.Second
	// levelStalls is the feature level from which every node reports its stalls.
	levelStalls = 13
)

// giveWayIfSlow moves the leadership away from a machine that stalls while a majority does not. No election would do that, because the
// leader's delays lengthen the others' timeouts.
func (t *electionTimer) giveWayIfSlow(voters []peer.ID, now time.Time) {
	s := t.s
	to := s.steadierVoter(voters)
	switch {
	case to == "":
		t.giveWay = time.Time{}
	case t.giveWay.IsZero():
		t.giveWay = now.Add(giveWayAfter)
	case !now.Before(t.giveWay):
		t.giveWay = now.Add(yieldPause)
		s.log.Warn().Str(logs.Peer, string(to)).Msg("this agent stalls repeatedly, so it hands over the central role")
		s.wg.Go(func() {
			if err := s.Handover(s.life, to); err != nil && s.Leader() == s.cfg.Self {
				s.Yield() // This node may be too slow even for a handover.
			}
		})
	}
}

// steadierVoter returns another voter if this node stalls repeatedly, and those that do not are a majority. Otherwise it returns "".
func (s *Store) steadierVoter(voters []peer.ID) peer.ID {
	if !s.stalls.recent().repeated {
		return ""
	}
	steady := slices.DeleteFunc(slices.Clone(voters), func(id peer.ID) bool {
		beat, _ := s.pulse.Latest(id)
		return id == s.cfg.Self || beat.Stalls || s.cfg.Now().Sub(beat.Received) >= stallsHeldFor
	})
	if s.View().FeatureLevel() < levelStalls || len(steady) <= len(voters)/2 {
		return ""
	}
	return steady[0]
}
