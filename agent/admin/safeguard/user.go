package safeguard

import (
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/auth/password"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/fsm"
)

// ShortPassword warns if a user's new password is easy to guess.
func ShortPassword(l locale.Locale, user, text string) []api.Caution {
	if text == "" || utf8.RuneCountInString(text) >= password.MinLength {
		return nil
	}
	return Warning(l.T("the password of user %s is easy to guess; use at least %d characters", user, password.MinLength))
}

// inheritedAccess warns of the rights that a new user gets by name, and of those that a removed user leaves to the next one.
func (t Trial) inheritedAccess() (out []api.Caution) {
	for _, u := range slices.Concat(t.Before.Users(), t.After.Users()) {
		isNew, isRemoved := t.Before.User(u.Name) == nil, t.After.User(u.Name) == nil
		if !isNew && !isRemoved {
			continue
		}

		// Only what names the user in both states counts, because a change that adds a user with a grant means that grant.
		former := rightsByName(t.Before, u.Name)
		lasting := slices.DeleteFunc(rightsByName(t.After, u.Name), func(right string) bool { return !slices.Contains(former, right) })
		switch list := excerpt.List(lasting, 20, ", "); {
		case len(lasting) == 0:
		case isNew:
			out = append(out, Warning(t.T("the name %s already has access through %s; check that this is meant for the new user", u.Name, list))...)
		default:
			out = append(out, Warning(t.T("a new user named %s would get access through %s", u.Name, list))...)
		}
	}
	return out
}

func rightsByName(v fsm.View, user string) []string {
	isOthers := func(entry string) bool { return !strings.HasPrefix(entry, fsm.LocalRoleKind+":"+user+"=") }
	return append(grant.NamedIn(v, user), slices.DeleteFunc(fsm.SignInRoles.In(v), isOthers)...)
}

// OutrankedRole warns if a local user has another role than the given one, because a further entry gives more.
func OutrankedRole(l locale.Locale, u api.User, given string) []api.Caution {
	if given == "" || u.Role == "" || u.Role == given {
		return nil
	}
	return Warning(l.T("%s has the role %s, because sign_in.roles also has the entry %s", u.Name, u.Role, u.Rule))
}

// RefusedToken warns if the application of a new user token requires a grant, and none admits the token.
func RefusedToken(l locale.Locale, v fsm.View, k *fsm.UserToken) []api.Caution {
	if grant.IsDisabled(v, k.User) {
		return Warning(l.T("the token is suspended until user %s is enabled", k.User))
	}

	if known := grant.ApplicationsOf(v); known.DefaultUnused && k.Application == fsm.DefaultApplication {
		return Warning(l.T("the token opens nothing, because application default has no engine; name its application, which is one of: %s",
			excerpt.List(known.Named, 10, ", ")))
	}

	a := v.Application(k.Application)
	names := grant.NamesIn(v.For(a), func(pattern string) string { return pattern })
	holder := grant.New(v.Grants(), k.Application, names).Holder(names.User(k.User), grant.MemberOf(k.Groups))
	if v.Access(a) != fsm.AccessGranted || holder.HasGrant() {
		return nil
	}
	return Warning(l.T("no grant of application %s admits user %s or a group of this token, so it opens nothing; check the name and the groups",
		k.Application, k.User))
}

// givesRole reports whether a widening is the role that a command gives to its user. Like a grant, that has no other purpose.
func (t Trial) givesRole(w api.Widening) bool {
	hasRole := func(put *fsm.PutUser) bool { return put.Role != "" }
	return w.Setting == grant.SettingRoles && slices.ContainsFunc(commandsOf[*fsm.PutUser](t), hasRole)
}
