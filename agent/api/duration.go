package api

import (
	"fmt"
	"strings"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// Duration is a time.Duration that is encoded in JSON as a string, such as "1h30m".
type Duration time.Duration

// D returns d as a time.Duration.
func (d Duration) D() time.Duration { return time.Duration(d) }

// String is like time.Duration.String, but omits trailing zero units: 30m instead of 30m0s.
func (d Duration) String() string {
	s := time.Duration(d).String()
	if strings.HasSuffix(s, "m0s") {
		s = s[:len(s)-2]
	}
	if strings.HasSuffix(s, "h0m") {
		s = s[:len(s)-2]
	}
	return s
}

// MarshalText implements encoding.TextMarshaler.
func (d Duration) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (d *Duration) UnmarshalText(b []byte) error {
	v, err := peer.ParseDuration(string(b))
	if err != nil {
		return fmt.Errorf("%.32q is not a duration such as 90s or 1h30m", b)
	}
	*d = Duration(v)
	return nil
}
