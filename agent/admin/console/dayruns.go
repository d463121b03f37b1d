package console

import (
	"fmt"
	"html/template"
	"net/url"
	"strings"

	"github.com/ushercluster/usher/agent/api"
)

// The chart arranges task runs in rows so that concurrent runs do not cover each other.
const (
	runRows   = 5
	rowHeight = 12

	leastRunsHeight = 56 // the height of the other lanes
)

// loadRunChart builds a chart that shows only the task runs of the last 24 hours. It returns nil if there is no data.
func (v *request) loadRunChart() (*day, error) {
	if v.Scoped() { // a scoped token cannot read cluster-wide statistics
		return nil, nil
	}
	f, err := v.loadStatistics("")
	if err != nil || len(f.Sessions) < 2 {
		return nil, err
	}
	d := v.newDay(f, at("figures"), nil)
	if err := v.addRuns(d, f, ""); err != nil || len(d.Lanes) == 0 {
		return nil, err
	}
	return d, nil
}

// addRuns adds a lane of task runs to the chart, if there are past or upcoming runs.
func (v *request) addRuns(d *day, f api.Figures, node string) error {
	all, err := v.api.DayRuns(v.ctx(), node)
	if err != nil || len(all.Runs)+len(d.due) == 0 {
		return err
	}
	l := lane{Name: v.T("Running tasks"), Note: v.Count(all.Ended, "1 finished", "%s finished")}
	if all.Failed > 0 {
		l.Note = v.T("%s, %s failed", l.Note, v.Number(all.Failed))
	}
	l.Values, l.Now = steps(f.Running)
	l.Picture = v.drawRuns(v.T("Task runs in the last 24 hours: %s", l.Note), all.Runs, d)
	d.Lanes = append(d.Lanes, l)
	return nil
}

// drawRuns draws a bar spanning each run and an outline for each upcoming run. Failed runs link to their details, and the latest
// failure is labeled with the task's name.
func (v *request) drawRuns(altText string, all []api.DayRun, d *day) template.HTML {
	s := d.scale
	var free [runRows]int // the position from which each row is free
	var bars strings.Builder
	used, label := 0, ""
	for _, r := range all {
		from, to := s.place(r.Began), s.now
		if !r.Ended.IsZero() {
			to = min(s.place(r.Ended), s.now)
		}
		if to == 0 {
			continue // the run ended before the chart starts
		}
		from = min(from, s.now-3)
		to = max(to, from+3)
		row := rowFrom(free, from)
		free[row], used = max(free[row], to+2), max(used, row+1)
		y := row*rowHeight + 6
		bar := func(class string) string {
			return fmt.Sprintf(`<rect class="%s" x="%s%%" y="%d" width="%s%%" height="%d" rx="2"><title>%s</title></rect>`,
				class, tenths(from), y, tenths(to-from), rowHeight-3, template.HTMLEscapeString(v.describeRun(r)))
		}
		if isFailure(r.State) {
			fmt.Fprintf(&bars, `<a href="%s">%s</a>`, template.HTMLEscapeString(runAt(r.Task, r.ID)), bar("err"))
			label = failureLabel(v.T("%s failed", r.Task), from, to, y)
		} else {
			bars.WriteString(bar("run"))
		}
	}
	for row, t := range d.due[:min(len(d.due), runRows)] {
		for _, next := range t.Next {
			if from := max(s.place(next), s.now+2); from < 997 {
				used = max(used, row+1)
				fmt.Fprintf(&bars, `<rect class="plan" x="%s%%" y="%d" width="%s%%" height="%d" rx="2"><title>%s</title></rect>`,
					tenths(from), row*rowHeight+6, tenths(max(3, s.place(next.Add(t.Usual.D()))-from)), rowHeight-3, template.HTMLEscapeString(t.Name+", "+v.When(next)))
			}
		}
	}
	return s.draw("group", altText, max(used*rowHeight+9, leastRunsHeight), bars.String()+label)
}

// rowFrom returns the first row that is free at position from, or else the row that becomes free soonest.
func rowFrom(free [runRows]int, from int) int {
	best := 0
	for row, at := range free {
		if at <= from {
			return row
		}
		if at < free[best] {
			best = row
		}
	}
	return best
}

// failureLabel draws text next to a bar, on the side that has more space.
func failureLabel(text string, from, to, y int) string {
	x, anchor := to+5, "start"
	if from > 600 {
		x, anchor = from-5, "end"
	}
	return fmt.Sprintf(`<text class="note bad over wide" x="%s%%" y="%d" text-anchor="%s">%s</text>`, tenths(x), y+rowHeight-4, anchor, template.HTMLEscapeString(text))
}

// describeRun describes a run for its tooltip.
func (v *request) describeRun(r api.DayRun) string {
	if r.Ended.IsZero() {
		return v.T("%s, running since %s", r.Task, v.When(r.Began))
	}
	return v.T("%s %s, %s to %s", r.Task, v.word(r.State), v.When(r.Began), v.When(r.Ended))
}

// runAt returns the URL of a run.
func runAt(task, id string) string { return at("tasks", task) + "?run=" + url.QueryEscape(id) }
