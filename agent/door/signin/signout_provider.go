package signin

import (
	"context"
	"net/url"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/door/page"
)

// Some providers sign a browser out only if it presents an ID token. Keeping that token in a cookie would add kilobytes to every request,
// and only the sign-in host would have it. The door therefore gets a new one when it is needed, by a login that shows no page and issues
// no sign-in cookie:
//
//	signed-out?provider ─► provider ─► callback ─► the provider's sign-out page
const (
	providerQuery = "provider"
	signOutBack   = "sign-out" // loginState.back of such a login, which is neither a path nor an encoded pass.Ask
)

// TokenSignOutProvider is a Provider whose sign-out page may require an ID token.
type TokenSignOutProvider interface {
	SignOutNeedsToken(ctx context.Context) bool
	// FinishSignOut returns the URL of the sign-out page with the ID token that the response yields.
	FinishSignOut(ctx context.Context, redirect string, answer url.Values, l account.Login) (string, error)
}

// providerSignOut returns the URL at which the user signs out of the provider, or "" if there is none. own means that the URL is that
// of beginProviderSignOut.
func (x *flow) providerSignOut() (to string, own bool) {
	if x.Settings.Provider == nil {
		return "", false
	}
	ctx, cancel := context.WithTimeout(x.HTTP.Context(), signOutTime)
	defer cancel()
	to = x.Settings.Provider.SignOutAddress(ctx)
	p, ok := x.Settings.Provider.(TokenSignOutProvider)
	if to != "" && ok && p.SignOutNeedsToken(ctx) {
		return x.Settings.URL + x.OwnPath + SignedOutPath + "?" + providerQuery, true
	}
	return to, false
}

// beginProviderSignOut starts the login that fetches an ID token. The provider will not ask for confirmation, so the door does if
// another origin has sent the browser. It uses a link, because browsers do not follow a form's redirect to another host.
func (x *flow) beginProviderSignOut(t locale.Locale, link page.Link) {
	if !x.Confirm(&page.Page{Language: t.Language, Heading: t.T("Sign out of %s?", x.Settings.Name), Links: []page.Link{link}}) {
		return
	}
	if pr := x.beginLogin(signOutBack, 1, false); pr != nil {
		x.refuse(pr)
	}
}

// finishProviderSignOut serves the callback of that login. Unlike finishLogin, it never starts another one, which would let any site
// skip the confirmation.
func (x *flow) finishProviderSignOut(st *loginState, answer url.Values) {
	slot, l := x.loginOf(st)
	provider, ok := x.Settings.Provider.(TokenSignOutProvider)
	if l == nil || !ok {
		x.refuse(problemNoLogin)
		return
	}
	if pr := x.svc.callbacks.enter(x.Client.IP, x.svc.cfg.Now()); pr != nil {
		x.refuse(pr)
		return
	}
	ctx, cancel := context.WithTimeout(x.HTTP.Context(), providerTimeout)
	defer cancel()
	to, err := provider.FinishSignOut(ctx, x.callback(), answer, l.forProvider(""))
	x.svc.callbacks.leave(x.Client.IP, x.svc.cfg.Now(), err != nil)
	x.setSignInCookie(cookie.Login(slot), "", 0)
	if err == nil {
		x.redirect(to)
		return
	}
	x.svc.log.Info().Err(err).Str("provider", x.Settings.Name).Msg("cannot get an ID token to sign a user out of the provider")
	t := x.locale()
	x.Show(&page.Page{
		Language: t.Language, Heading: t.T("Cannot sign you out of %s", x.Settings.Name),
		Text: t.T("Your session there may already have ended. To be sure, sign out on the provider's own site."),
	})
}
