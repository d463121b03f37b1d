package signin

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/door/internal/hostname"
	"github.com/ushercluster/usher/agent/door/page"
)

// Accounts checks the passwords that users enter in the door's own form. The form replaces the provider's page: the login starts
// the same way, and a submission is valid only with the login cookie, so another site cannot sign a browser in.
type Accounts interface {
	// SignIn checks a password. It first calls try with the account's subject, and stops if try returns an error.
	SignIn(ctx context.Context, name, password string, try func(subject string) error) (*account.User, error)
	// UserBySubject looks up a user who has signed in before, without a password.
	UserBySubject(ctx context.Context, subject string) (*account.User, error)
}

const (
	maxForm     = 16 << 10
	maxPassword = 1024

	recheckTimeout = 2 * time.Second // timeout for rechecking a signed-in user
	recheckPause   = time.Minute     // how long rechecks are skipped after one has failed
)

// waitError means that the password was not checked because of too many attempts. Its value is the time to wait.
type waitError time.Duration

func (e waitError) Error() string {
	return "too many wrong passwords for this account: the next attempt is allowed in " + time.Duration(e).String()
}

// passwordForm serves the password form and handles its submission.
func (x *flow) passwordForm() {
	q, err := url.ParseQuery(x.Query)
	if err != nil || x.Settings.Accounts == nil {
		x.refuse(problemNoLogin)
		return
	}
	if x.Directory == nil {
		x.refuse(page.NotReady)
		return
	}
	st, ok := x.openState(q.Get("state"))
	if !ok {
		return
	}

	slot, l := x.loginOf(st)
	if l == nil { // the login belongs to another browser, was already used, or has expired
		x.replaceForm(st)
		return
	}
	switch x.HTTP.Method {
	case http.MethodGet, http.MethodHead:
		why := ""
		if st.tries > 1 {
			why = x.locale().T("This page has expired, or your browser did not save its cookie. Please enter your password again.")
		}
		if x.Settings.Tickets != nil && !q.Has(byPassword) {
			x.showTicketForm(st, why)
			return
		}
		x.showForm(http.StatusOK, st, "", why)
	case http.MethodPost:
		if x.CrossOrigin {
			x.refuse(page.CrossSite)
			return
		}
		if form, ok := x.ReadForm(maxForm); ok {
			x.checkPassword(form, st, slot, l)
		}
	default:
		x.refuse(page.MethodNotAllowed)
	}
}

// replaceForm handles a password form whose login is gone.
func (x *flow) replaceForm(st *loginState) {
	isSubmitted := x.HTTP.Method == http.MethodPost

	// Tabs that open together overwrite each other's cookie. This one joins the login that is left, and has lost no attempt.
	if _, shared := x.sharedLogin(); shared != nil && !isSubmitted {
		st.tries--
	}

	// A password has been lost, so the next form must say why, even if this one was not counted; see signInAt.
	if isSubmitted {
		st.tries = max(st.tries, 1)
	}

	// Another tab has signed in. On a shared computer, that may have been someone else, under whose name this user must not work.
	if k, _ := x.Current(); k != nil && isSubmitted {
		form, ok := x.ReadForm(maxForm)
		if !ok {
			return
		}
		if strings.TrimSpace(form.Get("username")) != k.Pass.Name {
			x.tryAgain(st)
			return
		}
	}

	x.beginAgain(st)
}

func (x *flow) showForm(status int, st *loginState, user, why string) {
	x.Send(status, page.ContentType, x.Pages.HTML(x.signInForm(st, user, why)))
}

// signInForm returns the page with the password form. It names the host that the user asked for, because the form may be on another.
func (x *flow) signInForm(st *loginState, user, why string) *page.Page {
	t, origin := x.locale(), x.Settings.URL
	if ask, err := pass.DecodeAsk([]byte(st.back)); err == nil {
		origin = ask.Address
	}
	form := &page.PasswordForm{
		Lead: t.T("Sign in to continue to %s.", hostname.OfOrigin(origin)),
		User: user, UserLabel: t.T("User name"), PasswordLabel: t.T("Password"), Button: t.T("Sign in"),
	}
	switch own := x.OwnPath + PasswordPath; {
	case st.back == own:
		form.Lead = t.T("Sign in to change your password.")
	case slices.Contains(x.Settings.Consoles, origin):
		form.Lead = t.T("Sign in to continue to the console at %s.", hostname.OfOrigin(origin))
	case x.Settings.CanChangePassword(""):
		form.Link = page.Link{Text: t.T("Change password"), To: own}
	}
	return &page.Page{Language: t.Language, Heading: t.T("Sign in"), Text: why, Password: form}
}

