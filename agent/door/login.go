package door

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
// Each login has its own cookie, so up to five tabs can sign in at the same time.
const (
	loginLife   = 10 * time.Minute
	loginTime   = 15 * time.Second // total timeout for calls to the provider
	maxLogins   = 5
	maxBackPath = pass.MaxPath // longer paths return to the start page, because some providers reject a long state
	maxTries    = 3

	// spentFor is how long the cookie of a finished login is kept. Three such cookies mean that the browser does not store the
	// sign-in cookie.
	spentFor = 30 * time.Second
)

// backPath returns the path and query to return to after signing in. It begins with a slash and is appended to a configured origin,
// so it cannot lead to another site.
func backPath(r *request) string {
	b := r.Path
	if r.prefix != nil {
		b = slices.Concat(r.prefix, b)
	}
	if r.Query != nil {
		b = append(append(append([]byte(nil), b...), '?'), r.Query...)
	}
	if len(b) > maxBackPath || len(b) == 0 || b[0] != '/' {
		return "/"
	}
	return string(b)
}

func (x *exchange) callback() string { return x.req.signIn.URL + x.set.OwnPath + callbackWord }

// signIn responds to a request whose user must sign in or is due for a recheck. It returns false if the request may continue
// instead.
func (x *exchange) signIn() bool {
	known := x.user != ""
	switch x.req.wants() {
	case aPage:
		pr := x.signInAt(backPath(x.req), 1, known)
		if pr == nil {
			return true
		}
		if known { // signed-in users continue while the provider is unreachable
			return false
		}
		x.refuse(pr)
	case aFrame:
		if known && !x.req.inFrame() { // a frame within the same domain has the ordinary sign-in cookie
			if x.req.signIn.Accounts != nil { // the door asks the directory itself, which needs no window
				return x.signInAt(backPath(x.req), 1, true) == nil
			}
			if x.reachProvider() != nil {
				return false
			}
		}
		if !x.req.signsInFrames() {
			x.refuse(problemSignInFrame)
			break
		}
		x.showFrame("")
	case afterAForm:
		x.refuse(problemSignInForm)
	default:
		x.refuse(page.SignInRequired)
	}
	return true
}

// reachProvider returns a problem if the provider cannot recheck a signed-in user now.
func (x *exchange) reachProvider() *page.Problem {
	if x.req.signIn.Provider == nil {
		return problemNoProvider
	}
	ctx, cancel := context.WithTimeout(x.r.Context(), loginTime)
	defer cancel()
	if _, err := x.req.signIn.Provider.AddressSoon(ctx, x.callback(), account.Login{}); err != nil {
		return x.loginProblem(err)
	}
	return nil
}

// beginLogin redirects the browser to the provider. back is where it goes afterward; see loginState.
func (x *exchange) beginLogin(back string, tries byte, known bool) *page.Problem {
	if known && x.req.signIn.Accounts != nil {
		return x.lookAgain(func() { x.leadBack(back) })
	}
	slot, spent := 0, 0
	logins := x.logins()
	for i, l := range logins {
		if l != nil && l.spent > 0 && l.spent != failedLogin {
			spent++
		}
		if first := logins[slot]; first != nil && (l == nil || l.until.Before(first.until)) {
			slot = i
		}
	}
	if tries > maxTries || spent >= maxTries {
		return problemNoCookies
	}
	to, l, err := x.providerAddress(back, tries, known)
	var e *account.Error
	if errors.As(err, &e) {
		return x.loginProblem(err)
	}
	if err == nil {
		err = x.keepLogin(cookie.Login(slot), l, loginLife)
	}
	if err != nil {
		x.d.log.Error().Err(err).Msg("cannot start a sign-in")
		return page.Internal
	}
	x.redirect(to)
	return nil
}

// providerAddress creates a login and returns the URL of the provider's page or of the password form.
func (x *exchange) providerAddress(back string, tries byte, known bool) (string, *begunLogin, error) {
	l, err := x.newLogin()
	if err != nil {
		return "", nil, err
	}
	st := loginState{mark: [16]byte(l.derive("state")), tries: tries, back: back}
	x.shortenState(&st, l)
	state, err := x.d.passes.Seal(pass.State, st.encode())
	if err != nil {
		return "", nil, err
	}
	if x.req.signIn.Accounts != nil {
		to := x.req.signIn.URL + x.set.OwnPath + formWord + "?state=" + state
		if string(x.req.Query) == byPassword {
			to += "&" + byPassword
		}
		return to, l, nil
	}
	ctx, cancel := context.WithTimeout(x.r.Context(), loginTime)
	defer cancel()
	ask := x.req.signIn.Provider.Address
	if known {
		ask = x.req.signIn.Provider.AddressSoon
	}
	to, err := ask(ctx, x.callback(), l.forProvider(state))
	return to, l, err
}

