package qlikview

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/cmd/usher/internal/migrate/tasklist"
)

func tag(name string, content ...string) string {
	return "<a:" + name + ">" + strings.Join(content, "") + "</a:" + name + ">"
}

// triggerXML returns an enabled trigger that starts at 06:30. Elements in content take precedence.
func triggerXML(kind string, content ...string) string {
	return tag("Trigger", strings.Join(content, ""), tag("Enabled", "true"), tag("Type", kind+"Trigger"),
		tag("StartAt", "2030-01-02T06:30:00"), tag("ExpireAt", "0001-01-01T00:00:00"), tag("MaxOccurrences", "0"))
}

func taskXML(triggers string) []byte {
	return []byte(tag("Envelope", tag("Body", tag("GetDocumentTaskResponse", tag("GetDocumentTaskResult",
		tag("General", tag("Enabled", "true"), tag("TaskName", "z")), tag("ID", "id"),
		tag("Triggering", tag("ExecutionAttempts", "2"), tag("ExecutionTimeout", "45"), tag("Triggers", triggers)))))))
}

func TestQlikViewTriggersAreConvertedOrListed(t *testing.T) {
	zone, err := tasklist.LoadZone("Europe/Paris")
	testkit.OK(t, err)
	recurring := func(kind, every string, more ...string) string {
		return triggerXML(kind, tag(kind, tag("RecurEvery", every), strings.Join(more, "")))
	}
	between := func(from, to string) string {
		return tag("TimeConstraintFrom", "0001-01-01T"+from) + tag("TimeConstraintTo", "9999-12-31T"+to)
	}
	list := func(name, value string) string { return tag(name, tag("int", value)) }
	and := func(parts ...string) string {
		return triggerXML("And", tag("SubTriggers", parts...), tag("TimeConstraint", "360"))
	}
	monday, daily := tag("DayOfWeekConstraints", tag("DayOfWeek", "Monday")), tag("Daily", tag("RecurEvery", "1"))
	afterA, allDay := triggerXML("TaskFinished", tag("TaskID", "A")), between("00:00:00", "23:59:59.9999999")
	const none = tasklist.NoTrigger
	for _, tt := range []struct{ name, trigger, want, listed string }{
		{"once", triggerXML("Once"), "once 2030-01-02T05:30:00Z", "disable"},
		{"hourly", recurring("Hourly", "20", allDay), "cron 10,30,50 * * * *", "disable"},
		{"office hours", recurring("Hourly", "60", monday, between("08:45:00", "17:30:00")), "cron 30 9-17 * * 1", "disable"},
		{"70 minutes", recurring("Hourly", "70", monday, allDay), "every 1h10m from 2030-01-02T05:30:00Z; * * * * 0,2-6 for 1m", "disable"},
		{"daily", triggerXML("Daily", daily), "cron 30 6 * * *", "disable"},
		{"start in UTC", triggerXML("Daily", daily, tag("StartAt", "2029-07-01T04:30:00Z")), "cron 30 6 * * *", "disable"},
		{"no start", triggerXML("Daily", daily, tag("StartAt", "0001-01-01T00:00:00")), "cron 0 0 * * *", "disable"},
		{"disabled", triggerXML("Daily", daily, tag("Enabled", "false")), "cron 30 6 * * * off", "[]"},
		{"weekly", recurring("Weekly", "1", monday), "cron 30 6 * * 1", "disable"},
		{"monthly", recurring("Monthly", "", list("Months", "3"), list("DayConstraints", "15")), "cron 30 6 15 3 *", "disable"},
		{"second Monday", recurring("Monthly", "", list("Months", "3"), list("Occurrences", "2"), monday), "cron 30 6 * 3 1#2", "disable"},
		{"continuous", recurring("Continuous", "0", allDay), "continuous 1s", "disable"},
		{"after success", afterA, "after a succeeded", "disable"},
		{"after failure", triggerXML("TaskFailed", tag("TaskID", "a")), "after a failed", "disable"},
		{"several", and(afterA, triggerXML("TaskFinished", tag("TaskID", "b"))), "all-of a b within 6h", "disable"},

		{"event and schedule", and(afterA, triggerXML("Daily", daily)), none, "combines a schedule"},
		{"every second week", recurring("Weekly", "2", monday), none, "every nth week"},
		{"undocumented day", recurring("Monthly", "", list("Months", "3"), list("DayConstraints", "32")), none, "from 1 to 31"},
		{"overnight", recurring("Hourly", "60", between("22:00:00", "04:00:00")), none, "crosses midnight"},
		{"limited runs", triggerXML("Daily", daily, tag("MaxOccurrences", "5")), none, "number of runs"},
		{"no interval", recurring("Hourly", "0", allDay), none, "RecurEvery is not a number"},
		{"neither on nor off", triggerXML("Daily", daily, tag("Enabled", "ja")), none, "neither true nor false"},
		{"unknown", triggerXML("Yearly"), none, "type is unknown"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			task, _, err := ParseTask(taskXML(tt.trigger), zone)
			testkit.OK(t, err)
			now := time.Date(2030, 3, 1, 0, 0, 0, 0, time.UTC)
			nightly := []tasklist.Trigger{{Schedule: &tasklist.Schedule{Zone: time.UTC, Start: now, Every: tasklist.Day}}}
			changes, left := tasklist.Convert([]tasklist.Task{
				{ID: "a", Name: "a", Document: "a", Triggers: nightly}, {ID: "b", Name: "b", Document: "b", Triggers: nightly}, task,
			}, tasklist.Cluster{Now: now})
			z := changes[2]
			left = slices.DeleteFunc(left, func(l tasklist.Left) bool { return l.Of != task.Describe() })
			got := strings.Join(slices.Concat(z.Triggers, z.NotWhile), "; ")
			if got != tt.want || !strings.Contains(fmt.Sprint(left), tt.listed) {
				t.Errorf("converted triggers = %q with the manual steps %v, want %q and %q", got, left, tt.want, tt.listed)
			}
			if z.Document != "id" || z.Attempts != 1 || z.Timeout.D() != 90*time.Minute {
				t.Errorf("converted task = %+v, want one attempt that covers both of QlikView's", z)
			}
		})
	}
}