// limitAttempts calls check, which checks a password and calls try as Accounts.SignIn does. It returns check's error, or a problem if
// the client's address may not try now.
func (x *flow) limitAttempts(check func(ctx context.Context, try func(subject string) error) error) (*page.Problem, error) {
	from := x.Client.IP
	if pr := x.svc.callbacks.enter(from, x.svc.cfg.Now()); pr != nil {
		return pr, nil
	}
	// The attempt counts even if the client disconnects.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(x.HTTP.Context()), providerTimeout)
	defer cancel()
	var tried AccountHash
	err := check(ctx, func(subject string) error {
		tried = HashAccount(x.Settings.Name, subject)
		if wait := x.svc.guess(ctx, x.Directory, tried, false); wait > 0 {
			return waitError(wait)
		}
		return nil
	})
	x.svc.callbacks.leave(from, x.svc.cfg.Now(), err != nil)
	if tried != (AccountHash{}) && isRight(err) { // a correct password resets the count, as it does in the directory
		x.svc.guess(ctx, x.Directory, tried, true)
	}
	return nil, err
}

// checkPassword signs the user in, or shows the form again.
func (x *flow) checkPassword(form url.Values, st *loginState, slot int, l *pendingLogin) {
	s, user, password := x.Settings, strings.TrimSpace(form.Get("username")), form.Get("password")
	// Never send an empty password, because directories accept it as an anonymous bind.
	if user == "" || password == "" || len(password) > maxPassword {
		x.showForm(http.StatusForbidden, st, user, x.locale().T("Enter your user name and password."))
		return
	}
	var u *account.User
	known := "" // the user name as typed, if the account exists
	pr, err := x.limitAttempts(func(ctx context.Context, try func(string) error) (err error) {
		u, err = s.Accounts.SignIn(ctx, user, password, func(subject string) error {
			if !account.IsNobody(subject) { // record the name only if the account exists; otherwise it may be a password in the wrong field
				known = user
			}
			return try(subject)
		})
		return err
	})
	if pr != nil {
		x.refuse(pr)
		return
	}
	hostRequest, _ := pass.DecodeAsk([]byte(st.back)) // nil if st.back is a path on this host, not another host's request
	if err != nil {
		x.User = known
		x.refusePassword(err, user, st, hostRequest)
		return
	}
	if pr := x.issuePass(u, hostRequest); pr != nil {
		x.refuse(pr)
		return
	}
	x.loginEnded(slot, l)
	x.refreshBack(st.back) // a redirect would not work after a form; see refreshBack
}

// isRight reports whether the password was correct, even if the user was refused for another reason.
func isRight(err error) bool {
	var e *account.Error
	return err == nil || errors.As(err, &e) && (e.Kind == account.NotAllowed || e.Kind == account.Disabled || e.Kind == account.OldPassword)
}

func isWrong(err error) bool {
	e, ok := errors.AsType[*account.Error](err)
	return ok && e.Kind == account.Wrong
}

// askToWait counts an attempt that the rate limit has refused, and returns the message for the form.
func (x *flow) askToWait(wait waitError) string {
	x.svc.log.Info().Err(wait).Str("provider", x.Settings.Name).Bytes(logClient, x.Client.Text).
		Msg("password attempt refused by the rate limit")
	x.svc.cfg.OnRefuse("too_many_guesses")
	x.Header().Set("Retry-After", strconv.Itoa(int(time.Duration(wait)/time.Second)))
	t, minutes := x.locale(), int((time.Duration(wait)+time.Minute-1)/time.Minute)
	return t.T("There have been too many wrong passwords for this user name. Wait %s, then try again. If you have forgotten your "+
		"password, contact your administrator.", t.Count(minutes, "a minute", "%s minutes"))
}

