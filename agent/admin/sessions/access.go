package sessions

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/projection"
	"github.com/ushercluster/usher/fsm"
)

// explainAccess adds to r the grant that admits the user, or the reason for a refusal. path is r.Path as engines see it.
func explainAccess(r *api.Route, v fsm.View, path string, groups []string) error {
	a := v.Application(r.Application)
	access, err := projection.AccessTo(v, a)
	if err != nil {
		return err
	}
	groups, r.Warnings = groupsOf(v.For(a), r.User, groups)
	d := access.Decide(path, strings.TrimPrefix(r.Document, a.DocumentKey("")), r.User, groups)
	ruledOut := slices.ContainsFunc(r.Engines, func(e api.RouteEngine) bool { return e.Reason == reasonRule }) &&
		!slices.ContainsFunc(r.Engines, func(e api.RouteEngine) bool { return e.Verdict != api.RouteOut })
	r.Grant = d.By
	switch {
	case access.Unused:
		r.Grant = ""
		r.Refused = "application default has no engine, so it serves no one; this says nothing about the other applications"
	case a != nil && a.Maintenance != "":
		r.Refused = "application " + a.Name + " is in maintenance"
	case fsm.UserSource.In(v.For(a)) == fsm.SourceSignIn && grant.IsDisabled(v, r.User):
		r.Refused = "user " + r.User + " is disabled, and cannot sign in"
	case d.Refused == page.AmbiguousURL:
		r.Refused = "engines could read this address in different ways, so no grant applies to it"
	case d.Refused != nil && v.Access(a) == fsm.AccessGranted:
		r.Refused = missingGrant(d, r.Application, r.User, access.KnowsUsers())
	case d.Refused != nil && r.Session == "":
		r.Refused = "anonymous users must sign in first"
	case ruledOut:
		r.Refused = noEngineText(r) + ", but unlike a grant, it does not stop a user who has a session already"
	}
	return nil
}

// groupsOf returns the groups with which to check a user: the given ones, or else those of the local user. v must be the application's
// view.
func groupsOf(v fsm.View, user string, given []string) (groups, warnings []string) {
	if user == "" || fsm.UserSource.In(v) != fsm.SourceSignIn {
		return given, nil
	}
	local := grant.LocalUser(v, account.LocalPrefix+user)
	switch {
	case local == nil && len(given) == 0:
		return nil, []string{fmt.Sprintf("%.64q is not a local user, and was checked without groups; the door compares the name as "+
			"the provider spells it, which usher audit access --kind signed-in shows", user)}
	case local == nil:
		return given, nil
	case len(given) > 0:
		return given, []string{"the given groups were checked instead of the user's own: " + cmp.Or(strings.Join(local.Groups, ", "), "none")}
	}
	return local.Groups, nil
}

// missingGrant describes the grant that would admit a refused user.
func missingGrant(d door.Decision, application, user string, identified bool) string {
	needs := "a grant for this path, for the whole application, or for any document"
	switch {
	case d.Document != nil && application == fsm.AppsEngine:
		needs = "a grant for the app " + string(d.Document)
	case d.Document != nil:
		needs = "a grant for the document " + string(d.Document)
	case d.Path:
		needs = "a grant for the path " + string(d.Access.Path)
	}
	to := "to anyone, because the user is not signed in"
	if user != "" && identified {
		to = "to user:" + user + ", to one of the user's groups, or to signed-in"
	}
	return fmt.Sprintf("access requires %s, %s", needs, to)
}
