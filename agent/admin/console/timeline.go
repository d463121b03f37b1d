package console

import (
	"cmp"
	"fmt"
	"html/template"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// day is a chart of up to 24 hours. Its lanes are stacked on one time axis so that simultaneous events line up.
type day struct {
	Title    string
	Summary  string // description for screen readers
	AsOf     string // says when the latest values end, which may be minutes ago
	Steps    int
	Step     int // length of one step, in minutes
	From     int // start of the chart, in minutes after midnight
	Share    int // percentage of the width that shows the past; the rest shows the future
	Lanes    []lane
	Axis     template.HTML
	Table    string // URL of the same statistics as a table
	Periods  []chip
	Gathered gathered // set for an application, whose statistics come from all doors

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

// period is a length of time that a chart can show.
type period struct {
	since        string // value of the query parameter period
	label, title string
	length, step time.Duration
}

// periods returns the choices of a chart, shortest first. The nodes keep statistics for a day.
func (v *request) periods() []period {
	return []period{
		{"1h", v.T("1 hour"), v.T("Last hour"), time.Hour, time.Minute},
		{"6h", v.T("6 hours"), v.T("Last 6 hours"), 6 * time.Hour, 3 * time.Minute},
		{"24h", v.T("24 hours"), v.T("Last 24 hours"), 24 * time.Hour, dayStep},
	}
}

// loadStatistics fetches statistics for the period in the page's URL. The default is 24 hours, or the part of them that has data,
// so that the chart of a young cluster is not almost empty. The result is empty if the API has no statistics.
func (v *request) loadStatistics(of api.FiguresFilter) (f api.Figures, err error) {
	all := v.periods()
	load := func(p period) {
		if of.Since, of.Step = p.since, api.Duration(p.step); p.step == dayStep {
			of.Since = "" // all that the node has
		}
		if of.Application != "" {
			f, err = v.api.Figures(v.ctx(), of, api.Soon())
		} else {
			f, err = v.api.Figures(v.ctx(), of)
		}
	}
	if i := slices.IndexFunc(all, func(p period) bool { return p.since == v.Query("period") }); i >= 0 {
		load(all[i])
	} else {
		load(all[len(all)-1])
		age := time.Duration(len(f.Requests)-firstKnown(f.Requests)) * dayStep
		if i := slices.IndexFunc(all, func(p period) bool { return age <= p.length }); err == nil && i >= 0 && i < len(all)-1 {
			load(all[i])
		}
		f = sinceFirstKnown(f)
	}
	if hasStatus(err, http.StatusNotFound) { // the node does not record statistics
		return api.Figures{}, nil
	}
	return f, err
}

// firstKnown returns the index of the first value that is known, or the number of values if none is.
func firstKnown(values []int) int {
	if i := slices.IndexFunc(values, func(n int) bool { return n != api.Unknown }); i >= 0 {
		return i
	}
	return len(values)
}

// minChartSteps is the number of steps that a chart keeps even if they have no data.
const minChartSteps = 3

// sinceFirstKnown returns f without the steps before its first data.
func sinceFirstKnown(f api.Figures) api.Figures {
	skip := max(0, min(firstKnown(f.Requests), len(f.Requests)-minChartSteps))
	f.From = f.From.Add(time.Duration(skip) * f.Step.D())
	for _, series := range []*[]int{
		&f.Sessions, &f.Users, &f.Requests, &f.Failures, &f.AnswerP50, &f.AnswerP95, &f.CPU, &f.Memory, &f.Running, &f.Failed, &f.Nodes,
	} {
		*series = (*series)[min(skip, len(*series)):]
	}
	return f
}

// loadChart builds the chart for the cluster, a node or an application, including the upcoming runs of the tasks in due. It returns
// nil if there are no statistics.
func (v *request) loadChart(of api.FiguresFilter, due []api.Task) (*day, error) {
	f, err := v.loadStatistics(of)
	if err != nil || len(f.Sessions) < 2 {
		return nil, err
	}
	d := v.newDay(f, at("figures"), due)
	v.addFigures(d, f, of)
	if of.Application != "" {
		d.Table += "?application=" + of.Application
		d.Gathered = v.gatheredOf(api.List[api.Figures]{Missing: f.Missing, Gathering: f.Gathering})
		return d, nil
	}
	if of.Node != "" {
		d.Table += "?node=" + of.Node
	}
	return d, v.addRuns(d, f, of.Node)
}

func (v *request) newDay(f api.Figures, table string, due []api.Task) *day {
	s := v.scaleOf(f, len(due) > 0)
	d := &day{
		Summary: v.T("Statistics chart; use the arrow keys to move through time"), Steps: len(f.Sessions) - 1,
		From: s.from.Hour()*60 + s.from.Minute(),
		Step: int(f.Step.D() / time.Minute), Share: s.now / 10, Axis: s.axis(), Table: table, scale: s, due: due,
	}
	d.AsOf = v.T("as of %s", v.When(f.From.Add(time.Duration(len(f.Sessions))*f.Step.D())))
	d.Title = v.T("Since %s", v.When(f.From))
	for _, p := range v.periods() {
		// The minutes that are not recorded yet shorten every period a little.
		whole := time.Duration(len(f.Sessions))*p.step >= p.length*9/10
		here := p.step == f.Step.D() && (whole || p.since == v.Query("period"))
		d.Periods = append(d.Periods, chip{Name: p.label, Href: v.With("period", p.since), Here: here})
		if here {
			d.Title = p.title
		}
	}
	return d
}

func (v *request) addFigures(d *day, f api.Figures, of api.FiguresFilter) {
	add := func(name, unit string, height int, values []int, shapes func([]int, int) string) {
		if slices.Max(values) <= 0 && unit != "" && of.Application == "" { // omit lanes without data
			return
		}
		text, now := steps(values)
		altText := v.T("%s: peak %d%s, latest %s%s", name, max(0, slices.Max(values)), unit, cmp.Or(now, "-"), unit)
		picture := d.scale.draw("img", altText, height, v.valueAxis(scaleTop(values), height)+shapes(values, height))
		d.Lanes = append(d.Lanes, lane{Name: name, Now: now, Unit: unit, Values: text, Picture: picture})
	}
	curve := d.scale.curve
	if f.Node == nil {
		if of.Application == "" {
			add(v.T("Sessions"), "", 80, f.Sessions, curve)
		}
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
	node, application := v.Query("node"), v.Query("application")
	v.calls.gathered = application != ""
	f, err := v.api.Figures(v.ctx(), api.FiguresFilter{Node: node, Application: application, Step: api.Duration(time.Hour)})
	if err != nil {
		return nil, err
	}
	t := table{
		Title: v.T("Hourly statistics"), Of: v.T("From"),
		Head: []string{
			v.T("Users (sum of all nodes)"), v.T("Sessions"), v.T("Requests"), v.T("Failed requests"), v.T("Latency (p95)"), v.T("CPU"),
			v.T("Memory"), v.T("Task runs"), v.T("Nodes"),
		}, None: v.T("No data yet."),
	}
	known := func(values []int, i int, unit string) string {
		if i >= len(values) || values[i] == api.Unknown {
			return ""
		}
		return v.Number(values[i]) + unit
	}
	for i := len(f.Sessions) - 1; i >= 0; i-- {
		t.Rows = append(t.Rows, row{Name: v.When(f.From.Add(time.Duration(i) * f.Step.D())), Cells: text(
			known(f.Users, i, ""), known(f.Sessions, i, ""), known(f.Requests, i, ""),
			known(f.Failures, i, ""), known(f.AnswerP95, i, " ms"),
			known(per(f.CPU, 10), i, " %"), known(per(f.Memory, 10), i, " %"), known(f.Running, i, ""), known(f.Nodes, i, ""),
		)})
	}
	s := &pageModel{Title: v.T("Last 24 hours"), Up: &link{v.T("Home"), root}}
	if node != "" {
		s.Title, s.Up = v.T("Last 24 hours on %s", node), &link{node, at("nodes", node)}
	}
	if application != "" { // only the three columns on responses are known
		s.Up, t.Head = &link{application, at("applications", application)}, t.Head[2:5]
		for i := range t.Rows {
			t.Rows[i].Cells = t.Rows[i].Cells[2:5]
		}
		t.Gathered = v.gatheredOf(api.List[api.Figures]{Missing: f.Missing})
	}
	if len(f.Absences) == 0 {
		return v.tables(s, t), nil
	}
	return v.tables(s, v.absences(f.Absences), t), nil
}

// absences returns a table of node outages, newest first.
func (v *request) absences(all []api.Absence) table {
	t := table{
		Title: v.T("Outages"), Note: v.T("as seen from %s", v.Cluster.Node.Name), Of: v.T("Node"),
		Head: []string{v.T("From"), v.T("Until"), v.T("State")},
	}
	for _, a := range slices.Backward(all) {
		until, how := v.T("now"), v.T("unreachable")
		if !a.Until.IsZero() {
			until = v.When(a.Until) + " (" + v.Took(a.Until.Sub(a.From)) + ")"
		}
		if a.Stopped {
			how = v.T("stopped")
		}
		r := row{
			Key: a.Node.Name + " " + a.From.Format(time.RFC3339), Name: a.Node.Name, Href: at("nodes", a.Node.Name),
			Cells: text(v.When(a.From), until, how),
		}
		if a.Removed {
			r.Href, r.More = "", v.T("since removed")
		}
		t.Rows = append(t.Rows, r)
	}
	return v.narrow(t)
}

// The chart arranges task runs in rows so that concurrent runs do not cover each other.
const (
	runRows   = 5
	rowHeight = 12

	leastRunsHeight = 56 // minimum height of the lane of task runs, which equals the height of the other lanes
)

// loadRunChart builds a chart that shows only the task runs of the last 24 hours. It returns nil if there is no data.
func (v *request) loadRunChart() (*day, error) {
	if v.Scoped() { // a scoped token cannot read cluster-wide statistics
		return nil, nil
	}
	f, err := v.loadStatistics(api.FiguresFilter{})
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
	if f.Step.D() < dayStep {
		l.Note = v.T("in 24 hours: %s", l.Note)
	}
	d.Lanes = append(d.Lanes, l)
	return nil
}

// drawRuns draws a bar spanning each run and an outline for each upcoming run. Failed runs link to their details, and the latest
// failure is labeled with the task's name.
func (v *request) drawRuns(altText string, all []api.DayRun, d *day) template.HTML {
	s := d.scale
	var free [runRows]int // for each row of bars, the horizontal position from which it has room for another bar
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
					tenths(from), row*rowHeight+6, tenths(max(3, s.place(next.Add(t.Usual.D()))-from)), rowHeight-3,
					template.HTMLEscapeString(t.Name+", "+v.When(next)))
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
	return fmt.Sprintf(`<text class="note bad over wide" x="%s%%" y="%d" text-anchor="%s">%s</text>`,
		tenths(x), y+rowHeight-4, anchor, template.HTMLEscapeString(text))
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

// scale is the time axis that all lanes of a chart share. Positions are in thousandths of its width.
type scale struct {
	from    time.Time
	length  time.Duration
	now     int // position of the current time; upcoming runs are drawn after it
	ticks   []tick
	outages []tick // starts of node outages, oldest first
}

// tick is a labeled position on the axis.
type tick struct {
	At   int
	Text string
}

// maxOutages limits the outages marked in a chart, because more lines would hide the data.
const maxOutages = 8

// scaleOf returns the axis for the statistics f. If ahead is true, the last fifth of the axis shows the future.
func (v *request) scaleOf(f api.Figures, ahead bool) scale {
	past := time.Duration(max(1, len(f.Sessions)-1)) * f.Step.D()
	s := scale{from: f.From.In(v.Location), length: past, now: 1000}
	if ahead {
		s.length, s.now = past*5/4, 800
	}
	t, every := time.Date(s.from.Year(), s.from.Month(), s.from.Day(), s.from.Hour()/3*3, 0, 0, 0, v.Location), 3*time.Hour
	const mostTicks = 8
	for _, shorter := range []time.Duration{60, 30, 10, 5, 2, 1} {
		if past <= mostTicks*shorter*time.Minute {
			every = shorter * time.Minute
		}
	}
	for ; !t.After(s.from.Add(s.length)); t = t.Add(every) {
		if t.Before(s.from) {
			continue
		}
		text := t.Format("15:04")
		if text == "00:00" {
			text = v.ShortWeekday(t.Weekday()) + " " + strconv.Itoa(t.Day())
		}
		s.ticks = append(s.ticks, tick{s.place(t), text})
	}
	for _, a := range f.Absences[max(0, len(f.Absences)-maxOutages):] {
		s.outages = append(s.outages, tick{min(s.place(a.From), s.now), v.describeOutage(a)})
	}
	return s
}

func (v *request) describeOutage(a api.Absence) string {
	// A node cannot tell another node's failure from the loss of its own link, so it states only what it has seen.
	observer := v.Me.Node
	isCertain := a.Stopped || a.Node.ID == observer.ID

	switch from := v.When(a.From); {
	case isCertain && a.Until.IsZero():
		return v.T("%s has been down since %s", a.Node.Name, from)
	case isCertain:
		return v.T("%s was down for %s from %s", a.Node.Name, v.Took(a.Until.Sub(a.From)), from)
	case a.Until.IsZero():
		return v.T("%s has not reached %s since %s", observer.Name, a.Node.Name, from)
	default:
		return v.T("%s could not reach %s for %s from %s", observer.Name, a.Node.Name, v.Took(a.Until.Sub(a.From)), from)
	}
}

// place returns the position of t, clamped to the ends of the axis.
func (s scale) place(t time.Time) int {
	return int(min(max(t.Sub(s.from), 0), s.length) * 1000 / s.length)
}

// axis draws the time labels.
func (s scale) axis() template.HTML {
	var b strings.Builder
	b.WriteString(`<svg class="chart axis" height="18" aria-hidden="true">`)
	for i, t := range s.ticks {
		class := ""
		if i%2 == 1 { // narrow screens hide every other label
			class = ` class="wide"`
		}
		if t.At > 20 && t.At < 980 {
			fmt.Fprintf(&b, `<text x="%s%%" y="13" text-anchor="middle"%s>%s</text>`,
				tenths(t.At), class, template.HTMLEscapeString(t.Text))
		}
	}
	return template.HTML(b.String() + "</svg>") //nolint:gosec // contains only numbers and escaped text
}

// draw wraps shapes, which must be safe markup, in an SVG element with the grid lines and the cursor that all lanes share. altText
// describes the lane for screen readers.
func (s scale) draw(role, altText string, height int, shapes string) template.HTML {
	var b strings.Builder
	line := func(class string, at int) {
		fmt.Fprintf(&b, `<line class="%s" x1="%[2]s%%" x2="%[2]s%%" y2="%d"/>`, class, tenths(at), height)
	}
	fmt.Fprintf(&b, `<svg class="chart" height="%d" role="%s" aria-label="%s">`, height, role, template.HTMLEscapeString(altText))
	if s.now < 1000 {
		fmt.Fprintf(&b, `<rect class="later" x="%s%%" width="%s%%" height="%d"/>`, tenths(s.now), tenths(1000-s.now), height)
		line("now", s.now)
	}
	for _, t := range s.ticks {
		line("tick", t.At)
	}
	for _, t := range s.outages {
		line("flag", t.At)
	}
	fmt.Fprintf(&b, `%s<line class="cursor" y2="%d"/></svg>`, shapes, height)
	return template.HTML(b.String()) //nolint:gosec // contains only numbers and escaped text
}

// curve draws values as an area chart. Unknown values leave gaps.
func (s scale) curve(values []int, height int) string {
	return fmt.Sprintf(`<svg width="%s%%" height="%[2]d" viewBox="0 0 1000 %[2]d" preserveAspectRatio="none">%s</svg>`,
		tenths(s.now), height, area(values, scaleTop(values), height, height-scaleMargin))
}

// failures draws a bar for each step with failed requests, as a single path. It also labels the latest node outage, which is the
// most likely cause.
func (s scale) failures(values []int, height int) string {
	var bars strings.Builder
	top, steps := scaleTop(values), max(1, len(values)-1)
	for i, n := range values {
		if n > 0 {
			fmt.Fprintf(&bars, "M%d %dh6V%dh-6z", min(i*1000/steps, 994), height-max(3, n*(height-scaleMargin)/top), height)
		}
	}
	out := ""
	if bars.Len() > 0 {
		out = fmt.Sprintf(`<svg width="%s%%" height="%[2]d" viewBox="0 0 1000 %[2]d" preserveAspectRatio="none"><path class="err" d="%s"/></svg>`,
			tenths(s.now), height, bars.String())
	}
	return out + s.lastOutage()
}

// lastOutage draws the label of the latest node outage.
func (s scale) lastOutage() string {
	if len(s.outages) == 0 {
		return ""
	}
	last := s.outages[len(s.outages)-1]
	return failureLabel(last.Text, last.At, last.At, 4)
}
