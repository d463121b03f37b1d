package signin

import (
	"errors"
	"net/http"
	"net/url"
	"slices"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/door/internal/hostname"
	"github.com/ushercluster/usher/agent/door/page"
)

// signInAt redirects the browser to sign in and then return to path on this host. known means that the user is only being rechecked
// and can continue if that fails.
func (x *flow) signInAt(path string, tries byte, known bool) *page.Problem {
	s := x.Settings
	switch {
	case s.Provider == nil && s.Accounts == nil || s.URL == "":
		return problemNoProvider
	case x.Directory == nil, !x.svc.cfg.Sealer.Ready():
		return page.NotReady
	}

	host := hostname.Normalize(x.Host)
	if s.IsSecondary(host) {
		return x.redirectToSignInHost(host, path, tries, known)
	}

	// The form will not get a cookie that is set at another name, such as a node's address. It then begins again, which is no failed
	// attempt. A redirect to the form's host would be simpler, but would never end behind a proxy that changes the Host header.
	if s.Accounts != nil && host != s.Host() {
		tries--
	}
	return x.beginLogin(path, tries, known)
}

// redirectToSignInHost redirects the browser to the sign-in host to learn who is signed in. It stores a secret in a cookie that all
// tabs share.
func (x *flow) redirectToSignInHost(host, path string, tries byte, known bool) *page.Problem {
	s := x.Settings
	if !s.Reaches(host) {
		return problemNoHost
	}
	// With password sign-in, this door can recheck the account itself, so no redirect to the sign-in host is needed.
	if known && s.Accounts != nil {
		pr := x.recheckAccount(func() { x.redirect(s.address(host) + path) })
		if !x.goesToForm(pr) {
			return pr
		}
		known = false
	}
	l := x.loginIn(cookie.Asked)
	// If a browser keeps coming back to sign in, it is not storing the sign-in cookie. Stop the redirect loop.
	if tries > maxTries || l != nil && (l.spent >= maxTries || known && l.spent > 0) {
		return problemNoCookies
	}
	if known { // the redirect is pointless if the provider is unreachable
		if pr := x.reachProvider(); pr != nil {
			return pr
		}
	}
	var err error
	if l == nil {
		l, err = x.newLogin()
	}
	if err == nil {
		ask := pass.Ask{Secret: pass.HashSecret(l.secret[:]), Address: s.address(host), Path: path, Tries: tries}
		if k, _ := x.Current(); k != nil {
			ask.Remember(k.Pass)
		}
		var text string
		if text, err = x.svc.cfg.Sealer.SealAsk(&ask); err == nil {
			if err = x.storeLogin(cookie.Asked, l, loginLife); err == nil {
				x.redirect(s.URL + x.OwnPath + pass.AskPath + text)
				return nil
			}
		}
	}
	x.svc.log.Error().Err(err).Msg("cannot start a sign-in at the sign-in host")
	return page.Internal
}

// finishAtSecondaryHost serves a browser that returns from the sign-in host. Using the same response twice yields the same sign-in.
func (x *flow) finishAtSecondaryHost() {
	s, host := x.Settings, hostname.Normalize(x.Host)
	q, err := url.ParseQuery(x.Query)
	if err != nil || !s.IsSecondary(host) {
		x.refuse(problemNoLogin)
		return
	}
	a, err := x.svc.cfg.Sealer.OpenAnswer(q.Get("answer"))
	address := s.address(host)
	switch {
	case errors.Is(err, pass.ErrNewKey):
		x.refuse(page.UnknownKey)
		return
	case err != nil || a.Ask.Address != address:
		x.refuse(problemNoLogin)
		return
	}
	l, now := x.loginIn(cookie.Asked), x.svc.cfg.Wall()
	former, _ := x.Current()
	// The response is for another browser or has expired.
	if l == nil || !a.For(l.secret[:], address, now) || !s.Accepts(a.Pass, host, x.svc.cfg.SignOuts(), now) {
		if former != nil && x.Began.Before(former.Recheck) { // the browser is signed in anyway, as by another tab
			x.redirect(address + a.Ask.Path)
		} else if pr := x.signInAt(a.Ask.Path, a.Ask.Tries+1, false); pr != nil {
			x.refuse(pr)
		}
		return
	}
	if pr := x.storePass(a.Pass, former); pr != nil {
		x.refuse(pr)
		return
	}
	l.spent++
	if err := x.storeLogin(cookie.Asked, l, spentFor); err != nil {
		x.svc.log.Warn().Err(err).Msg("cannot mark a sign-in attempt as finished")
	}
	x.svc.log.Debug().Str(logUser, a.Pass.Name).Str("host", host).Msg("user signed in at another host")
	x.redirect(address + a.Ask.Path)
}

