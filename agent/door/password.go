package door

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/door/internal/hostname"
	"github.com/ushercluster/usher/agent/door/page"
)

// Accounts checks the passwords that users enter in the door's own form. The form replaces the provider's page: the login starts
// the same way, and a submission is valid only with the login cookie, so another site cannot sign a browser in.
type Accounts interface {
	// SignIn checks a password. It first calls try with the account's subject, and stops if try returns an error.
	SignIn(ctx context.Context, name, password string, try func(subject string) error) (*account.User, error)
	// Again looks up a user who has signed in before, without a password.
	Again(ctx context.Context, subject string) (*account.User, error)
}

const (
	formWord    = "sign-in/password"
	maxForm     = 16 << 10
	maxPassword = 1024

	lookAgainTime = 2 * time.Second // timeout for rechecking a signed-in user
	lookAgainRest = time.Minute     // how long rechecks are skipped after one has failed
)

// waitError means that the password was not checked because of too many attempts. Its value is the time to wait.
type waitError time.Duration

func (e waitError) Error() string {
	return "too many wrong passwords for this account: the next attempt is allowed in " + time.Duration(e).String()
}

// passwordForm serves the password form and handles its submission.
func (x *exchange) passwordForm() {
	q, err := url.ParseQuery(string(x.req.Query))
	if err != nil || x.req.signIn.Accounts == nil {
		x.refuse(problemNoLogin)
		return
	}
	if x.dir == nil {
		x.refuse(page.NotReady)
		return
	}
	st, ok := x.openState(q.Get("state"))
	if !ok {
		return
	}
	slot, l := x.loginOf(st)
	if l == nil { // the login belongs to another browser, was already used, or has expired
		x.beginAgain(st)
		return
	}
	switch x.r.Method {
	case http.MethodGet, http.MethodHead:
		why := ""
		if st.tries > 1 {
			why = "This page has expired, or your browser did not save its cookie. Please enter your password again."
		}
		if x.req.signIn.Tickets != nil && !q.Has(byPassword) {
			x.showTicketForm(why)
			return
		}
		x.showForm(http.StatusOK, "", why)
	case http.MethodPost:
		if from, _ := x.req.initiator(); from != sameOriginInitiator && from != unnamedInitiator {
			x.refuse(page.CrossSite)
			return
		}
		if form, ok := x.readForm(maxForm); ok {
			x.checkPassword(form, st, slot, l)
		}
	default:
		x.refuse(page.MethodNotAllowed)
	}
}

func (x *exchange) showForm(status int, user, why string) {
	x.reply.send(status, page.ContentType, x.reply.pages.HTML(&page.Page{Heading: "Sign in", Text: why, Password: &page.PasswordForm{User: user}}))
}

// readForm parses a form body of at most the given size in bytes. On failure it ends the request and returns false.
func (x *exchange) readForm(most int) (url.Values, bool) {
	if !x.takeBody() {
		return nil, false
	}
	src, _ := x.body.reader()
	if src == nil {
		return nil, true
	}
	b, err := io.ReadAll(io.LimitReader(src, int64(most)+1))
	if err != nil {
		if pr := x.body.clientProblem(); pr != nil {
			x.refuse(pr)
		} else {
			x.reply.broken = true
		}
		return nil, false
	}
	form, err := url.ParseQuery(string(b))
	if err != nil || len(b) > most {
		x.refuse(page.BadRequest)
		return nil, false
	}
	return form, true
}

// checkPassword signs the user in, or shows the form again.
func (x *exchange) checkPassword(form url.Values, st *loginState, slot int, l *begunLogin) {
	s, user, password := x.req.signIn, strings.TrimSpace(form.Get("username")), form.Get("password")
	if user == "" || password == "" || len(password) > maxPassword { // directories accept an empty password as an anonymous bind
		x.showForm(http.StatusForbidden, user, "Enter your user name and password.")
		return
	}
	from := x.req.client.addr.IP
	if pr := x.d.callbacks.enter(from, x.d.cfg.Now()); pr != nil {
		x.refuse(pr)
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(x.r.Context()), loginTime) // the attempt counts even if the client disconnects
	defer cancel()
	var tried guessed
	known := "" // the user name as typed, if the account exists
	u, err := s.Accounts.SignIn(ctx, user, password, func(subject string) error {
		if !account.IsNobody(subject) { // an unknown name may be a password typed into the wrong field
			known = user
		}
		tried = accountOf(s.Name, subject)
		if wait := x.d.guess(ctx, x.dir, tried, false); wait > 0 {
			return waitError(wait)
		}
		return nil
	})
	x.d.callbacks.leave(from, x.d.cfg.Now(), err != nil)
	if tried != (guessed{}) && isRight(err) {
		x.d.guess(ctx, x.dir, tried, true)
	}
	asked, _ := pass.DecodeAsk([]byte(st.back)) // nil for a path
	if err != nil {
		x.user = known
		x.refusePassword(err, user, st, asked)
		return
	}
	if pr := x.givePass(u, asked); pr != nil {
		x.refuse(pr)
		return
	}
	x.loginEnded(slot, l)
	x.leadOn(st.back) // a redirect would not work after a form; see leadOn
}

