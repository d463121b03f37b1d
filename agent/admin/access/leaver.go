package access

import (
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
	Tokens        bool // those that are named after the user, and the admin tokens that the user has created
	AllTokens     bool // all that the user may hold
}

// Removal returns the command that removes the user, and sentences that say what ends with the user.
func (l Leaver) Removal(scope RemovalScope) (cmd *fsm.RemoveUser, effects []string) {
	cmd = &fsm.RemoveUser{Name: l.Name}

	// While local users cannot sign in, the name is that of a provider's user.
	ownsName := grant.UsesPasswordForm(l.Config)
	if ownsName && scope.Grants {
		effects = l.dropGrantees(cmd)
	}
	if ownsName && scope.Roles {
		cmd.Roles = grant.RolesByName(l.Config, l.Name)
	}
	for _, entry := range cmd.Roles {
		effects = append(effects, l.T("removing user %s drops %s from sign_in.roles", l.Name, entry))
	}
	if !scope.Tokens {
		return cmd, effects
	}

	for _, t := range l.apiTokens(scope.AllTokens) {
		cmd.Tokens = append(cmd.Tokens, t.ID)
		effects = append(effects, l.T("removing user %s revokes the API token %s (%s, role %s)", l.Name, t.Name, t.ID, t.Role))
	}
	_, ofPrograms := tokensOf(l.Stored, l.Name, l.Now)
	for _, t := range ofPrograms {
		if scope.AllTokens || t.User == l.Name {
			cmd.Tokens = append(cmd.Tokens, t.ID)
			effects = append(effects, l.T("removing user %s revokes the token %s for programs of %s", l.Name, t.ID, t.User))
		}
	}
	return cmd, effects
}

// dropGrantees adds the user's entries in grants to cmd, and describes that.
func (l Leaver) dropGrantees(cmd *fsm.RemoveUser) (effects []string) {
	var shared, emptied []string
	for _, g := range l.Config.Grants() {
		entries := grant.Grantees(l.Config, g, l.Name)
		for _, to := range entries {
			if pair := (fsm.Pair{Key: g.Application, Value: to}); !slices.Contains(cmd.Grantees, pair) {
				cmd.Grantees = append(cmd.Grantees, pair)
			}
		}

		switch len(entries) {
		case 0:
		case len(g.To):
			emptied = append(emptied, g.Name)
		default:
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
	for _, t := range l.apiTokens(false) {
		cmd.Suspend = append(cmd.Suspend, t.ID)
		effects = append(effects, l.T("disabling user %s suspends the API token %s (%s, role %s)", l.Name, t.Name, t.ID, t.Role))
	}
	return effects
}

// apiTokens returns the API tokens that end with the user, or with all, every one that the user may hold. The caller's is never among them.
func (l Leaver) apiTokens(all bool) []api.Token {
	isProvidersUser := fsm.SignInProvider.In(l.Config) != "" && !grant.UsesPasswordForm(l.Config)
	own, _ := tokensOf(l.Stored, l.Name, l.Now)
	return slices.DeleteFunc(own, func(t api.Token) bool {
		isCallers := l.Caller.Kind == fsm.ActorToken && l.Caller.ID == t.ID
		isNamed := strings.EqualFold(t.Name, l.Name)
		isNamesakes := isNamed && t.Name != l.Name && l.Stored.User(t.Name) != nil // such as ben's, if Ben leaves
		ends := !isProvidersUser && !isNamesakes && (isNamed || t.Role == string(fsm.RoleAdmin))
		return isCallers || !ends && !all
	})
}

// Seats returns a sentence for each license seat that stays assigned to the user after a removal.
func (l Leaver) Seats() (out []string) {
	for a := range l.Stored.Assignments() {
		if a.User != l.Name || a.Released != 0 || a.Gone {
			continue
		}

		release := "usher license release " + hint.Local().Quote(a.User)
		if a.Document != "" {
			release += " --document " + hint.Local().Quote(a.Document)
		}
		out = append(out, l.T("%s keeps a license seat; run %s to start its quarantine, after which another user can have it", l.Name, release))
	}
	return out
}

// remainingTokens returns a sentence for each valid token that the user may hold.
func (l Leaver) remainingTokens() (out []string) {
	own, ofPrograms := tokensOf(l.Stored, l.Name, l.Now)
	for _, t := range own {
		if t.State == api.TokenValid {
			out = append(out, keptToken(l.Locale, t, l.Name))
		}
	}
	for _, t := range ofPrograms {
		if t.State == api.TokenValid {
			out = append(out, keptUserToken(l.Locale, t, l.Name))
		}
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
