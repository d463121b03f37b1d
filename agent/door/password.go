package door

import (
	"context"
	"errors"
	"fmt"
	"html/template"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/agent/auth/pass"
)

// Accounts check passwords that users type into the door's own form. It stands where a provider's page would: a login begins in
// the same way, and what the form sends counts only with its cookie, so that no other site can sign a browser in.
type Accounts interface {
	// SignIn has try hear of the account before it looks at the password; an error of it ends the login.
	SignIn(ctx context.Context, name, password string, try func(subject string) error) (*account.User, error)
	// Again looks up somebody who has signed in before.
	Again(ctx context.Context, subject string) (*account.User, error)
}

const (
	formWord    = "sign-in/password"
	maxForm     = 16 << 10
	maxPassword = 1024

	lookAgainTime = 2 * time.Second // of users who can go on without it
	lookAgainRest = time.Minute     // for them, after it took longer
)

// waitError is a password that is not tried.
type waitError time.Duration

func (e waitError) Error() string {
	return "too many wrong passwords for this account: none is tried for " + time.Duration(e).String()
}

// passwordForm is the page with the form, and takes what it sends.
func (x *exchange) passwordForm() {
	q, err := url.ParseQuery(string(x.req.Query))
	if err != nil || x.req.signIn.Accounts == nil {
		x.refuse(problemNoLogin)
		return
	}
	if x.dir == nil {
		x.refuse(problemNotReady)
		return
	}
	st, ok := x.openState(q.Get("state"))
	if !ok {
		return
	}
	slot, l := x.loginOf(st)
	if l == nil { // of another browser, taken already, or too old
		x.beginAgain(st)
		return
	}
	switch x.r.Method {
	case http.MethodGet, http.MethodHead:
		why := ""
		if st.tries > 1 {
			why = "The page was open for too long, or your browser has not kept its cookie. Please type your password again."
		}
		if x.req.signIn.Tickets != nil && !q.Has(byPassword) {
			x.showTicketForm(why)
			return
		}
		x.showForm(http.StatusOK, "", why)
	case http.MethodPost:
		if from, _ := x.req.initiator(); from != sameOriginInitiator && from != unnamedInitiator {
			x.refuse(problemCrossSite)
			return
		}
		if form, ok := x.readForm(maxForm); ok {
			x.checkPassword(form, st, slot, l)
		}
	default:
		x.refuse(problemMethod)
	}
}

// passwordFields is what a page asks for that signs users in.
type passwordFields struct {
	User   string
	Script template.JS // asks the browser for a ticket; "": none
}

func (x *exchange) showForm(status int, user, why string) {
	x.reply.send(status, htmlKind, x.reply.pages.html(&page{Heading: "Sign in", Text: why, Password: &passwordFields{User: user}}))
}

// readForm reads what a form has sent, of at most so many bytes; false when that was answered.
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
		x.refuse(problemHead)
		return nil, false
	}
	return form, true
}

