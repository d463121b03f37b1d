package qlikview

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/cmd/usher/internal/migrate/tasklist"
)

// ParseTask reads a saved response to the management API's GetDocumentTask. zone is the distribution service's time zone. The
// response contains passwords, which appear neither in the results nor in an error.
func ParseTask(file []byte, zone *time.Location) (tasklist.Task, []tasklist.Left, error) {
	top, err := parseFile(file)
	if err != nil {
		return tasklist.Task{}, nil, err
	}
	e := top.at("Envelope", "Body", "GetDocumentTaskResponse", "GetDocumentTaskResult")
	id, general, triggering := e.at("ID").value(), e.at("General"), e.at("Triggering")
	if len(top.children) != 1 || id == "" || general.children == nil || triggering.children == nil {
		return tasklist.Task{}, nil, errors.New("the file is not one response to GetDocumentTask with the scopes General and Triggering")
	}
	// QlikView still runs the task, with its own attempts and dependencies, so usher makes one attempt that covers all of them.
	var f fields
	minutes := f.number(triggering.at("ExecutionTimeout"), maxNumber) * f.number(triggering.at("ExecutionAttempts"), 1000)
	t := tasklist.Task{
		ID: id, Name: general.at("TaskName").value(), Document: id, Disabled: !f.enabled(general),
		Attempts: 1, Timeout: tasklist.Span(minutes, time.Minute),
	}
	left := []tasklist.Left{{
		Of: t.Describe(), What: "external trigger",
		Instead: "in QlikView, enable a trigger On an External Event; if it has a password, set engine.qlikview_edx_password_file",
	}}
	for _, g := range triggering.at("Triggers").children {
		if g.at("Type").value() != "ExternalEventTrigger" {
			t.Triggers = append(t.Triggers, triggerOf(g, zone))
		} else if f.enabled(g) {
			if t.External = true; g.at(elementPassword).value() == "" {
				left = nil
			}
		}
	}
	t.Err = f.err
	return t, left, nil
}

// Assumptions returns the manual step of checking what the management API leaves undocumented.
func Assumptions() tasklist.Left {
	return tasklist.Left{
		Of: "all tasks", What: "units", Instead: "compare with QlikView's console: the import reads intervals and time limits as minutes " +
			"and month 1 as January, and includes the end of a time range",
	}
}

// at returns the descendant with the given path, or an empty element.
func (e *element) at(path ...string) *element {
	for _, name := range path {
		if i := slices.IndexFunc(e.children, func(child *element) bool { return child.name == name }); i >= 0 {
			e = e.children[i]
		} else {
			e = &element{name: name, line: e.line}
		}
	}
	return e
}

func triggerOf(e *element, zone *time.Location) tasklist.Trigger {
	f := fields{zone: zone}
	kind := strings.TrimSuffix(e.at("Type").value(), "Trigger")
	g := tasklist.Trigger{Name: kind, Disabled: !f.enabled(e)}
	switch kind {
	case "TaskFinished", "TaskFailed":
		g.Events = []tasklist.Event{{TaskID: e.at("TaskID").value(), Failed: kind == "TaskFailed"}}
	case "And":
		g.Within = tasklist.Span(f.number(e.at("TimeConstraint"), maxNumber), time.Minute)
		for _, child := range e.at("SubTriggers").children {
			part := triggerOf(child, zone)
			f.require(len(part.Events) == 1 && part.Err == nil && !part.Disabled,
				"it combines a schedule, an external event or a disabled event")
			g.Events = append(g.Events, part.Events...)
		}
	default:
		g.Schedule = f.schedule(e, kind)
	}
	g.Err = f.err
	return g
}

// maxNumber limits intervals and timeouts.
const maxNumber = 1_000_000

// fields reads the values of a task or a trigger, and keeps the first error.
type fields struct {
	zone *time.Location
	err  error
}

func (f *fields) require(ok bool, otherwise string, args ...any) {
	if !ok && f.err == nil {
		f.err = fmt.Errorf(otherwise, args...)
	}
}

