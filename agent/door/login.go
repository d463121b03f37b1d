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
)

// A login goes from one door to the provider and back to any other. What it needs is in the browser:
//
//	cookie   a secret, from which state, nonce and PKCE's verifier are made: so the answer belongs to this browser
//	state    the secret's mark, the page to go back to, and which try it is
//
// One cookie for each login, five at most, lets several tabs sign in at a time.
const (
	loginLife   = 10 * time.Minute
	loginTime   = 15 * time.Second // for the provider, all told
	maxLogins   = 5
	maxBackPath = pass.MaxPath // longer ones lead to the start: some providers refuse a long state
	maxTries    = 3

	// spentFor is how long a login is remembered that came to its end. Three of them mean that the browser does not keep
	// the pass.
	spentFor = 30 * time.Second
)

// backPath is the path that a browser comes back to. It follows URL's host, so that whatever it says, it leads there.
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

// signIn answers a request of which nobody knows who asks, or of which the provider is to say so again. It returns false when
// the request goes on.
func (x *exchange) signIn() bool {
	known := x.user != ""
	switch x.req.wants() {
	case aPage:
		pr := x.signInAt(backPath(x.req), 1, known)
		if pr == nil {
			return true
		}
		if known { // the provider may be away for a while
			return false
		}
		x.refuse(pr)
	case aFrame:
		if known && !x.req.inFrame() { // a page of the same domain shows the frame, so it has the ordinary pass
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
		x.refuse(problemSignIn)
	}
	return true
}

// reachProvider returns a problem if the provider cannot recheck a signed-in user now.
func (x *exchange) reachProvider() *problem {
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

// beginLogin sends the browser to the provider, and from there back to a path or another host: see loginState.
func (x *exchange) beginLogin(back string, tries byte, known bool) *problem {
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
		x.d.log.Error().Err(err).Msg("login not begun")
		return problemInternal
	}
	x.redirect(to)
	return nil
}

// providerAddress is where a new login begins.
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

// finishLogin takes a browser that comes back from the provider.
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
		x.refuse(problemNotReady)
		return
	}
	st, ok := x.openState(answer.Get("state"))
	if !ok {
		return
	}
	slot, l := x.loginOf(st)
	if l == nil { // of another browser, taken already, or too old
		x.beginAgain(st)
		return
	}
	from := x.req.client.addr.addr
	if pr := x.d.callbacks.enter(from, x.d.cfg.Now()); pr != nil {
		x.refuse(pr)
		return
	}
	ctx, cancel := context.WithTimeout(x.r.Context(), loginTime)
	defer cancel()
	u, err := provider.Finish(ctx, x.callback(), answer, l.forProvider(""))
	if x.d.callbacks.leave(from, x.d.cfg.Now(), err != nil); err != nil { // its code may be used up
		x.setSignInCookie(cookie.Login(slot), "", 0)
	}
	asked, _ := pass.DecodeAsk([]byte(st.back)) // nil for a path
	var e *account.Error
	if errors.As(err, &e) && e.Kind == account.Unbelieved && st.tries < maxTries { // a door may have died with the code in its hands
		x.d.log.Info().Err(err).Bytes(fieldLogClient, x.req.client.addr.text).Msg("the answer to a login does not count; the provider is asked again")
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
			_ = x.keepLogin(cookie.Login(slot), l, loginLife) // without the mark, a reload only counts as a try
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

// openState reads what a login has sent along in the address; false when that was answered.
func (x *exchange) openState(text string) (*loginState, bool) {
	plain, err := x.d.passes.Open(pass.State, text)
	if errors.Is(err, pass.ErrNewKey) {
		x.refuse(problemPassKey)
		return nil, false
	}
	st, ok := decodeState(plain)
	if err != nil || !ok {
		x.refuse(problemNoLogin)
		return nil, false
	}
	return &st, true
}

// beginAgain takes a browser whose login is not known: it may be signed in all the same.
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

// loginOf is the login that this browser has begun, and that has had no answer yet.
func (x *exchange) loginOf(st *loginState) (int, *begunLogin) {
	for slot, l := range x.logins() {
		if l != nil && l.spent == 0 && hmac.Equal(l.derive("state")[:len(st.mark)], st.mark[:]) {
			return slot, l
		}
	}
	return 0, nil
}

// tryAgain begins anew, for a page that somebody wants to see; after three times there is no use in it.
func (x *exchange) tryAgain(st *loginState) {
	if pr := x.beginLogin(st.back, st.tries+1, false); pr != nil {
		x.refuseLogin(st.back, pr)
	}
}

// refuseLogin says why nobody is signed in. Who tries again gets to the page that they wanted, which may be at another host.
func (x *exchange) refuseLogin(back string, pr *problem) {
	to := x.req.signIn.URL + back
	if ask, err := pass.DecodeAsk([]byte(back)); err == nil {
		to = ask.Address + ask.Path
	}
	own := *pr
	own.links = slices.Clone(pr.links)
	for i := range own.links {
		if own.links[i].To == "/" {
			own.links[i].To = to
		}
	}
	x.refuse(&own)
}

// loginProblem is what a user is told of an error, which goes to the log.
func (x *exchange) loginProblem(err error) *problem {
	s := x.req.signIn
	var e *account.Error
	known, level := errors.As(err, &e), zerolog.WarnLevel
	if known && e.Kind != account.Unreachable && e.Kind != account.Unbelieved { // as it should be
		level = zerolog.InfoLevel
	}
	x.d.log.WithLevel(level).Err(err).Str("provider", s.Name).Bytes(fieldLogClient, x.req.client.addr.text).Msg("nobody was signed in")
	if !known {
		return problemInternal
	}
	switch e.Kind {
	case account.Refused:
		return problemRefused
	case account.NotAllowed:
		return problemNotAllowed
	case account.Unreachable, account.Unbelieved, account.Wrong, account.Locked, account.Disabled, account.OldPassword: // of passwords the form speaks
	}
	cause := ""
	if e.Reason != "" {
		cause = "\nThe cause is that " + e.Reason + "."
	}
	return &problem{
		Status: http.StatusServiceUnavailable, Code: "sign_in_provider", heading: "Nobody can sign in now", retry: 5 * time.Second,
		Title: fmt.Sprintf("The provider %s, which signs users in here, does not answer as it should. Please try again, or tell whoever runs this site.", s.Name) + cause,
	}
}