// refusePassword tells the user why a sign-in with a password failed.
func (x *flow) refusePassword(err error, user string, st *loginState, hostRequest *pass.Ask) {
	if wait, ok := errors.AsType[waitError](err); ok {
		x.showForm(http.StatusTooManyRequests, st, user, x.askToWait(wait))
		return
	}
	pr := x.loginProblem(err)
	var e *account.Error
	why := ""
	if errors.As(err, &e) {
		why = passwordProblems(x.locale())[e.Kind]
	}
	switch {
	case why != "":
		x.svc.cfg.OnRefuse("password")
		x.Record(audit.Refused, x.User, "password")
		x.showForm(http.StatusForbidden, st, user, why)
		return
	case pr == problemNotAllowed:
		x.User = e.User
		x.reportNoGroups(e.User)
		x.revokePass()
		x.endPassOf(hostRequest)
	}
	x.refuseLogin(st.back, pr)
}

// passwordProblems returns the messages shown in the form. Other errors get an error page.
func passwordProblems(t locale.Locale) map[account.Kind]string {
	return map[account.Kind]string{
		account.Wrong:       t.T("Incorrect user name or password."),
		account.Locked:      t.T("Your account is locked. Try again later or contact your administrator."),
		account.Disabled:    t.T("Your account is disabled. Contact your administrator."),
		account.OldPassword: t.T("Your password has expired. Change it on your computer, then sign in here with the new password."),
	}
}

// problemNeedsPassword means that a user cannot be rechecked, and must sign in again.
var problemNeedsPassword = page.SignInRequired

// recheckAccount rechecks a signed-in user's account and groups without a password. It then calls next, or refuses a user who is no
// longer allowed. If it returns a problem, it has sent nothing, and the user can continue with the existing sign-in,
// unless the problem is problemNeedsPassword.
func (x *flow) recheckAccount(next func()) *page.Problem {
	s, svc := x.Settings, x.svc
	k, err := x.Current()
	if err != nil || k == nil {
		return page.UnknownKey
	}
	now := svc.cfg.Now()
	if slow := svc.slowAccounts.Load(); slow != nil && now.Sub(*slow) < recheckPause { // do not make every page wait for a slow directory
		return page.NotReady
	}
	ctx, cancel := context.WithTimeout(x.HTTP.Context(), recheckTimeout)
	defer cancel()
	u, err := s.Accounts.UserBySubject(ctx, k.Pass.Subject)
	if errors.Is(err, account.ErrWithheld) { // The sign-in is not revoked, because that would end the sessions of every user each hour.
		svc.log.Info().Err(err).Str(logUser, k.Pass.Name).Str("provider", s.Name).Msg("the recheck needs the user's password")
		return problemNeedsPassword
	}
	if e, ok := errors.AsType[*account.Error](err); ok && e.Kind != account.Unreachable { // the directory has responded, and rejects the user
		svc.log.Info().Err(err).Str(logUser, k.Pass.Name).Str("provider", s.Name).Msg("user is no longer allowed to sign in")
		x.revokePass()
		x.User = k.Pass.Name
		x.svc.ReportGroups(x.HTTP.Context(), k.Pass.Name, nil)
		x.refuse(x.notAllowed(err))
		return nil
	}
	if err != nil {
		if x.HTTP.Context().Err() == nil { // the error was not caused by the client disconnecting
			svc.slowAccounts.Store(&now)
		}
		return x.loginProblem(err)
	}
	// Sign out a renamed user, because engines would take the new name for a different user.
	if name, err := s.Named(u.Name); err != nil || name != k.Pass.Name {
		x.revokePass()
		x.svc.ReportGroups(x.HTTP.Context(), k.Pass.Name, nil)
		next()
		return nil
	}
	p := *k.Pass // keep the revision, so that a sign-out in progress also ends the new cookie
	p.Password, p.At = p.Began(), svc.cfg.Wall()
	s.describe(&p, u)
	if pr := x.storePass(&p, k); pr != nil {
		return pr
	}
	x.svc.ReportGroups(x.HTTP.Context(), p.Name, u.Groups)
	next()
	return nil
}
