package console

import (
	"cmp"
	"strconv"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/scheduler/taskspec"
)

// fact is something that the task's page says of how the task was made.
type fact struct{ Name, Value string }

// Facts leave out what is as usual.
func (p *taskPage) Facts() []fact {
	t := p.Task
	var out []fact
	add := func(name, value string) {
		if value != "" {
			out = append(out, fact{name, value})
		}
	}
	add(p.T("Does"), p.Does(t.TaskSpec))
	add(p.T("Starts"), cmp.Or(p.Starts(t.TaskSpec), p.T("by hand")))
	add(p.T("Clock"), t.Zone)
	add(p.T("Not while"), strings.Join(t.NotWhile, "; "))
	add(p.T("Engine"), t.Engine)
	add(p.T("Only nodes with the tag"), t.Tag)
	if t.Spread != "" {
		add(p.T("Runs on"), p.named(p.spreads(), t.Spread))
	}
	if t.Overlap != "" {
		add(p.T("Due while it runs"), p.named(p.overlaps(), t.Overlap))
	}
	if t.Missed != "" {
		add(p.T("Missed times"), p.named(p.missed(), t.Missed))
	}
	if t.Priority != 0 {
		add(p.T("Order"), strconv.Itoa(t.Priority))
	}
	add(p.T("Writes"), strings.Join(t.Writes, ", "))
	add(p.T("Labels"), strings.Join(t.Labels, ", "))
	add(p.T("Attempts"), strconv.Itoa(t.Attempts))
	add(p.T("Changed by"), p.Who(t.By))
	return out
}

// named is what a choice says.
func (v *visit) named(all []option, value string) string {
	for _, o := range all {
		if o.Value == value {
			return o.Name
		}
	}
	return value
}

// overlaps are what can become of a due time while an earlier run is not over.
func (v *visit) overlaps() []option {
	return []option{{"", v.T("is skipped")}, {"queue-one", v.T("waits; of several the latest runs")}, {"allow", v.T("runs beside the earlier run")}, {"cancel-previous", v.T("ends the earlier run")}}
}

// missed are what can become of times that passed while no node could run the task.
func (v *visit) missed() []option {
	return []option{{"", v.T("run the latest")}, {"run-all", v.T("run the latest ten")}, {"skip", v.T("run none")}}
}

func (v *visit) spreads() []option {
	return []option{{"", v.T("one node or engine")}, {"in-turn", v.T("all that can, one after the other")}, {"at-once", v.T("all that can, at the same time")}}
}

// moreOfTask are the fields that few tasks need.
func (v *visit) moreOfTask(t api.TaskSpec) []field {
	catchUp, priority := "", ""
	if t.CatchUp > 0 && t.CatchUp != taskspec.WithDefaults(api.TaskSpec{}).CatchUp {
		catchUp = t.CatchUp.String()
	}
	if t.Priority != 0 {
		priority = strconv.Itoa(t.Priority)
	}
	return []field{
		{Kind: "fold", Label: v.T("Order, overlaps, missed and quiet times")},
		{Name: "priority", Label: v.T("Order, if tasks wait for a node"), Value: priority, Hint: "100", Help: v.T("1 to 1000. The lowest goes first.")},
		{Name: "overlap", Label: v.T("What is due while it runs"), Kind: "select", Value: t.Overlap, Options: v.overlaps()},
		{Name: "missed", Label: v.T("Of times that no node could run"), Kind: "select", Value: t.Missed, Options: v.missed()},
		{Name: "catch_up", Label: v.T("If they are no later than"), Value: catchUp, Hint: "1h"},
		{Name: "not_while", Label: v.T("Quiet times"), Kind: "area", Value: strings.Join(t.NotWhile, "\n"), Help: v.T("One a line: when each begins, and for how long, such as: 0 22 * * sat for 6h.")},
		{Name: "spread", Label: v.T("Runs on"), Kind: "select", Value: t.Spread, Options: v.spreads()},
		{Name: "labels", Label: v.T("Labels"), Value: strings.Join(t.Labels, ", "), Help: v.T("For lists and rules, separated by commas.")},
		{Kind: "end"},
	}
}

// moreOfCall are the fields of a task that calls an address.
func (v *visit) moreOfCall(call *api.HTTPCall) []field {
	if call == nil {
		call = &api.HTTPCall{}
	}
	method := call.Method
	if method == "GET" && call.Body == "" { // with a body, an empty field means POST
		method = ""
	}
	return []field{
		{Kind: "fold", Label: v.T("What a call sends")},
		{Name: "method", Label: v.T("Method"), Value: method, Hint: "GET"},
		{Name: "header", Label: v.T("Headers"), Kind: "area", Value: headerLines(call.Header), Help: v.T("One a line, such as: Authorization: Bearer ${secret:hook}.")},
		{Name: "body", Label: v.T("Body"), Kind: "area", Value: call.Body},
		{Kind: "end"},
	}
}
