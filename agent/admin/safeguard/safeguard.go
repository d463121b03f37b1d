// Package safeguard decides which changes need a question or a warning that the API does not give.
//
// The command, the console and the cluster file all call these pure functions, so that a safeguard holds on every way to the same
// change. Each caller chooses its own words. cmd/usher/safeguards_test.go lists every safeguard with its three ways.
package safeguard

import (
	"cmp"
	"net/url"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/password"
	"github.com/ushercluster/usher/agent/base/certs"
	"github.com/ushercluster/usher/agent/cluster/doorcerts"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

const https = string(fsm.DoorHTTPS)

// EndsHTTPSOfSignIn reports whether a change of an application's own settings turns HTTPS off although its users sign in, which
// requires HTTPS. source is the cluster's user.source.
func EndsHTTPSOfSignIn(before, after map[string]string, source string) bool {
	ends := before[https] == "true" && after[https] != "true"
	return ends && cmp.Or(after[string(fsm.UserSource)], source) == fsm.SourceSignIn
}

// HostsNeedingRoot returns the hosts of an application that browsers will refuse after a change, because it turns HTTPS on for them, and
// the cluster will create a private CA whose root no one has yet. have lists the doors' certificates, and acme is acme.directory.
func HostsNeedingRoot(before, after api.ApplicationSpec, have []api.DoorCertificate, acme string) (hosts []string) {
	// A new application has no users to lose.
	if len(before.Hosts) == 0 || after.Settings[https] != "true" || acme != "" {
		return nil
	}

	for _, host := range HostNames(after.Hosts) {
		hadHTTPS := before.Settings[https] == "true" && slices.Contains(HostNames(before.Hosts), host)
		if !hadHTTPS && NeedsRoot(host, have) {
			hosts = append(hosts, host)
		}
	}
	return hosts
}

// NeedsRoot reports whether a lowercase host has a private name that neither a certificate nor a private CA covers.
func NeedsRoot(host string, have []api.DoorCertificate) bool {
	covers := func(c api.DoorCertificate) bool {
		return certs.Matches(c.Hosts, host) || c.Source == api.CertificateIsRoot && doorcerts.Within(host, c.Hosts[0])
	}
	return doorcerts.IsPrivateName(host) && !slices.ContainsFunc(have, covers)
}

// HostNames returns the lowercase names in an application's hosts, without their paths.
func HostNames(hosts []string) []string {
	a := fsm.Application{Hosts: make([]string, len(hosts))}
	for i, host := range hosts {
		a.Hosts[i] = strings.ToLower(host)
	}
	return a.HostNames()
}

// HostOf returns the host of a URL in lowercase, or "" if the URL is invalid.
func HostOf(address string) string {
	u, err := url.Parse(address)
	if err != nil {
		return ""
	}
	return strings.ToLower(u.Hostname())
}

// IsUnknownSignInHost reports whether the host of a new sign_in.url may be mistyped. The API accepts every host that a private CA covers,
// even if neither the console nor an application has it. settings are the cluster's before the change.
func IsUnknownSignInHost(host string, roots []api.PrivateCA, settings map[string]string, applications []api.Application) bool {
	known := []string{strings.ToLower(settings[string(fsm.APIHost)]), HostOf(settings[string(fsm.SignInURL)])}
	for _, a := range applications {
		known = append(known, HostNames(a.Hosts)...)
	}

	isItsRoot := func(ca api.PrivateCA) bool { return doorcerts.Within(host, ca.Domain) }
	return slices.ContainsFunc(roots, isItsRoot) && !certs.Matches(known, host)
}

// ExposesEntry reports whether the users of the default application may see a catalog entry once an application is removed.
func ExposesEntry(application, document string, isHidden bool) bool {
	name, isOwn := strings.CutPrefix(document, application+":")
	return isOwn && name != "" && !isHidden
}

// IsShortPassword reports whether a new password is easy to guess.
func IsShortPassword(text string) bool {
	return text != "" && utf8.RuneCountInString(text) < password.MinLength
}

// InheritsRole reports whether a new user who was given no role has one from an entry of sign_in.roles that may be a former user's.
func InheritsRole(entry, given string) bool {
	return given == "" && strings.HasPrefix(entry, fsm.LocalRoleKind+":")
}

// OtherNodes returns the names of the nodes that accept new sessions, except one.
func OtherNodes(all []api.Node, except peer.ID) (names []string) {
	for _, n := range all {
		hasEngine := len(n.Forwards) > 0 || slices.ContainsFunc(n.Engines, func(e api.Engine) bool { return e.Health == peer.Healthy })
		isActive := n.State == peer.StateActive && n.Status == peer.StatusAlive
		if n.ID != except && isActive && hasEngine {
			names = append(names, n.Name)
		}
	}
	return names
}

// EffectOnPeople says how a program task with these write patterns affects other changes in writable libraries, or returns "".
func EffectOnPeople(writes []string, libraries []api.Library) string {
	for _, l := range libraries {
		switch {
		case l.Mode != fsm.ModeFolder:
		case len(writes) == 0:
			return "while this task runs, its node holds back people's changes in writable libraries, and those can fail the run"
		case slices.ContainsFunc(writes, func(w string) bool { return strings.HasPrefix(w, l.Name+"/") }):
			return "a failed run also undoes what people on its node have changed in the declared files of library " + l.Name
		}
	}
	return ""
}