func TestTaskWithoutAUsableExternalTriggerNeedsAManualStep(t *testing.T) {
	for triggers, want := range map[string]int{
		"": 1, triggerXML("ExternalEvent"): 0, triggerXML("ExternalEvent", tag("Enabled", "false")): 1,
		triggerXML("ExternalEvent", tag("Password", "canary")): 1,
	} {
		task, left, err := ParseTask(taskXML(triggers), time.UTC)
		if err != nil || len(left) != want || task.Triggers != nil || strings.Contains(fmt.Sprint(task, left), "canary") {
			t.Errorf("ParseTask(%s) = %+v, %v, %v; want %d manual steps", triggers, task, left, err, want)
		}
	}
}

func TestParseTaskExplainsMalformedFiles(t *testing.T) {
	for file, want := range map[string]string{
		tag("Envelope", tag("Body", tag("Fault"))):                    "not one response",
		string(taskXML("")) + string(taskXML("")):                     "not one response",
		string(taskXML("")[:200]):                                     "truncated",
		string(taskXML(tag("SectionAccessPassword", "x<canary>&y;"))): "invalid XML",
	} {
		_, _, err := ParseTask([]byte(file), time.UTC)
		if !strings.Contains(fmt.Sprint(err), want) || strings.Contains(err.Error(), "canary") {
			t.Errorf("ParseTask(%s) = %v, want %q", file, err, want)
		}
	}
}

// FuzzParseTask checks that no task disappears: each is either imported or listed.
func FuzzParseTask(f *testing.F) {
	f.Add(taskXML(triggerXML("Daily", tag("Daily", tag("RecurEvery", "1")))))
	f.Fuzz(func(t *testing.T, file []byte) {
		if task, _, err := ParseTask(file, time.UTC); err == nil {
			if changes, left := tasklist.Convert([]tasklist.Task{task}, tasklist.Cluster{}); len(changes)+len(left) == 0 {
				t.Errorf("%+v is neither imported nor listed", task)
			}
		}
	})
}

func TestChainThatAnotherSystemStartsStaysInQlikView(t *testing.T) {
	first, _, err := ParseTask(taskXML(triggerXML("ExternalEvent")), time.UTC)
	testkit.OK(t, err)
	now := time.Date(2030, 3, 1, 0, 0, 0, 0, time.UTC)
	follower := tasklist.Task{
		ID: "b", Name: "b", Document: "b", Attempts: 1, Timeout: time.Hour,
		Triggers: []tasklist.Trigger{{Events: []tasklist.Event{{TaskID: first.ID}}}},
	}
	daily := tasklist.Trigger{Schedule: &tasklist.Schedule{Zone: time.UTC, Start: now, Every: tasklist.Day}}
	for _, first.Triggers = range [][]tasklist.Trigger{nil, {daily}} {
		_, left := tasklist.Convert([]tasklist.Task{first, follower}, tasklist.Cluster{Now: now})
		for _, want := range []string{first.Describe() + " its callers", "keep in Qlik until all callers of " + first.Describe()} {
			if !strings.Contains(fmt.Sprint(left), want) {
				t.Errorf("with %d schedules: listed %v, want %q", len(first.Triggers), left, want)
			}
		}
	}
}