func (x *exchange) redirect(to string) {
	x.reply.w.Header().Set("Location", to)
	x.reply.send(http.StatusSeeOther, "text/plain; charset=utf-8", nil)
}

// finishLogin serves a browser that returns from the provider.
func (x *exchange) finishLogin() {
	if p, ok := x.req.signIn.Provider.(PostingProvider); ok {
		x.finishPosted(p)
		return
	}
	answer, err := url.ParseQuery(string(x.req.Query))
	if err != nil || x.r.Method != http.MethodGet || answer.Get("code") == "" && answer.Get("error") == "" {
		x.refuse(problemNoLogin)
		return
	}
	provider, ok := x.req.signIn.Provider.(AnsweringProvider)
	if x.dir == nil || !ok {
		x.refuse(page.NotReady)
		return
	}
	st, ok := x.openState(answer.Get("state"))
	if !ok {
		return
	}
	slot, l := x.loginOf(st)
	if l == nil { // the login belongs to another browser, was already used, or has expired
		x.beginAgain(st)
		return
	}
	from := x.req.client.addr.IP
	if pr := x.d.callbacks.enter(from, x.d.cfg.Now()); pr != nil {
		x.refuse(pr)
		return
	}
	ctx, cancel := context.WithTimeout(x.r.Context(), loginTime)
	defer cancel()
	u, err := provider.Finish(ctx, x.callback(), answer, l.forProvider(""))
	if x.d.callbacks.leave(from, x.d.cfg.Now(), err != nil); err != nil { // the authorization code may be used up
		x.setSignInCookie(cookie.Login(slot), "", 0)
	}
	asked, _ := pass.DecodeAsk([]byte(st.back)) // nil for a path
	var e *account.Error
	if errors.As(err, &e) && e.Kind == account.Unbelieved && st.tries < maxTries { // a door may have crashed after redeeming the code
		x.d.log.Info().Err(err).Bytes(fieldLogClient, x.req.client.addr.Text).Msg("invalid sign-in response from the provider; retrying")
		x.tryAgain(st)
		return
	}
	if err != nil {
		if errors.As(err, &e) && e.Kind == account.NotAllowed {
			x.user = e.User
			x.tellNoGroups(e.User)
			x.takePassBack()
			x.endPassOf(asked)
		} else {
			l.spent = failedLogin
			_ = x.keepLogin(cookie.Login(slot), l, loginLife) // if this fails, a reload merely counts as another attempt
		}
		x.refuseLogin(st.back, x.loginProblem(err))
		return
	}
	if pr := x.givePass(u, asked); pr != nil {
		x.refuse(pr)
		return
	}
	x.loginEnded(slot, l)
	x.leadBack(st.back)
}

