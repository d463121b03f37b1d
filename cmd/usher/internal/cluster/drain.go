package cluster

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// maxSilentPolls is the number of consecutive polls for which a draining node may fail to respond. If gossip reports the node as
// lost, the wait ends sooner.
const maxSilentPolls = 15

func nodeDrain(c *command.Call) error {
	mover, err := newSessionMover(c)
	if err != nil {
		return err
	}
	if c.CLI.IsSet("engine") {
		return engineDrain(c, mover)
	}
	after := c.CLI.Bool("then-standby")
	drain := func(ctx context.Context, node string, s api.StateChange, opts ...api.Option) (api.Node, error) {
		if s.UntilRestart = c.CLI.Bool("until-restart"); after {
			s.Then = peer.StateStandby
		}
		return c.API.Drain(ctx, node, s, opts...)
	}
	if c.CLI.Bool("until-restart") {
		if err := checkUntilRestart(c); err != nil {
			return err
		}
	}
	if c.CLI.Bool("detach") {
		return nodeState(c, drain)
	}
	name, err := nodeOrSelf(c)
	if err != nil {
		return err
	}
	n, err := c.Request(func(ctx context.Context) (api.Node, error) {
		return drain(ctx, name, api.StateChange{Reason: c.CLI.String("reason"), Deadline: api.Duration(c.CLI.Duration("deadline"))})
	})
	if err != nil {
		return err
	}
	d, began, drained := drainProgress{since: n.Modified}, c.Now(), n.Name
	if c.CLI.Bool("until-restart") {
		d.planned = n.Restart
	}
	if after {
		d.then = n.StateThen
	}
	err = c.PollUntil(func(g *command.Progress) (bool, error) {
		if n, err = c.InvokeWith(c.API.Node, string(n.ID), api.Stale(), api.Counted()); err != nil {
			return false, err
		}
		deadline := c.CLI.Duration("deadline")
		// A reboot follows --until-restart, and would kill the runs, so its deadline applies only to users.
		d.overdue = deadline > 0 && c.Now().Sub(began) >= deadline && !c.CLI.Bool("until-restart")
		over, is, err := d.check(n)
		if over && d.planned != nil { // The reboot follows, and other nodes may have gone down during the drain.
			var all api.List[api.Node]
			all, err = c.ListAll(command.AllowStale(c.API.Nodes))
			if why := whyNeeded(n, all.Items); why != "" {
				over, is = false, "is drained, but "+why
			}
		}
		if err == nil {
			g.Show("%s %s, %s", n.Name, is, output.Duration(c.Now().Sub(began)))
		}
		// Sessions move only once the node knows of the drain. Until then, it could move them to another of its own engines.
		if err == nil && !over && d.silent == 0 {
			err = mover.moveAll(g)
		}
		return over, err
	})
	if err != nil {
		return command.ExplainInterrupt(err, drained+" is still draining",
			"usher node show "+drained+" shows the remaining sessions; usher node activate "+drained+" cancels the drain")
	}
	is := ""
	if n.State != peer.StateDraining { // on standby, either as requested or because another node has replaced it
		is = ", and is on " + string(n.State) + " now"
	}
	return c.Print(n, func(o *output.Printer) {
		o.Line("%s is drained after %s: no session is left%s", n.Name, output.Duration(c.Now().Sub(began).Round(time.Second)), is)
		if n.Count != nil && n.Count.Door != nil && n.Count.Door.Streams > 0 {
			o.Line("still connected: %s; stopping the node disconnects these users", streamsText(n.Count.Door.Streams))
		}
		if n.Count != nil && n.Count.Expired > 0 {
			o.Line("absent: the users of %s may still have work there; if they return before it is active, they get another engine",
				output.Plural(n.Count.Expired, "expired session"))
		}
		if len(n.Runs) > 0 {
			o.Line("still running: %s", strings.Join(n.Runs, ", "))
			o.Line("next: wait for these runs, or stop the node anyway; they then fail, and are retried if the task has attempts left")
		}
	})
}

// leftText describes what a drain waits for.
func leftText(sessions int, runs []string) string {
	if len(runs) == 0 {
		return output.Plural(sessions, "session") + " left"
	}
	return fmt.Sprintf("%s and %s left (%s)", output.Plural(sessions, "session"), output.Plural(len(runs), "run"), strings.Join(runs, ", "))
}

func streamsText(n int) string { return output.Plural(n, "open page") + " at its door or engines" }

// doorText describes what a drain waits for at the node's door, or returns "" if it does not wait there.
func doorText(c *api.Count) string {
	switch {
	case c == nil || c.Door == nil || c.Door.Wait == 0:
		return ""
	case c.Door.Streams == 0:
		return "; waiting until new connections go to other doors"
	}
	return "; waiting for " + streamsText(c.Door.Streams)
}

