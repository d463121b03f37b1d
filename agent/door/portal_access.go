package door

import (
	"maps"
	"net"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/door/internal/hostname"
	"github.com/ushercluster/usher/agent/door/portal"
	"github.com/ushercluster/usher/fsm"
)

// The portal lists all applications, but only the one at whose address it was requested has identified the user. This file predicts
// what the others would admit. In doubt it hides an entry, because even a title can be confidential.

// portalAccess returns portal.Visit's May and Bases.
func (x *exchange) portalAccess() (may func(*portal.Document) bool, bases map[string]string) {
	type access struct {
		grants *grant.Holder // nil if the application has none
		prefix string        // precedes the paths that its grants match
	}
	all, open, bases := []*Settings{x.set}, map[string]access{}, map[string]string{}
	if a := x.set.applications; a != nil {
		all = append(slices.Collect(maps.Values(a.named)), a.fallback)
	}
	for _, to := range all {
		origin, prefix, reachable := x.req.addressOf(to)
		grants, admitted := x.grantsAt(to)
		if !reachable || !admitted {
			continue
		}
		if grants != nil && x.req.page == portal.Documents {
			grants = grants.ForMany()
		}
		if bases[to.Application.Name] = origin + prefix; to.Application.StripPrefix {
			prefix = ""
		}
		open[to.Application.Name] = access{grants, to.Session.Names.Key(prefix)}
	}
	return func(d *portal.Document) bool {
		a, ok := open[d.Application]
		return ok && (!d.OwnPortalOnly || d.Application == x.set.Application.Name) &&
			(a.grants == nil || x.req.mayOpen(a.grants, a.prefix, d))
	}, bases
}

// sameUserAt reports whether an application is in the portal and would identify the user in the same way. A program's token is valid
// for one application only.
func (x *exchange) sameUserAt(to *Settings) bool {
	return to == x.set || to.Portal != nil && to.Portal.Users == x.set.Portal.Users && !x.req.byProgram()
}

// grantsAt reports whether an application would admit the user, subject to the returned grants if it has any.
func (x *exchange) grantsAt(to *Settings) (grants *grant.Holder, admitted bool) {
	// known means that the application would identify the user as this request does.
	known := to == x.set || x.user != "" && x.sameUserAt(to)
	switch {
	case to.Portal == nil, !x.req.reaches(to), len(to.AllowNetworks) > 0 && !inNetworks(x.req.client.addr.IP, to.AllowNetworks):
		return nil, false
	case to == x.set && x.req.grants != nil:
		return x.req.grants, true
	case known && to.Grants != nil:
		return to.Grants.Holder(x.user, x.inGroup), true
	// Hide the other application, because its authentication service may refuse this user at that address.
	case to != x.set && to.User.service != nil:
		return nil, false
	case known:
		return nil, true
	case to.Grants != nil: // the user is unknown there, so show only what anonymous users may open
		return to.Grants.Nobody(), true
	case to.SignIn != nil:
		return nil, to.SignIn.Open
	}
	// If a proxy identifies the application's users, it probably refuses anonymous ones, so the application is hidden.
	return nil, to.User.none()
}

func (x *exchange) inGroup(group string) bool {
	if k := x.req.signedIn; k != nil && k.pass != nil {
		return k.in(group)
	}
	return x.auth != nil && x.auth.in(group)
}

// addressOf returns where this browser finds an application. origin is "" on the same host. Otherwise it keeps the request's scheme
// and port, since all hosts lead to the same doors. ok is false if no host name is known.
func (r *request) addressOf(to *Settings) (origin, prefix string, ok bool) {
	if to == r.set && r.hostPath == "" { // A document's own host serves no other documents.
		return "", r.mount, true
	}
	here, addresses := hostname.Normalize(string(r.client.host)), to.Application.Hosts
	if to.Application.Name == "" {
		if addresses = []string{here}; to.Gate != nil {
			addresses = append(addresses, to.Gate.Host())
		}
	}
	_, port, _ := net.SplitHostPort(string(r.client.host))
	for _, address := range addresses {
		host, _, _ := strings.Cut(address, "/")
		path := strings.TrimSuffix(address[len(host):], "/")
		if host == fsm.AnyHost && to.Gate != nil { // That is the only one of its names that the doors know.
			host = to.Gate.Host()
		}

		switch {
		case r.hostPath == "" && r.set.ofHost(here+path) == to:
			return "", path, true
		case !ok && !strings.HasPrefix(host, "*") && r.set.ofHost(host+path) == to:
			origin, prefix, ok = "//"+strings.TrimSuffix(host+":"+port, ":"), path, true
		}
	}
	return origin, prefix, ok
}

// mayOpen reports whether grants let the user open a document at its address.
func (r *request) mayOpen(grants *grant.Holder, prefix string, d *portal.Document) bool {
	path, _, _ := strings.Cut(d.Address, "?")
	if hasEncodedSlash([]byte(path)) || !r.isUnambiguous(d.GrantDocument) || !r.isUnambiguous(d.GrantPath) {
		return false
	}
	r.access.Documents, r.access.Path = r.access.Documents[:0], d.GrantPath
	if !d.StartPage {
		r.access.Documents = append(r.access.Documents, d.GrantDocument)
	}
	if prefix != "" {
		r.access.Path = append([]byte(prefix), d.GrantPath...)
	}

	meanings, _ := r.meaningsOf(r.access.Path, isPlain(r.access.Path)) // An unambiguous path has few.
	r.access.Aliases, r.access.Rewritten = meanings[1:], r.rewritings
	return grants.Judge(&r.access).By != ""
}
