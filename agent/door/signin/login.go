package signin

import (
	"context"
	"crypto/hmac"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/door/page"
)

// A login is one attempt to sign in. It goes from one door to the provider and back to any door, so all its data is kept in the
// browser:
//
//	cookie   a secret from which the state, nonce and PKCE verifier are derived; it ties the response to this browser
//	state    an ID derived from the secret, the page to return to, and the number of the attempt
//
// Each login at a provider has its own cookie, so up to five tabs can sign in at the same time. With the password form, all tabs share
// one login, so that one password serves them all.
const (
	loginLife       = 10 * time.Minute
	providerTimeout = 15 * time.Second // total timeout for calls to the provider
	maxLogins       = 5
	maxTries        = 3

	// formLife replaces loginLife for the password form, which may wait in a tab for days. Its login only ties the form to the browser.
	formLife = 30 * 24 * time.Hour

	// spentFor is how long the cookie of a finished login is kept. Three such cookies mean that the browser does not store the
	// sign-in cookie.
	spentFor = 30 * time.Second
)

func (x *flow) callback() string { return x.Settings.URL + x.OwnPath + callbackPath }

// challenge implements Service.Challenge.
func (x *flow) challenge() bool {
	known := x.User != ""
	switch x.Dest {
	case ForPage:
		if k, _ := x.Current(); known && k != nil {
			if renews := !x.Settings.Open && x.needsRenewal(k); renews && x.signInAt(x.Return, 1, false) == nil {
				return true
			}
			if x.Began.Before(k.Recheck) {
				return false
			}
		}
		pr := x.signInAt(x.Return, 1, known)
		if pr == nil {
			return true
		}
		if known { // signed-in users continue while the provider is unreachable
			return false
		}
		x.refuse(pr)
	case ForFrame:
		if known && !x.Frame.SignedIn { // a frame within the same domain has the ordinary sign-in cookie
			if x.Settings.Accounts != nil { // the door asks the directory itself, which needs no window
				pr := x.signInAt(x.Return, 1, true)
				waitsForPage := x.Frame.FromOwnPage && !x.Frame.Allowed // It cannot sign in, so its page asks at its next load.
				if pr != problemNeedsPassword || waitsForPage {
					return pr == nil
				}
			} else if x.reachProvider() != nil {
				return false
			}
		}
		if !x.Frame.Allowed {
			x.refuse(problemSignInFrame)
			break
		}
		x.showFrame("")
	case ForFormResult:
		x.refuse(problemSignInForm)
	default:
		x.refuse(page.SignInRequired)
	}
	return true
}

// needsRenewal reports whether a signed-in user should enter the password again. Users continue while it cannot be checked.
func (x *flow) needsRenewal(k *Current) bool {
	if directory, ok := x.Settings.Accounts.(FaultReporter); ok && directory.Fault() != "" {
		return false
	}
	return !x.Began.Before(k.Renew)
}

// goesToForm reports whether the result of recheckAccount leads to the password form, which a frame cannot show.
func (x *flow) goesToForm(pr *page.Problem) bool {
	return pr == problemNeedsPassword && x.Dest != ForFrame
}

// reachProvider returns a problem if the provider cannot recheck a signed-in user now.
func (x *flow) reachProvider() *page.Problem {
	if x.Settings.Provider == nil {
		return problemNoProvider
	}
	ctx, cancel := context.WithTimeout(x.HTTP.Context(), providerTimeout)
	defer cancel()
	if _, err := x.Settings.Provider.AddressSoon(ctx, x.callback(), account.Login{}); err != nil {
		return x.loginProblem(err)
	}
	return nil
}

// beginLogin redirects the browser to the provider. back is where it goes afterward; see loginState.
func (x *flow) beginLogin(back string, tries byte, known bool) *page.Problem {
	if known && x.Settings.Accounts != nil {
		pr := x.recheckAccount(func() { x.redirectBack(back) })
		if !x.goesToForm(pr) {
			return pr
		}
	}
	slot, spent := 0, 0
	logins := x.logins()
	for i, l := range logins {
		if l != nil && l.spent > 0 && l.spent != failedLogin {
			spent++
		}
		// Use a free slot, or else that of the oldest login.
		if first := logins[slot]; first != nil && (l == nil || l.until.Before(first.until)) {
			slot = i
		}
	}
	if tries > maxTries || spent >= maxTries { // the browser does not store cookies, so stop the redirect loop
		return problemNoCookies
	}

	var l *pendingLogin
	if shared, pending := x.sharedLogin(); pending != nil {
		slot, l = shared, pending
	}
	to, l, err := x.providerAddress(l, back, tries, known)
	if _, ok := errors.AsType[*account.Error](err); ok {
		return x.loginProblem(err)
	}

	life := loginLife
	if x.Settings.Accounts != nil {
		life = formLife
	}
	if err == nil {
		err = x.storeLogin(cookie.Login(slot), l, life)
	}
	if err != nil {
		x.svc.log.Error().Err(err).Msg("cannot start a sign-in")
		return page.Internal
	}
	x.redirect(to)
	return nil
}

