package yamlfile

import (
	"errors"
	"fmt"
	"strings"
	"time"
)

// parseTime parses a time in RFC 3339 or in one of YAML's forms, which may omit the offset, the seconds or the whole time of day. A
// time without an offset is interpreted in zone.
func parseTime(text string, zone *time.Location) (t time.Time, next string, err error) {
	day, clock, _ := strings.Cut(strings.Replace(strings.ToUpper(text), "T", " ", 1), " ")
	s := day + " " + strings.ReplaceAll(clock, " ", "") // "6:00 +01:00" is "6:00+01:00"
	for _, layout := range []string{"2006-1-2 15:4:5Z07:00", "2006-1-2 15:4:5Z0700", "2006-1-2 15:4:5Z07", "2006-1-2 15:4Z07:00", "2006-1-2 15:4Z0700", "2006-1-2 15:4Z07"} {
		if t, err := time.Parse(layout, s); err == nil {
			return t, "", nil
		}
	}
	for _, layout := range []string{"2006-1-2 15:4:5", "2006-1-2 15:4", "2006-1-2 "} {
		if shown, err := time.Parse(layout, s); err == nil {
			t, err := inZone(shown, zone)
			return t, "write it with its offset, such as " + t.Format(time.RFC3339), err
		}
	}
	return t, "use the form 2030-01-31T06:00:00Z, or 2030-01-31 06:00 for a local time", fmt.Errorf("%.64q is not a valid time", text)
}

// inZone interprets the date and time of shown as local time in zone. If a clock change skips or repeats that local time, it
// returns an error together with a nearby valid time.
func inZone(shown time.Time, zone *time.Location) (time.Time, error) {
	t := time.Date(shown.Year(), shown.Month(), shown.Day(), shown.Hour(), shown.Minute(), shown.Second(), shown.Nanosecond(), zone)
	shows := func(t time.Time) bool { return t.Format(time.DateTime) == shown.Format(time.DateTime) }
	if !shows(t) {
		return t, errors.New("the time zone " + zone.String() + " skips " + shown.Format(time.DateTime) + " because of a clock change")
	}
	for _, near := range []time.Time{t.AddDate(0, 0, -1), t.AddDate(0, 0, 1)} {
		_, offset := near.Zone()
		if other := shown.Add(-time.Duration(offset) * time.Second).In(zone); shows(other) && !other.Equal(t) {
			return t, errors.New("the time zone " + zone.String() + " has the time " + shown.Format(time.DateTime) + " twice because of a clock change")
		}
	}
	return t, nil
}
