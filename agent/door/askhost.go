package door

import (
	"errors"
	"net/url"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/door/internal/hostname"
	"github.com/ushercluster/usher/agent/door/page"
)

// signInAt redirects the browser to sign in and then return to path on this host. known means that the user is only being rechecked
// and can continue if that fails.
func (x *exchange) signInAt(path string, tries byte, known bool) *page.Problem {
	s := x.req.signIn
	switch {
	case s.Provider == nil && s.Accounts == nil || s.URL == "":
		return problemNoProvider
	case x.dir == nil, !x.d.passes.Ready():
		return page.NotReady
	}
	if host := hostname.Normalize(string(x.req.client.host)); s.isFurther(host) {
		return x.askHost(host, path, tries, known)
	}
	return x.beginLogin(path, tries, known)
}

// askHost redirects the browser to the sign-in host to learn who is signed in. It stores a secret in a cookie that all tabs share.
func (x *exchange) askHost(host, path string, tries byte, known bool) *page.Problem {
	s := x.req.signIn
	if !s.Reaches(host) {
		return problemNoHost
	}
	if known && s.Accounts != nil { // any door can query the accounts directly
		return x.lookAgain(func() { x.redirect(s.address(host) + path) })
	}
	l := x.loginIn(cookie.Asked)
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
		if k, _ := x.d.passOf(x.req); k != nil {
			ask.Remember(k.pass)
		}
		var text string
		if text, err = x.d.passes.SealAsk(&ask); err == nil {
			if err = x.keepLogin(cookie.Asked, l, loginLife); err == nil {
				x.redirect(s.URL + x.set.OwnPath + pass.AskPath + text)
				return nil
			}
		}
	}
	x.d.log.Error().Err(err).Msg("cannot start a sign-in at the sign-in host")
	return page.Internal
}

// takeAnswer serves a browser that returns from the sign-in host. Using the same response twice yields the same sign-in.
func (x *exchange) takeAnswer() {
	s, host := x.req.signIn, hostname.Normalize(string(x.req.client.host))
	q, err := url.ParseQuery(string(x.req.Query))
	if err != nil || !s.isFurther(host) {
		x.refuse(problemNoLogin)
		return
	}
	a, err := x.d.passes.OpenAnswer(q.Get("answer"))
	address := s.address(host)
	switch {
	case errors.Is(err, pass.ErrNewKey):
		x.refuse(page.UnknownKey)
		return
	case err != nil || a.Ask.Address != address:
		x.refuse(problemNoLogin)
		return
	}
	l, now := x.loginIn(cookie.Asked), x.d.wall()
	former, _ := x.d.passOf(x.req)
	// the response is for another browser or has expired
	if l == nil || !a.For(l.secret[:], address, now) || !s.counts(a.Pass, host, x.d.signOuts(), now) {
		if former != nil && x.req.began.Before(former.recheck) {
			x.redirect(address + a.Ask.Path)
		} else if pr := x.signInAt(a.Ask.Path, a.Ask.Tries+1, false); pr != nil {
			x.refuse(pr)
		}
		return
	}
	if pr := x.keepPass(a.Pass, former); pr != nil {
		x.refuse(pr)
		return
	}
	l.spent++
	if err := x.keepLogin(cookie.Asked, l, spentFor); err != nil {
		x.d.log.Warn().Err(err).Msg("cannot mark a sign-in attempt as finished")
	}
	x.d.log.Debug().Str(fieldLogUser, a.Pass.Name).Str("host", host).Msg("user signed in at another host")
	x.redirect(address + a.Ask.Path)
}
