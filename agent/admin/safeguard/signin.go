package safeguard

import (
	"net/url"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/certs"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/cluster/doorcerts"
	"github.com/ushercluster/usher/fsm"
)

func (t Trial) providerSwitch() []api.Caution {
	old, next := fsm.SignInProvider.In(t.Before), fsm.SignInProvider.In(t.After)
	if old == "" || next == "" || old == next {
		return nil
	}
	return question(t.T("users sign in with provider %s now; this signs everyone out, and admits the users of provider %s instead", old, next))
}

// allowedUsers asks about a provider's list of users if an entry looks like several, or if it opens a sign-in that is in use to everybody.
func (t Trial) allowedUsers(p *fsm.Provider) []api.Caution {
	old := t.Before.Provider(p.Name)
	out := Lists(t.Locale, p.Allow, orZero(old).Allow)

	opens := old != nil && !slices.Contains(old.Allow, account.Everybody) && slices.Contains(p.Allow, account.Everybody)
	if opens && fsm.SignInProvider.In(t.After) == p.Name {
		text := t.T("this lets every account of provider %s sign in, not only %s", p.Name, excerpt.List(old.Allow, 10, ", "))
		out = append(out, question(text)...)
	}
	return out
}

// usedLocalProvider refuses a change to which grant.CheckLocalProvider objects.
func (t Trial) usedLocalProvider() *Refusal {
	err := grant.CheckLocalProvider(t.Before, t.After)
	if err == nil {
		return nil
	}
	return &Refusal{Section: "providers", Text: err.Error(), Next: "keep the provider, or remove these users too", IsConflict: true}
}

// signInHost returns the host of sign_in.url in lowercase, or "".
func signInHost(v fsm.View) string {
	u, err := url.Parse(fsm.SignInURL.In(v))
	if err != nil {
		return ""
	}
	return strings.ToLower(u.Hostname())
}

// ownHosts returns the hosts of the applications and of the console.
func ownHosts(v fsm.View) (hosts []string) {
	for _, a := range v.Applications() {
		hosts = append(hosts, a.HostNames()...)
	}
	return append(hosts, strings.Fields(v.ConsoleHost())...)
}

// NewSignInHost returns the sign-in host after the change, if it needs a certificate and the cluster has no other use or certificate for
// it. Such a host is usually mistyped, and would stop every new sign-in. Otherwise host is "". known lists the hosts that are in use.
func (t Trial) NewSignInHost() (host string, known []string) {
	host, known = signInHost(t.After), append(t.Before.HTTPSHosts(), ownHosts(t.After)...)
	isNew := !certs.Matches(known, host) && !t.Before.HasCertificate(host, fsm.StampOf(t.Now))
	if !isNew || !slices.Contains(t.After.HTTPSHosts(), host) {
		return "", nil
	}
	return host, slices.Compact(slices.Sorted(slices.Values(known)))
}

// GetsRoot reports whether the cluster creates a root for a host that no root covers.
func GetsRoot(v fsm.View, host string) bool {
	return doorcerts.PrivateDomain(host) != "" && fsm.ACMEDirectory.In(v) == ""
}

// unknownSignInHost asks about a new sign-in host that gets its certificate from a private root, which accepts a mistyped name too.
func (t Trial) unknownSignInHost() []api.Caution {
	if signInHost(t.Before) == signInHost(t.After) {
		return nil
	}

	host, _ := t.NewSignInHost()
	text := t.T("neither the console nor an application has the host %s: if it is mistyped, no one can sign in until you correct it", host)
	switch {
	case host == "":
		return nil
	case doorcerts.RootFor(t.Before, host) != nil:
		return question(text)
	case GetsRoot(t.Before, host):
		return question(text + "; " + t.T("the cluster creates a new root for %s, which browsers do not trust yet", host))
	}
	return nil
}

// staleSignInHost warns if users go on signing in at a host that its application has given up, or away from the console's new host.
func (t Trial) staleSignInHost() []api.Caution {
	host, provider := signInHost(t.After), fsm.SignInProvider.In(t.After)
	if host == "" || provider == "" || host != signInHost(t.Before) {
		return nil
	}

	console, better := t.After.ConsoleHost(), "https://HOST"
	switch hasNewConsole := console != "" && console != t.Before.ConsoleHost(); {
	case hasNewConsole && console != host:
		better = t.After.ConsoleOrigin(t.TLSPort)
	case !certs.Matches(ownHosts(t.Before), host) || certs.Matches(ownHosts(t.After), host):
		return nil
	}

	out := Warning(t.T("users still sign in at %s (sign_in.url), so that name must keep pointing to the doors; to move the sign-in, run "+
		"usher provider use %s --url %s", fsm.SignInURL.In(t.After), provider, better))
	out[0].Action = api.Action{Command: "provider use", Name: provider}
	return out
}
