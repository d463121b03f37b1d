package scheduler

import (
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
)

func utc(s string) time.Time {
	t, err := time.Parse(time.RFC3339Nano, s)
	if err != nil {
		panic(err)
	}
	return t
}

func TestDueReturnsNextIntervalOrCronTime(t *testing.T) {
	start := fsm.StampOf(utc("2026-03-01T12:00:00.5Z"))
	for _, tc := range []struct {
		name, after, want string
		task              fsm.Task
	}{
		{"interval, before its start", "2026-03-01T11:00:00Z", "2026-03-01T12:00:00.5Z", fsm.Task{Every: 7 * time.Minute, Start: start}},
		{"interval, at its start", "2026-03-01T12:00:00.5Z", "2026-03-01T12:07:00.5Z", fsm.Task{Every: 7 * time.Minute, Start: start}},
		{"interval, between", "2026-03-01T12:07:00.4Z", "2026-03-01T12:07:00.5Z", fsm.Task{Every: 7 * time.Minute, Start: start}},
		{"interval, years later", "2036-03-01T12:00:00.6Z", "2036-03-01T12:00:01.5Z", fsm.Task{Every: time.Second, Start: start}},
		{"interval across moved clocks is elapsed time", "2026-03-29T00:30:00Z", "2026-03-29T12:00:00.5Z",
			fsm.Task{Every: 24 * time.Hour, Start: start, Zone: "Europe/Berlin"}},
		{"interval without a start", "2026-03-01T11:00:00Z", "2026-03-01T11:07:00Z", fsm.Task{Every: 7 * time.Minute}},
		{"cron in UTC", "2026-03-01T11:00:00Z", "2026-03-02T06:00:00Z", fsm.Task{Cron: "0 6 * * *"}},
		{"cron in a zone", "2026-03-01T11:00:00Z", "2026-03-02T05:00:00Z", fsm.Task{Cron: "0 6 * * *", Zone: "Europe/Berlin"}},
		{"cron before its start", "2026-02-01T00:00:00Z", "2026-03-01T13:00:00Z", fsm.Task{Cron: "@hourly", Start: start}},
		{"cron at its start", "2026-02-01T00:00:00Z", "2026-03-01T12:00:00Z",
			fsm.Task{Cron: "@hourly", Start: fsm.StampOf(utc("2026-03-01T12:00:00Z"))}},
		{"cron is strictly after", "2026-03-01T12:00:00Z", "2026-03-01T13:00:00Z", fsm.Task{Cron: "@hourly"}},
		{"either day", "2026-03-01T12:00:00Z", "2026-03-06T00:00:00Z", fsm.Task{Cron: "0 0 13 * fri"}},
		{"first day and sunday", "2026-03-02T12:00:00Z", "2026-11-01T00:00:00Z", fsm.Task{Cron: "0 0 1 * */7"}},
		{"leap day and sunday", "2026-03-02T12:00:00Z", "2032-02-29T00:00:00Z", fsm.Task{Cron: "0 0 29 2 */7"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			got, err := Due(tc.task, utc(tc.after))
			testkit.OK(t, err)
			if !got.Equal(utc(tc.want)) || got.Location() != time.UTC {
				t.Errorf("Due = %s, want %s in UTC", got, tc.want)
			}
		})
	}
}

func TestValidateRejectsInvalidSchedules(t *testing.T) {
	for _, tc := range []struct {
		name, want string
		task       fsm.Task
	}{
		{"interval", "", fsm.Task{Every: time.Second}},
		{"cron", "", fsm.Task{Cron: "30 2 * * *", Zone: "America/New_York"}},
		{"leap day", "", fsm.Task{Cron: "0 0 29 2 *"}},
		{"neither", "give either a cron expression or an interval", fsm.Task{}},
		{"both", "give either a cron expression or an interval", fsm.Task{Every: time.Second, Cron: "@daily"}},
		{"short", "every 10ms: an interval must be at least 1s", fsm.Task{Every: 10 * time.Millisecond}},
		{"negative", "every -1s: an interval must be at least 1s", fsm.Task{Every: -time.Second}},
		{"zone", `zone "Europe/Atlantis": use an IANA name such as Europe/Berlin, or UTC`, fsm.Task{Cron: "@daily", Zone: "Europe/Atlantis"}},
		{"machine's zone", `zone "Local": use an IANA name`, fsm.Task{Cron: "@daily", Zone: "Local"}},
		{"path", `zone "../../etc/passwd": use an IANA name`, fsm.Task{Cron: "@daily", Zone: "../../etc/passwd"}},
		{"field", `task sales: cron "61 * * * *": minute "61": "61" is outside 0-59`, fsm.Task{Cron: "61 * * * *"}},
		{"never", `cron "0 0 30 2 *" never comes due`, fsm.Task{Cron: "0 0 30 2 *"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			tc.task.Name = "sales"
			err := Validate(tc.task)
			if tc.want == "" && err != nil || tc.want != "" && (err == nil || !strings.Contains(err.Error(), tc.want)) {
				t.Errorf("Validate = %v, want %q", err, tc.want)
			}
			if got := errors.Is(err, ErrNever); got != (tc.name == "never") {
				t.Errorf("errors.Is(%v, ErrNever) = %t, want %t", err, got, !got)
			}
		})
	}
}

