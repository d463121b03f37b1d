package peer

import (
	"errors"
	"math"
	"strings"
	"time"
)

// ParseDuration is like time.ParseDuration, but the text may begin with a number of days, as in 30d or 1d12h. A day has 24 hours.
func ParseDuration(text string) (time.Duration, error) {
	days, rest, found := strings.Cut(text, "d")
	if !found {
		return time.ParseDuration(text)
	}
	// Parse the days as hours, which gives them the syntax of the other units.
	asHours, err := time.ParseDuration(days + "h")
	if err != nil || strings.Trim(days, "0123456789.") != "" || strings.ContainsAny(rest, "+-") {
		return 0, errDuration
	}
	var extra time.Duration
	if rest != "" {
		if extra, err = time.ParseDuration(rest); err != nil {
			return 0, errDuration
		}
	}
	if asHours > (math.MaxInt64-extra)/24 {
		return 0, errDuration
	}
	return 24*asHours + extra, nil
}

var errDuration = errors.New("invalid duration")
