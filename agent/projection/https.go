package projection

import (
	"slices"
	"strings"

	"github.com/ushercluster/usher/fsm"
)

// SignInLacksHTTPS reports whether an application's users would be sent to an HTTPS address that nothing serves, if the doors have no
// TLS of their own. For the default application (nil), it is only about sign_in.url.
func SignInLacksHTTPS(v fsm.View, a *fsm.Application) bool {
	own := v.For(a)
	s := signInOf(own, a)
	if !signsIn(own) || !strings.HasPrefix(s.URL, "https:") || len(fsm.DoorTrustedNetworks.In(v)) > 0 || v.HTTPS(a) {
		return false
	}
	return a != nil || !slices.Contains(v.HTTPSHosts(), s.Host())
}

// ServesSignInHost reports whether the ports for door.https serve the host at which an application's users sign in, or did so until the
// application that has this host was removed and added again. stored has the certificates, which v lacks if it is a draft.
func ServesSignInHost(v, stored fsm.View, a *fsm.Application) bool {
	host := signInOf(v.For(a), a).Host()
	wasServed := a != nil && slices.Contains(a.HostNames(), host) && stored.HasCertificate(host, fsm.StampOf(v.At()))
	return wasServed || slices.Contains(v.HTTPSHosts(), host)
}

// UnservedSignInHost returns a host at which users must sign in although the ports for door.https do not serve it, or "".
func UnservedSignInHost(v fsm.View) string {
	for _, a := range v.ApplicationsAndDefault() {
		if !SignInLacksHTTPS(v, a) {
			continue
		}
		if host := signInOf(v.For(a), a).Host(); !slices.Contains(v.HTTPSHosts(), host) {
			return host
		}
	}
	return ""
}

// UnreachedHosts returns the hosts of an application to which a sign-in cannot be transferred from sign_in.url.
func UnreachedHosts(v fsm.View, a *fsm.Application) []string {
	s := signInOf(v.For(a), a)
	if !signsIn(v.For(a)) {
		return nil
	}
	return slices.DeleteFunc(s.Hosts, s.Reaches)
}
