package projection

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/certs"
	"github.com/ushercluster/usher/fsm"
)

// checkConsoleSetting validates the syntax of api.host. It ignores other keys.
func checkConsoleSetting(key, value string) error {
	if key == string(fsm.APIHost) && value != "" && !certs.Orderable(strings.ToLower(value)) {
		return fmt.Errorf("%.64q: use one host name without a scheme or port, such as admin.corp.internal", value)
	}
	return nil
}

// checkNotAtConsole returns an error if an application names the console's host. nil is the default application.
func checkNotAtConsole(v fsm.View, a *fsm.Application) error {
	name, hosts := fsm.DefaultApplication, fsm.SignInHosts.In(v)
	if a != nil {
		name, hosts = a.Name, a.HostNames()
	}
	if host := v.ConsoleHost(); host != "" && slices.Contains(lowerAll(hosts), host) {
		return &fsm.Error{Code: fsm.CodeInvalid, Message: fmt.Sprintf("the console (%s) and application %s cannot share the host %s, "+
			"because the application's scripts could act as administrators", fsm.APIHost, name, host)}
	}
	return nil
}

// CheckConsoleHost returns an error if a change gives the console a host that an application needs, or takes the sign-in pages away
// together with the console.
func CheckConsoleHost(before, after fsm.View) error {
	if before.ConsoleHost() == after.ConsoleHost() && slices.Equal(fsm.SignInHosts.In(before), fsm.SignInHosts.In(after)) {
		return nil
	}
	old, moved := before.ConsoleHost(), before.ConsoleHost() != after.ConsoleHost()
	for _, a := range after.ApplicationsAndDefault() {
		if err := checkNotAtConsole(after, a); err != nil {
			return err
		}
		if moved && old != "" && signsIn(after.For(a)) && signInOf(after.For(a), a).Host() == old {
			return errors.New("users sign in at " + old + ", which would no longer be served; first move sign_in.url with " +
				"usher provider use NAME --url https://HOST")
		}
	}
	owners := after.Owners()
	hasEngines := slices.ContainsFunc(grant.Engines(after), func(engine string) bool { return fsm.OwnerOf(owners, engine) == nil })
	if moved && hasEngines && after.ConsoleHost() != "" && signInOf(before, nil).Host() == after.ConsoleHost() {
		return errors.New("the default application is served at " + after.ConsoleHost() + " (sign_in.url); give the console its own host")
	}
	return nil
}

// SignsInAtConsole reports whether an application's users sign in at the console's host. nil is the default application.
func SignsInAtConsole(v fsm.View, a *fsm.Application) bool {
	return v.ConsoleHost() != "" && signsIn(v.For(a)) && signInOf(v.For(a), a).Host() == v.ConsoleHost()
}

// SignsInAtAnotherPort reports whether an application's users sign in at the console's host, but not at its port, as happens when
// door.https_port changes. Behind a proxy, the doors cannot know the right port. For tlsPort, see fsm.View.PublicPort.
func SignsInAtAnotherPort(v fsm.View, a *fsm.Application, tlsPort int) bool {
	return SignsInAtConsole(v, a) && len(fsm.DoorTrustedNetworks.In(v)) == 0 &&
		!strings.EqualFold(strings.TrimSuffix(signInOf(v.For(a), a).URL, ":443"), v.ConsoleOrigin(tlsPort))
}

// PasswordHostOfApps returns the host of the password form if it also serves the apps that authors deploy as application a, and
// otherwise "".
func PasswordHostOfApps(v fsm.View, a *fsm.Application) string {
	host := signInOf(v.For(a), a).Host()
	if !grant.UsesPasswordForm(v) || fsm.OwnerOf(v.Owners(), api.AppsLibrary) != a || !ServesHost(v, a, host) {
		return ""
	}
	return host
}

// ServesHost reports whether an application other than the default one may get requests at a lowercase host.
func ServesHost(v fsm.View, a *fsm.Application, host string) bool {
	isOwn := certs.Matches(a.HostNames(), host) || a.HasAnyHost() && !v.IsNamed(host)
	return host != "" && host != v.ConsoleHost() && isOwn
}