// serveHostRequest tells a secondary host or a console which user is signed in here. If the user is not signed in or is due for a
// recheck, it sends the browser to the provider first.
func (x *flow) serveHostRequest(text string) {
	ask, err := x.svc.cfg.Sealer.OpenAsk(text)
	switch {
	case errors.Is(err, pass.ErrNewKey):
		x.refuse(page.UnknownKey)
		return
	case err != nil || !x.SignInHost || x.Settings.IsSecondary(hostname.Normalize(x.Host)):
		x.refuse(problemNoLogin)
		return
	}
	to := x.returnURL(ask)
	if to == "" {
		x.svc.log.Warn().Str("address", ask.Address).
			Msg("refused a sign-in for an address that belongs to no application and is not in sign_in.consoles")
		x.refuse(problemNoHost)
		return
	}
	if x.Dest != ForPage { // background requests must not learn the user's identity
		x.refuse(page.SignInRequired)
		return
	}
	k, err := x.Current()
	if err != nil {
		x.refuse(page.UnknownKey)
		return
	}
	mustSignIn := k == nil || x.needsRenewal(k)
	if mustSignIn || !x.Began.Before(k.Recheck) {
		question, err := ask.Encode()
		pr := page.Internal
		if err == nil {
			pr = x.beginLogin(string(question), 1, !mustSignIn)
		}
		if pr == nil {
			return
		}
		// The provider is unreachable. An existing sign-in stays valid, unless it has expired for a strict application.
		target, _ := x.SettingsAt(hostname.OfOrigin(ask.Address))
		if k == nil || target != nil && !x.svc.cfg.Wall().Before(target.Expiry(k.Pass)) {
			x.refuseLogin(string(question), pr)
			return
		}
	}
	p := *k.Pass
	p.Host = hostname.OfOrigin(ask.Address)
	answer, err := x.svc.cfg.Sealer.SealAnswer(&pass.Answer{Ask: *ask, At: x.svc.cfg.Wall(), Pass: &p})
	if err != nil {
		x.svc.log.Error().Err(err).Str(logUser, p.Name).Msg("cannot seal the sign-in response for another host")
		x.refuse(page.Internal)
		return
	}
	x.redirect(to + answer)
}

// returnURL returns the URL that receives the response to a. It returns "" unless the settings name that host or console.
func (x *flow) returnURL(a *pass.Ask) string {
	g, host := x.Settings, hostname.OfOrigin(a.Address)
	if !g.Reaches(host) {
		return ""
	}
	if slices.Contains(g.Consoles, a.Address) {
		return a.Address + pass.ConsoleAnswerPath
	}
	if _, s := x.SettingsAt(host); s == nil || s.URL != g.URL || !s.IsSecondary(host) || s.address(host) != a.Address {
		return ""
	}
	return a.Address + x.OwnPath + pass.AnswerPath
}

// redirectBack sends a browser that has signed in to the page that it requested, or resumes the sign-in for another host.
func (x *flow) redirectBack(back string) {
	if back[0] == '/' { // a path on this host, rather than another host's encoded request
		x.redirect(x.Settings.URL + back)
		return
	}
	x.refreshBack(back)
}

// refreshBack is like redirectBack but uses a page that refreshes instead of a redirect. After a form is submitted, Chrome and Safari
// follow redirects only to hosts in the form page's CSP form-action. The provider's form and the door's own form allow only this host.
func (x *flow) refreshBack(back string) {
	to := x.Settings.URL + back
	if ask, err := pass.DecodeAsk([]byte(back)); err == nil {
		text, err := x.svc.cfg.Sealer.SealAsk(ask)
		if err != nil {
			x.svc.log.Error().Err(err).Msg("cannot seal the sign-in request of another host")
			x.refuse(page.Internal)
			return
		}
		to = x.Settings.URL + x.OwnPath + pass.AskPath + text
	}
	x.Header().Set("Refresh", "0; url="+to)
	p := &page.Page{Heading: "You are signed in", Links: []page.Link{{Text: "Continue", To: to}}, Script: fragmentScript}
	x.sendScripted(http.StatusOK, p, page.NoAncestors)
}

// fragmentScript keeps the #fragment of the requested link. Browsers carry it through redirects and forms, but not through a refresh.
const fragmentScript = `if (location.hash) location.replace(document.links[0].href + location.hash)`
