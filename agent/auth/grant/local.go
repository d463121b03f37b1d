package grant

import (
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/fsm"
)

// UsesPasswordForm reports whether users sign in with usher's own form. Only then can local users sign in.
func UsesPasswordForm(v fsm.View) bool {
	p := v.Provider(fsm.SignInProvider.In(v))
	return p != nil && (p.Kind == fsm.ProviderLocal || p.Kind == fsm.ProviderLDAP)
}

// LocalUser returns the local user whom the subject of a sign-in names, or nil. An external provider's subject names none, whatever
// its form.
func LocalUser(v fsm.View, subject string) *fsm.User {
	name, isLocal := strings.CutPrefix(subject, account.LocalPrefix)
	if !isLocal || !UsesPasswordForm(v) {
		return nil
	}
	return v.User(name)
}

// MemberOf returns a function that reports whether a name, normalized with Group, is one of the groups.
func MemberOf(groups []string) func(group string) bool {
	normalized := make([]string, len(groups))
	for i, name := range groups {
		normalized[i] = Group(name)
	}
	return func(group string) bool { return slices.Contains(normalized, group) }
}
