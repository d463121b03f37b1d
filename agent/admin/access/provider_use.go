package access

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/cluster/doorcerts"
	"github.com/ushercluster/usher/agent/projection"
	"github.com/ushercluster/usher/fsm"
)

// useProvider makes users sign in with a provider. It checks and tests the resulting state before it proposes the change.
func (h *handlers) useProvider(c *rest.Call, in api.ProviderUse) (out api.ProviderInUse, err error) {
	v, err := c.Read()
	if err != nil {
		return out, err
	}
	out.Name = c.Request.PathValue("name")
	if _, err := providerIn(v, out.Name); err != nil {
		return out, err
	}
	out.URL = cmp.Or(in.URL, fsm.SignInURL.In(v))
	// No application's script runs at the console's host. But edges do not serve it, and the default application has no other host.
	if out.URL == "" && !v.HTTPS(nil) && !slices.ContainsFunc(v.ApplicationsAndDefault(), v.Published) {
		out.URL = v.ConsoleOrigin(h.TLSPort)
	}
	if out.URL == "" {
		hosts := slices.DeleteFunc(v.HTTPSHosts(), func(host string) bool { return host[0] == '*' || host == v.ConsoleHost() })
		switch len(hosts) {
		case 0:
			return out, refuseUse("there is no HTTPS address at which users could sign in",
				"run usher application set NAME --https, or give the address with --url https://HOST")
		case 1:
			at := func(a *fsm.Application) bool { return v.HTTPS(a) && slices.Contains(a.HostNames(), hosts[0]) }
			owners := append(slices.DeleteFunc(v.Applications(), func(a *fsm.Application) bool { return !at(a) }), nil)
			out.URL = v.HTTPSOrigin(owners[0], hosts[0], h.TLSPort)
		default:
			return out, refuseUse("there are several HTTPS hosts: "+strings.Join(hosts, ", "),
				"choose the one at which users sign in for all, with --url https://HOST")
		}
	}
	if err := projection.ValidateSettingIn(v, string(fsm.SignInURL), out.URL); err != nil {
		return out, rest.Invalid(err.Error(), "")
	}
	// Unchanged settings are left out, because writing sign_in.provider signs everyone out.
	cmd := &fsm.ImportSettings{Pairs: slices.DeleteFunc([]fsm.Pair{
		{Key: string(fsm.SignInProvider), Value: out.Name}, {Key: string(fsm.SignInURL), Value: out.URL},
		{Key: string(fsm.UserSource), Value: fsm.SourceSignIn},
	}, func(p fsm.Pair) bool { return fsm.TextKey(p.Key).In(v) == p.Value })}
	draft := v.Draft() // Unlike a preview, a draft has the provider's secret, which the test needs.
	for _, p := range cmd.Pairs {
		if err := draft.Apply(&fsm.SetSetting{Key: p.Key, Value: p.Value}); err != nil {
			return out, err
		}
	}
	after := draft.View()
	if err := checkSignIn(after, out.Name, h.TLSPort != 0); err != nil {
		return out, err
	}
	if err := checkSignInHost(c.Trial(v, after)); err != nil {
		return out, err
	}

	test, err := h.tryProvider(c, after, providerOf(after, after.Provider(out.Name)), api.ProviderTestUser{})
	if err != nil || !test.isUsable {
		return out, cmp.Or[error](err, refuseUse("provider "+out.Name+" fails its test: "+test.Problem, "check usher provider show "+out.Name))
	}
	if hasOwnPage(after.Provider(out.Name).Kind) {
		out.Callback = test.Callback
	}
	out.StartPage = projection.StartPage(after)
	_, hostActions := rest.Flatten(h.HostProblems(after, nil))
	warnings, actions := signInWarnings(after)
	out.Warnings = slices.Concat(test.HostProblems, LocalUserWarnings(v, after), warnings)
	out.Actions = slices.Concat(hostActions, actions)
	if !test.OK {
		out.Warnings = append(out.Warnings, test.Problem)
	}

	if len(cmd.Pairs) > 0 {
		c.RestartTimeout()
		_, err = c.Propose(cmd)
	}
	return out, err
}

func refuseUse(why, next string) *api.Problem {
	return rest.NewProblem(http.StatusConflict, api.CodeConflict, "nothing was changed, because "+why, next)
}

