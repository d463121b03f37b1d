package access

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/fsm"
)

// LossWarnings names the roles and groups that a change takes from users, and the tokens that keep them. The first state must be a stored
// one, which has the tokens. ended lists the IDs of the tokens that the change revokes or suspends.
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
	isMember := grant.MemberOf(groups)
	left := slices.DeleteFunc(slices.Clone(oldGroups), func(group string) bool { return isMember(grant.Group(group)) })
	was, is := before.User(name), after.User(name)
	isRemoved := was != nil && is == nil
	losesAll := isRemoved || was != nil && !was.Disabled && is.Disabled
	if !losesRole && !losesAll && len(left) == 0 {
		return nil
	}
	if len(left) > 0 && !isRemoved {
		out = append(out, fmt.Sprintf("user %s is no longer in these groups: %s", name, strings.Join(left, ", ")))
	}

	own, ofPrograms := tokensOf(before, name, l.Now)
	for _, t := range own {
		keepsRole := losesAll || losesRole && !role.Includes(fsm.Role(t.Role))
		if keepsRole && t.State == api.TokenValid && !slices.Contains(ended, t.ID) {
			out = append(out, keptToken(l, t, name))
		}
	}

	hasLeft := grant.MemberOf(left)
	for _, t := range ofPrograms {
		endsWithUser := t.User == name && (isRemoved || grant.IsDisabled(after, name))
		if endsWithUser || slices.Contains(ended, t.ID) {
			continue
		}

		// Only an administrator can create such a token, and it may act as any user.
		keepsGroup := slices.ContainsFunc(t.Groups, func(group string) bool { return hasLeft(grant.Group(group)) })
		wasAdmin := losesRole && oldRole == fsm.RoleAdmin
		if losesAll || keepsGroup || wasAdmin {
			out = append(out, keptUserToken(l, t, name))
		}
	}
	return out
}

func keptToken(l locale.Locale, t api.Token, user string) string {
	return l.T("the API token %s (created by %s) keeps the role %s; if %s holds it, run usher token revoke %s", t.Name, t.By, t.Role, user, t.ID)
}

func keptUserToken(l locale.Locale, t api.UserToken, user string) string {
	return l.T("a token for programs of %s (created by %s) keeps its access and its groups (%s); if %s holds it, run usher user-token revoke %s",
		t.User, t.By, cmp.Or(strings.Join(t.Groups, ", "), l.T("none")), user, t.ID)
}

// tokensOf returns the tokens that a user may hold; see grant.TokensOf.
func tokensOf(v fsm.View, user string, now time.Time) ([]api.Token, []api.UserToken) {
	var tokens []api.Token
	for _, t := range v.Tokens() {
		tokens = append(tokens, tokenOf(v, t, now))
	}
	var userTokens []api.UserToken
	for _, t := range v.UserTokens() {
		userTokens = append(userTokens, userTokenOf(v, t, now))
	}
	return grant.TokensOf(user, tokens, userTokens)
}
