package qliksense

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/agent/scheduler/taskspec"
	"github.com/ushercluster/usher/cmd/usher/internal/migrate/tasklist"
)

var importTime = time.Date(2030, 3, 1, 0, 0, 0, 0, time.UTC)

// In the functions below, the parameter more holds JSON members that override the defaults.

func reloadTask(id string, more ...string) string {
	return fmt.Sprintf(`{"id": %[1]q, "name": %[1]q, "enabled": true, "taskSessionTimeout": 1440, "app": {"id": "app"}%[2]s}`,
		id, members(more))
}

// schemaEvent returns a trigger of task a that starts on a Wednesday.
func schemaEvent(increment, filter string, more ...string) string {
	return fmt.Sprintf(`{"enabled": true, "reloadTask": {"id": "a"}, "timeZone": "Europe/Paris", "startDate": "2030-01-02T06:30:00.000",
		"expirationDate": "9999-12-30T23:59:59.999Z", "incrementOption": 1, "incrementDescription": %q, "schemaFilterDescription": [%q]%s}`,
		increment, filter, members(more))
}

func compositeEvent(task string, rules ...string) string {
	return fmt.Sprintf(`{"enabled": true, "reloadTask": {"id": %q}, "timeConstraint": {"hours": 1, "minutes": 300}, "compositeRules": [%s]}`,
		task, strings.Join(rules, ","))
}

func eventRule(state int, task string) string {
	return fmt.Sprintf(`{"ruleState": %d, "reloadTask": {"id": %q}}`, state, task)
}

func members(more []string) string { return strings.Join(append([]string{""}, more...), ", ") }

const unfiltered = "* * - * * * * *"

func daily(more ...string) string { return schemaEvent("0 0 1 0", unfiltered, more...) }

// convert returns the planned tasks, and the manual steps other than disabling Qlik's triggers.
func convert(t *testing.T, entities string, existing ...api.Task) ([]tasklist.Change, string) {
	t.Helper()
	changes, left := tasklist.Convert(exportOf(t, []byte(entities)).Tasks(importTime), tasklist.Cluster{Now: importTime, Tasks: existing})
	var steps string
	for _, l := range left {
		if !strings.HasPrefix(l.Instead, "disable") {
			steps += l.Instead + "\n"
		}
	}
	return changes, steps
}

