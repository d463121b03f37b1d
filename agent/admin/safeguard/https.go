package safeguard

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/doorcerts"
	"github.com/ushercluster/usher/agent/projection"
	"github.com/ushercluster/usher/fsm"
)

// NeedsHTTPS reports whether no one can sign in to an application until it has door.https. That is certain only if the doors serve the
// sign-in host, or have done so, because otherwise a proxy that door.trusted_networks lacks may serve both. stored has the certificates.
func NeedsHTTPS(v, stored fsm.View, a *fsm.Application, tlsPort int) bool {
	return tlsPort == 0 && projection.SignInLacksHTTPS(v, a) && projection.ServesSignInHost(v, stored, a)
}

// beginsToNeedHTTPS reports whether the change makes the users of an application depend on HTTPS that it has never had.
func (t Trial) beginsToNeedHTTPS(a *fsm.Application) bool {
	old := t.Before.Application(a.Name)
	isKnown := old != nil && (t.Before.HTTPS(old) || NeedsHTTPS(t.Before, t.Before, old, t.TLSPort))
	return !isKnown && NeedsHTTPS(t.After, t.Before, a, t.TLSPort)
}

// lackingHTTPS returns the commands whose applications need door.https, and can get certificates for all of their hosts. It does not
// overrule a caller who sets or removes door.https.
func (t Trial) lackingHTTPS() []*fsm.PutApplication {
	lacksCertificate := func(host string) bool {
		return !doorcerts.CanCertify(t.Before, host, t.Now) && !doorcerts.CanCertify(t.After, host, t.Now)
	}
	return slices.DeleteFunc(commandsOf[*fsm.PutApplication](t), func(put *fsm.PutApplication) bool {
		a := t.After.Application(put.Application.Name)
		return a.HasSetting(string(fsm.DoorHTTPS)) || !t.beginsToNeedHTTPS(a) || slices.ContainsFunc(a.HostNames(), lacksCertificate)
	})
}

// omittedHTTPS refuses a file to which Completed would add HTTPS. The file is not completed, because its next run would undo that.
func (t Trial) omittedHTTPS() *Refusal {
	lacking := t.lackingHTTPS()
	if len(lacking) == 0 || t.IsRestore {
		return nil
	}
	return &Refusal{
		Section: "applications", Name: lacking[0].Application.Name, Text: "its users must sign in, so no one can open it without HTTPS",
		Next: fmt.Sprintf(`add the line "%s: true" to its settings, or "%[1]s: false" if that is intended`, fsm.DoorHTTPS),
	}
}

// unreachableSignIns warns of the applications that need HTTPS, and do not get it.
func (t Trial) unreachableSignIns() (out []api.Caution) {
	for _, a := range t.After.Applications() {
		if t.beginsToNeedHTTPS(a) {
			out = append(out, Warning(t.T("no one can open application %s until it has HTTPS, because its users must sign in", a.Name))...)
		}
	}
	return out
}

func (t Trial) endOfHTTPS(old, kept *fsm.Application) []api.Caution {
	ends := t.Before.HTTPS(old) && !t.After.HTTPS(kept)
	if !ends || fsm.UserSource.In(t.After.For(kept)) != fsm.SourceSignIn {
		return nil
	}
	return lockout(t.T("signing in requires HTTPS, so this locks out the users of application %s unless something else serves it", old.Name))
}

// newRoots names the hosts for which HTTPS begins, and for which the cluster will create a private CA whose root no one has yet.
func (t Trial) newRoots() []api.Caution {
	if fsm.ACMEDirectory.In(t.After) != "" {
		return nil
	}

	var hosts []string
	for _, a := range t.After.Applications() {
		old := t.Before.Application(a.Name)
		if a == old || !t.After.HTTPS(a) {
			continue
		}
		hosts = append(hosts, slices.DeleteFunc(a.HostNames(), func(host string) bool {
			hadHTTPS := old != nil && t.Before.HTTPS(old) && slices.Contains(old.HostNames(), host)
			needsRoot := doorcerts.IsPrivateName(host) && !t.isCertified(host)
			return hadHTTPS || !needsRoot || slices.Contains(hosts, host)
		})...)
	}

	text := t.T("browsers will refuse %s until they have the root of a new private CA, which usher cluster ca --doors prints",
		strings.Join(hosts, ", "))
	switch len(hosts) {
	case 0:
		return nil
	case 1:
		return question(text)
	}
	return question(text + "; " + t.T("each host gets its own root, unless you first create one for their domain with --private-ca DOMAIN"))
}

// isCertified reports whether a certificate or a private CA covers a host already.
func (t Trial) isCertified(host string) bool {
	return doorcerts.RootFor(t.Before, host) != nil || t.Before.HasCertificate(host, fsm.StampOf(t.Now))
}