// checkSignIn returns an error if, in the state v, no one could sign in at all or at one of the applications.
func checkSignIn(v fsm.View, provider string, doorTLS bool) error {
	if v.Provider(provider).Kind == fsm.ProviderLocal && len(v.Users()) == 0 {
		return refuseUse("there is no local user who could sign in", "add the first one with usher user add NAME").
			With(api.Action{Command: "user add"})
	}
	for _, a := range v.Applications() {
		if !doorTLS && v.HTTPSPending(a) && fsm.UserSource.In(v.For(a)) == fsm.SourceSignIn {
			return refuseUse("application "+a.Name+" is still waiting for its certificate", "see usher cluster certificate list")
		}
		if !doorTLS && projection.SignInLacksHTTPS(v, a) || len(projection.UnreachedHosts(v, a)) > 0 {
			return refuseUse("no one could sign in to application "+a.Name+", which has no HTTPS address that fits sign_in.url",
				fmt.Sprintf("run usher application set %s --https, or leave it open with --setting user.source=none", a.Name)).
				With(api.Action{Command: "application set", Name: a.Name})
		}
	}
	if !doorTLS && projection.SignInLacksHTTPS(v, nil) {
		return refuseUse("no door serves "+fsm.SignInURL.In(v), "give the host of an application that has --https with --url")
	}
	// Only a proxy or a door with its own TLS can serve a port that the settings do not name.
	if u, err := url.Parse(fsm.SignInURL.In(v)); err == nil && u.Scheme == "https" && !doorTLS && len(fsm.DoorTrustedNetworks.In(v)) == 0 {
		port := cmp.Or(u.Port(), "443")
		if !slices.ContainsFunc(v.ApplicationsAndDefault(), func(a *fsm.Application) bool { return v.PublicPort(a, 0) == port }) {
			return refuseUse("no door serves HTTPS on the port of "+u.String(),
				"use --url "+v.HTTPSOrigin(nil, u.Hostname(), 0)+", or set door.public_port if users reach the doors on another port")
		}
	}
	return nil
}

// checkSignInHost returns an error if a change has a new sign-in host that not even a root covers.
func checkSignInHost(t safeguard.Trial) error {
	before := t.Before
	host, known := t.NewSignInHost()
	if host == "" || doorcerts.RootFor(before, host) != nil {
		return nil
	}

	// The cluster does not know the hosts of a proxy, of a door's own certificate or of the default application. They are accepted, unless
	// the cluster would create a root for them.
	mayBeServed := t.TLSPort != 0 || len(fsm.DoorTrustedNetworks.In(before)) > 0 || before.HTTPS(nil)
	if mayBeServed && !safeguard.GetsRoot(before, host) {
		return nil
	}

	next := "if the name is right, first give it to the console with usher console --host " + host + ", or add a certificate for it"
	if len(known) > 0 {
		next = "check its spelling against " + excerpt.List(known, 10, ", ") + "; " + next
	}
	return refuseUse("neither the console, an application nor a certificate has the host "+host, next)
}

// LocalUserWarnings says what the provider of the second state means for the local users, unless it is their own.
func LocalUserWarnings(before, after fsm.View) []string {
	could, can := grant.LocalUsers(before), grant.LocalUsers(after)
	switch {
	case len(can) > 0 && after.Provider(fsm.SignInProvider.In(after)).Kind == fsm.ProviderLDAP:
		return []string{"these local users can still sign in, whatever the provider allows, and the directory's users of the same names " +
			"cannot: " + excerpt.List(can, 20, ", ") + "; remove an account with usher user remove NAME"}
	case len(can) == 0 && len(could) > 0:
		return []string{"these local users can no longer sign in: " + excerpt.List(could, 20, ", ")}
	}
	return nil
}

// signInWarnings names the applications that sign-in does not protect, or that signed-in users cannot open.
func signInWarnings(v fsm.View) (out []string, actions []api.Action) {
	all, owners := v.Applications(), v.Owners()
	if slices.ContainsFunc(grant.Engines(v), func(engine string) bool { return fsm.OwnerOf(owners, engine) == nil }) {
		all = append(all, nil)
	}
	hasSignInHost := func(a *fsm.Application) bool {
		u, err := url.Parse(fsm.SignInURL.In(v))
		return err == nil && slices.Contains(a.Hosts, strings.ToLower(u.Hostname()))
	}
	for _, a := range all {
		name := fsm.ApplicationName(a)
		switch source, nobody := fsm.UserSource.In(v.For(a)), grant.NobodyGranted(v, a); {
		case source != fsm.SourceSignIn:
			out = append(out, fmt.Sprintf("users do not sign in to application %s, because its own user.source is %s", name, source))
		case v.Access(a) == "open":
			out = append(out, fmt.Sprintf("application %s still admits anonymous users, because its sign_in.access is open", name))
		case a == nil && len(fsm.SignInHosts.In(v)) == 0 &&
			(slices.ContainsFunc(v.Applications(), hasSignInHost) || projection.SignsInAtConsole(v, nil)):
			out = append(out, "the engines of application default have no address now, because sign_in.url belongs to another "+
				"application or the console; if users need them, add an application for them, or list a host in sign_in.hosts")
		case nobody != "":
			out = append(out, nobody+"; "+GrantAdvice(v, a))
			actions = append(actions, GrantActions(v, a)...)
		case grant.PublicOnly(v, a) != "":
			out = append(out, grant.PublicOnly(v, a)+"; "+publicOnlyAdvice(v, a))
			actions = append(actions, api.Action{Command: "grant add", Name: name})
		case v.Access(a) == fsm.AccessGranted:
			out = append(out, fmt.Sprintf("signing in is not enough for application %s: a user needs a grant (usher grant list)", name))
		}
	}
	return out, actions
}
