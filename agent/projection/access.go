package projection

import (
	"bytes"
	"cmp"
	"net/url"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/fsm"
)

// Access predicts whom the doors admit to one application. It is built from a state, not from this node's door, so it includes a change
// that has just been made.
type Access struct {
	v       fsm.View // with the application's settings
	app     *fsm.Application
	set     *door.Settings
	source  string // user.source
	limited bool   // see api.Audience
	Unused  bool   // it is the default application, and serves nothing
}

// AccessTo returns the Access of an application; nil is the default one. It fails if the doors cannot use the settings.
func AccessTo(v fsm.View, a *fsm.Application) (*Access, error) {
	v = v.For(a)
	set, err := doorSettings(v, a)
	if err != nil {
		return nil, err
	}
	name, closed := fsm.DefaultApplication, false
	if a != nil {
		name, closed = a.Name, a.Maintenance != ""
	}
	if signsIn(v) {
		set.SignIn = signInOf(v, a)
	}
	if v.Access(a) == fsm.AccessGranted {
		set.Grants = grant.New(v.GrantsOf(name), name, GrantNames(v))
	}
	bySetting := closed || usesForwardAuth(v) || len(set.AllowNetworks) > 0
	return &Access{
		v: v, app: a, set: set, source: fsm.UserSource.In(v), limited: bySetting || grant.HasRules(v, a),
		Unused: a == nil && grant.DefaultUnused(v),
	}, nil
}

// KnowsUsers reports whether the doors learn the names of the application's users.
func (a *Access) KnowsUsers() bool { return a.source != fsm.SourceNone }

func (a *Access) knowsGroups() bool { return signsIn(a.v) || usesForwardAuth(a.v) }

// Decide returns the door's decision on a user's request; see door.Settings.Decide. Without a target, the request goes to the document's
// usual address, because grants for paths apply there too.
func (a *Access) Decide(target, document, user string, groups []string) door.Decision {
	if !a.KnowsUsers() {
		user = ""
	}
	if !a.knowsGroups() {
		groups = nil
	}
	if user == "" && usesForwardAuth(a.v) && a.set.Grants == nil {
		return door.Decision{Refused: page.SignInRequired}
	}
	prefixes := append(a.v.Prefixes(a.app), "") // The owner of closed engines has no hosts.
	address, err := documentAddress(fsm.PortalDocumentAddress.In(a.v), fsm.DoorDocumentPatterns.In(a.v))
	if target == "" && document != "" && err == nil {
		target, _ = address.Below(prefixes).Of(document)
		target = prefixes[0] + strings.ReplaceAll(target, "%2F", "/")
	}

	var in func(string) bool // nil saves looking up the group of every grant
	if len(groups) > 0 {
		in = grant.MemberOf(groups)
	}
	d := a.set.Decide(cmp.Or(target, prefixes[0]), document, user, in)

	// These settings lack the rules and the other applications, for whose sake a door refuses ambiguous addresses.
	if d.Ambiguous && (grant.HasRules(a.v, a.app) || a.mayShareHost()) {
		return door.Decision{Refused: page.AmbiguousURL}
	}
	return d
}

// mayShareHost reports whether an application has a path at a host that may be one of this application's.
func (a *Access) mayShareHost() bool {
	for _, other := range a.v.Applications() {
		for _, address := range other.Hosts {
			host, _, hasPath := strings.Cut(address, "/")
			overlaps := func(own string) bool {
				if own == fsm.AnyHost || host == fsm.AnyHost { // That matches no host which an application names.
					return own == host
				}
				return glob.Matches(own, host) || glob.Matches(host, own)
			}
			isAtOwnHost := a.app == nil || other.Name == a.app.Name || slices.ContainsFunc(a.app.Hosts, overlaps)
			if hasPath && isAtOwnHost {
				return true
			}
		}
	}
	return false
}

// Audience returns who can open a document or a path, or the application if both are empty. They are written as in a grant.
func (a *Access) Audience(document, path string) *api.Audience {
	out := &api.Audience{To: []string{}, Limited: a.limited}
	if a.Unused {
		return out
	}
	out.Varies = a.set.Grants != nil && a.varies(document, path)

	const stranger = "\x00" // No grant can name this user.
	target := (&url.URL{Path: path}).EscapedPath()
	// A wildcard in the place of a document would be judged as a document with that name, so judge the page above it instead.
	isPattern := func(name []byte) bool { return bytes.ContainsAny(name, "*?") }
	if at := strings.IndexAny(path, "*?"); at >= 0 && slices.ContainsFunc(a.Decide(target, "", stranger, nil).Access.Documents, isPattern) {
		target = (&url.URL{Path: path[:at]}).EscapedPath()
		out.Varies = true
	}
	switch d := a.Decide(target, document, stranger, nil); {
	case a.Decide(target, document, "", nil).Refused == nil:
		out.To = []string{fsm.ToAnyone}
	case d.Refused == nil:
		out.To = []string{fsm.ToSignedIn}
	case a.KnowsUsers() && d.Refused != page.AmbiguousURL:
		lists := a.set.Grants.Admitted(&d.Access, func(to string) bool { return a.knowsGroups() || !strings.HasPrefix(to, fsm.ToGroup) })
		out.To, out.Also = lists[0], lists[1:]
	}
	return out
}

// varies reports whether the grants admit different users to different parts of a document, a path or the application.
func (a *Access) varies(document, path string) bool {
	switch {
	case document+path == "":
		document = "*"
	case path == "" && a.v.ApplicationKind() == fsm.ServesApps: // Grants for paths can open or reserve a part of an app.
		path = append(a.v.Prefixes(a.app), "")[0] + "/" + strings.Trim(document, "/") + "/*"
	}

	names := GrantNames(a.v)
	return a.set.Grants.Varies(grant.Key(names, document), grant.Key(names, path))
}

// Unreached returns the names of the applications in which the cluster's value of a setting does not apply.
func Unreached(v fsm.View, key string) (names []string) {
	for _, a := range v.Applications() {
		var reached bool
		switch key {
		case string(fsm.SignInAccess):
			reached = v.Access(a) == v.Access(nil)
		case string(fsm.DoorHTTPS):
			reached = v.HTTPS(a) == v.HTTPS(nil)
		case string(fsm.EdgeServes):
			reached = v.Published(a) == v.Published(nil)
		case portalAtRoot:
			reached = atRoot(v.For(a), a) == atRoot(v, nil)
		case string(fsm.SignInHosts): // They are meant for the default application alone.
			reached = fsm.TextKey(key).In(v) == "" || !grant.DefaultUnused(v)
		case string(fsm.UserForwardHosts): // They are also meant for an application with the host *.
			hasAnyHost := slices.ContainsFunc(v.Applications(), (*fsm.Application).HasAnyHost)
			reached = fsm.TextKey(key).In(v) == "" || !grant.DefaultUnused(v) || hasAnyHost
		default:
			reached = !a.HasSetting(key) || fsm.TextKey(key).In(v.For(a)) == fsm.TextKey(key).In(v)
		}
		if !reached {
			names = append(names, a.Name)
		}
	}
	return names
}

// GrantNames returns how the doors normalize the names in an application's grants. v must be the application's view.
func GrantNames(v fsm.View) grant.Names { return grant.NamesIn(v, document.NamesIn(v).Key) }