// isRight reports whether the password was correct, even if the user was refused for another reason.
func isRight(err error) bool {
	var e *account.Error
	return err == nil || errors.As(err, &e) && (e.Kind == account.NotAllowed || e.Kind == account.Disabled || e.Kind == account.OldPassword)
}

// refusePassword tells the user why a sign-in with a password failed.
func (x *exchange) refusePassword(err error, user string, st *loginState, asked *pass.Ask) {
	var wait waitError
	if errors.As(err, &wait) {
		x.d.log.Info().Err(err).Str("provider", x.req.signIn.Name).Bytes(fieldLogClient, x.req.client.addr.Text).Msg("password attempt refused by the rate limit")
		x.d.metrics.refuse("too_many_guesses")
		x.reply.w.Header().Set("Retry-After", strconv.Itoa(int(time.Duration(wait)/time.Second)))
		x.showForm(http.StatusTooManyRequests, user, fmt.Sprintf(
			"There have been too many wrong passwords for this user name. Wait %s, then try again. If you have forgotten your "+
				"password, contact your administrator.", minutes(time.Duration(wait))))
		return
	}
	pr := x.loginProblem(err)
	var e *account.Error
	why := ""
	if errors.As(err, &e) {
		why = passwordProblems[e.Kind]
	}
	switch {
	case why != "":
		x.d.metrics.refuse("password")
		x.record(audit.Refused, x.user, "password")
		x.showForm(http.StatusForbidden, user, why)
		return
	case pr == problemNotAllowed:
		x.user = e.User
		x.tellNoGroups(e.User)
		x.takePassBack()
		x.endPassOf(asked)
	}
	x.refuseLogin(st.back, pr)
}

// passwordProblems are the messages shown in the form. Other errors get an error page.
var passwordProblems = map[account.Kind]string{
	account.Wrong:       "Incorrect user name or password.",
	account.Locked:      "Your account is locked. Try again later or contact your administrator.",
	account.Disabled:    "Your account is disabled. Contact your administrator.",
	account.OldPassword: "Your password has expired. Change it on your computer, then sign in here with the new password.",
}

func minutes(d time.Duration) string {
	if n := int((d + time.Minute - 1) / time.Minute); n > 1 {
		return strconv.Itoa(n) + " minutes"
	}
	return "a minute"
}

// lookAgain rechecks a signed-in user's account and groups without a password. It then calls leadOn, or refuses a user who is no
// longer allowed. If it returns a problem, it has sent nothing, and the user can continue with the existing sign-in.
func (x *exchange) lookAgain(leadOn func()) *page.Problem {
	s, d := x.req.signIn, x.d
	k, err := d.passOf(x.req)
	if err != nil || k == nil {
		return page.UnknownKey
	}
	now := d.cfg.Now()
	if slow := d.slowAccounts.Load(); slow != nil && now.Sub(*slow) < lookAgainRest {
		return page.NotReady
	}
	ctx, cancel := context.WithTimeout(x.r.Context(), lookAgainTime)
	defer cancel()
	u, err := s.Accounts.Again(ctx, k.pass.Subject)
	var e *account.Error
	if errors.As(err, &e) && e.Kind != account.Unreachable {
		d.log.Info().Err(err).Str(fieldLogUser, k.pass.Name).Str("provider", s.Name).Msg("user is no longer allowed to sign in")
		x.takePassBack()
		x.user = k.pass.Name
		x.tellGroups(k.pass.Name, nil)
		x.refuse(problemNotAllowed)
		return nil
	}
	if err != nil {
		if x.r.Context().Err() == nil { // the error was not caused by the client disconnecting
			d.slowAccounts.Store(&now)
		}
		return x.loginProblem(err)
	}
	if name, err := s.Named(u.Name); err != nil || name != k.pass.Name { // engines would see a renamed user as a different one
		x.takePassBack()
		x.tellGroups(k.pass.Name, nil)
		leadOn()
		return nil
	}
	p := *k.pass // keep the revision, so that a sign-out in progress also ends the new cookie
	p.Password, p.At = p.Began(), d.wall()
	s.describe(&p, u)
	if pr := x.keepPass(&p, k); pr != nil {
		return pr
	}
	x.tellGroups(p.Name, u.Groups)
	leadOn()
	return nil
}

// workerScript replaces and unregisters any service worker that an engine on this host installs. Such a worker could serve its own
// version of the password form.
const workerScript = `self.addEventListener("install", () => self.skipWaiting());
self.addEventListener("activate", () => self.registration.unregister());
`

// asksForWorker reports whether the browser requests a service worker script on the host of the password form.
func (r *request) asksForWorker() bool {
	g := r.set.Gate
	if g == nil || g.Accounts == nil {
		return false
	}
	_, is := r.Get("service-worker")
	return is && hostname.Normalize(string(r.client.host)) == g.Host()
}
