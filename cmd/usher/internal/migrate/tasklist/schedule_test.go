package tasklist

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/agent/scheduler/taskspec"
)

// TestConvertedSchedulesAreExact compares the scheduler's due times with a step-by-step evaluation of random schedules.
func TestConvertedSchedulesAreExact(t *testing.T) {
	zone, err := LoadZone("Asia/Kolkata")
	testkit.OK(t, err)
	now, converted := time.Date(2030, 1, 1, 0, 0, 0, 0, zone), 0
	for seed := range uint64(300) {
		s := randomSchedule(rand.New(rand.NewPCG(seed, 0)), now)
		changes, _ := Convert([]Task{{ID: "1", Name: "t", Document: "d", Triggers: []Trigger{{Schedule: &s}}}}, Cluster{Now: now})
		if hasNoTrigger(changes[0].TaskSpec) {
			continue
		}
		converted++
		var want []time.Time
		for at := s.Start; at.Before(s.End) && len(want) < 100; at = at.Add(s.Every) {
			if at.After(now) && passes(s, at) {
				want = append(want, at)
			}
		}
		row, err := taskspec.Row("t", changes[0].TaskSpec)
		if got := scheduler.Next(row, now, 100); err != nil || !slices.EqualFunc(got, want, time.Time.Equal) {
			t.Fatalf("seed %d: %+v (%v) is due at\n%v, want\n%v", seed, changes[0], err, got, want)
		}
	}
	if converted < 150 {
		t.Errorf("%d schedules were converted, want at least 150", converted)
	}
}

func randomSchedule(r *rand.Rand, now time.Time) Schedule {
	some := func(oneIn int, values ...int) []int {
		if r.IntN(oneIn) > 0 {
			return nil
		}
		r.Shuffle(len(values), func(i, j int) { values[i], values[j] = values[j], values[i] })
		return values[:1+r.IntN(len(values))]
	}
	s := Schedule{
		Zone: now.Location(), Start: now.Add(time.Duration(r.IntN(1e6)-5e5) * time.Second), End: now.AddDate(0, 0, 7+r.IntN(90)),
		Every:    Span(some(1, 5, 7, 45, 60, 70, 90, 180, 300, 1440, 2880, 10080)[0], time.Minute),
		Weekdays: some(2, 0, 1, 2, 3, 4, 5, 6), Nth: some(8, 1, 2, 4, Last), Days: some(6, 1, 2, 15, 31, Last), Months: some(6, 1, 2, 3),
	}
	if from, length := r.IntN(720), 60+r.IntN(600); r.IntN(2) == 0 {
		s.Clock = func(h, m int) bool { return h*60+m >= from && h*60+m <= from+length }
	}
	return s
}

func passes(s Schedule, at time.Time) bool {
	in := func(filter []int, value int, last bool) bool {
		return filter == nil || slices.Contains(filter, value) || last && slices.Contains(filter, Last)
	}
	return (s.Clock == nil || s.Clock(at.Hour(), at.Minute())) && in(s.Weekdays, int(at.Weekday()), false) &&
		in(s.Months, int(at.Month()), false) && in(s.Days, at.Day(), at.AddDate(0, 0, 1).Day() == 1) &&
		in(s.Nth, (at.Day()+6)/7, at.AddDate(0, 0, 7).Month() != at.Month())
}
