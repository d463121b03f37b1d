package console

import (
	"cmp"
	"html/template"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// day is a chart of the last 24 hours. Its lanes are stacked on one time axis so that simultaneous events line up.
type day struct {
	Title   string
	Summary string // description for screen readers
	Steps   int
	Step    int // minutes
	From    int // start of the chart, in minutes after midnight
	Share   int // percentage of the width that shows the past; the rest shows the future
	Lanes   []lane
	Axis    template.HTML
	Table   string // URL of the same statistics as a table

	scale scale
	due   []api.Task // tasks whose upcoming runs are drawn
}

// lane is one time series in a chart.
type lane struct {
	Name, Now, Unit string
	Note            string // optional caption
	Values          string // space-separated value of each step, which the script shows at the cursor
	Picture         template.HTML
}

// dayStep is the resolution of a chart, which gives 144 values per day.
const dayStep = 10 * time.Minute

// loadStatistics fetches 24 hours of statistics for a node, or for the cluster if node is empty. If only the last hour has data, it
// returns that hour at one-minute resolution, so that the chart is not almost empty. The result is empty if the API has no
// statistics.
func (v *request) loadStatistics(node string) (api.Figures, error) {
	f, err := v.api.Figures(v.ctx(), api.FiguresFilter{Node: node, Step: api.Duration(dayStep)})
	before := f.Sessions[:max(0, len(f.Sessions)-int(time.Hour/dayStep))]
	if err == nil && len(before) > 0 && slices.Max(before) == api.Unknown {
		f, err = v.api.Figures(v.ctx(), api.FiguresFilter{Node: node, Since: "1h"})
	}
	if hasStatus(err, http.StatusNotFound) { // the node does not record statistics
		return api.Figures{}, nil
	}
	return f, err
}

// loadChart builds the chart for the cluster or a node, including the upcoming runs of the tasks in due. It returns nil if there are
// no statistics.
func (v *request) loadChart(node string, due []api.Task) (*day, error) {
	f, err := v.loadStatistics(node)
	if err != nil || len(f.Sessions) < 2 {
		return nil, err
	}
	table := at("figures")
	if node != "" {
		table += "?node=" + node
	}
	d := v.newDay(f, table, due)
	v.addFigures(d, f)
	return d, v.addRuns(d, f, node)
}

func (v *request) newDay(f api.Figures, table string, due []api.Task) *day {
	s := v.scaleOf(f, len(due) > 0)
	d := &day{
		Title: v.T("Last 24 hours"), Summary: v.T("Statistics chart; use the arrow keys to move through time"), Steps: len(f.Sessions) - 1, From: s.from.Hour()*60 + s.from.Minute(),
		Step: int(f.Step.D() / time.Minute), Share: s.now / 10, Axis: s.axis(), Table: table, scale: s, due: due,
	}
	if f.Step.D() < dayStep {
		d.Title = v.T("Last hour")
	}
	return d
}

func (v *request) addFigures(d *day, f api.Figures) {
	add := func(name, unit string, height int, values []int, shapes func([]int, int) string) {
		if slices.Max(values) <= 0 && unit != "" { // omit lanes without data
			return
		}
		text, now := steps(values)
		altText := v.T("%s: peak %d%s, now %s%s", name, max(0, slices.Max(values)), unit, cmp.Or(now, "-"), unit)
		d.Lanes = append(d.Lanes, lane{Name: name, Now: now, Unit: unit, Values: text, Picture: d.scale.draw("img", altText, height, shapes(values, height))})
	}
	curve := d.scale.curve
	if f.Node == nil {
		add(v.T("Users"), "", 80, f.Users, curve)
		add(v.T("Requests"), v.T("/min"), 56, per(f.Requests, d.Step), curve)
		add(v.T("Failed requests"), "", 56, f.Failures, d.scale.failures)
		add(v.T("Latency (p95)"), " ms", 56, f.AnswerP95, curve)
		return
	}
	add(v.T("Sessions"), "", 50, f.Sessions, func(values []int, height int) string { return curve(values, height) + d.scale.lastOutage() })
	add(v.T("CPU"), " %", 50, per(f.CPU, 10), curve)
	add(v.T("Memory"), " %", 50, per(f.Memory, 10), curve)
}

// steps formats values as a space-separated list for the script, and also returns the last value.
func steps(values []int) (all, last string) {
	text := make([]string, len(values))
	for i, n := range values {
		if n != api.Unknown {
			text[i] = strconv.Itoa(n)
		}
	}
	if len(text) > 0 {
		last = text[len(text)-1]
	}
	return strings.Join(text, " "), last
}

// per returns the values divided by n. Unknown values stay unknown.
func per(values []int, n int) []int {
	out := slices.Clone(values)
	for i := range out {
		if out[i] != api.Unknown {
			out[i] /= max(n, 1)
		}
	}
	return out
}

// figures builds the page that shows the chart's statistics as a table with one row per hour.
func figures(v *request) (*pageModel, error) {
	node := v.Query("node")
	f, err := v.api.Figures(v.ctx(), api.FiguresFilter{Node: node, Step: api.Duration(time.Hour)})
	if err != nil {
		return nil, err
	}
	t := table{Title: v.T("Hourly statistics"), Of: v.T("From"), Head: []string{v.T("Users"), v.T("Sessions"), v.T("Requests"), v.T("Failed requests"), v.T("Latency (p95)"), v.T("CPU"), v.T("Memory"), v.T("Task runs"), v.T("Nodes")}, None: v.T("No data yet.")}
	known := func(values []int, i int, unit string) string {
		if i >= len(values) || values[i] == api.Unknown {
			return ""
		}
		return v.Number(values[i]) + unit
	}
	for i := len(f.Sessions) - 1; i >= 0; i-- {
		t.Rows = append(t.Rows, row{Name: v.When(f.From.Add(time.Duration(i) * f.Step.D())), Cells: text(
			known(f.Users, i, ""), known(f.Sessions, i, ""), known(f.Requests, i, ""), known(f.Failures, i, ""), known(f.AnswerP95, i, " ms"),
			known(per(f.CPU, 10), i, " %"), known(per(f.Memory, 10), i, " %"), known(f.Running, i, ""), known(f.Nodes, i, ""),
		)})
	}
	s := &pageModel{Title: v.T("Last 24 hours"), Up: &link{v.T("Home"), root}}
	if node != "" {
		s.Title, s.Up = v.T("Last 24 hours on %s", node), &link{node, at("nodes", node)}
	}
	if len(f.Absences) == 0 {
		return v.tables(s, t), nil
	}
	return v.tables(s, v.absences(f.Absences), t), nil
}

// absences returns a table of node outages, newest first.
func (v *request) absences(all []api.Absence) table {
	t := table{Title: v.T("Outages"), Note: v.T("as seen from %s", v.Cluster.Node.Name), Of: v.T("Node"), Head: []string{v.T("From"), v.T("Until"), v.T("State")}}
	for _, a := range slices.Backward(all) {
		until, how := v.T("now"), v.T("unreachable")
		if !a.Until.IsZero() {
			until = v.When(a.Until) + " (" + v.Took(a.Until.Sub(a.From)) + ")"
		}
		if a.Stopped {
			how = v.T("stopped")
		}
		r := row{Key: a.Node.Name + " " + a.From.Format(time.RFC3339), Name: a.Node.Name, Href: at("nodes", a.Node.Name), Cells: text(v.When(a.From), until, how)}
		if a.Removed {
			r.Href, r.More = "", v.T("since removed")
		}
		t.Rows = append(t.Rows, r)
	}
	return v.narrow(t)
}