func TestNextListsUpcomingDueTimes(t *testing.T) {
	after := utc("2026-03-01T12:00:00Z")
	got := Next(fsm.Task{Cron: "0 6 * * *"}, after, 2)
	want := []time.Time{utc("2026-03-02T06:00:00Z"), utc("2026-03-03T06:00:00Z")}
	if d := cmp.Diff(want, got); d != "" {
		t.Errorf("next (-want +got):\n%s", d)
	}
	for _, cron := range []string{"0 0 30 2 *", "x"} {
		if got := Next(fsm.Task{Cron: cron}, after, 2); len(got) != 0 {
			t.Errorf("Next(%q) = %v, want no times", cron, got)
		}
	}
}

// A scheduleCache returns the same times as Due, even if the task changes or the queries are out of order.
func TestCachedSchedulesGiveSameDueTimesAsUncachedOnes(t *testing.T) {
	c := newScheduleCache()
	task := &fsm.Task{Name: "t", Cron: "*/7 * * * *"}
	after := utc("2026-03-01T12:00:00Z")
	check := func(after time.Time) {
		t.Helper()
		got, err := c.get(task).due(after)
		want, werr := Due(*task, after)
		if !got.Equal(want) || (err == nil) != (werr == nil) {
			t.Errorf("%q after %s: %s (%v), want %s (%v)", task.Cron, after, got, err, want, werr)
		}
	}
	for range 3 {
		check(after)
		check(after.Add(time.Hour))
	}
	for _, cron := range []string{"30 2 * * *", "0 0 30 2 *", "x", "@daily"} {
		task = &fsm.Task{Name: "t", Cron: cron}
		check(after)
		check(after)
	}
	for i := range 40 {
		task = &fsm.Task{Name: strings.Repeat("t", i+1), Every: time.Hour}
		check(after)
	}
	if c.forget([]*fsm.Task{task}); len(c.tasks) != 0 {
		t.Errorf("the cache holds %d tasks after forget, want 0", len(c.tasks))
	}
}

func TestDueCombinesTriggersAndBlackoutWindows(t *testing.T) {
	start := time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC) // a Sunday
	for _, c := range []struct {
		name string
		task fsm.Task
		want string // the next due times as "DAY TIME", followed by the error that ends the list, if any
	}{
		{"several", fsm.Task{Every: 8 * time.Hour, Triggers: triggers("cron 0 6 * * *", "once 2026-03-01T07:00:00Z", "after x", "external")},
			"1 06:00, 1 07:00, 1 08:00, 1 16:00, 2 00:00, 2 06:00"},
		{"at the same time", fsm.Task{Cron: "0 */12 * * *", Triggers: triggers("every 6h")},
			"1 06:00, 1 12:00, 1 18:00, 2 00:00, 2 06:00, 2 12:00"},
		{"off", fsm.Task{Triggers: triggers("every 1h off", "every 12h")}, "1 12:00, 2 00:00, 2 12:00, 3 00:00, 3 12:00, 4 00:00"},
		{"from and until", fsm.Task{Triggers: triggers("every 1h from 2026-03-02T00:30:00Z until 2026-03-02T03:30:00Z")},
			"2 00:30, 2 01:30, 2 02:30, never comes due again"},
		{"from before the task", fsm.Task{Triggers: triggers("every 12h from 2026-02-01T01:00:00Z")},
			"1 01:00, 1 13:00, 2 01:00, 2 13:00, 3 01:00, 3 13:00"},
		{"once, and it was", fsm.Task{Triggers: triggers("once 2026-02-01T00:00:00Z")}, "never comes due again"},
		{"only after others", fsm.Task{Triggers: triggers("after x")}, "never comes due again"},
		{"not while", fsm.Task{Every: time.Hour, NotWhile: windows("0 2 * * * for 20h", "0 22 * * * for 2h")},
			"1 01:00, 2 00:00, 2 01:00, 3 00:00, 3 01:00, 4 00:00"},
		{"not while, to the end of it", fsm.Task{Every: 4 * time.Hour, NotWhile: windows("0 5 * * * for 7h")},
			"1 04:00, 1 12:00, 1 16:00, 1 20:00, 2 00:00, 2 04:00"},
		{"never but then", fsm.Task{Every: time.Hour, NotWhile: windows("@daily for 24h")},
			": its blackout windows (--not-while) leave no time to run: it never comes due again"},
	} {
		c.task.Start = fsm.StampOf(start)
		var got []string
		after := start
		for range 6 {
			due, err := Due(c.task, after)
			if err != nil {
				if !errors.Is(err, ErrNever) {
					t.Errorf("%s: Due = %v, want a time or ErrNever", c.name, err)
				}
				got = append(got, strings.TrimSpace(strings.TrimPrefix(err.Error(), "task")))
				break
			}
			after = due
			got = append(got, due.Format("2 15:04"))
		}
		if s := strings.Join(got, ", "); s != c.want {
			t.Errorf("%s: due times = %s, want %s", c.name, s, c.want)
		}
	}
	for _, bad := range []fsm.Task{
		{Triggers: triggers("cron x")}, {Every: time.Hour, Triggers: triggers("cron 0 0 30 2 *")},
		{Every: time.Hour, NotWhile: windows("x for 1h")}, {},
		{Triggers: triggers("every 1h from 2030-01-01T00:00:00Z until 2029-01-01T00:00:00Z")},
		{Triggers: triggers("external from 2030-01-01T00:00:00Z until 2029-01-01T00:00:00Z")},
		{Every: time.Hour, NotWhile: windows("@daily for 24h")}, {Triggers: triggers("after x"), NotWhile: windows("* * * * * for 2m")},
	} {
		if Validate(bad) == nil {
			t.Errorf("Validate(%+v) = nil, want an error", bad)
		}
	}
}