func TestQlikSenseTriggersAreConvertedOrListed(t *testing.T) {
	const none, paris = tasklist.NoTrigger, " Europe/Paris"
	for _, tt := range []struct{ name, events, want, listed string }{
		{"no trigger", "", none, ""},
		{"once", schemaEvent("0 0 0 0", unfiltered), "once 2030-01-02T05:30:00Z", ""},
		{"daily", daily(), "cron 30 6 * * *" + paris, ""},
		{"24 hours", schemaEvent("0 24 0 0", unfiltered), "cron 30 6 * * *" + paris, ""},
		{"weekdays", schemaEvent("0 0 1 0", "* * - 1,3 1 * * *"), "cron 30 6 * * 1,3" + paris, ""},
		{"one week", schemaEvent("0 0 0 1", unfiltered), "cron 30 6 * * 3" + paris, ""},
		{"last day", schemaEvent("0 0 1 0", "* * - * * 15,¤ * *"), "cron 30 6 L,15 * *" + paris, ""},
		{"last Friday", schemaEvent("0 0 1 0", "* * ¤ 5 * * 3,6 *"), "cron 30 6 * 3,6 5#L" + paris, ""},
		{"divides the hour", schemaEvent("20 0 0 0", "* 8-17 - 1-5 * * * *"), "cron 10,30,50 8-17 * * 1-5" + paris, ""},
		{"divides the day", schemaEvent("30 1 0 0", "* 6-11 - * * * * *"), "cron 30 6,9 * * *; cron 0 8,11 * * *" + paris, ""},
		{"other interval", schemaEvent("10 1 0 0", unfiltered), "every 1h10m from 2030-01-02T05:30:00Z", ""},
		{"excluded hours", schemaEvent("7 0 0 0", "* 8-17 - * * * * *"), "every 7m from 2030-01-02T05:30:00Z; * 0-7,18-23 * * * for 1m" + paris, ""},
		{"standard time", daily(`"daylightSavingTime": 1`), "cron 30 6 * * * Etc/GMT-1", ""},
		{"daylight time", daily(`"daylightSavingTime": 2`, `"timeZone": "America/New_York"`), "cron 30 6 * * * Etc/GMT+4", ""},
		{"southern standard time", daily(`"daylightSavingTime": 1`, `"timeZone": "Australia/Sydney"`), "cron 30 6 * * * Etc/GMT-10", ""},
		{"no clock changes", daily(`"daylightSavingTime": 1`, `"timeZone": "Asia/Kolkata"`), "cron 30 6 * * * Asia/Kolkata", ""},
		{"seconds", daily(`"startDate": "2017-01-11T12:05:46.000"`), "cron 46 5 12 * * *" + paris, ""},
		{"start in a skipped hour", daily(`"startDate": "2029-03-25T02:30:00.000"`), "cron 30 2 * * *" + paris, ""},
		{"future start", daily(`"startDate": "2030-07-01T06:30:00"`), "cron 30 6 * * * from 2030-07-01T04:30:00Z" + paris, ""},
		{"expired", daily(`"expirationDate": "2030-02-01T00:00:00.000"`), "cron 30 6 * * * until 2030-01-31T23:00:00Z" + paris, ""},
		{"disabled", daily(`"enabled": false`), "cron 30 6 * * * off" + paris, ""},
		{"exported twice", daily() + daily(), "cron 30 6 * * *" + paris, ""},
		{"after success", compositeEvent("a", eventRule(1, "b")), "after b succeeded", ""},
		{"after failure", compositeEvent("a", eventRule(2, "b")), "after b failed", ""},
		{"several successes", compositeEvent("a", eventRule(1, "c"), eventRule(1, "b")), "all-of b c within 6h", ""},

		{"every second week", schemaEvent("0 0 1 0", "* * - 1 2 * * *"), none, "every nth week"},
		{"every third month", schemaEvent("0 0 1 0", "* * - * * 1 * 3"), none, "every nth week or month"},
		{"every second day", schemaEvent("0 0 2 0", unfiltered), none, "shift by an hour"},
		{"Friday the 13th", schemaEvent("0 0 1 0", "* * - 5 * 13 * *"), none, "either one"},
		{"never due", schemaEvent("0 1 0 0", "45 * - * * * * *"), none, "excludes all times"},
		{"until midnight", schemaEvent("0 1 0 0", "* 6-24 - * * * * *"), "cron 30 6-23 * * *" + paris, ""},
		{"hour 25", schemaEvent("0 1 0 0", "* 8-25 - * * * * *"), none, "from 0 to 24"},
		{"number as a filter", schemaEvent("0 1 0 0", "2"), none, "eight fields"},
		{"huge increment", schemaEvent("1 0 0 99999999999", unfiltered), none, "not imported"},
		{"no zone", daily(`"timeZone": null`), none, "not an IANA name"},
		{"ambiguous start", daily(`"startDate": "2030-01-02T06:30:00.000Z"`), "cron 30 6 * * *" + paris, "has a Z"},
		{"start in UTC", daily(`"startDate": "2030-01-02T06:30:00Z"`, `"timeZone": "UTC"`), "cron 30 6 * * * UTC", ""},
		{"start with an offset", daily(`"startDate": "2030-01-02T06:30:00+01:00"`), none, "not a local time"},
		{"half-hour offset", daily(`"daylightSavingTime": 1`, `"timeZone": "Australia/Adelaide"`), none, "whole hours"},
		{"two zones", daily(`"timeZone": "UTC"`, `"enabled": false`) + daily(), "cron 30 6 * * *" + paris, "time zone UTC"},
		{"windows of one trigger", daily() + schemaEvent("7 0 0 0", "* 8 - * * * * *"), "cron 30 6 * * *" + paris, "whole task"},
		{"failure among several", compositeEvent("a", eventRule(1, "b"), eventRule(2, "c")), none, "only for successes"},
		{"deleted predecessor", compositeEvent("a", eventRule(1, "b"), eventRule(1, "x")), none, "not in the export"},
		{"rule without a task", compositeEvent("a", `{"ruleState": 1, "reloadTask": null}`), none, "not imported"},
		{"no rules", compositeEvent("a"), none, "waits for no task"},
		{"after itself", compositeEvent("a", eventRule(1, "a")), none, "cycle"},
		{"cycle", compositeEvent("a", eventRule(1, "b")) + compositeEvent("b", eventRule(1, "a")), "after b succeeded", "cycle"},
		{
			"after a program", reloadTask("p", `"taskType": 1`) +
				compositeEvent("a", `{"ruleState": 1, "reloadTask": null, "externalProgramTask": {"id": "p"}}`),
			"after p succeeded", "keep the task enabled",
		},
		{"before a task that stays", reloadTask("p", `"taskSessionTimeout": 0`) + compositeEvent("p", eventRule(1, "a")), none, "no longer"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			others := daily(`"reloadTask": {"id": "b"}`) + daily(`"reloadTask": {"id": "c"}`)
			changes, steps := convert(t, reloadTask("a")+reloadTask("b")+reloadTask("c")+others+tt.events)
			a := changes[slices.IndexFunc(changes, func(ch tasklist.Change) bool { return ch.Name == "a" })]
			if got := strings.TrimSpace(strings.Join(slices.Concat(a.Triggers, a.NotWhile), "; ") + " " + a.Zone); got != tt.want {
				t.Errorf("converted triggers = %q, want %q", got, tt.want)
			}
			if !strings.Contains(steps, tt.listed) || tt.listed == "" && steps != "" {
				t.Errorf("manual steps = %q, want %q", steps, tt.listed)
			}
		})
	}
}

