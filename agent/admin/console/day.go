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

// day is a chart of one day: lanes under each other on one axis, to show what happened together.
type day struct {
	Title string
	Said  string // what it is, for who does not see it
	Steps int
	Step  int // minutes
	From  int // minutes after midnight at which it begins
	Share int // percent of the width that the steps take; the rest is the future
	Lanes []lane
	Axis  template.HTML
	Table string // address of the same figures as a table

	scale scale
	due   []api.Task // whose next runs are drawn
}

// lane is one series of figures.
type lane struct {
	Name, Now, Unit string
	Note            string // what else there is to say
	Values          string // of each step, separated by spaces: the script shows them under its cursor
	Picture         template.HTML
}

// dayStep makes 144 values of a day.
const dayStep = 10 * time.Minute

// askFigures asks for the day of the cluster or of a node. Where nothing is known but its last hour, it is that hour, minute
// by minute: a day would be empty. It has no steps where the API has no figures.
func (v *visit) askFigures(node string) (api.Figures, error) {
	f, err := v.api.Figures(v.ctx(), api.FiguresFilter{Node: node, Step: api.Duration(dayStep)})
	before := f.Sessions[:max(0, len(f.Sessions)-int(time.Hour/dayStep))]
	if err == nil && len(before) > 0 && slices.Max(before) == api.Unknown {
		f, err = v.api.Figures(v.ctx(), api.FiguresFilter{Node: node, Since: "1h"})
	}
	if hasStatus(err, http.StatusNotFound) { // the node keeps none
		return api.Figures{}, nil
	}
	return f, err
}

// askDay draws the figures of the cluster or of a node, and the next runs of the tasks in due; nil where the API has none.
func (v *visit) askDay(node string, due []api.Task) (*day, error) {
	f, err := v.askFigures(node)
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

func (v *visit) newDay(f api.Figures, table string, due []api.Task) *day {
	s := v.scaleOf(f, len(due) > 0)
	d := &day{
		Title: v.T("Last 24 hours"), Said: v.T("Statistics chart; use the arrow keys to move through time"), Steps: len(f.Sessions) - 1, From: s.from.Hour()*60 + s.from.Minute(),
		Step: int(f.Step.D() / time.Minute), Share: s.now / 10, Axis: s.axis(), Table: table, scale: s, due: due,
	}
	if f.Step.D() < dayStep {
		d.Title = v.T("Last hour")
	}
	return d
}

func (v *visit) addFigures(d *day, f api.Figures) {
	add := func(name, unit string, height int, values []int, shapes func([]int, int) string) {
		if slices.Max(values) <= 0 && unit != "" { // nothing was there to count
			return
		}
		text, now := steps(values)
		said := v.T("%s: peak %d%s, now %s%s", name, max(0, slices.Max(values)), unit, cmp.Or(now, "-"), unit)
		d.Lanes = append(d.Lanes, lane{Name: name, Now: now, Unit: unit, Values: text, Picture: d.scale.draw("img", said, height, shapes(values, height))})
	}
	curve := d.scale.curve
	if f.Node == nil {
		add(v.T("Users"), "", 80, f.Users, curve)
		add(v.T("Requests"), v.T("/min"), 56, per(f.Requests, d.Step), curve)
		add(v.T("Failed requests"), "", 56, f.Failures, d.scale.failures)
		add(v.T("Latency (p95)"), " ms", 56, f.AnswerP95, curve)
		return
	}
	add(v.T("Sessions"), "", 50, f.Sessions, func(values []int, height int) string { return curve(values, height) + d.scale.lastLoss() })
	add(v.T("CPU"), " %", 50, per(f.CPU, 10), curve)
	add(v.T("Memory"), " %", 50, per(f.Memory, 10), curve)
}

// steps writes values for the script, and the last one.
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

// per divides what is known.
func per(values []int, n int) []int {
	out := slices.Clone(values)
	for i := range out {
		if out[i] != api.Unknown {
			out[i] /= max(n, 1)
		}
	}
	return out
}

// figures has the same as a table, an hour a row.
func figures(v *visit) (*sheet, error) {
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
	s := &sheet{Title: v.T("Last 24 hours"), Up: &link{v.T("Home"), root}}
	if node != "" {
		s.Title, s.Up = v.T("Last 24 hours on %s", node), &link{node, at("nodes", node)}
	}
	if len(f.Absences) == 0 {
		return v.tables(s, t), nil
	}
	return v.tables(s, v.absences(f.Absences), t), nil
}

// absences is a table of them, the latest first.
func (v *visit) absences(all []api.Absence) table {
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
