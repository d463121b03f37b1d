package peer

import (
	"slices"
	"strings"
)

// Causes names what is behind a warning, independently of its wording. Alerts and silences store these names, so they never change.
//
// A worse cause is listed in addition to the milder one. A list therefore covers another if it has all of its names.
type Causes []string

// The causes for which a door refuses new users. Those that end with a slash are followed by the name of an application.
const (
	CauseStopping    = "stopping"
	CauseStarting    = "starting"
	CauseSettings    = "settings"
	CauseNoEngine    = "no-engine"
	CauseSignIn      = "sign-in"
	CauseCertificate = "certificate"
	CauseHTTPS       = "https"
	CauseClosed      = "closed"
	CauseSeats       = "seats"
	CauseLicense     = "license" // with CauseSeats: even users who hold a seat are refused

	CauseOutage  = "outage/"  // no engine accepts new sessions
	CauseDown    = "down/"    // with CauseOutage: not because an engine is full
	CauseLockout = "lockout/" // the configuration refuses every user
)

// MaxCauses is the maximum length of Load.Causes.
const MaxCauses = 16

// Covers reports whether c has all of the other causes.
func (c Causes) Covers(other Causes) bool {
	return !slices.ContainsFunc(other, func(name string) bool { return !slices.Contains(c, name) })
}

// Applications returns the applications that the causes name, sorted.
func (c Causes) Applications() (names []string) {
	for _, cause := range c {
		if _, name, ok := strings.Cut(cause, "/"); ok {
			names = append(names, name)
		}
	}

	slices.Sort(names)
	return slices.Compact(names)
}