// drainProgress tracks a drain across polls. It trusts only a session count that the draining node itself reported after it learned
// of the drain. Load reports are ignored, because they may predate the drain or come from a lost node.
type drainProgress struct {
	since   uint64              // revision of the drain
	then    peer.State          // the state that follows the drain; "" for none
	silent  int                 // consecutive polls without a session count that the node made after it learned of the drain
	planned *api.PlannedRestart // the restart that --until-restart has announced
	overdue bool                // the deadline has passed: runs are no longer waited for
}

// check reports whether the last session, run and stream have ended, and describes the progress.
func (d *drainProgress) check(n api.Node) (over bool, is string, err error) {
	lost := n.Status == peer.StatusFailed || n.Status == peer.StatusLeft
	d.silent++
	late := d.silent > maxSilentPolls
	atDoor := doorText(n.Count)
	switch {
	// After a start, the node does not know its sessions yet, and is about to become active.
	case d.planned != nil && (n.Boot > d.planned.Boot || isRestarting(n)):
		return false, "", command.Failed("run the command again when it is active",
			"%s is not drained, because its agent has restarted meanwhile, or is about to", n.Name)
	// The node itself ends the drain, by entering the requested state after its last session.
	case n.Modified > d.since && d.then != "" && n.State == d.then:
		return true, "is drained", nil
		// Another node has replaced this one. That happens even if this node's door is still in use, so keep waiting until the door is
		// idle.
	case n.State == peer.StateStandby && n.StateReason == fsm.ReasonDrained:
		if n.Count != nil {
			d.silent = 0
		}
		return atDoor == "" && (n.Count != nil || lost || late), "has been replaced" + atDoor, nil
	case n.Modified >= d.since && n.State != peer.StateDraining:
		return false, "", command.Failed("see usher node show "+n.Name, "%s is %s: someone else has changed its state", n.Name, n.State)
	case n.Modified < d.since && late:
		return false, "", command.Failed("connect to another node with --address",
			"the responding node is behind, and has not received the drain of %s", n.Name)
	case n.Modified < d.since:
		return false, "will be drained: waiting for the responding node to catch up", nil
	case n.Count == nil && lost:
		return false, "", command.Failed("start it again, or remove it with usher node remove "+n.Name,
			"node %s does not respond and its status is %s; its sessions are lost, unless it is only unreachable", n.Name, n.Status)
	case n.Count == nil && late:
		return false, "", command.Failed("check the agent on that machine, then try again",
			"node %s does not respond, so it may still have sessions", n.Name)
	case n.Count == nil:
		return false, "is draining, but not responding", nil
	case n.Count.Revision < d.since && late:
		return false, "", command.Failed("see usher node show "+n.Name,
			"%s is behind: it has not received the drain request, and may still get new sessions", n.Name)
	case n.Count.Revision < d.since:
		return false, "has not started draining yet", nil
	}
	if d.silent = 0; n.Count.Obstacle != "" {
		return false, "", obstacleError(n)
	}
	if n.Count.Sessions == 0 && n.Homes > 0 {
		return false, "is draining: waiting until the files of " + output.Plural(n.Homes, "document") + " are closed and published", nil
	}
	empty := n.Count.Sessions == 0 && (len(n.Runs) == 0 || d.overdue) && atDoor == ""
	if d.then != "" && empty {
		return false, "is drained: waiting for the cluster to put it on " + string(d.then), nil
	}
	return empty, "is draining: " + leftText(n.Count.Sessions, n.Runs) + atDoor, nil
}

// obstacleError reports that a drain cannot finish.
func obstacleError(n api.Node) error {
	return command.Failed("correct that on "+n.Name+" and run the command again, or cancel the drain with usher node activate "+n.Name,
		"%s is still draining, and the app keeps serving there: %s", n.Name, output.Printable(n.Count.Obstacle))
}

// engineID returns the ID of the engine that NODE and --engine select.
func engineID(c *command.Call) (peer.EngineID, error) {
	node, err := nodeOrSelf(c)
	return peer.MakeEngineID(peer.ID(node), c.CLI.String("engine")), err
}

// ownerOfShared returns the ID of the node under which a shared engine is listed.
func ownerOfShared(c *command.Call, name string) (string, error) {
	l, err := c.ListAll(command.AllowStale(c.API.Engines))
	if err != nil {
		return "", err
	}
	for _, e := range l.Items {
		if e.Name == name && e.Shared {
			return string(e.Node.ID), nil
		}
	}
	return "", command.Usage("add the engine's NODE, or correct its name; usher engine list shows both",
		"NODE is missing, and no server without an agent is named %q", name)
}

// engineText names an engine in a sentence.
func engineText(e api.Engine) string {
	if e.Shared {
		return e.Name
	}
	return e.Name + " on " + output.NodeName(e.Node)
}

