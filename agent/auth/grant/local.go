package grant

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/fsm"
)

// UsesPasswordForm reports whether users sign in with usher's own form. Only then can local users sign in.
func UsesPasswordForm(v fsm.View) bool {
	return hasPasswordForm(v.Provider(fsm.SignInProvider.In(v)))
}

func hasPasswordForm(p *fsm.Provider) bool {
	return p != nil && (p.Kind == fsm.ProviderLocal || p.Kind == fsm.ProviderLDAP)
}

// LocalUsers returns the names of the local users who can sign in.
func LocalUsers(v fsm.View) (names []string) {
	if !UsesPasswordForm(v) {
		return nil
	}
	for _, u := range v.Users() {
		names = append(names, u.Name)
	}
	return names
}

// CheckLocalProvider returns an error if a change removes the last local provider although local users can still sign in beside a
// directory. An operator would take the removal for the end of their access.
func CheckLocalProvider(before, after fsm.View) error {
	isLocal := func(p *fsm.Provider) bool { return p.Kind == fsm.ProviderLocal }
	removed := slices.ContainsFunc(before.Providers(), isLocal) && !slices.ContainsFunc(after.Providers(), isLocal)
	if names := LocalUsers(after); removed && len(names) > 0 {
		return fmt.Errorf("cannot remove the provider for local users, because they could still sign in beside the directory of "+
			"provider %s: %s", fsm.SignInProvider.In(after), excerpt.List(names, 10, ", "))
	}
	return nil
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

// IsDisabled reports whether a name is that of a disabled local user rather than a provider's user.
func IsDisabled(v fsm.View, name string) bool {
	u := LocalUser(v, account.LocalPrefix+NamesIn(v, nil).User(name))
	return u != nil && u.Disabled
}

// Grantees returns the entries of a grant that name a local user. Where a proxy or a service identifies the users, a name is not a local
// user's.
func Grantees(v fsm.View, g *fsm.Grant, user string) []string {
	v = v.For(v.Application(g.Application))
	if source := fsm.UserSource.In(v); source != fsm.SourceSignIn && source != fsm.SourceNone {
		return nil
	}

	names := NamesIn(v, nil)
	return slices.DeleteFunc(slices.Clone(g.To), func(to string) bool { return names.Entry(to) != names.Entry(fsm.ToUser+user) })
}

// RolesByName returns the entries of SettingRoles of the form [PROVIDER/]user:NAME that can give a local user a role.
func RolesByName(v fsm.View, user string) (entries []string) {
	all, _ := Operators(fsm.TextKey(fsm.SignInRoles).In(v))
	for _, o := range all {
		isByName := !o.IsGroup && !o.IsLocal && NamesIn(v, nil).User(o.Name) == user
		if isByName && (o.Provider == "" || hasPasswordForm(v.Provider(o.Provider))) {
			entries = append(entries, o.Text)
		}
	}
	return entries
}

// NamedIn returns the grants and the setting that give access to a local user by name; see api.User.
func NamedIn(v fsm.View, user string) (out []string) {
	for _, g := range v.Grants() {
		if len(Grantees(v, g, user)) > 0 {
			out = append(out, "grant "+g.Name)
		}
	}
	if len(RolesByName(v, user)) > 0 {
		out = append(out, SettingRoles)
	}
	return out
}

// Lost returns the groups of the first list that the second one lacks.
func Lost(before, after []string) []string {
	isMember := MemberOf(after)
	return slices.DeleteFunc(slices.Clone(before), func(group string) bool { return isMember(Group(group)) })
}

// MemberOf returns a function that reports whether a name, normalized with Group, is one of the groups.
func MemberOf(groups []string) func(group string) bool {
	normalized := make([]string, len(groups))
	for i, name := range groups {
		normalized[i] = Group(name)
	}
	return func(group string) bool { return slices.Contains(normalized, group) }
}