// providerAddress returns the URL of the provider's page or of the password form, and its login. It creates that if l is nil.
func (x *flow) providerAddress(l *pendingLogin, back string, tries byte, known bool) (_ string, _ *pendingLogin, err error) {
	if l == nil {
		if l, err = x.newLogin(); err != nil {
			return "", nil, err
		}
	}

	st := loginState{mark: [16]byte(l.derive("state")), tries: tries, back: back}
	x.shortenState(&st, l)
	state, err := x.svc.cfg.Sealer.Seal(pass.State, st.encode())
	if err != nil {
		return "", nil, err
	}

	if x.Settings.Accounts != nil {
		to := x.Settings.URL + x.OwnPath + formPath + "?state=" + state
		if x.Query == byPassword {
			to += "&" + byPassword
		}
		return to, l, nil
	}

	ctx, cancel := context.WithTimeout(x.HTTP.Context(), providerTimeout)
	defer cancel()
	ask := x.Settings.Provider.Address
	if known {
		ask = x.Settings.Provider.AddressSoon
	}
	login := l.forProvider(state)
	login.Silent = back == signOutBack
	to, err := ask(ctx, x.callback(), login)
	return to, l, err
}

// finishLogin serves a browser that returns from the provider.
func (x *flow) finishLogin() {
	if p, ok := x.Settings.Provider.(PostingProvider); ok {
		x.finishPosted(p)
		return
	}
	answer, err := url.ParseQuery(x.Query)
	if err != nil || x.HTTP.Method != http.MethodGet || answer.Get("code") == "" && answer.Get("error") == "" {
		x.refuse(problemNoLogin)
		return
	}
	provider, ok := x.Settings.Provider.(AnsweringProvider)
	if x.Directory == nil || !ok {
		x.refuse(page.NotReady)
		return
	}
	st, ok := x.openState(answer.Get("state"))
	if !ok {
		return
	}
	if st.back == signOutBack {
		x.finishProviderSignOut(st, answer)
		return
	}
	slot, l := x.loginOf(st)
	if l == nil { // the login belongs to another browser, was already used, or has expired
		x.beginAgain(st)
		return
	}
	from := x.Client.IP
	if pr := x.svc.callbacks.enter(from, x.svc.cfg.Now()); pr != nil {
		x.refuse(pr)
		return
	}
	ctx, cancel := context.WithTimeout(x.HTTP.Context(), providerTimeout)
	defer cancel()
	u, err := provider.Finish(ctx, x.callback(), answer, l.forProvider(""))
	// After a failure, delete the login's cookie, because its authorization code may be used up.
	x.svc.callbacks.leave(from, x.svc.cfg.Now(), err != nil)
	if err != nil {
		x.setSignInCookie(cookie.Login(slot), "", 0)
	}
	hostRequest, _ := pass.DecodeAsk([]byte(st.back)) // nil if st.back is a path on this host, not another host's request
	var e *account.Error
	// Start a new login. The provider also rejects a code that a door redeemed just before it crashed.
	if errors.As(err, &e) && e.Kind == account.Unbelieved && st.tries < maxTries {
		x.svc.log.Info().Err(err).Bytes(logClient, x.Client.Text).Msg("invalid sign-in response from the provider; retrying")
		x.tryAgain(st)
		return
	}
	if err != nil {
		if errors.As(err, &e) && e.Kind == account.NotAllowed { // an earlier sign-in of this browser must end too
			x.User = e.User
			x.reportNoGroups(e.User)
			x.revokePass()
			x.endPassOf(hostRequest)
		} else {
			l.spent = failedLogin
			_ = x.storeLogin(cookie.Login(slot), l, loginLife) // if this fails, a reload merely counts as another attempt
		}
		x.refuseLogin(st.back, x.loginProblem(err))
		return
	}
	if pr := x.issuePass(u, hostRequest); pr != nil {
		x.refuse(pr)
		return
	}
	x.loginEnded(slot, l)
	x.redirectBack(st.back)
}

// openState decrypts a login's state parameter. On failure it sends an error page and returns false.
func (x *flow) openState(text string) (*loginState, bool) {
	plain, err := x.svc.cfg.Sealer.Open(pass.State, text)
	if errors.Is(err, pass.ErrNewKey) {
		x.refuse(page.UnknownKey)
		return nil, false
	}
	st, ok := decodeState(plain)
	if err != nil || !ok {
		x.refuse(problemNoLogin)
		return nil, false
	}
	return &st, true
}

// beginAgain handles a browser whose login is unknown. It starts a new login unless the user is already signed in.
func (x *flow) beginAgain(st *loginState) {
	if k, err := x.Current(); k != nil && err == nil {
		x.redirectBack(st.back)
		return
	}
	for _, l := range x.logins() {
		// If this login has already failed, the user is reloading its error page. That is no redirect loop, so reset the count of tries.
		if l != nil && l.spent == failedLogin && hmac.Equal(l.derive("state")[:len(st.mark)], st.mark[:]) {
			st.tries = 0
		}
	}
	x.tryAgain(st)
}