func engineState(c *command.Call, set func(context.Context, peer.EngineID, api.StateChange, ...api.Option) (api.Engine, error)) error {
	id, err := engineID(c)
	if err != nil {
		return err
	}
	e, err := c.Request(func(ctx context.Context) (api.Engine, error) {
		return set(ctx, id, api.StateChange{Reason: c.CLI.String("reason")})
	})
	if err != nil {
		return err
	}
	return c.Print(e, func(o *output.Printer) { o.Line("%s is %s", engineText(e), string(e.State)) })
}

// engineDrain drains one engine, and waits until its sessions and reloads have ended.
func engineDrain(c *command.Call, mover *sessionMover) error {
	deadline := c.CLI.Duration("deadline")
	switch {
	case c.CLI.Bool("then-standby") || c.CLI.Bool("until-restart"):
		return command.Usage("omit either --engine or these flags", "--then-standby and --until-restart apply only to whole nodes")
	case c.CLI.Bool("detach") && deadline > 0:
		return command.Usage("omit --detach or --deadline", "the deadline of one engine applies only while the command waits")
	case c.CLI.Bool("detach"):
		return engineState(c, c.API.DrainEngine)
	}
	id, err := engineID(c)
	if err != nil {
		return err
	}
	if node, _, _ := strings.Cut(string(id), "/"); deadline > 0 {
		c.AnnounceEnding(api.SessionFilter{Node: node, Engine: c.CLI.String("engine")}, true)
	}
	e, err := c.Request(func(ctx context.Context) (api.Engine, error) {
		return c.API.DrainEngine(ctx, id, api.StateChange{Reason: c.CLI.String("reason")})
	})
	if err != nil {
		return err
	}

	var absentRemain error // why the sessions whose node has stopped could not be ended
	polls, began, what := 0, c.Now(), engineText(e)
	err = c.PollUntil(func(g *command.Progress) (bool, error) {
		if e, err = c.InvokeWith(c.API.Engine, e.ID, api.Stale()); err != nil {
			return false, err
		}
		if e.State != peer.StateDraining && e.Modified == 0 {
			return false, command.Failed("see usher node show "+output.NodeName(e.Node),
				"%s is active: someone else has changed its state", what)
		}

		overdue := deadline > 0 && c.Now().Sub(began) >= deadline
		left := leftText(e.Sessions, e.Runs)
		if e.AbsentSessions > 0 && !overdue { // For a moment, the sessions that the deadline has ended count as absent.
			left += fmt.Sprintf(" (%d idle since their node stopped)", e.AbsentSessions)
		}
		g.Show("%s is draining: %s, %s", what, left, output.Duration(c.Now().Sub(began)))

		polls++
		isEmpty := e.Sessions == 0 && (len(e.Runs) == 0 || overdue)
		cannotEndMore := absentRemain != nil && e.Sessions == e.AbsentSessions
		over := (isEmpty || cannotEndMore) && polls >= settledPolls
		if overdue && !over {
			err := endSessions(c, e.ID)
			if err == nil && e.Shared {
				absentRemain = c.Do(func(ctx context.Context) error { return c.API.CloseEngineSessions(ctx, e.ID) })
			}
			return false, err
		}
		return over, mover.moveAll(g)
	})
	if err != nil {
		return command.ExplainInterrupt(err, what+" is still draining",
			"usher node activate "+output.NodeName(e.Node)+" --engine "+e.Name+" cancels it")
	}
	return c.Print(e, func(o *output.Printer) {
		for _, twin := range e.SameServer {
			o.Warnings([]string{"the same server still takes users as engine " + twin + "; before you stop it: usher node drain --engine " + twin})
		}
		if absentRemain != nil && e.AbsentSessions > 0 {
			o.Warnings([]string{"cannot end all sessions: " + output.Printable(absentRemain.Error())})
			o.Line("%s has reached its deadline with %s left, idle since their node stopped; their users return to it until you stop it",
				what, output.Plural(e.AbsentSessions, "session"))
			return
		}
		o.Line("%s is drained after %s: no session is left", what, output.Duration(c.Now().Sub(began).Round(time.Second)))
	})
}

// endSessions does for one engine what an agent does at its node's deadline: it moves the sessions whose state can be saved, and closes
// the others.
func endSessions(c *command.Call, engine peer.EngineID) error {
	l, err := c.ListAll(command.WithFilter(c.API.Sessions, api.SessionFilter{Engine: string(engine)}))
	if err != nil {
		return err
	}
	for _, s := range l.Items {
		err := c.Do(func(ctx context.Context) error {
			if s.State != nil && s.State.Save != api.StateUnsupported {
				if _, err := c.API.MoveSession(ctx, s.ID, api.SessionMove{From: s.Engine}); err == nil {
					return nil
				}
			}
			return c.API.CloseSession(ctx, s.ID)
		})
		if err != nil && !command.IsCode(err, api.CodeNotFound) {
			return err
		}
	}
	return nil
}

// settledPolls is the minimum number of polls before an engine without sessions is considered drained. Doors and load reports take
// a second or two to reflect the drain.
const settledPolls = 4
