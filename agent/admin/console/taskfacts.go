package console

import (
	"cmp"
	"strconv"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/scheduler/taskspec"
)

// fact is one name and value in the Configuration section of a task's page.
type fact struct{ Name, Value string }

// Facts returns the task's configuration, omitting options that are not set.
func (p *taskPage) Facts() []fact {
	t := p.Task
	var out []fact
	add := func(name, value string) {
		if value != "" {
			out = append(out, fact{name, value})
		}
	}
	add(p.T("Action"), p.Does(t.TaskSpec))
	add(p.T("Trigger"), cmp.Or(p.Starts(t.TaskSpec), p.T("manual")))
	add(p.T("Time zone"), t.Zone)
	add(p.T("Blackout windows"), strings.Join(t.NotWhile, "; "))
	add(p.T("Engine"), t.Engine)
	add(p.T("Required node tag"), t.Tag)
	if t.Spread != "" {
		add(p.T("Runs on"), p.named(p.spreads(), t.Spread))
	}
	if t.Overlap != "" {
		add(p.T("If already running"), p.named(p.overlaps(), t.Overlap))
	}
	if t.Missed != "" {
		add(p.T("Missed runs"), p.named(p.missed(), t.Missed))
	}
	if t.Priority != 0 {
		add(p.T("Priority"), strconv.Itoa(t.Priority))
	}
	add(p.T("Output files"), strings.Join(t.Writes, ", "))
	add(p.T("Labels"), strings.Join(t.Labels, ", "))
	add(p.T("Attempts"), strconv.Itoa(t.Attempts))
	add(p.T("Changed by"), p.Who(t.By))
	return out
}

// named returns the label of the option with the given value, or the value itself if there is no such option.
func (v *request) named(all []option, value string) string {
	for _, o := range all {
		if o.Value == value {
			return o.Name
		}
	}
	return value
}

// overlaps returns the policies for a run that becomes due while the previous one is unfinished.
func (v *request) overlaps() []option {
	return []option{{"", v.T("skip the new run")}, {"queue-one", v.T("queue the latest run")}, {"allow", v.T("run in parallel")}, {"cancel-previous", v.T("cancel the previous run")}}
}

// missed returns the policies for runs that were due while no node could run the task.
func (v *request) missed() []option {
	return []option{{"", v.T("run the latest")}, {"run-all", v.T("run the latest ten")}, {"skip", v.T("skip them")}}
}

func (v *request) spreads() []option {
	return []option{{"", v.T("one node or engine")}, {"in-turn", v.T("all eligible nodes or engines, one at a time")}, {"at-once", v.T("all eligible nodes or engines, in parallel")}}
}

// advancedFields returns the collapsible "Advanced options" fields of the task form.
func (v *request) advancedFields(t api.TaskSpec) []field {
	catchUp, priority := "", ""
	if t.CatchUp > 0 && t.CatchUp != taskspec.WithDefaults(api.TaskSpec{}).CatchUp {
		catchUp = t.CatchUp.String()
	}
	if t.Priority != 0 {
		priority = strconv.Itoa(t.Priority)
	}
	return []field{
		{Kind: "fold", Label: v.T("Advanced options")},
		{Name: "priority", Label: v.T("Priority"), Value: priority, Hint: "100", Help: v.T("From 1 to 1000. When tasks are queued, the lowest number runs first.")},
		{Name: "overlap", Label: v.T("If already running"), Kind: "select", Value: t.Overlap, Options: v.overlaps()},
		{Name: "missed", Label: v.T("Missed runs"), Kind: "select", Value: t.Missed, Options: v.missed()},
		{Name: "catch_up", Label: v.T("Catch-up window"), Value: catchUp, Hint: "1h"},
		{Name: "not_while", Label: v.T("Blackout windows"), Kind: "area", Value: strings.Join(t.NotWhile, "\n"), Help: v.T("One per line, with a cron start time and a duration, e.g. 0 22 * * sat for 6h.")},
		{Name: "spread", Label: v.T("Runs on"), Kind: "select", Value: t.Spread, Options: v.spreads()},
		{Name: "labels", Label: v.T("Labels"), Value: strings.Join(t.Labels, ", "), Help: v.T("Used in searches and rules. Separate labels with commas.")},
		{Kind: "end"},
	}
}

// httpFields returns the collapsible "HTTP request" fields of the task form.
func (v *request) httpFields(call *api.HTTPCall) []field {
	if call == nil {
		call = &api.HTTPCall{}
	}
	method := call.Method
	if method == "GET" && call.Body == "" { // with a body, an empty field means POST
		method = ""
	}
	return []field{
		{Kind: "fold", Label: v.T("HTTP request")},
		{Name: "method", Label: v.T("Method"), Value: method, Hint: "GET"},
		{Name: "header", Label: v.T("Headers"), Kind: "area", Value: headerLines(call.Header), Help: v.T("One per line, e.g. Authorization: Bearer ${secret:hook}.")},
		{Name: "body", Label: v.T("Body"), Kind: "area", Value: call.Body},
		{Kind: "end"},
	}
}