func (f *fields) schedule(e *element, kind string) *tasklist.Schedule {
	rule := e.at(kind)
	s := &tasklist.Schedule{Zone: f.zone, Start: f.clock(e.at("StartAt")), Weekdays: f.weekdays(rule.at("DayOfWeekConstraints"))}
	if end := e.at("ExpireAt"); end.value() != "" {
		s.End = f.clock(end)
	}
	f.require(slices.Contains([]string{"", "0", "-1"}, e.at("MaxOccurrences").value()), "it ends after a number of runs")
	switch every := rule.at("RecurEvery"); kind {
	case "Once":
	case "Continuous":
		f.require(cmp.Or(every.value(), "0") == "0", "it runs continuously with an interval whose meaning is not documented")
		s.Continuous, s.Clock = true, f.timeRange(rule, 0)
	case "Hourly":
		s.Every, s.Clock = tasklist.Span(f.number(every, maxNumber), time.Minute), f.timeRange(rule, s.Start.Second())
	case "Daily":
		s.Every = tasklist.Span(f.number(every, maxNumber), tasklist.Day)
	case "Weekly":
		f.require(every.value() == "1", "it runs only in every nth week")
		f.require(s.Weekdays != nil, "it names no weekday")
		s.Every = tasklist.Day
	// QlikView does not document its values for the last day and the last weekday of a month, so only plain numbers are accepted.
	case "Monthly":
		s.Every, s.Months = tasklist.Day, f.numbers(rule.at("Months"), 12)
		s.Days, s.Nth = f.numbers(rule.at("DayConstraints"), 31), f.numbers(rule.at("Occurrences"), 4)
		f.require(s.Months != nil && (s.Days != nil || s.Nth != nil), "it names no month or no day")
	default:
		f.require(false, "its type is unknown")
	}
	return s
}

func (f *fields) enabled(e *element) bool {
	on, err := strconv.ParseBool(e.at("Enabled").value())
	f.require(err == nil, "line %d: Enabled is neither true nor false", e.at("Enabled").line)
	return on
}

func (f *fields) number(e *element, most int) int {
	n, err := strconv.Atoi(e.value())
	f.require(err == nil && n >= 1 && n <= most, "line %d: %s is not a number from 1 to %d", e.line, clip(e.name), most)
	return n
}

func (f *fields) numbers(list *element, most int) []int {
	var out []int
	for _, e := range list.children {
		out = append(out, f.number(&element{name: "a value of " + list.name, line: e.line, text: e.text}, most))
	}
	return slices.Compact(slices.Sorted(slices.Values(out)))
}

func (f *fields) weekdays(list *element) []int {
	var out []int
	for _, e := range list.children {
		day := slices.Index([]string{"Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"}, e.value())
		f.require(day >= 0, "line %d: this is not a weekday", e.line)
		out = append(out, day)
	}
	return out
}

// clock parses a time, which .NET writes with or without an offset. Its smallest and largest values mean "no limit" in any zone.
func (f *fields) clock(e *element) time.Time {
	const layout = "2006-01-02T15:04:05"
	text := e.value()
	t, err := time.Parse(layout, text[:min(len(text), len(layout))])
	f.require(err == nil, "line %d: %s is not a time", e.line, e.name)
	if instant, err := time.Parse(time.RFC3339, text); err == nil && t.Year() > 1970 && t.Year() <= tasklist.LastYear {
		return instant.In(f.zone)
	}
	return t
}

// timeRange reads the rule's "run only between" setting, and returns a function that reports whether a run at a given hour and minute
// lies within that range, including both ends. second is the second of the minute at which the runs are due. timeRange returns nil if
// both ends are midnight, which means that runs are allowed at any time. A range that does not end after it starts sets f.err.
func (f *fields) timeRange(rule *element, second int) func(hour, minute int) bool {
	seconds := func(h, m, s int) int { return h*3600 + m*60 + s }
	from, to := seconds(f.clock(rule.at("TimeConstraintFrom")).Clock()), seconds(f.clock(rule.at("TimeConstraintTo")).Clock())
	if from == 0 && to == 0 {
		return nil
	}
	f.require(from < to, "its time range crosses midnight")
	return func(hour, minute int) bool {
		return from <= seconds(hour, minute, second) && seconds(hour, minute, second) <= to
	}
}
