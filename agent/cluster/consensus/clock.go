package consensus

import (
	"context"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/cluster/consensus/pulse"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// The leader's wall clock provides the state's time as long as it advances normally. docs/adr/0031 describes how clock jumps are
// handled.
const (
	clockTolerance  = 2 * time.Second  // clocks that differ by no more than this agree
	clockStepDown   = 30 * time.Second // a new leader whose clock is off by more than this steps down
	clockTrustAfter = time.Minute      // without other voters, a clock jump is trusted after this long
	clockFresh      = 5 * time.Second  // clock readings from older pulses are ignored
	clockInterval   = time.Second      // matches the interval between pulses
)

// clock provides the time of new entries, from this node's clocks and those that the voters report in their pulses. Its decisions are
// in clock_choice.go. On the leader, leadership runs keepTime for each term.
//
// Timestamps follow the monotonic clock, so a wrong wall clock expires nothing, unless most voters share it or an only voter keeps it
// for clockTrustAfter. The state's time jumps only through SetClock, or when a node that has just started cannot know how long it was down.
type clock struct {
	local *replica
	links *links
	pace  *pace
	wall  func() time.Time // see Config.Now

	keeper timekeeper
	others clockCache
}

// applyFunc is Store.Apply. The clock takes it as a parameter, because the proposer in turn needs the clock.
type applyFunc func(context.Context, fsm.Proposal) (fsm.Result, error)

// otherClocks returns how far the clocks of the other live voters are ahead of ours.
func (c *clock) otherClocks() map[peer.ID]time.Duration {
	out := map[peer.ID]time.Duration{}
	now, fresh := c.wall(), clockFresh
	if c.pace.patient.Load() {
		fresh += SlowBeat
	}
	for _, id := range c.local.voters() {
		if b, ok := c.links.hub.Latest(id); ok && id != c.local.self && now.Sub(b.Received).Abs() < fresh {
			out[id] = aheadNow(b, now)
		}
	}
	return out
}

// aheadNow returns how far the clock reported in b is ahead of ours now. This differs from b.Ahead if our clock has been set since
// then, which is detected if now has a monotonic reading.
func aheadNow(b pulse.Beat, now time.Time) time.Duration {
	return aheadAfter(b.Ahead, now.Sub(b.Received), now.Round(0).Sub(b.Received.Round(0)))
}

// aheadAfter corrects the measured offset of another node's clock for changes to our wall clock. passed is the time that has really
// elapsed since the measurement, and byWall is how far our wall clock has advanced meanwhile.
func aheadAfter(ahead, passed, byWall time.Duration) time.Duration { return ahead + passed - byWall }

// followTime restarts the extrapolation from the current state's time, unless this node is the leader and so sets that time.
func (c *clock) followTime() {
	if t := c.local.terms.now(); t.ctx == nil || !t.isReady() {
		c.keeper.follow(c.local.state.View().At(), c.wall())
	}
}

// clockReading is one reading of all clocks.
type clockReading struct {
	seen         time.Time // monotonic time of the reading
	extrapolated time.Time // the extrapolated time
	time         time.Time // the best estimate of the true time
	clocks       clocks
}

// jumped reports whether the time has jumped forward or backward relative to the monotonic clock.
func (n clockReading) jumped() bool { return n.time.Sub(n.extrapolated).Abs() > clockTolerance }

// readClocks compares the local clock and the other voters' clocks with the extrapolated time.
func (c *clock) readClocks() clockReading {
	now, wall := time.Now(), c.wall()
	at, all := c.keeper.extrapolated(wall, now)
	for _, ahead := range c.others.get(wall, c.otherClocks) {
		all.others = append(all.others, all.own+ahead)
	}
	return clockReading{now, at, at.Add(chooseTime(all)), all}
}

// stamped returns the timestamp for a new entry. Once all nodes support SetClock, the time jumps only through that command. The
// exception is a forward jump on a node that has just started, because it cannot know how long it was down.
func (c *clock) stamped(n clockReading) time.Time {
	isKnownJump := n.jumped() && (n.clocks.steady || n.time.Before(n.extrapolated))
	if isKnownJump && c.setsClock() {
		return n.extrapolated
	}
	return n.time
}

// setsClock reports whether the cluster's feature level allows the SetClock command.
func (c *clock) setsClock() bool {
	return c.local.View().FeatureLevel() >= fsm.KindSetClock.Level()
}

// Now returns the cluster's time. The leader schedules its work by this time, whatever its own clock shows.
func (c *clock) Now() time.Time { return c.stamped(c.readClocks()) }

// stamp returns the timestamp for an entry that is being created, and updates the extrapolation if necessary.
func (c *clock) stamp() fsm.Stamp {
	n := c.readClocks()
	at := c.stamped(n)
	if !n.clocks.steady || !at.Equal(n.extrapolated) && n.jumped() {
		c.keeper.settle(at, n.seen, true)
	}
	return fsm.StampOf(at)
}

// keepTime corrects the state's clock whenever necessary, until the term ends.
func (c *clock) keepTime(t term, apply applyFunc) {
	for t.ctx.Err() == nil {
		c.setClock(t.ctx, apply)
		select {
		case <-cadence.Next(clockInterval):
		case <-t.ctx.Done():
		}
	}
}

// setClock sets the state's clock if the nodes' clocks have jumped, or if the state's clock is ahead of them.
func (c *clock) setClock(ctx context.Context, apply applyFunc) {
	n, state := c.readClocks(), c.local.View().At()
	ahead := state.Sub(n.time) > clockTolerance
	isOnTime := n.clocks.steady && !ahead && !n.jumped()
	if isOnTime && n.clocks.majority() != nil {
		c.keeper.settle(n.time, n.seen, true) // keep the drift between wall and monotonic clocks from adding up to a jump
		return
	}

	// A jump right after a start needs no command, because stamped already puts the new time on the next entry.
	isWrong := ahead || n.jumped() && n.clocks.steady
	if !c.setsClock() || !isWrong {
		return
	}

	c.local.log.Warn().Time("from", state).Time("to", n.time).
		Msg("setting the cluster's clock, because the voters' clocks have jumped or the cluster's clock was ahead of them")

	// Adopt the earlier time locally first. Otherwise the next entry would carry the old time and undo SetClock.
	if ahead {
		c.keeper.settle(n.time, n.seen, true)
	}

	actor := fsm.Actor{Kind: fsm.ActorNode, ID: string(c.local.self), Via: c.local.self}
	_, err := apply(ctx, fsm.Proposal{Actor: actor, Command: &fsm.SetClock{To: fsm.StampOf(n.time)}})
	switch {
	case err == nil:
		c.keeper.settle(n.time, n.seen, true)
	case ctx.Err() == nil:
		c.local.log.Warn().Err(err).Msg("cannot set the cluster's clock yet")
	}
}

// WrongClocks returns the voters whose clocks differ from the cluster's time, and how far ahead each is.
func (c *clock) WrongClocks() map[peer.ID]time.Duration {
	n := c.readClocks()
	off := n.extrapolated.Add(n.clocks.own).Sub(n.time)
	all := c.others.get(c.wall(), c.otherClocks)
	all[c.local.self] = 0
	for id, ahead := range all {
		all[id] = ahead + off
		if all[id].Abs() <= clockTolerance {
			delete(all, id)
		}
	}
	return all
}