// openState decrypts a login's state parameter. On failure it sends an error page and returns false.
func (x *exchange) openState(text string) (*loginState, bool) {
	plain, err := x.d.passes.Open(pass.State, text)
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
func (x *exchange) beginAgain(st *loginState) {
	if k, err := x.d.passOf(x.req); k != nil && err == nil {
		x.leadBack(st.back)
		return
	}
	for _, l := range x.logins() {
		if l != nil && l.spent == failedLogin && hmac.Equal(l.derive("state")[:len(st.mark)], st.mark[:]) {
			st.tries = 0
		}
	}
	x.tryAgain(st)
}

// loginOf returns the slot and contents of the browser's pending login that matches st, or nil.
func (x *exchange) loginOf(st *loginState) (int, *begunLogin) {
	for slot, l := range x.logins() {
		if l != nil && l.spent == 0 && hmac.Equal(l.derive("state")[:len(st.mark)], st.mark[:]) {
			return slot, l
		}
	}
	return 0, nil
}

// tryAgain starts a new login for the same page. It gives up after maxTries attempts.
func (x *exchange) tryAgain(st *loginState) {
	if pr := x.beginLogin(st.back, st.tries+1, false); pr != nil {
		x.refuseLogin(st.back, pr)
	}
}

// refuseLogin sends the error page for a failed sign-in. Its retry link leads to the page that the user requested, which may be on
// another host.
func (x *exchange) refuseLogin(back string, pr *page.Problem) {
	to := x.req.signIn.URL + back
	if ask, err := pass.DecodeAsk([]byte(back)); err == nil {
		to = ask.Address + ask.Path
	}
	own := *pr
	own.Links = slices.Clone(pr.Links)
	for i := range own.Links {
		if own.Links[i].To == "/" {
			own.Links[i].To = to
		}
	}
	x.refuse(&own)
}

// loginProblem logs a sign-in error and returns the error page for it.
func (x *exchange) loginProblem(err error) *page.Problem {
	s := x.req.signIn
	var e *account.Error
	known, level := errors.As(err, &e), zerolog.WarnLevel
	if known && e.Kind != account.Unreachable && e.Kind != account.Unbelieved { // an ordinary refusal, not a fault
		level = zerolog.InfoLevel
	}
	x.d.log.WithLevel(level).Err(err).Str("provider", s.Name).Bytes(fieldLogClient, x.req.client.addr.Text).Msg("sign-in failed")
	if !known {
		return page.Internal
	}
	switch e.Kind {
	case account.Refused:
		return problemRefused
	case account.NotAllowed:
		return problemNotAllowed
	// The form itself reports password errors.
	case account.Unreachable, account.Unbelieved, account.Wrong, account.Locked, account.Disabled, account.OldPassword:
	}
	cause := ""
	if e.Reason != "" {
		cause = "\nReason: " + e.Reason + "."
	}
	return &page.Problem{
		Status: http.StatusServiceUnavailable, Code: "sign_in_provider", Heading: "Sign-in is temporarily unavailable", RetryAfter: 5 * time.Second,
		Title: fmt.Sprintf("The identity provider %s is not responding correctly. Please try again or contact your administrator.", s.Name) + cause,
	}
}

// Error pages of the sign-in flow.
var (
	problemSignInFrame = &page.Problem{
		Status: http.StatusUnauthorized, Code: "sign_in", Heading: "Please sign in", Title: "You need to sign in to see this content.",
		Links: []page.Link{{Text: "Sign in", Window: "_top"}},
	}
	problemSignInForm = &page.Problem{
		Status: http.StatusUnauthorized, Code: "sign_in", Heading: "Please sign in", Title: "Your sign-in has expired, so your data was not submitted. Sign in from a new tab, then reload this page to resubmit.",
		Links: []page.Link{{Text: "Sign in from a new tab", To: "/", Window: "_blank"}},
	}
	problemNoLogin = &page.Problem{
		Status: http.StatusBadRequest, Code: "sign_in_answer", Heading: "Invalid sign-in link", Title: "This sign-in link is invalid or has expired.",
		Links: []page.Link{{Text: "Go to the start page", To: "/"}},
	}
	problemNoCookies = &page.Problem{
		Status: http.StatusForbidden, Code: "sign_in_cookies", Heading: "Sign-in failed",
		Title: "Your browser did not save your sign-in after three attempts. Allow cookies for this site and check your computer's clock.",
		Links: []page.Link{{Text: "Try again", To: "/"}},
	}
	problemNoHost = &page.Problem{
		Status: http.StatusForbidden, Code: "sign_in_host", Heading: "Cannot sign in to that address",
		Title: "The address does not use HTTPS or no longer belongs to this site. Contact your administrator, who can run usher " +
			"provider test for details.",
	}
	problemRefused = &page.Problem{
		Status: http.StatusForbidden, Code: "sign_in_refused", Heading: "You are not signed in", Title: "The identity provider did not sign you in.", Links: []page.Link{{Text: "Try again", To: "/"}},
	}
	problemTicket     = &page.Problem{Status: http.StatusForbidden, Code: "sign_in_ticket", Heading: "You are not signed in", Title: "Your computer's Kerberos ticket was not accepted."}
	problemNotAllowed = &page.Problem{
		Status: http.StatusForbidden, Code: "sign_in_not_allowed", Heading: "Access denied", Title: "Your account is not allowed to use this site. Contact your administrator.",
	}
	problemFailedLogins = &page.Problem{
		Status: http.StatusTooManyRequests, Code: "too_many_requests_of_address", Heading: "Sign-in is temporarily unavailable",
		Title: "Too many sign-ins from your address have failed. Please try again in a minute.", RetryAfter: 30 * time.Second,
	}
	problemNoProvider = &page.Problem{Status: http.StatusServiceUnavailable, Code: "sign_in_unset", Title: "Sign-in is not set up yet: this site has no identity provider (sign_in.provider, sign_in.url).", RetryAfter: 30 * time.Second}
)