// loginOf finds the browser's pending login that the state parameter st belongs to. It returns the number of the login's cookie and the
// login, which is nil if none matches.
func (x *flow) loginOf(st *loginState) (int, *pendingLogin) {
	for slot, l := range x.logins() {
		if l != nil && l.spent == 0 && hmac.Equal(l.derive("state")[:len(st.mark)], st.mark[:]) {
			return slot, l
		}
	}
	return 0, nil
}

// sharedLogin returns the pending login that the tabs with a password form share, and the number of its cookie. The login is nil if there
// is none, or if users sign in at a provider.
func (x *flow) sharedLogin() (int, *pendingLogin) {
	if x.Settings.Accounts == nil {
		return 0, nil
	}
	for slot, l := range x.logins() {
		if l != nil && l.spent == 0 {
			return slot, l
		}
	}
	return 0, nil
}

// tryAgain starts a new login for the same page. It gives up after maxTries attempts.
func (x *flow) tryAgain(st *loginState) {
	if pr := x.beginLogin(st.back, st.tries+1, false); pr != nil {
		x.refuseLogin(st.back, pr)
	}
}

// refuseLogin sends the error page for a failed sign-in. Its retry link leads to the page that the user requested, which may be on
// another host.
func (x *flow) refuseLogin(back string, pr *page.Problem) {
	to := x.Settings.URL + back
	if ask, err := pass.DecodeAsk([]byte(back)); err == nil {
		to = ask.Address + ask.Path
	}
	own := *pr
	own.Links = slices.Clone(pr.Links)
	for i := range own.Links {
		if own.Links[i].To == "/" { // the placeholder for the requested page
			own.Links[i].To = to
		}
	}
	x.refuse(&own)
}

// loginProblem logs a sign-in error and returns the error page for it.
func (x *flow) loginProblem(err error) *page.Problem {
	s := x.Settings
	var e *account.Error
	known, level := errors.As(err, &e), zerolog.WarnLevel
	if known && e.Kind != account.Unreachable && e.Kind != account.Unbelieved { // an ordinary refusal, not a fault
		level = zerolog.InfoLevel
	}
	x.svc.log.WithLevel(level).Err(err).Str("provider", s.Name).Bytes(logClient, x.Client.Text).Msg("sign-in failed")
	if !known {
		return page.Internal
	}
	switch e.Kind {
	case account.Refused:
		return problemRefused
	case account.NotAllowed:
		return x.notAllowed(err)
	// The form itself reports password errors.
	case account.Unreachable, account.Unbelieved, account.Wrong, account.Locked, account.Disabled, account.OldPassword:
	}
	cause := ""
	if e.Reason != "" {
		cause = "\nReason: " + e.Reason + "."
	}
	return &page.Problem{
		Status: http.StatusServiceUnavailable, Code: "sign_in_provider", Heading: "Sign-in is temporarily unavailable",
		RetryAfter: 5 * time.Second,
		Title: fmt.Sprintf("The identity provider %s is not responding correctly. Please try again or contact your administrator.",
			s.Name) + cause,
	}
}

// startSignIn serves the sign-in page, both for users of this host and for users whom another host has sent here.
func (x *flow) startSignIn() {
	q, err := url.ParseQuery(x.Query)
	if ask := q.Get("ask"); err == nil && ask != "" {
		x.serveHostRequest(ask)
		return
	}
	if x.HTTP.Method == http.MethodGet && x.Dest == ForFrame && x.Frame.Allowed {
		x.showFrame("/")
		return
	}
	if x.confirmSignIn() {
		return
	}
	if pr := x.signInAt(x.startPath(), 1, false); pr != nil {
		x.refuse(pr)
	}
}

// signedInQuery makes the sign-in page confirm an existing sign-in instead of beginning a new one.
const signedInQuery = "done"

// startPath returns where users go after a sign-in for which they named no page. That is the host's start page, unless no engine
// serves it, for example because all engines belong to applications at other hosts.
func (x *flow) startPath() string {
	if x.HasEngines() {
		return "/"
	}
	return x.OwnPath + SignInPath + "?" + signedInQuery
}

// confirmSignIn shows who is signed in, if the request asks for that and has a sign-in cookie. It reports whether it has responded.
func (x *flow) confirmSignIn() bool {
	k, _ := x.Current() // without a valid cookie the user signs in again
	if k == nil || x.Query != signedInQuery {
		return false
	}
	t := x.locale()
	p := &page.Page{Language: t.Language, Heading: t.T("You are signed in"), Text: t.T("You are signed in as %s.", k.Pass.Name)}
	if x.Portal {
		p.Links = append(p.Links, page.Link{Text: t.T("Continue"), To: x.OwnPath})
	} else if x.Settings.Start != "" { // The sign-in host itself has nothing to open.
		p.Links = append(p.Links, page.Link{Text: t.T("Continue"), To: x.Settings.Start})
	}
	if x.Settings.CanChangePassword(k.Pass.Subject) {
		p.Links = append(p.Links, page.Link{Text: t.T("Change password"), To: x.OwnPath + PasswordPath})
	}
	p.Links = append(p.Links, page.Link{Text: t.T("Sign out"), To: x.OwnPath + SignOutPath})
	x.Show(p)
	return true
}
