package scheduler

import (
	"archive/zip"
	"crypto/sha256"
	"flag"
	"go/build"
	"io"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

func TestEquivalentCronExpressionsParseAlike(t *testing.T) {
	for _, tc := range []struct{ a, same string }{
		{"@hourly", "0 * * * *"},
		{"@daily", "0 0 * * *"},
		{"@midnight", "0 0 * * *"},
		{"@Weekly", "0 0 * * 0"},
		{"@monthly", "0 0 1 * *"},
		{"@yearly", "0 0 1 1 *"},
		{"@annually", "0 0 1 jan *"},
		{"*/15 8-18/2 * * mon-fri", "0 0,15,30,45 8,10,12,14,16,18 * * 1,2,3,4,5"},
		{"0 0 * JAN,Dec sat,SUN", "0 0 * 1,12 0,6"},
		{"0 0 * * 7", "0 0 * * 0"},
		{"0 0 * * 5-7", "0 0 * * 0,5,6"},
		{"0 0 * * fri-sun", "0 0 * * 0,5,6"},
		{"0 0 * * sun-tue", "0 0 * * 0-2"},
		{"  0\t0  1-31/10 * *  ", "0 0 1,11,21,31 * *"},
		{"30 5 0 * * *", "30 5 0 * * *"},
		{"05 07 * * *", "5 7 * * *"},
		{"0 0 * * */2", "0 0 * * 0,2,4,6"},
		{"0 0 l * 7#1,Sun#l", "0 0 L * 0#1,0#L"},
	} {
		t.Run(tc.a, func(t *testing.T) {
			a, err := parseCron(tc.a)
			testkit.OK(t, err)
			b, err := parseCron(tc.same)
			testkit.OK(t, err)
			a.text, b.text = "", ""
			a.fixedTimes, b.fixedTimes, a.eitherDay, b.eitherDay = false, false, false, false
			if *a != *b {
				t.Errorf("parseCron = %+v, want the same as for %s: %+v", a, tc.same, b)
			}
		})
	}
}

func TestParseCronRejectsInvalidExpressions(t *testing.T) {
	for _, tc := range []struct{ text, want string }{
		{"", "0 fields: use five"},
		{"* * * *", "4 fields: use five"},
		{"* * * * * * *", "7 fields: use five"},
		{"60 * * * *", `minute "60": "60" is outside 0-59`},
		{"* 24 * * *", `hour "24": "24" is outside 0-23`},
		{"* * 0 * *", `day of month "0": "0" is outside 1-31`},
		{"* * * 13 *", `month "13": "13" is outside 1-12 or a name such as jan`},
		{"* * * * 8", `day of week "8": "8" is outside 0-7 or a name such as sun`},
		{"60 0 0 * * *", `second "60": "60" is outside 0-59`},
		{"*/0 * * * *", `minute "*/0": step "0": use a number from 1 to 59`},
		{"*/60 * * * *", `step "60": use a number from 1 to 59`},
		{"*/-5 * * * *", `step "-5"`},
		{"5/15 * * * *", "a step needs a range or *: use 5-59/15"},
		{"x/15 * * * *", `"x" is outside 0-59`},
		{"0 0 ? * MON", "? is not supported: use *"},
		{"0 0 6 ? * 2-6", "as in mon-fri, because 1 is Monday here"},
		{"CRON_TZ=Europe/Berlin 0 6 * * *", "set the task's zone instead"},
		{"30-10 * * * *", "the range 30-10 begins after its end"},
		{"0 0 * * sat-mon", "the range sat-mon begins after its end"},
		{"1,,2 * * * *", `"" is outside 0-59`},
		{"-5 * * * *", `"" is outside 0-59`},
		{"+5 * * * *", `"+5" is outside 0-59`},
		{"0 0 L, * *", `"" is outside 1-31`},
		{"0 L * * *", `"L" is outside 0-23`},
		{"0 0 * * L", `"L" is outside 0-7`},
		{"0 0 * * tue#6", `day of week "tue#6": after # use 1 to 5, or L for the last one of a month`},
		{"0 0 * * tue#", "after # use 1 to 5"},
		{"0 0 * * 9#1", `"9" is outside 0-7`},
		{"0 0 tue#1 * *", `"tue#1" is outside 1-31`},
		{"0 0 * * monday", `"monday" is outside 0-7`},
		{"0 0 * * unm", `"unm" is outside 0-7`},
		{"007 * * * *", `"007" is outside 0-59`},
		{"TZ=UTC 0 0 * *", "the expression must not contain a time zone"},
		{"@reboot", "use one of @hourly"},
		{"@every 5m", "give an interval instead"},
	} {
		t.Run(tc.text, func(t *testing.T) {
			_, err := parseCron(tc.text)
			if err == nil || !strings.Contains(err.Error(), tc.want) {
				t.Errorf("parseCron = %v, want an error with %q", err, tc.want)
			}
		})
	}
}

// TestCronHandlesSkippedAndRepeatedHours covers daylight saving time in Berlin in 2026. On March 29, 02:00 becomes 03:00 (01:00
// UTC). On October 25, 03:00 becomes 02:00 (01:00 UTC).
func TestCronHandlesSkippedAndRepeatedHours(t *testing.T) {
	berlin, err := time.LoadLocation("Europe/Berlin")
	testkit.OK(t, err)
	for _, tc := range []struct {
		name, expr, after string
		want              []string // UTC
	}{
		{"fixed in the gap runs at its end", "30 2 * * *", "2026-03-28T12:00:00Z", []string{"2026-03-29T01:00:00Z", "2026-03-30T00:30:00Z"}},
		{"several in the gap run once", "0,30 2,3 * * *", "2026-03-28T12:00:00Z", []string{"2026-03-29T01:00:00Z", "2026-03-29T01:30:00Z"}},
		{"fixed in the repeated hour runs once", "30 2 * * *", "2026-10-24T12:00:00Z", []string{"2026-10-25T00:30:00Z", "2026-10-26T01:30:00Z"}},
		{"each hour runs in both", "30 * * * *", "2026-10-24T23:00:00Z",
			[]string{"2026-10-24T23:30:00Z", "2026-10-25T00:30:00Z", "2026-10-25T01:30:00Z", "2026-10-25T02:30:00Z"}},
		{"hourly has no run in the gap", "30 * * * *", "2026-03-29T00:00:00Z", []string{"2026-03-29T00:30:00Z", "2026-03-29T01:30:00Z"}},
		{"minutes of an hour that is skipped", "*/30 2 * * *", "2026-03-28T12:00:00Z", []string{"2026-03-30T00:00:00Z"}},
		{"seconds", "15 30 2 * * *", "2026-03-28T12:00:00Z", []string{"2026-03-29T01:00:00Z", "2026-03-30T00:30:15Z"}},
		{"each second of a minute", "*/20 30 2 * * *", "2026-10-24T23:00:00Z", []string{
			"2026-10-25T00:30:00Z", "2026-10-25T00:30:20Z", "2026-10-25T00:30:40Z", "2026-10-25T01:30:00Z",
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s, err := parseCron(tc.expr)
			testkit.OK(t, err)
			after, err := time.Parse(time.RFC3339, tc.after)
			testkit.OK(t, err)
			for _, w := range tc.want {
				after = s.next(after, berlin)
				if got := after.UTC().Format(time.RFC3339); got != w {
					t.Fatalf("next = %s, want %s", got, w)
				}
			}
		})
	}
}

// For every valid expression, next must return the first matching second after the given time, also when it is called repeatedly.
func FuzzCron(f *testing.F) {
	for _, s := range []string{
		"* * * * *", "*/5 8-18 * * mon-fri", "0 0 29 2 mon", "30 2 * * *", "@weekly", "15 10 3 1,15 * *", "0 0 30 2 *", "5/3 * * * *",
		"0 6 L * tue#2,fri#L",
	} {
		f.Add(s, int64(1_774_000_000), uint8(1))
	}
	zones := []*time.Location{time.UTC}
	for _, n := range []string{"Europe/Berlin", "Australia/Lord_Howe", "America/Santiago"} {
		z, err := time.LoadLocation(n)
		testkit.OK(f, err)
		zones = append(zones, z)
	}
	f.Fuzz(func(t *testing.T, text string, unix int64, z uint8) {
		s, err := parseCron(text)
		if err != nil {
			return
		}
		zone := zones[int(z)%len(zones)]
		after := time.Unix(unix%4_000_000_000, 0)
		due := s.next(after, zone)
		if due.IsZero() {
			return
		}
		if !due.After(after) {
			t.Fatalf("%q: next(%s) = %s, want a later time", text, after, due)
		}
		if again := s.next(due.Add(-time.Second), zone); !again.Equal(due) {
			t.Fatalf("%q: next from a second earlier = %s, want %s", text, again, due)
		}
		c := due.In(zone)
		begin, _ := c.ZoneBounds()
		shown := s.sec>>c.Second()&1 == 1 && s.min>>c.Minute()&1 == 1 && s.hour>>c.Hour()&1 == 1 && s.matchesDate(c)
		if !shown && (!s.fixedTimes || !begin.Equal(due)) {
			t.Fatalf("%q: next(%s) = %s, want a time that matches the expression", text, after, c)
		}
	})
}

var long = flag.Bool("long", false, "compare cron with the oracle in every time zone, 2020 to 2037")

// wallClock is a local date and time, split into cron fields.
type wallClock struct {
	min, hour, dom, mon, dow int
	left                     int // days of the month after this one
}

// oracleSpec pairs a cron expression with an independent definition of its meaning.
type oracleSpec struct {
	expr  string
	fixed bool
	on    func(w wallClock) bool
}

func oracleSpecs() []oracleSpec {
	return []oracleSpec{
		{"30 2 * * *", true, func(w wallClock) bool { return w.min == 30 && w.hour == 2 }},
		{"30 1 * * *", true, func(w wallClock) bool { return w.min == 30 && w.hour == 1 }},
		{"0 0 * * *", true, func(w wallClock) bool { return w.min == 0 && w.hour == 0 }},
		{"0,20,40 0-3 * * sun", true, func(w wallClock) bool { return w.min%20 == 0 && w.hour <= 3 && w.dow == 0 }},
		{"15 0-23/2 * * *", true, func(w wallClock) bool { return w.min == 15 && w.hour%2 == 0 }},
		{"59 23 31 * *", true, func(w wallClock) bool { return w.min == 59 && w.hour == 23 && w.dom == 31 }},
		{"5 3 13 * fri", true, func(w wallClock) bool { return w.min == 5 && w.hour == 3 && (w.dom == 13 || w.dow == 5) }},
		{"45 2 * mar,oct,apr,nov 7", true, func(w wallClock) bool {
			return w.min == 45 && w.hour == 2 && w.dow == 0 && (w.mon == 3 || w.mon == 4 || w.mon == 10 || w.mon == 11)
		}},
		{"0 3 L * *", true, func(w wallClock) bool { return w.min == 0 && w.hour == 3 && w.left == 0 }},
		{"30 2 * * tue#2,sun#L", true, func(w wallClock) bool {
			return w.min == 30 && w.hour == 2 && (w.dow == 2 && w.dom >= 8 && w.dom <= 14 || w.dow == 0 && w.left < 7)
		}},
		{"0 1 15,L * sat#5", true, func(w wallClock) bool {
			return w.min == 0 && w.hour == 1 && (w.dom == 15 || w.left == 0 || w.dow == 6 && w.dom > 28)
		}},
		{"*/30 * * * *", false, func(w wallClock) bool { return w.min%30 == 0 }},
		{"17 * * * *", false, func(w wallClock) bool { return w.min == 17 }},
		{"*/20 2 * * *", false, func(w wallClock) bool { return w.min%20 == 0 && w.hour == 2 }},
		{"0 */2 * * *", false, func(w wallClock) bool { return w.min == 0 && w.hour%2 == 0 }},
		{"10 */6 1-7 * mon", false, func(w wallClock) bool { return w.min == 10 && w.hour%6 == 0 && (w.dom <= 7 || w.dow == 1) }},
		{"0 */3 */2 * mon", false, func(w wallClock) bool { return w.min == 0 && w.hour%3 == 0 && w.dom%2 == 1 && w.dow == 1 }},
	}
}

// oracle steps through every minute of [begin, end) and records when each spec is due. It has no special handling of clock changes;
// it only tracks high, the latest local time seen so far. A spec with fixed times is due when high passes a matching time. Any
// other spec is due whenever the local time matches.
func oracle(ds []oracleSpec, zone *time.Location, begin, end time.Time) [][]time.Time {
	out := make([][]time.Time, len(ds))
	high := civilMinute(begin.Add(-time.Minute), zone)
	days := map[int64]wallClock{} // cached, because computing a date is slow
	for t := begin; t.Before(end); t = t.Add(time.Minute) {
		now := civilMinute(t, zone)
		passed := []wallClock{wallOf(now, days)}
		for m := high + 1; m < now; m++ {
			passed = append(passed, wallOf(m, days))
		}
		for i, d := range ds {
			due := d.on(passed[0]) && (!d.fixed || now > high)
			for _, w := range passed[1:] {
				due = due || d.fixed && d.on(w)
			}
			if due {
				out[i] = append(out[i], t)
			}
		}
		high = max(high, now)
	}
	return out
}

// civilMinute returns the local time as a number of minutes since 1970.
func civilMinute(t time.Time, zone *time.Location) int64 {
	_, off := t.In(zone).Zone()
	return (t.Unix() + int64(off)) / 60
}

func wallOf(minute int64, days map[int64]wallClock) wallClock {
	day := minute / (24 * 60)
	w, ok := days[day]
	if !ok {
		w.dow = int((day + 4) % 7) // 1 January 1970 was a Thursday
		w.mon, w.dom, w.left = monthDay(day)
		days[day] = w
	}
	w.min, w.hour = int(minute%60), int(minute/60%24)
	return w
}

// monthDay converts days since 1970 to a date by counting years and months.
func monthDay(days int64) (mon, dom, left int) {
	days -= 18262 // count the days from 1 January 2020 instead of 1970
	for y := 2020; ; y++ {
		leap := y%4 == 0 && (y%100 != 0 || y%400 == 0)
		for i, n := range [12]int64{31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31} {
			if leap && i == 1 {
				n = 29
			}
			if days < n {
				return i + 1, int(days) + 1, int(n - days - 1)
			}
			days -= n
		}
	}
}

func compareWithOracle(t *testing.T, zone *time.Location, begin, end time.Time) {
	t.Helper()
	ds := oracleSpecs()
	want := oracle(ds, zone, begin, end)
	for i, d := range ds {
		s, err := parseCron(d.expr)
		testkit.OK(t, err)
		at := begin.Add(-1)
		for _, w := range want[i] {
			got := s.next(at, zone)
			if !got.Equal(w) {
				t.Errorf("%s in %s: next(%s) = %s, want %s", d.expr, zone, at.In(zone), got.In(zone), w.In(zone))
				break
			}
			at = got
		}
		if got := s.next(at, zone); got.Before(end) && !t.Failed() {
			t.Errorf("%s in %s: next(%s) = %s, want no time before %s", d.expr, zone, at, got, end)
		}
	}
}

func TestCronDueTimesMatchBruteForceSearch(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	all := []string{
		"UTC", "Europe/Berlin", "Europe/London", "America/New_York", "America/Sao_Paulo", "Asia/Kolkata",
		"Australia/Lord_Howe", // shifts its clocks by half an hour
		"Africa/Casablanca",   // changes its clocks before and after Ramadan
		"America/Santiago",    // changes its clocks at midnight, in the southern hemisphere
		"Asia/Beirut",         // changes its clocks at midnight, in the northern hemisphere
		"Antarctica/Troll",    // shifts its clocks by two hours
		"Pacific/Chatham",     // changes its clocks at 45 minutes past the hour
	}
	for _, name := range testtier.Size([]string{"Europe/Berlin", "America/Santiago", "Australia/Lord_Howe"}, all) {
		t.Run(name, func(t *testing.T) {
			zone, err := time.LoadLocation(name)
			testkit.OK(t, err)
			y := func(y int) time.Time { return time.Date(y, 1, 1, 0, 0, 0, 0, time.UTC) }
			compareWithOracle(t, zone, y(2024), y(testtier.Size(2025, 2028)))
			compareWithOracle(t, zone, y(2040), y(testtier.Size(2041, 2042))) // zone tables end in 2037, so these years use the rules
		})
	}
}

// TestCronMatchesReferenceInEveryZone extends TestCronDueTimesMatchBruteForceSearch to all zones and more years. It takes
// minutes.
func TestCronMatchesReferenceInEveryZone(t *testing.T) {
	if !*long {
		t.Skip("by hand: go test -run TestCronMatchesReferenceInEveryZone ./agent/scheduler -long")
	}
	for _, zone := range everyZone(t) {
		t.Run(zone.String(), func(t *testing.T) {
			t.Parallel()
			compareWithOracle(t, zone, time.Date(2020, 1, 2, 0, 0, 0, 0, time.UTC), time.Date(2038, 1, 1, 0, 0, 0, 0, time.UTC))
		})
	}
}

// everyZone returns the time zones that ship with Go, without duplicates.
func everyZone(t *testing.T) []*time.Location {
	t.Helper()
	z, err := zip.OpenReader(filepath.Join(build.Default.GOROOT, "lib", "time", "zoneinfo.zip"))
	testkit.OK(t, err)
	defer z.Close()
	seen := map[[32]byte]bool{}
	var out []*time.Location
	for _, f := range z.File {
		r, err := f.Open()
		testkit.OK(t, err)
		data, err := io.ReadAll(r)
		r.Close()
		testkit.OK(t, err)
		if sum := sha256.Sum256(data); strings.HasSuffix(f.Name, "/") || seen[sum] {
			continue
		} else {
			seen[sum] = true
		}
		zone, err := time.LoadLocationFromTZData(f.Name, data)
		testkit.OK(t, err)
		out = append(out, zone)
	}
	if len(out) < 200 {
		t.Fatalf("Go ships %d zones, want at least 200", len(out))
	}
	return out
}
