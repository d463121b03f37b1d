package access

import (
	"maps"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/fsm"
)

// Leaver decides what ends when a local user is removed or disabled. See ADR 0135.
type Leaver struct {
	Stored fsm.View // has the tokens
	Config fsm.View // has the settings and grants; it may be a draft
	Name   string
	Caller rest.Caller

	locale.Locale // the caller's language, and the time
}

// RemovalScope says what the removal of a user may end.
type RemovalScope struct {
	Grants, Roles bool
	Tokens        bool // those that are named after the user, and the admin and join tokens that the user has created
	AllTokens     bool // all that the user may hold
}

// Removal returns the command that removes the user, and sentences that say what ends with the user, and which rules and seats stay.
func (l Leaver) Removal(scope RemovalScope) (cmd *fsm.RemoveUser, effects []string) {
	cmd = &fsm.RemoveUser{Name: l.Name}
	held := l.holdings()

	// While local users cannot sign in, the name is that of a provider's user.
	ownsName := grant.UsesPasswordForm(l.Config)
	if ownsName && scope.Grants {
		effects = l.dropGrantees(cmd, held.Grants)
	}
	if ownsName && scope.Roles {
		cmd.Roles = held.Roles
	}
	for _, entry := range cmd.Roles {
		effects = append(effects, l.T("removing user %s drops %s from sign_in.roles", l.Name, entry))
	}
	if len(effects) > 0 {
		effects = append(effects, l.T("a later user %s does not get this access, unless you run usher user remove --keep-access", l.Name))
	}

	if scope.Tokens {
		effects = append(effects, l.revoke(cmd, l.ending(held.Tokens, scope.AllTokens))...)
	}
	for _, r := range held.Rules {
		effects = append(effects, l.T("rule %s has the name %s, and would apply to a later user of that name", r.Name, l.Name))
	}
	return cmd, append(effects, l.keptSeats(held.Seats)...)
}

func (l Leaver) holdings() Holdings {
	return HoldingsOf(l.Stored, l.Config, Holder{User: l.Name}, l.Now)
}

// revoke adds tokens to cmd, and describes that.
func (l Leaver) revoke(cmd *fsm.RemoveUser, tokens api.HeldTokens) (effects []string) {
	for _, t := range tokens.API {
		cmd.Tokens = append(cmd.Tokens, t.ID)
		effects = append(effects, l.T("removing user %s revokes the API token %s (%s, role %s)", l.Name, t.Name, t.ID, t.Role))
	}
	for _, t := range tokens.User {
		cmd.Tokens = append(cmd.Tokens, t.ID)
		effects = append(effects, l.T("removing user %s revokes the token %s for programs of %s", l.Name, t.ID, t.User))
	}
	for _, t := range tokens.Join {
		cmd.Tokens = append(cmd.Tokens, t.ID)
		effects = append(effects, l.T("removing user %s revokes the join token %s", l.Name, t.ID))
	}
	return effects
}

// dropGrantees adds the user's entries in grants to cmd, and describes that.
func (l Leaver) dropGrantees(cmd *fsm.RemoveUser, grants []*fsm.Grant) (effects []string) {
	var shared, emptied []string
	for _, g := range grants {
		entries := grant.Grantees(l.Config, g, l.Name)
		for _, to := range entries {
			if pair := (fsm.Pair{Key: g.Application, Value: to}); !slices.Contains(cmd.Grantees, pair) {
				cmd.Grantees = append(cmd.Grantees, pair)
			}
		}

		if len(entries) == len(g.To) {
			emptied = append(emptied, g.Name)
		} else {
			shared = append(shared, g.Name)
		}
	}

	if len(shared) > 0 {
		effects = append(effects, l.T("removing user %s drops the name from these grants: %s", l.Name, excerpt.List(shared, 20, ", ")))
	}
	if len(emptied) > 0 {
		effects = append(effects, l.T("removing user %s leaves these grants to name nobody: %s", l.Name, excerpt.List(emptied, 20, ", ")))
	}
	return effects
}

