package main

import (
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/fsm"
)

// heldTasks prints the tasks that a restore has paused, and how to resume them.
func (o *printer) heldTasks(all []scheduler.Repeat) {
	if len(all) == 0 {
		return
	}
	var rows [][]string
	for _, r := range all {
		due := ""
		if !r.Due.IsZero() {
			due = r.Due.Format(time.RFC3339)
		}
		rows = append(rows, []string{r.Task, due, strings.Join(r.Open, ", ")})
	}
	o.line("\nThese tasks are paused, because the old cluster may have run them after the snapshot was taken:\n")
	o.table([]string{"TASK", "DUE SINCE", "UNFINISHED RUNS"}, rows)
	o.line("\nCheck which runs have already happened, then use:\n")
	o.line("  usher task run NAME       to make up a missed run, which is otherwise skipped")
	o.line("  usher task cancel NAME    to drop unfinished runs, which otherwise start when the task is resumed")
	o.line("  usher task resume --all   to resume all of these tasks")
}

// resumeHeldTasks resumes the tasks that a restore has paused.
func (c *call) resumeHeldTasks() error {
	l, err := listAll(c, withOption(c.api.Tasks, api.InState("paused")))
	if err != nil {
		return err
	}
	for _, t := range slices.DeleteFunc(l.Items, func(t api.Task) bool { return t.Reason != fsm.ReasonRestored }) {
		_, err := invokeWith(c, c.api.ResumeTask, t.Name, api.IfMatch(t.Etag))
		if err != nil {
			return err
		}
	}
	return nil
}