// Task a starts b, and b starts c, but the schedule of a cannot be imported. If that schedule is enabled, the user must be told to keep
// the triggers of b and c in Qlik, because a run that Qlik starts triggers nothing in usher.
func TestTaskChainStaysInQlikIfItsFirstTriggerIsNotImported(t *testing.T) {
	chain := reloadTask("a") + reloadTask("b") + reloadTask("c") +
		compositeEvent("b", eventRule(1, "a")) + compositeEvent("c", eventRule(1, "b"))
	for enabled, want := range map[string]int{"true": 2, "false": 0} {
		_, steps := convert(t, chain+schemaEvent("0 0 1 0", "* * - 1 2 * * *", `"enabled": `+enabled))
		if got := strings.Count(steps, "missing trigger of task a"); got != want {
			t.Errorf("enabled %s: listed %q, want %d triggers to keep", enabled, steps, want)
		}
	}
}

func TestChainWhoseFirstTaskHasNoTriggerStaysInQlik(t *testing.T) {
	_, steps := convert(t, reloadTask("a")+reloadTask("b")+compositeEvent("b", eventRule(1, "a")))
	if want := "keep in Qlik until all callers of task a start it in usher"; !strings.Contains(steps, want) {
		t.Errorf("listed %q, want %q", steps, want)
	}
}

