package yamlfile

import (
	"errors"
	"fmt"
	"strings"
	"time"
)

// instant reads a time: RFC 3339 and the forms of YAML, which may leave out the offset, seconds or all
// but the date. Without an offset the clocks of zone count.
func instant(text string, zone *time.Location) (t time.Time, next string, err error) {
	day, clock, _ := strings.Cut(strings.Replace(strings.ToUpper(text), "T", " ", 1), " ")
	s := day + " " + strings.ReplaceAll(clock, " ", "") // "6:00 +01:00" is "6:00+01:00"
	for _, layout := range []string{"2006-1-2 15:4:5Z07:00", "2006-1-2 15:4:5Z0700", "2006-1-2 15:4:5Z07", "2006-1-2 15:4Z07:00", "2006-1-2 15:4Z0700", "2006-1-2 15:4Z07"} {
		if t, err := time.Parse(layout, s); err == nil {
			return t, "", nil
		}
	}
	for _, layout := range []string{"2006-1-2 15:4:5", "2006-1-2 15:4", "2006-1-2 "} {
		if shown, err := time.Parse(layout, s); err == nil {
			t, err := whenShown(shown, zone)
			return t, "write it with its offset, such as " + t.Format(time.RFC3339), err
		}
	}
	return t, "write it like 2030-01-31T06:00:00Z, or 2030-01-31 06:00 by the clocks of the zone", fmt.Errorf("%.64q is no time", text)
}

// whenShown is when the clocks of a zone show what shown does in UTC. When clocks are moved
// there may be two such times or none: then it is an error, with the time that is next to it.
func whenShown(shown time.Time, zone *time.Location) (time.Time, error) {
	t := time.Date(shown.Year(), shown.Month(), shown.Day(), shown.Hour(), shown.Minute(), shown.Second(), shown.Nanosecond(), zone)
	shows := func(t time.Time) bool { return t.Format(time.DateTime) == shown.Format(time.DateTime) }
	if !shows(t) {
		return t, errors.New("the clocks of " + zone.String() + " do not show " + shown.Format(time.DateTime) + ": they are moved then")
	}
	for _, near := range []time.Time{t.AddDate(0, 0, -1), t.AddDate(0, 0, 1)} {
		_, offset := near.Zone()
		if other := shown.Add(-time.Duration(offset) * time.Second).In(zone); shows(other) && !other.Equal(t) {
			return t, errors.New("the clocks of " + zone.String() + " show " + shown.Format(time.DateTime) + " twice: they are moved then")
		}
	}
	return t, nil
}
