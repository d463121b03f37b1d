package access

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/fsm"
)

// LossWarnings names the roles and groups that a change takes from users, and the tokens that keep them. The first state must be a stored
// one, which has the tokens. ended lists the IDs of the tokens that the change itself deals with.
func LossWarnings(l locale.Locale, before, after fsm.View, ended ...string) (out []string) {
	dropped := grant.DroppedRoles(before, after)
	if len(dropped) > 0 {
		out = append(out, fmt.Sprintf("%s no longer has these entries: %s", grant.SettingRoles, strings.Join(dropped, ", ")))
	}

	// A provider's users are known only from the entries that name them.
	names := map[string]bool{}
	for _, u := range before.Users() {
		names[u.Name] = true
	}
	entries, _ := grant.Operators(strings.Join(dropped, ","))
	for _, o := range entries {
		if !o.IsGroup {
			names[o.Name] = true
		} else if !onlyLocalUsers(before) {
			out = append(out, "tokens that members of group "+o.Name+" have created stay valid; check usher token list")
		}
	}

	for _, name := range slices.Sorted(maps.Keys(names)) {
		out = append(out, userLosses(l, before, after, name, ended)...)
	}
	return out
}

// rights returns a user's role and groups, as far as the state knows them.
func rights(v fsm.View, name string) (role fsm.Role, groups []string) {
	local := v.User(name)
	role, _ = grant.RoleOf(v, grant.Account{Provider: fsm.SignInProvider.In(v), Name: name, In: grant.MemberOf(nil), Local: local})
	if local != nil {
		groups = local.Groups
	}
	return role, groups
}

// userLosses is LossWarnings for one user.
func userLosses(l locale.Locale, before, after fsm.View, name string, ended []string) (out []string) {
	oldRole, oldGroups := rights(before, name)
	role, groups := rights(after, name)
	losesRole := oldRole != "" && !role.Includes(oldRole)
	left := grant.Lost(oldGroups, groups)
	was, is := before.User(name), after.User(name)
	isRemoved := was != nil && is == nil
	losesAll := isRemoved || was != nil && !was.Disabled && is.Disabled
	if !losesRole && !losesAll && len(left) == 0 {
		return nil
	}
	if len(left) > 0 && !isRemoved {
		out = append(out, fmt.Sprintf("user %s is no longer in these groups: %s", name, strings.Join(left, ", ")))
	}

	// Only an administrator can create user tokens and join tokens. The former may act as any user.
	losesAdmin := losesAll || losesRole && oldRole == fsm.RoleAdmin
	held := tokensOf(before, name, l.Now)
	held.API = slices.DeleteFunc(held.API, func(t api.Token) bool {
		return !losesAll && (!losesRole || role.Includes(fsm.Role(t.Role)))
	})
	held.User = slices.DeleteFunc(held.User, func(t api.UserToken) bool {
		endsWithUser := t.User == name && (isRemoved || grant.IsDisabled(after, name))
		keepsGroup := len(grant.Lost(t.Groups, left)) < len(t.Groups)
		return endsWithUser || !keepsGroup && !losesAdmin
	})
	if !losesAdmin {
		held.Join = nil
	}
	return append(out, keptTokens(l, held, name, ended)...)
}

// keptTokens returns a sentence for each valid one of some tokens that a user may hold, unless its ID is among the ended ones.
func keptTokens(l locale.Locale, held api.HeldTokens, user string, ended []string) (out []string) {
	add := func(id, state, text string) {
		if state == api.TokenValid && !slices.Contains(ended, id) {
			out = append(out, text)
		}
	}

	for _, t := range held.API {
		add(t.ID, t.State, l.T("the API token %s (created by %s) keeps the role %s; if %s holds it, run usher token revoke %s",
			t.Name, t.By, t.Role, user, t.ID))
	}
	for _, t := range held.User {
		add(t.ID, t.State, l.T("a token for programs of %s (created by %s) keeps its access and its groups (%s); "+
			"if %s holds it, run usher user-token revoke %s", t.User, t.By, cmp.Or(strings.Join(t.Groups, ", "), l.T("none")), user, t.ID))
	}
	for _, t := range held.Join {
		add(t.ID, t.State, l.T("a join token (created by %s) still admits machines; if %s holds it, run usher join-token revoke %s",
			t.By, user, t.ID))
	}
	return out
}
