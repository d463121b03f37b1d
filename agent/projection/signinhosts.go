package projection

import (
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/door/signin"
	"github.com/ushercluster/usher/fsm"
)

const (
	signInHosts    = string(fsm.SignInHosts)
	signInConsoles = string(fsm.SignInConsoles)
	signInFrames   = string(fsm.SignInFrames)
)

// hasOwnSignIn reports whether an application has its own sign_in.url, which is registered with the provider.
func hasOwnSignIn(a *fsm.Application) bool {
	return a != nil && slices.ContainsFunc(a.Settings, func(s fsm.Pair) bool { return s.Key == signInURL && s.Value != "" })
}

// extraHosts returns the application's hosts whose users are redirected through sign_in.url to sign in.
func extraHosts(v fsm.View, a *fsm.Application) []string {
	switch {
	case a == nil:
		return lowerAll(fsm.SignInHosts.In(v))
	case hasOwnSignIn(a):
		return nil
	}
	return a.HostNames()
}

// consoles returns the addresses in sign_in.consoles and that of api.host, in lowercase and without a trailing slash.
func (p *Projection) consoles(v fsm.View) []string {
	list := lowerAll(fsm.SignInConsoles.In(v))
	for i, address := range list {
		list[i] = strings.TrimSuffix(address, "/")
	}
	if origin := v.ConsoleOrigin(p.tlsPort); origin != "" {
		list = append(list, origin)
	}
	return list
}

// StartPage returns the address to offer a user who has signed in without asking for a page. That is the address of the apps, whose
// portal lists what the user may open, or else that of the first application with the cluster's sign-in. It is "" if there is none.
func StartPage(v fsm.View) (address string) {
	signIn, err := url.Parse(fsm.SignInURL.In(v))
	all := v.Applications()
	hasEdge := slices.ContainsFunc(all, v.Published)

	for _, a := range all {
		// Users who come through an edge must not learn of the other applications.
		isHidden := hasEdge && !v.Published(a)
		at := slices.IndexFunc(a.Hosts, func(host string) bool { return host[0] != '*' })
		if err != nil || isHidden || at < 0 || !signsIn(v.For(a)) || hasOwnSignIn(a) {
			continue
		}

		if address == "" || v.For(a).ApplicationKind() == fsm.ServesApps {
			host, path, _ := strings.Cut(a.Hosts[at], "/")
			address = signIn.Scheme + "://" + strings.TrimSuffix(host+":"+signIn.Port(), ":") + "/" + path
		}
	}
	return address
}

// checkFramesSetting checks the list of sites that may frame an application.
func checkFramesSetting(key, canon string) error {
	if key != signInFrames || canon == "" {
		return nil
	}
	_, err := signin.ParseFrames(strings.Split(canon, ","))
	return err
}

func lowerAll(list []string) []string {
	out := make([]string, len(list))
	for i, s := range list {
		out[i] = strings.ToLower(s)
	}
	return out
}

// HostProblems describes problems that keep users from reaching an application's hosts, such as missing HTTPS or a missing
// certificate on this node. If only is nil, it checks all applications.
func (p *Projection) HostProblems(v fsm.View, only *fsm.Application) []api.Advice {
	var out []api.Advice
	if only == nil {
		out = p.hostProblems(v, nil)
	}
	for _, a := range v.Applications() {
		if only == nil || only.Name == a.Name {
			out = append(out, p.hostProblems(v.For(a), a)...)
		}
	}
	return out
}

// hostProblems implements HostProblems for one application. v must be the application's view.
func (p *Projection) hostProblems(v fsm.View, a *fsm.Application) []api.Advice {
	var out []api.Advice
	s := signInOf(v, a)
	hosts := s.Hosts
	if a != nil {
		hosts = a.HostNames()
	} else if s.URL != "" {
		hosts = append([]string{s.Host()}, hosts...)
	}

	for _, host := range hosts {
		switch {
		case signsIn(v) && s.URL != "" && slices.Contains(s.Hosts, host) && !s.Reaches(host):
			why := "sign-in requires https, except on localhost"
			if strings.HasPrefix(s.URL, "https:") {
				why = "that host name refers to each user's own machine"
			}
			out = append(out, api.Advice{Text: fmt.Sprintf("users cannot sign in at %s: %s is %s, and %s", host, signInURL, s.URL, why)})
		case p.certificate != nil && !p.certificate(host):
			out = append(out, lacksCertificate(fmt.Sprintf("browsers will refuse %s: this node's door has no certificate for it "+
				"(--door-cert, or usher cluster certificate add)", host)))
		case p.certificate == nil && v.HTTPS(a) && !p.shared(host):
			out = append(out, lacksCertificate(fmt.Sprintf("browsers will refuse %s: the cluster has no certificate for it and orders none; "+
				"add one with usher cluster certificate add, or use a public host name and set %s or %s",
				host, fsm.ACMEAcceptTerms, fsm.ACMEDirectory)))
		}
	}
	out = append(out, p.anyHostProblems(v, a)...)

	if p.certificate == nil && v.HTTPSPending(a) {
		out = append(out, api.Advice{Text: "users stay on plain HTTP until each host has a certificate"})
	}
	if signsIn(v) && s.Frames != nil && strings.HasPrefix(s.URL, "http:") {
		out = append(out, api.Advice{Text: fmt.Sprintf("users cannot sign in inside a frame (%s): %s is %s, "+
			"but browsers keep cookies in frames only over https", signInFrames, signInURL, s.URL)})
	}
	if p.certificate == nil && SignInLacksHTTPS(v, a) {
		out = append(out, api.Advice{Text: "users cannot sign in: this node's door does not serve https for them " +
			"(usher application set NAME --https, or --door-cert), and door.trusted_networks lists no proxy that could serve it instead"})
	}
	return out
}