func TestQlikSenseTasksAreConvertedWithValidNames(t *testing.T) {
	const manual, plain = `"name": "Manually triggered reload of X"`, " app 1 24h0m0s [external off]\n"
	for _, tt := range []struct{ name, entities, want, listed string }{
		{"fields", reloadTask("a", `"maxRetries": 2`, `"taskSessionTimeout": 90`), "a app 3 1h30m0s [external off]\n", ""},
		{"long timeout", reloadTask("a", `"taskSessionTimeout": 2880`), "a" + plain, "after 24 hours"},
		{"disabled", reloadTask("a", `"enabled": false`) + daily(), "a app 1 24h0m0s [cron 30 6 * * * off]\n", ""},
		{"manual reload", reloadTask("a", manual), "", ""},
		{"scheduled manual reload", reloadTask("a", manual) + daily(), "Manually triggered reload of X app 1 24h0m0s [cron 30 6 * * *]\n", ""},
		{"partial reload", reloadTask("a", `"isPartialReload": true`, `"maxRetries": 2`, `"taskSessionTimeout": 60`),
			"a task:a 1 3h0m0s [external off]\n", "keep the task enabled"},
		{"program", reloadTask("a", `"path": "cmd.exe"`, `"parameters": "canary"`, `"app": null`),
			"a task:a 1 24h0m0s [external off]\n", "keep the task enabled"},
		{"triggers without their task", daily(), "", "/qrs/reloadtask/full"},
		{"same name", reloadTask("b", `"name": "a"`) + reloadTask("a"), "a" + plain + "a (2)" + plain, ""},
		{"name of another task", reloadTask("nightly"), "nightly (2)" + plain, ""},
		{"awkward name", reloadTask("a", `"name": "-- \"Süd\"\n\u200b1 "`), "'Süd' 1" + plain, ""},
		{"long name", reloadTask("a", `"name": "x`+strings.Repeat("ü", 99)+`"`), "x" + strings.Repeat("ü", 63) + plain, ""},
		{"changed after the import", reloadTask("old"), "", "it was kept"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			changes, steps := convert(t, tt.entities,
				api.Task{Name: "nightly", TaskSpec: api.TaskSpec{Cron: "@daily", Labels: []string{"qlik-old"}}})
			var got string
			for _, ch := range changes {
				got += fmt.Sprintln(ch.Name, ch.Document, ch.Attempts, ch.Timeout.D(), ch.Triggers)
			}
			if got != tt.want {
				t.Errorf("converted tasks = %q, want %q", got, tt.want)
			}
			if !strings.Contains(steps, tt.listed) || tt.listed == "" && steps != "" || strings.Contains(steps, "canary") {
				t.Errorf("manual steps = %q, want %q", steps, tt.listed)
			}
		})
	}
}

// The clocks in Paris change on March 31 and October 27, 2030.
func TestDailyTriggerFollowsItsDaylightSavingMode(t *testing.T) {
	for mode, want := range []string{"05:30 04:30 04:30 05:30", "05:30 05:30 05:30 05:30", "04:30 04:30 04:30 04:30"} {
		changes, _ := convert(t, reloadTask("a")+daily(fmt.Sprintf(`"daylightSavingTime": %d`, mode)))
		row, err := taskspec.Row("a", changes[0].TaskSpec)
		testkit.OK(t, err)
		var got []string
		for _, eve := range []time.Time{time.Date(2030, 3, 30, 0, 0, 0, 0, time.UTC), time.Date(2030, 10, 26, 0, 0, 0, 0, time.UTC)} {
			for _, due := range scheduler.Next(row, eve, 2) {
				got = append(got, due.Format("15:04"))
			}
		}
		if strings.Join(got, " ") != want {
			t.Errorf("daylightSavingTime %d: due at %v UTC, want %s", mode, got, want)
		}
	}
}

// FuzzTasks checks that the planned tasks have distinct names and follow the tasks that start them.
func FuzzTasks(f *testing.F) {
	f.Add(reloadTask("a") + reloadTask("b") + schemaEvent("7 0 0 0", "* 8-17 - 1,3 1 * * *") + compositeEvent("b", eventRule(1, "a")))
	f.Fuzz(func(t *testing.T, file string) {
		if new(Export).Add([]byte(file)) != nil {
			return
		}
		changes, _ := convert(t, file)
		created := map[string]bool{}
		for _, ch := range changes {
			if created[ch.Name] || slices.ContainsFunc(taskspec.Upstream(ch.TaskSpec), func(name string) bool { return !created[name] }) {
				t.Errorf("planned %+v, want a new name and only predecessors that are already planned", ch)
			}
			created[ch.Name] = true
		}
	})
}
