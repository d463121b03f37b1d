package tasks

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Warnings returns the warnings about tasks that cannot run, have failed or are paused.
func (a *Index) Warnings(s overview.State) []api.Warning {
	out := slices.Concat(a.impossibleWarnings(s), failureWarnings(s.View))
	if why := fsm.SchedulerPause.In(s.View); why != "" {
		out = append(out, overview.ClusterWarning(api.WarnSchedulePaused, "usher task resume --all resumes them",
			"all scheduled runs are paused: %s", why)...)
	}
	return slices.Concat(out, skippedWarnings(s), a.heldTasksWarning(s))
}

// impossibleWarnings names the tasks whose schedule cannot be read, or that no node could run even if all were up.
func (a *Index) impossibleWarnings(s overview.State) (out []api.Warning) {
	rule := a.Rules()
	obstacle := scheduler.Obstacles(s.View, s.View.Nodes(), func(id peer.ID) peer.Load { return s.Peers.Of(id).Load }, rule)

	for _, t := range a.of(s.View) {
		object := api.WarningObject{Kind: "task", Name: t.Name}
		if t.broken != nil {
			out = append(out, overview.ManualWarning(api.WarnTaskImpossible, object,
				"cannot schedule "+t.broken.Error(), "docs/operate/runbook.md#a-schedule-cannot-be-read"))
			continue
		}

		isRestricted := t.needs || rule != nil && !t.paused
		if !isRestricted {
			continue
		}
		if err := obstacle(t.Task); err != nil {
			why := cmp.Or(unmetRequirement(t.Task, s.Nodes()), err.Error())
			out = append(out, overview.NewWarning(api.WarnTaskImpossible, object, fmt.Sprintf("task %s cannot run: %s", t.Name, why), ""))
		}
	}
	return out
}

// skippedWarnings names the tasks whose last due time was skipped for an overlap within the last day.
func skippedWarnings(s overview.State) (out []api.Warning) {
	for o := range s.View.EndedSince(s.Now.Time().Add(-dayOfRuns)) {
		if o.Overlapped && overran(s.View, s.View.Task(o.Task)) == o {
			w := overview.NewWarning(api.WarnTaskSkipped, api.WarningObject{Kind: "task", Name: o.Task},
				fmt.Sprintf("the run of task %s that was due %s was skipped, because the previous one had not ended", o.Task,
					o.Due.Time().Format(overview.TimeFormat)), "to let runs wait: usher task set "+hint.POSIX().Quote(o.Task)+" --overlap queue-one")
			w.Since = o.Ended.Time()
			out = append(out, w)
		}
	}
	return out
}

// pollingInterval is the interval below which a task is assumed to poll, so that its next run makes up for a skipped one.
const pollingInterval = 15 * time.Minute

// overran returns the task's latest scheduled occurrence if it was skipped because the task was still running, or else nil.
func overran(v fsm.View, t *fsm.Task) (skipped *fsm.Occurrence) {
	if t == nil || t.Paused || t.Overlap != fsm.OverlapSkip {
		return nil
	}
	for o := range v.LatestOccurrences(t.Name) {
		switch {
		case o.Manual:
		case skipped != nil && skipped.Due.Time().Sub(o.Due.Time()) < pollingInterval:
			return nil
		case skipped != nil, !o.Overlapped:
			return skipped
		default:
			skipped = o
		}
	}
	return skipped
}

// heldTasksWarning returns a warning while any task that a restore has paused is still paused.
func (a *Index) heldTasksWarning(s overview.State) []api.Warning {
	held := 0
	for _, t := range a.of(s.View) {
		if t.held {
			held++
		}
	}
	if held == 0 {
		return nil
	}
	return overview.ClusterWarning(api.WarnTasksHeld, "usher task list --state paused shows them, and usher task resume --all resumes them",
		"some tasks (%d) are paused, because they may already have run after the restored snapshot was taken", held)
}

// reasonText returns the first line of an error in parentheses, or "" if the error is empty.
func reasonText(why string) string {
	if why = firstLine(why); why == "" {
		return ""
	}
	return " (" + why + ")"
}

// firstLine returns the first line of an error, truncated to fit in a warning.
func firstLine(why string) string {
	why, _, _ = strings.Cut(strings.TrimSpace(why), "\n")
	return excerpt.Of(why, 160)
}

// unmetRequirement names the tag, program or engine that a task needs and no node has. It is plainer than the placement's error, which is
// about the closest node. It returns "" if some node has all of them.
func unmetRequirement(t *fsm.Task, nodes []api.Node) string {
	for _, n := range nodes {
		if t.Tag != "" && !slices.Contains(n.Tags, t.Tag) || t.Program != "" && !slices.Contains(n.Programs, t.Program) {
			continue
		}
		hasEngine := slices.ContainsFunc(n.Engines, func(e api.Engine) bool { return e.Name == t.Engine })
		if t.Engine == "" || hasEngine || slices.Contains(n.Forwards, t.Engine) {
			return ""
		}
	}
	has := ""
	switch {
	case t.Engine != "":
		has = " has an engine " + t.Engine
	case t.Program != "":
		has = " offers a program " + t.Program
	}
	switch {
	case t.Tag == "" && has == "": // The task requires nothing, so the loop above found no node only because there are none.
		return ""
	case t.Tag == "":
		return "no node" + has
	case has == "":
		return "no node has the tag " + t.Tag
	}
	return "no node with the tag " + t.Tag + has
}
