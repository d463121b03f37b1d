package grant

import (
	"cmp"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// DefaultUnused reports whether the default application has no engine while another application exists. Whatever is applied to it then
// has no effect.
func DefaultUnused(v fsm.View) bool {
	return len(v.Applications()) > 0 && !served(v)[fsm.DefaultApplication]
}

// Applications tells commands and forms what a user can have meant who has not named an application.
type Applications struct {
	Named         []string // all except the default one
	DefaultUnused bool
}

// ApplicationsOf returns the applications of a state.
func ApplicationsOf(v fsm.View) Applications {
	out := Applications{DefaultUnused: DefaultUnused(v)}
	for _, a := range v.Applications() {
		out.Named = append(out.Named, a.Name)
	}
	return out
}

// ApplicationsIn reads the API's list of applications.
func ApplicationsIn(all []api.ApplicationStatus) (out Applications) {
	for _, a := range all {
		if a.Name == fsm.DefaultApplication {
			out.DefaultUnused = a.Unused
		} else {
			out.Named = append(out.Named, a.Name)
		}
	}
	return out
}

// Split splits a document key, such as apps:sales. If the key names no application, it returns fallback and the key.
func (a Applications) Split(key, fallback string) (application, document string) {
	if before, rest, ok := strings.Cut(key, ":"); ok && slices.Contains(a.Named, before) {
		return before, cmp.Or(rest, "*")
	}
	return fallback, key
}

// KeysInstead returns a document key or pattern as each named application spells it, if it matches only documents of an unused default
// application. Otherwise it returns nil.
func (a Applications) KeysInstead(pattern string) (keys []string) {
	for _, name := range a.Named {
		if !a.DefaultUnused || canBeginWith(pattern, name+":") {
			return nil
		}
		keys = append(keys, name+":"+pattern)
	}
	return keys
}