// anyHostProblems is the part of hostProblems about the host *.
func (p *Projection) anyHostProblems(v fsm.View, a *fsm.Application) (out []api.Advice) {
	if !a.HasAnyHost() {
		return nil
	}

	host := signInOf(v, a).Host()
	if signsIn(v) && host != "" && !ServesHost(v, a, host) {
		out = append(out, api.Advice{Text: fmt.Sprintf("users who sign in from the host * continue at %s, which is not this application's: "+
			"give it its own %s", host, signInURL)})
	}
	if v.HTTPS(a) && p.certificate == nil && len(v.Certificates()) == 0 {
		out = append(out, lacksCertificate("browsers will refuse the host *, for which usher orders no certificate: "+
			"add one with usher cluster certificate add"))
	}
	return out
}

// lacksCertificate returns a text that suggests adding a certificate, together with that action.
func lacksCertificate(text string) api.Advice {
	return api.Advice{Text: text, Actions: []api.Action{{Command: "cluster certificate", Name: "add"}}}
}

// signInNotice returns why users cannot sign in at some or all hosts. It returns "" if sign-in works or is not used.
func (p *Projection) signInNotice(v fsm.View, row *fsm.Provider) string {
	used, lost := false, false
	var unsafe []string
	inspect := func(v fsm.View, a *fsm.Application) {
		if !signsIn(v) {
			return
		}
		s := signInOf(v, a)
		used, lost = true, lost || s.URL == ""
		for _, host := range s.Hosts {
			if s.URL != "" && !s.Reaches(host) {
				unsafe = append(unsafe, host)
			}
		}
	}
	inspect(v, nil)
	for _, a := range v.Applications() {
		inspect(v.For(a), a)
	}
	switch {
	case !used:
		return ""
	case row == nil:
		return "user.source is sign-in, but " + signInProvider + " names no provider, so users cannot sign in"
	case lost:
		return "user.source is sign-in, but " + signInURL + " is not set, so users can sign in only to applications that set it themselves"
	case !p.canSignIn():
		return "the secret of provider " + row.Name + " cannot be decrypted yet, so users cannot sign in at this node"
	case len(unsafe) > 0:
		return "users cannot sign in at " + strings.Join(unsafe, ", ") + "; run usher provider test " + row.Name + " for details"
	}
	return ""
}

// newSignIn builds the sign-in settings of an application (nil for the default one). v must be the application's view.
func (p *Projection) newSignIn(v fsm.View, a *fsm.Application) *signin.Settings {
	s := signInOf(v, a)
	s.Provider, s.Accounts, s.Tickets, s.Groups = p.inputs.provider, p.inputs.accounts, p.tickets(), p.inputs.grants.groups
	s.Programs = p.programsOf(v, a)
	return s
}

// signInOf returns the part of the sign-in settings that depends only on the state. It is safe to call from admin API handlers at
// any time.
func signInOf(v fsm.View, a *fsm.Application) *signin.Settings {
	frames, _ := signin.ParseFrames(fsm.SignInFrames.In(v)) // validated by checkFramesSetting; an invalid value lists no sites
	return &signin.Settings{
		Name: fsm.SignInProvider.In(v), URL: strings.TrimSuffix(fsm.SignInURL.In(v), "/"), Hosts: extraHosts(v, a), Frames: frames,
		Open: v.Access(a) == "open", Life: fsm.SignInLife.In(v), Recheck: fsm.SignInRecheck.In(v),
		Strict: fsm.SignInStrict.In(v), Named: nameNormalizer(v),
	}
}