// checkPassword signs the user in, or shows the form again.
func (x *exchange) checkPassword(form url.Values, st *loginState, slot int, l *begunLogin) {
	s, user, password := x.req.signIn, strings.TrimSpace(form.Get("username")), form.Get("password")
	if user == "" || password == "" || len(password) > maxPassword { // directories take an empty one for nobody's, and say yes
		x.showForm(http.StatusForbidden, user, "Type your user name and your password.")
		return
	}
	from := x.req.client.addr.addr
	if pr := x.d.callbacks.enter(from, x.d.cfg.Now()); pr != nil {
		x.refuse(pr)
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(x.r.Context()), loginTime) // who hangs up has tried it all the same
	defer cancel()
	var tried guessed
	known := "" // the user, as typed
	u, err := s.Accounts.SignIn(ctx, user, password, func(subject string) error {
		if !account.IsNobody(subject) { // else the name may be a password in the wrong field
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
	x.leadOn(st.back) // not by a redirect: see there
}

// isRight reports whether the password was right, although its user may not come in.
func isRight(err error) bool {
	var e *account.Error
	return err == nil || errors.As(err, &e) && (e.Kind == account.NotAllowed || e.Kind == account.Disabled || e.Kind == account.OldPassword)
}

// refusePassword says in words that help why nobody is signed in.
func (x *exchange) refusePassword(err error, user string, st *loginState, asked *pass.Ask) {
	var wait waitError
	if errors.As(err, &wait) {
		x.d.log.Info().Err(err).Str("provider", x.req.signIn.Name).Bytes(fieldLogClient, x.req.client.addr.text).Msg("a password was not tried")
		x.d.metrics.refuse("too_many_guesses")
		x.reply.w.Header().Set("Retry-After", strconv.Itoa(int(time.Duration(wait)/time.Second)))
		x.showForm(http.StatusTooManyRequests, user, fmt.Sprintf(
			"There were too many wrong passwords for this user name, so that none is tried now. Wait %s, then try once more. If you do not know your password, ask whoever looks after your account.", minutes(time.Duration(wait))))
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

// passwordProblems are what the form says. Others have a page of their own.
var passwordProblems = map[account.Kind]string{
	account.Wrong:       "The user name or the password is wrong.",
	account.Locked:      "Your account is locked. Wait a while, or ask whoever looks after it.",
	account.Disabled:    "Your account is closed. Ask whoever looks after it.",
	account.OldPassword: "Your password is too old. Change it where you sign in to your computer, then sign in here with the new one.",
}

func minutes(d time.Duration) string {
	if n := int((d + time.Minute - 1) / time.Minute); n > 1 {
		return strconv.Itoa(n) + " minutes"
	}
	return "a minute"
}

// lookAgain finds out without a password whether a user may still come in, and in which groups they are. Then the browser is led
// on. An error means that the user can go on with what is known.
func (x *exchange) lookAgain(leadOn func()) *problem {
	s, d := x.req.signIn, x.d
	k, err := d.passOf(x.req)
	if err != nil || k == nil {
		return problemPassKey
	}
	now := d.cfg.Now()
	if slow := d.slowAccounts.Load(); slow != nil && now.Sub(*slow) < lookAgainRest {
		return problemNotReady
	}
	ctx, cancel := context.WithTimeout(x.r.Context(), lookAgainTime)
	defer cancel()
	u, err := s.Accounts.Again(ctx, k.pass.Subject)
	var e *account.Error
	if errors.As(err, &e) && e.Kind != account.Unreachable {
		d.log.Info().Err(err).Str(fieldLogUser, k.pass.Name).Str("provider", s.Name).Msg("user may no longer come in")
		x.takePassBack()
		x.user = k.pass.Name
		x.tellGroups(k.pass.Name, nil)
		x.refuse(problemNotAllowed)
		return nil
	}
	if err != nil {
		if x.r.Context().Err() == nil { // not because the user has gone
			d.slowAccounts.Store(&now)
		}
		return x.loginProblem(err)
	}
	if name, err := s.Named(u.Name); err != nil || name != k.pass.Name { // then it is not the same user to engines
		x.takePassBack()
		x.tellGroups(k.pass.Name, nil)
		leadOn()
		return nil
	}
	p := *k.pass // with its revision: a sign-out that is on its way ends this one, too
	p.Password, p.At = p.Began(), d.wall()
	s.describe(&p, u)
	if pr := x.keepPass(&p, k); pr != nil {
		return pr
	}
	x.tellGroups(p.Name, u.Groups)
	leadOn()
	return nil
}

// workerScript takes a service worker away that an engine at this host has installed, or would: it could answer the page with
// the form in place of the door.
const workerScript = `self.addEventListener("install", () => self.skipWaiting());
self.addEventListener("activate", () => self.registration.unregister());
`

// asksForWorker reports whether a browser wants the script of a service worker at the host where passwords are typed.
func (r *request) asksForWorker() bool {
	g := r.set.Gate
	if g == nil || g.Accounts == nil {
		return false
	}
	_, is := r.Get("service-worker")
	return is && hostName(string(r.client.host)) == g.Host()
}
