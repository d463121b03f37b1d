package access

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/fsm"
)

// Leaver decides what ends when a local user is removed or disabled. See ADR 0135.
type Leaver struct {
	Stored fsm.View // has the tokens
	Config fsm.View // has the settings and grants; it may be a draft
	Name   string
	Caller rest.Caller
	Now    time.Time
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
	// Below that level, the command cannot do more, and the caller is warned of what stays.
	if l.Stored.FeatureLevel() < fsm.LevelLeavers || l.Stored.User(l.Name) == nil {
		return cmd, nil
	}

	// While local users cannot sign in, the name is that of a provider's user.
	ownsName := grant.UsesPasswordForm(l.Config)
	if ownsName && scope.Grants {
		effects = l.dropGrantees(cmd)
	}
	if ownsName && scope.Roles {
		cmd.Roles = grant.RolesByName(l.Config, l.Name)
	}
	for _, entry := range cmd.Roles {
		effects = append(effects, grant.SettingRoles+" loses the entry "+entry)
	}
	if !scope.Tokens {
		return cmd, effects
	}

	for _, t := range l.apiTokens(scope.AllTokens) {
		cmd.Tokens = append(cmd.Tokens, t.ID)
		effects = append(effects, describeToken(t)+" is revoked")
	}
	_, ofPrograms := tokensOf(l.Stored, l.Name, l.Now)
	for _, t := range ofPrograms {
		if scope.AllTokens || t.User == l.Name {
			cmd.Tokens = append(cmd.Tokens, t.ID)
			effects = append(effects, fmt.Sprintf("the token %s for programs of %s is revoked", t.ID, t.User))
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
		effects = append(effects, fmt.Sprintf("these grants no longer name %s: %s", l.Name, excerpt.List(shared, 20, ", ")))
	}
	if len(emptied) > 0 {
		effects = append(effects, fmt.Sprintf("these grants named only %s, and stay, but name nobody: %s", l.Name, excerpt.List(emptied, 20, ", ")))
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
		effects = append(effects, describeToken(t)+" is suspended")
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

func describeToken(t api.Token) string {
	return fmt.Sprintf("the API token %s (%s, role %s)", t.Name, t.ID, t.Role)
}
