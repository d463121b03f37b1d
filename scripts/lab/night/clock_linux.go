package night

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/lab/history"
	"github.com/ushercluster/usher/scripts/lab/load"
	"github.com/ushercluster/usher/scripts/lab/world"
)

// clockWithin is the allowed difference between a command's timestamp and the time of its request. It covers the leader's
// corrections and rounding.
const clockWithin = 5 * time.Second

// wrongClock skews the leader's clock and then a follower's, and finally tries to make that follower the leader.
func wrongClock(ctx context.Context, s *rehearsal) error {
	leader, err := s.w.Leader(ctx)
	if err != nil {
		return err
	}
	// Offsets stay under an hour. Further ahead, sessions would expire; further back, a new cluster's certificates would not be
	// valid yet.
	wrong := []time.Duration{time.Minute, 10 * time.Minute, 40 * time.Minute, -time.Minute, -10 * time.Minute, -40 * time.Minute}
	// The leader gets one of the three forward offsets, because a leader whose clock is ahead could advance the state's time at once.
	first := s.rng.IntN(3)
	ahead, other := wrong[first], wrong[(first+1+s.rng.IntN(len(wrong)-1))%len(wrong)]
	if err := s.clockOf(ctx, leader, ahead); err != nil {
		return err
	}
	follower := s.w.Others(leader)[s.rng.IntN(2)]
	if now, err := s.w.Leader(ctx); err != nil {
		return err
	} else if now == follower {
		follower = s.w.Others(leader, now)[0]
	}
	if err := s.clockOf(ctx, follower, other); err != nil {
		return err
	}
	if err := s.doesNotLead(ctx, follower, other); err != nil {
		return err
	}
	if err := s.stateTime(ctx); err != nil {
		return err
	}
	a, err := s.runLine(ctx, follower, done, lineTaskHistory, map[string]string{"NAME": load.TaskName(0)})
	if err == nil && len(cellsOf(a.Out, "DUE")) == 0 {
		err = fmt.Errorf("usher task history shows nothing:\n%s", a.Out)
	}
	return err
}

// clockOf skews a node's clock, checks that usher doctor reports it, and corrects it.
func (s *rehearsal) clockOf(ctx context.Context, n *world.Node, ahead time.Duration) error {
	s.lost(n, history.LossUnknown)
	if err := n.SetClock(ahead); err != nil {
		return err
	}
	for _, o := range s.w.Nodes {
		if err := s.doctorSays(ctx, o, "clock"); err != nil {
			return err
		}
	}
	if err := s.wait(ctx, 3*time.Second); err != nil {
		return err
	}
	s.saw("the clock of %s was %s ahead: usher doctor says so on each node", n.Name, ahead)
	if err := n.SetClock(0); err != nil {
		return err
	}
	if err := s.w.Whole(ctx, wholeWithin); err != nil {
		return err
	}
	s.back(n)
	return nil
}

// doesNotLead checks that a node with a wrong clock gives up the leadership.
func (s *rehearsal) doesNotLead(ctx context.Context, n *world.Node, ahead time.Duration) error {
	s.lost(n, history.LossUnknown)
	if err := n.SetClock(ahead); err != nil {
		return err
	}
	if err := s.wait(ctx, 3*time.Second); err != nil {
		return err
	}
	_, _ = n.Client.MoveCentral(ctx, n.Name) // the result is ignored, because the node may briefly lead before it gives up
	if err := cluster.Until(ctx, 30*time.Second, "another node leads", func(ctx context.Context) error {
		leader, err := s.w.Leader(ctx)
		if err == nil && leader == n {
			err = fmt.Errorf("%s leads, with its clock %s ahead", n.Name, ahead)
		}
		return err
	}); err != nil {
		return err
	}
	text, err := os.ReadFile(n.Log)
	if err != nil {
		return err
	}
	if !strings.Contains(string(text), "this node's clock is far off") {
		return fmt.Errorf("the log of %s does not say that its clock is wrong", n.Name)
	}
	s.saw("%s, made central with its clock %s ahead, gave that up and its log says why", n.Name, ahead)
	if err := n.SetClock(0); err != nil {
		return err
	}
	if err := s.w.Whole(ctx, wholeWithin); err != nil {
		return err
	}
	s.back(n)
	return nil
}

// stateTime checks that the tokens' creation times never decrease, and are close to the times of their requests.
func (s *rehearsal) stateTime(ctx context.Context) error {
	var rows []api.Token
	if err := each(ctx, s.w.Nodes[0].Client.Tokens, func(t api.Token) { rows = append(rows, t) }); err != nil {
		return err
	}
	slices.SortFunc(rows, func(a, b api.Token) int { return int(int64(a.Created) - int64(b.Created)) })
	for i := 1; i < len(rows); i++ {
		if rows[i].Born.Before(rows[i-1].Born) {
			return fmt.Errorf("the state's time went back: %s at revision %d was created at %s, but %s at revision %d at %s",
				rows[i].Name, rows[i].Created, rows[i].Born, rows[i-1].Name, rows[i-1].Created, rows[i-1].Born)
		}
	}
	born := map[string]time.Time{}
	for _, r := range rows {
		born[r.Name] = r.Born
	}
	n := 0
	for _, t := range s.ledger.all() {
		at, there := born[t.Name]
		if !t.OK || t.Kind != aToken || !there {
			continue
		}
		n++
		if at.Before(t.Begin.Add(-clockWithin)) || at.After(t.End.Add(clockWithin)) {
			return fmt.Errorf("creation time = %s, want within %s of the request: %s", at.UTC().Format(time.DateTime), clockWithin, t)
		}
	}
	s.saw("the state's time never went back, and is right for %d tokens", n)
	return nil
}
