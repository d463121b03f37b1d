package tasks

import (
	"fmt"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/fsm"
)

// Everything that reports a failed task presents its fsm.Failures, and decides nothing itself.

// failureWarnings returns one warning for each task that needs attention.
func failureWarnings(v fsm.View) (out []api.Warning) {
	for _, f := range v.AllFailures() {
		if f.NeedAttention() {
			out = append(out, failureWarning(v, f))
		}
	}
	return out
}

// PassedFailures returns a warning for each task whose latest failure ended less than within from now, and is already over.
func PassedFailures(s overview.State, within time.Duration) (out []api.Warning) {
	for _, f := range s.View.AllFailures() {
		isRecent := f.Last.Ended != 0 && s.Now.Time().Sub(f.Last.Ended.Time()).Abs() < within
		isOpen := len(f.Open) > 0 && f.Open[len(f.Open)-1].Due == f.Last.Due
		if isRecent && !isOpen {
			out = append(out, failureWarning(s.View, &fsm.Failures{Task: f.Task, Open: []fsm.Failure{f.Last}}))
		}
	}
	return out
}

// failureWarning describes a task's latest failure, and counts the others. It leaves out the values, because receivers get the text.
func failureWarning(v fsm.View, f *fsm.Failures) api.Warning {
	task := hint.POSIX().Quote(f.Task)
	w := overview.NewWarning(api.WarnTaskFailed, api.WarningObject{Kind: "task", Name: f.Task}, "", "usher task show "+task)
	w.Event = true
	w.Since = f.Last.Ended.Time()

	others := len(f.Open) + f.Omitted - 1
	if len(f.Open) == 0 {
		w.Text = fmt.Sprintf("earlier runs of task %s failed, of which %d are no longer listed", f.Task, f.Omitted)
		w.Next = "usher task history " + task + " --failed"
		return w
	}

	last := f.Open[len(f.Open)-1]
	w.Since = last.Ended.Time()
	w.Text = fmt.Sprintf("%s of task %s, due %s, %s%s", whichRun(v, f.Task, last), f.Task, last.Due.Time().Format(overview.TimeFormat),
		failedText(last), reasonText(last.Error))
	w.Reason = firstLine(last.Error)
	if last.State != fsm.OccurrenceFailed || len(last.Nodes) > 0 {
		w.Reason = "its run " + failedText(last) + reasonText(last.Error)
	}

	if others > 0 {
		w.Text += fmt.Sprintf("; runs with other values that have also failed: %d", others)
	} else if o := v.Occurrence(fsm.OccurrenceID{Task: f.Task, Due: last.Due}); o != nil { // Otherwise it has left the history.
		w.Next = failureCommand(v, o)
	}

	// An acknowledgment drops all failures but one, so the latest decides.
	if a := v.Acknowledged(w.ID, last.Ended); a != nil && others == 0 {
		w.Acknowledged = &api.Acknowledgement{By: a.By, At: a.At.Time(), Note: a.Note}
	}
	return w
}

func whichRun(v fsm.View, task string, f fsm.Failure) string {
	last := v.LastRun(task)
	if last == nil || last.Due <= f.Due || f.Of != 0 && last.Of == f.Of {
		return "the last run"
	}
	return "a run"
}

func failedText(f fsm.Failure) string {
	where := ""
	if len(f.Nodes) > 0 {
		where = " on " + excerpt.List(f.Nodes, 5, ", ")
	}

	switch {
	case f.State == fsm.OccurrenceLost && where == "":
		return "was lost with its node"
	case f.State == fsm.OccurrenceLost:
		return "was lost" + where
	case f.State == fsm.OccurrenceMissed:
		return "was missed" + where
	case f.State == fsm.OccurrenceCancelled:
		return "did not finish in time" + where + ", like the one before it"
	}
	return "failed" + where
}

// failureCommand returns the command line that shows why a run failed.
func failureCommand(v fsm.View, o *fsm.Occurrence) string {
	run := o.Task
	// A task's name alone refers to its latest run, which may be another one by the time that the command is typed.
	if v.LastOccurrence(o.Task) != o || len(o.Values) > 0 || o.Of != 0 {
		run = o.ID().String()
	}

	if o.State == fsm.OccurrenceFailed && o.Output != "" {
		return "usher task output " + hint.POSIX().Quote(run)
	}
	return "usher task explain " + hint.POSIX().Quote(run)
}

// latestRun returns a task's latest occurrence, or nil. If that is part of a spread run that has failed, it returns a part that did.
func latestRun(v fsm.View, task string) *fsm.Occurrence {
	last := v.LastOccurrence(task)
	f := v.Failures(task)
	if last == nil || last.Of == 0 || f == nil || f.Last.Of != last.Of {
		return last
	}

	if failed := v.Occurrence(fsm.OccurrenceID{Task: task, Due: f.Last.Due}); failed != nil {
		return failed
	}
	return last
}

// addFailures adds a task's failures, the latest first.
func addFailures(v fsm.View, t *api.Task) {
	f := v.Failures(t.Name)
	if !f.NeedAttention() {
		return
	}

	t.Failed = &api.TaskFailures{Runs: []api.FailedRun{}, Omitted: f.Omitted}
	for _, one := range slices.Backward(f.Open) {
		t.Failed.Runs = append(t.Failed.Runs, api.FailedRun{
			ID: fsm.OccurrenceID{Task: t.Name, Due: one.Due}.String(), State: string(one.State), Ended: one.Ended.Time(),
			Nodes: one.Nodes, Values: fsm.ValuesOf(one.Values), Error: one.Error,
		})
	}
}
