package qliksense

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

// Tasks returns the exported tasks with their triggers. A task that appears only in a trigger is included, with an error.
func (e *Export) Tasks(now time.Time) []tasklist.Task {
	triggers := map[string][]tasklist.Trigger{} // by task ID
	all, seen := slices.Clone(e.tasks), map[string]bool{}
	for _, event := range e.events {
		if id := event.text("id"); id == "" || !seen[id] { // exports may overlap, so skip a trigger that was already seen
			seen[id] = true
			owner := taskIn(event)
			all = append(all, owner)
			triggers[owner.text("id")] = append(triggers[owner.text("id")], triggerOf(event, now))
		}
	}
	var out []tasklist.Task
	clear(seen)
	for _, r := range all {
		t := taskOf(r)
		t.Triggers = triggers[t.ID]
		// Qlik Sense creates such a task for every app that somebody has reloaded from the management console. It is not imported unless
		// it has a trigger or another task waits for it.
		leftover := strings.HasPrefix(t.Name, "Manually triggered reload of ") && t.Triggers == nil && !isAwaited(t.ID, triggers)
		if t.Err != nil && slices.ContainsFunc(t.Triggers, func(g tasklist.Trigger) bool { return g.Events != nil }) {
			t.Err = fmt.Errorf("%w; in Qlik Sense, it no longer follows a task that usher has taken over", t.Err)
		}
		if !seen[t.ID] && !leftover {
			seen[t.ID] = true
			out = append(out, t)
		}
	}
	return out
}

// ReloadNodes returns the manual step of replacing the settings of Qlik Sense's schedulers, which the export does not contain.
func ReloadNodes() tasklist.Left {
	return tasklist.Left{
		Of: "all tasks", What: "reload nodes", Instead: "usher reloads on any node that has the engine, cores minus two at a time; to keep " +
			"Qlik's reload nodes and their limit, add a rule and set scheduler.parallel as in docs/qlik/qliksense.md",
	}
}

// Impersonation returns the manual step for sites whose tasks impersonate users. The export does not contain that setting.
func Impersonation() tasklist.Left {
	return tasklist.Left{
		Of: "all tasks", What: "impersonation", Instead: "usher reloads as sa_scheduler; if Qlik's service cluster uses impersonation, " +
			"keep the tasks enabled there, and run usher task set NAME --document task:ID with the ID in each task's label",
	}
}

func isAwaited(id string, triggers map[string][]tasklist.Trigger) bool {
	for _, ofTask := range triggers {
		for _, g := range ofTask {
			if slices.ContainsFunc(g.Events, func(e tasklist.Event) bool { return e.TaskID == id }) {
				return true
			}
		}
	}
	return false
}

// taskIn returns the task that an event or a rule refers to. Each type of task has its own field.
func taskIn(r record) record {
	for _, field := range []string{"reloadtask", "externalprogramtask", "usersynctask", "distributiontask", "preloadtask"} {
		if task := r.child(field); task.has("id") {
			return task
		}
	}
	return nil
}

func taskOf(r record) tasklist.Task {
	t := tasklist.Task{
		ID: r.text("id"), Name: r.text("name"), Document: r.child("app").text("id"), Disabled: !r.isTrue("enabled"),
		Attempts: r.number("maxretries") + 1, Timeout: tasklist.Span(r.number("tasksessiontimeout"), time.Minute),
	}
	inQlik := r.choice("tasktype", "Reload") != 0 || r.has("path") || r.isTrue("ispartialreload")
	instead := "; leave it in Qlik Sense, or start it from usher with --document task:" + clip(t.ID)
	switch {
	case t.ID == "":
		t.Name, t.Err = "without an ID", errCutOff
	case t.Document == "" && !inQlik:
		t.Err = errors.New("the export does not name its app; add the response to /qrs/reloadtask/full")
	case t.Timeout == 0:
		t.Err = errors.New("it has no timeout" + instead)
	case inQlik: // Qlik Sense makes the retries, so usher makes one attempt that covers all of them.
		t.Document, t.Attempts = "task:"+t.ID, 1
		t.Timeout = tasklist.Span(r.number("tasksessiontimeout")*min(r.number("maxretries")+1, 1000), time.Minute)
		t.Note = "keep the task enabled in Qlik Sense: it is not a full reload, so usher starts it there"
	}
	return t
}

func triggerOf(event record, now time.Time) tasklist.Trigger {
	g := tasklist.Trigger{Name: cmp.Or(event.text("name"), "without a name"), Disabled: !event.isTrue("enabled")}
	if !event.has("compositerules") {
		if g.Schedule, g.Err = scheduleOf(event, now); g.Err == nil {
			g.Note = zoneNote(event, g.Schedule)
		}
		return g
	}
	limit := event.child("timeconstraint")
	for field, unit := range map[string]time.Duration{
		"days": tasklist.Day, "hours": time.Hour, "minutes": time.Minute, "seconds": time.Second,
	} {
		g.Within += tasklist.Span(limit.number(field), unit)
	}
	var rules []record
	rules, g.Err = event.records("compositerules")
	for _, rule := range rules {
		state, id := rule.choice("rulestate", "Undefined", "TaskSuccessful", "TaskFail"), taskIn(rule).text("id")
		if state < 1 {
			g.Err = errors.New("it waits for something other than a task's success or failure")
		} else if id == "" {
			g.Err = errCutOff
		}
		g.Events = append(g.Events, tasklist.Event{TaskID: id, Failed: state == 2})
	}
	return g
}

