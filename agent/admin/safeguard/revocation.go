package safeguard

import (
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/fsm"
)

// UnreachedNodes warns that a change which has taken access away does not hold at some nodes yet. Doors serve without a quorum, so
// nothing can prevent that.
func UnreachedNodes(l locale.Locale, names []string, isScoped bool) []api.Caution {
	if len(names) == 0 {
		return nil
	}

	text := l.T("this change does not hold yet at nodes that are out of contact; until they are back, stop them if users can reach them")
	if !isScoped {
		text += ": " + excerpt.List(names, 10, ", ")
	}
	return Warning(text)
}

// Revokes reports whether a command takes access away that a Trial does not see. Join tokens are missing, because only the leader
// accepts them.
func Revokes(cmd fsm.Command) bool {
	switch cmd := cmd.(type) {
	case *fsm.RevokeToken, *fsm.RevokeUserToken, *fsm.SignOut, *fsm.SignOutUser, *fsm.RemoveAppGrants:
		return true
	case *fsm.IssueToken:
		return cmd.Replaces != ""
	case *fsm.SealSetting:
		return endsCredentials(cmd.Key)
	case *fsm.SetSetting:
		return endsCredentials(cmd.Key)
	case *fsm.UnsetSetting:
		return endsCredentials(cmd.Key)
	}
	return false
}

// endsCredentials reports whether any change of a setting can make credentials invalid, without narrowing who may get in.
func endsCredentials(key string) bool {
	return strings.HasPrefix(key, "user.jwt_") || key == string(fsm.SignInLife) || key == string(fsm.DoorTrustedNetworks)
}

// takesAccess reports whether someone may lose access through the change.
func (t Trial) takesAccess() bool {
	provider, now := fsm.SignInProvider.In(t.Before), t.Before.Revision()
	endsSignIns := t.After.SignInEnded(provider, "", now) && !t.Before.SignInEnded(provider, "", now)
	isNarrower := len(grant.Widened(t.After, t.Before))+len(commandsOf[*fsm.RemoveApplication](t)) > 0
	narrowsGrant := slices.ContainsFunc(slices.Concat(t.Before.Grants(), t.After.Grants()), t.grantNarrows)
	hitsUser := endsSignIns || len(grant.DroppedRoles(t.Before, t.After)) > 0 || slices.ContainsFunc(t.Before.Users(), t.userLoses)
	return isNarrower || narrowsGrant || hitsUser
}

func (t Trial) userLoses(old *fsm.User) bool {
	u := t.After.User(old.Name)
	if u == nil {
		return true
	}
	isSignedOut := u.Hash != old.Hash || u.Disabled && !old.Disabled
	return isSignedOut || len(grant.Lost(old.Groups, u.Groups)) > 0
}

// grantNarrows reports whether the grant that has the name of g admits fewer requests than before.
func (t Trial) grantNarrows(g *fsm.Grant) bool {
	old, next := t.Before.Grant(g.Name), t.After.Grant(g.Name)
	switch {
	case old == nil:
		return next.Path != "" // It reserves its path.
	case next == nil:
		return true
	}

	isMoved := old.Application != next.Application || grant.PlaceOf(old) != grant.PlaceOf(next) || old.Reach != next.Reach
	return isMoved || slices.ContainsFunc(old.To, func(to string) bool { return !slices.Contains(next.To, to) })
}
