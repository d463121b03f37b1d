package tasks

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

// lastResult returns what a list shows as a task's last result, and its time. A failure that needs attention hides later runs.
func lastResult(t api.Task) (text string, at time.Time) {
	if t.Last != nil {
		text = t.Last.State
		at = lastRunTime(*t.Last)
	}
	if t.Failed == nil {
		return text, at
	}

	failure := "failed"
	if runs := t.Failed.Runs; len(runs) > 0 {
		failure = failureText(runs[0])
		at = runs[0].Ended
	}
	if count := len(t.Failed.Runs) + t.Failed.Omitted; count > 1 {
		failure += fmt.Sprintf(" (%d runs)", count)
	}
	if t.Last != nil && t.Last.State == "started" {
		failure += ", started again"
	}
	return failure, at
}

func failureText(r api.FailedRun) string {
	text := r.State
	if text == "cancelled" { // That word alone would suggest a person's decision.
		text = "failed to finish"
	}
	if len(r.Nodes) > 0 {
		text += " on " + excerpt.List(r.Nodes, 3, ", ")
	}
	return text
}

// printFailures prints the failed runs for which a task needs attention.
func printFailures(c *command.Call, o *output.Printer, t api.Task) {
	if t.Failed == nil {
		return
	}

	var rows [][]string
	for _, r := range t.Failed.Runs {
		var values []string
		for _, name := range slices.Sorted(maps.Keys(r.Values)) {
			values = append(values, name+"="+excerpt.Of(r.Values[name], 80))
		}
		why, _, _ := strings.Cut(r.Error, "\n")
		rows = append(rows, []string{r.ID, failureText(r), c.RelativeTime(r.Ended), strings.Join(values, " "), why})
	}

	o.Line("")
	if len(rows) > 0 {
		o.Table([]string{"NEEDS ATTENTION", "RESULT", "WHEN", "VALUES", "ERROR"}, rows)
	}
	if t.Failed.Omitted > 0 {
		o.Line("%s left out; usher task history --failed lists those that it still has", output.Plural(t.Failed.Omitted, "earlier failure"))
	}
}

// partOf returns the ID of the part that stands for a task's latest spread run, which is one that has failed if there is any. It names
// that part's node on standard error.
func partOf(c *command.Call, latest api.Occurrence) string {
	// A removed task has only its history.
	if t, err := c.InvokeWith(c.API.Task, latest.Task); err == nil && t.Last != nil {
		latest = *t.Last
	}

	if latest.Only != nil {
		fmt.Fprintf(c.Stderr, "this is the part on %s; usher task history lists the others\n", output.Printable(output.NodeName(latest.Only.Node)))
	}
	return latest.ID
}