// scheduleOf reads a schema event. It ignores incrementOption, which only selects a form in the management console.
func scheduleOf(event record, now time.Time) (*tasklist.Schedule, error) {
	zone, err := zoneOf(event, now)
	if err != nil {
		return nil, err
	}
	start, errStart := clockOf(event.text("startdate"))
	end, errEnd := clockOf(cmp.Or(event.text("expirationdate"), "9999-01-01T00:00:00"))
	every, errEvery := incrementOf(event.text("incrementdescription"))
	s := &tasklist.Schedule{Zone: zone, Start: start, End: end, Every: every}
	return s, cmp.Or(errStart, errEnd, errEvery, applyFilter(s, strings.Join(event.texts("schemafilterdescription"), " ")))
}

func zoneOf(event record, now time.Time) (*time.Location, error) {
	zone, err := tasklist.LoadZone(event.text("timezone"))
	mode := event.choice("daylightsavingtime", "ObserveDaylightSavingTime", "PermanentStandardTime", "PermanentDaylightSavingTime")
	switch {
	case err != nil, mode == 0:
		return zone, err
	case mode < 0:
		return nil, errors.New("its daylight saving time option is unknown")
	}
	return tasklist.FixedZone(zone, mode == 2, now)
}

// clockOf parses a local time. It ignores the Z that some clients append; see zoneNote.
func clockOf(text string) (time.Time, error) {
	t, err := time.Parse("2006-01-02T15:04:05", strings.TrimSuffix(text, "Z"))
	if err != nil {
		return t, fmt.Errorf("%q is not a local time such as 2030-01-02T06:30:00", clip(text))
	}
	return t, nil
}

// zoneNote returns a note that asks the user to check a schedule whose start or end has the suffix Z, which Qlik does not document. It
// returns "" if neither has the suffix, or if the schedule's time zone is UTC anyway.
func zoneNote(event record, s *tasklist.Schedule) string {
	ambiguous := func(field string, t time.Time) bool {
		return strings.HasSuffix(event.text(field), "Z") && t.Year() <= tasklist.LastYear
	}
	if s.Zone == time.UTC || !ambiguous("startdate", s.Start) && !ambiguous("expirationdate", s.End) {
		return ""
	}
	return "its start or end has a Z, but was read as a local time; compare usher task next with the next execution in the QMC"
}

func incrementOf(text string) (time.Duration, error) {
	var sum time.Duration
	fields, units := strings.Fields(text), []time.Duration{time.Minute, time.Hour, tasklist.Day, tasklist.Week}
	invalid := fmt.Errorf("its increment %q is not four numbers", clip(text))
	if len(fields) != len(units) {
		return 0, invalid
	}
	for i, unit := range units {
		n, err := strconv.Atoi(fields[i])
		if err != nil || n < 0 {
			return 0, invalid
		}
		sum += tasklist.Span(n, unit)
	}
	return sum, nil
}

// applyFilter reads a filter's fields: minute, hour, occurrence of the weekday, weekday, week interval, day, month and month interval.
func applyFilter(s *tasklist.Schedule, filter string) error {
	f := strings.Fields(filter)
	if len(f) != 8 {
		return fmt.Errorf("its filter %q does not have eight fields", clip(filter))
	}
	if each := []string{"*", "1"}; !slices.Contains(each, f[4]) || !slices.Contains(each, f[7]) {
		return errors.New("it runs only in every nth week or month")
	}
	var minutes, hours []int
	for _, field := range []struct {
		text     string
		to       *[]int
		min, max int
	}{
		// Hours may go up to 24, because a range such as 6-24 means until midnight.
		{f[0], &minutes, 0, 59}, {f[1], &hours, 0, 24},
		{f[2], &s.Nth, 1, 4}, {f[3], &s.Weekdays, 0, 6}, {f[5], &s.Days, 1, 31}, {f[6], &s.Months, 1, 12},
	} {
		if field.text == "*" || field.text == "-" && field.to == &s.Nth {
			continue
		}
		for item := range strings.SplitSeq(field.text, ",") {
			values := rangeOf(item, field.min, field.max)
			// Qlik Sense writes ¤ for the last day or the last such weekday of a month.
			if item == "¤" && (field.to == &s.Nth || field.to == &s.Days) {
				values = []int{tasklist.Last}
			}
			if *field.to = append(*field.to, values...); values == nil || len(*field.to) > field.max+1 {
				return fmt.Errorf("%q in its filter is not a list of values from %d to %d", clip(field.text), field.min, field.max)
			}
		}
	}
	s.Clock = func(hour, minute int) bool {
		return (hours == nil || slices.Contains(hours, hour)) && (minutes == nil || slices.Contains(minutes, minute))
	}
	return nil
}

// rangeOf expands "3" or "3-5". It returns nil if the text is invalid or out of bounds.
func rangeOf(text string, least, most int) []int {
	first, last, isRange := strings.Cut(text, "-")
	if !isRange {
		last = first
	}
	from, errFrom := strconv.Atoi(first)
	to, errTo := strconv.Atoi(last)
	if errFrom != nil || errTo != nil || from < least || to > most {
		return nil
	}
	var out []int
	for ; from <= to; from++ {
		out = append(out, from)
	}
	return out
}