func TestCalendarGivesCorrectDueTimesInAnyQueryOrder(t *testing.T) {
	c := NewCalendar()
	start := utc("2026-03-27T00:00:00Z") // clocks change two days later
	tasks := []fsm.Task{
		{Name: "a", Cron: "*/7 1-4 * * *", Zone: "Europe/Berlin"}, {Name: "b", Every: 50 * time.Minute},
		{Name: "c", Cron: "0 0 30 2 *"}, {Name: "d", Cron: "x"},
		{Name: "e", Every: time.Hour, NotWhile: []fsm.Window{{Cron: "0 2 * * *", For: 3 * time.Hour}}},
	}
	for i := range 2000 {
		task := tasks[i%len(tasks)]
		task.Start, task.Modified = fsm.StampOf(start), uint64(i/1000) // first unsaved, then saved
		after := start.Add(time.Duration(i*7919%5000) * time.Minute)
		if got, want := c.Next(task, after, 1+i%3), Next(task, after, 1+i%3); !slices.EqualFunc(got, want, time.Time.Equal) {
			t.Fatalf("%s: Calendar.Next(%s) = %v, want %v", task.Name, after, got, want)
		}
	}
}

func TestDueFindsTimeAfterMonthsOfBlackout(t *testing.T) {
	from := time.Date(2030, 12, 31, 23, 59, 59, 0, time.UTC)
	for _, tt := range []struct{ cron, window, want string }{
		{"* * * * *", "* * 1-14 jan * for 1m", "2031-01-15T00:00:00Z"},
		{"* * * * *", "* * 1-14 jan * for 30s", "2031-01-15T00:00:00Z"},
		{"* * * * * *", "* * * * jan-nov * for 1s", "2031-12-01T00:00:00Z"},
		{"* * * * *", "*/5 * * jan-jun * for 5m", "2031-07-01T00:00:00Z"},
		{"* * * * *", "* * 1-14 jan * for 1h", "2031-01-15T00:59:00Z"},
	} {
		w, err := fsm.ParseWindow(tt.window)
		testkit.OK(t, err)
		task := fsm.Task{Name: "t", Cron: tt.cron, NotWhile: []fsm.Window{w}, Start: fsm.StampOf(from)}
		if due, err := Due(task, from); err != nil || formatTime(due) != tt.want {
			t.Errorf("%s, not while %s: due %s, %v; want %s", tt.cron, tt.window, due, err, tt.want)
		}
	}
}

// Every moment before the end that schedule.blocked returns must be inside a blackout window, even when the clocks change.
func TestComputedBlackoutCoversOnlyTimesInsideWindows(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	changes := map[string]time.Time{
		"Europe/Berlin":       time.Date(2030, 3, 31, 1, 0, 0, 0, time.UTC),
		"America/New_York":    time.Date(2030, 11, 3, 6, 0, 0, 0, time.UTC),
		"Australia/Lord_Howe": time.Date(2030, 4, 6, 15, 0, 0, 0, time.UTC),
		"Pacific/Chatham":     time.Date(2030, 9, 28, 14, 0, 0, 0, time.UTC),
	}
	for range 500 {
		zone := either(r, "Europe/Berlin", "America/New_York", "Australia/Lord_Howe", "Pacific/Chatham")
		w := fsm.Window{
			Cron: either(r, "0", "30", "*/20") + " " + either(r, "*", "0-59", "4-59/5", "*/7", "0-29", "50") + " " +
				either(r, "*", "1", "2", "2-3") + " * * *",
			For: either(r, 20*time.Second, time.Minute, 5*time.Minute, 7*time.Minute, time.Hour),
		}
		s, err := parseSchedule(&fsm.Task{Cron: "* * * * *", Zone: zone, NotWhile: []fsm.Window{w}}, nil)
		testkit.OK(t, err)
		at := changes[zone].Add(time.Duration(r.IntN(720)-360) * 10 * time.Second)
		for until := s.blocked(at); at.Before(until); at = at.Add(10 * time.Second) {
			if begin := s.windows[0].cron.next(at.Add(-w.For), s.zone); begin.After(at) {
				t.Fatalf("%s in %s: blocked() = %s, want an earlier end, because no window contains %s", w, zone, until, at)
			}
		}
	}
}