// SetDisabled makes cmd disable or enable the user, unless disabled is nil. It returns sentences that say which tokens that suspends.
func (l Leaver) SetDisabled(cmd *fsm.PutUser, disabled *bool) (effects []string) {
	// A request that changes nothing must work at every feature level.
	old := l.Stored.User(l.Name)
	if disabled == nil || *disabled == (old != nil && old.Disabled) {
		return nil
	}

	cmd.Disabled = disabled
	if !*disabled {
		return nil
	}

	tokens := l.ending(l.holdings().Tokens, false)
	for _, t := range tokens.API {
		cmd.Suspend = append(cmd.Suspend, t.ID)
		effects = append(effects, l.T("disabling user %s suspends the API token %s (%s, role %s)", l.Name, t.Name, t.ID, t.Role))
	}
	for _, t := range tokens.Join {
		cmd.Suspend = append(cmd.Suspend, t.ID)
		effects = append(effects, l.T("disabling user %s suspends the join token %s", l.Name, t.ID))
	}
	return effects
}

// DropGroups makes cmd take the groups that the user loses from the user's tokens too, and describes that.
func (l Leaver) DropGroups(cmd *fsm.PutUser) (effects []string) {
	old := l.Stored.User(l.Name)
	if old == nil || l.isProvidersUser() {
		return nil
	}
	lost := grant.Lost(old.Groups, cmd.User.Groups)
	if len(lost) == 0 {
		return nil
	}

	for _, t := range l.ending(l.holdings().Tokens, false).User {
		for _, group := range grant.Lost(t.Groups, grant.Lost(t.Groups, lost)) {
			cmd.TokenGroups = append(cmd.TokenGroups, fsm.Pair{Key: t.ID, Value: group})
			effects = append(effects, l.T("the token %s for programs of %s loses the group %s, and cannot get it back", t.ID, t.User, group))
		}
	}
	return effects
}

// Affected returns the IDs of the tokens that a command suspends or takes groups from.
func Affected(cmd *fsm.PutUser) []string {
	return slices.AppendSeq(slices.Clone(cmd.Suspend), maps.Keys(rest.MapOf(cmd.TokenGroups)))
}

// isProvidersUser reports whether the name belongs to someone else, because local users cannot sign in.
func (l Leaver) isProvidersUser() bool {
	return fsm.SignInProvider.In(l.Config) != "" && !grant.UsesPasswordForm(l.Config)
}

// ending returns the tokens that end with the user, or with all, every one that can. The caller's is never among them.
func (l Leaver) ending(held api.HeldTokens, all bool) api.HeldTokens {
	held.API = slices.DeleteFunc(held.API, func(t api.Token) bool {
		isNamed := strings.EqualFold(t.Name, l.Name)
		isNamesakes := isNamed && t.Name != l.Name && l.Stored.User(t.Name) != nil // such as ben's, if Ben leaves
		isClearlyOwn := !isNamesakes && (isNamed || t.Role == string(fsm.RoleAdmin))
		ends := isClearlyOwn && !l.isProvidersUser()
		return l.Caller.Uses(t.ID) || !ends && !all
	})

	names := grant.NamesIn(l.Config, nil)
	held.User = slices.DeleteFunc(held.User, func(t api.UserToken) bool { return !all && names.User(t.User) != l.Name })

	// A join token counts as an admin token, because root on the machine that it admits is an administrator.
	if l.isProvidersUser() && !all {
		held.Join = nil
	}
	return held
}

// keptSeats returns a sentence for each license seat that stays assigned to the user after a removal.
func (l Leaver) keptSeats(seats []api.Seat) (out []string) {
	for _, s := range seats {
		isAssignment := s.Kind == string(fsm.SeatNamed) || s.Kind == string(fsm.SeatDocument)
		if !isAssignment || s.State == api.SeatReleased || s.State == api.SeatReturning {
			continue
		}

		release := "usher license release " + hint.Local().Quote(s.User)
		if s.Document != "" {
			release += " --document " + hint.Local().Quote(s.Document)
		}
		out = append(out, l.T("%s keeps a license seat; run %s to start its quarantine, after which another user can have it", l.Name, release))
	}
	return out
}

// LeaverOf returns the Leaver for a request about a user in a stored state.
func LeaverOf(c *rest.Call, v fsm.View, name string) Leaver {
	return Leaver{Stored: v, Config: v, Name: name, Caller: c.Caller, Locale: c.Locale()}
}

// warn adds sentences to the cautions of a request.
func warn(c *rest.Call, texts ...string) {
	for _, text := range texts {
		c.Caution(safeguard.Warning(text)...)
	}
}
