package door

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/peers"
)

// Tickets signs users in with Kerberos, without a prompt. Browsers in a Windows domain have tickets.
//
//	browser ─► form with a script ─► prefetch of sign-in/kerberos ─► 401 Negotiate ─► ticket ─► sign-in cookie
//	                                                                       └─► no ticket: the form is shown
//
// The form page does not request the ticket itself, because Chrome, Edge and Safari show their own password dialog if they have
// none. They do not show it for a prefetch.
type Tickets interface {
	// ByTicket authenticates the user of a ticket, which is the decoded token after "Negotiate". Before it queries the directory,
	// it calls once with an ID that only a replay of the ticket shares, and stops if once returns an error.
	ByTicket(ctx context.Context, ticket []byte, once func(id string) error) (*account.User, error)
}

const (
	kerberosWord = "sign-in/kerberos"

	// ticketLife is how long a door remembers a used ticket. It exceeds the time for which a ticket is valid (kerberos.Skew in both
	// directions).
	ticketLife = 11 * time.Minute

	// byPassword is the query parameter that makes the form skip Kerberos, so that a user can sign in with another account.
	byPassword = "password"
)

// ticketScript prefetches the Kerberos endpoint and checks whether that signed the user in. It tries twice, because Chromium on
// Linux ignores the first challenge after it starts.
const ticketScript = `(async () => {
	const form = document.forms[0], link = () => document.createElement("link");
	if (!link().relList.supports("prefetch")) return;
	const show = () => { if (form.hidden) { form.hidden = false; form.username.focus() } };
	form.hidden = true;
	setTimeout(show, 2000);
	for (const n of [1, 2]) {
		await new Promise(done => {
			const l = link();
			l.rel = "prefetch";
			l.href = "kerberos" + location.search + "&try=" + n;
			l.onload = l.onerror = done;
			document.head.append(l);
		});
		const page = await fetch(location.href, {redirect: "manual"});
		if (page.type === "opaqueredirect" && !form.username.value) return location.reload();
	}
	show();
})().catch(() => { document.forms[0].hidden = false });`

// showTicketForm shows the password form with ticketScript.
func (x *exchange) showTicketForm(why string) {
	sum := sha256.Sum256([]byte(ticketScript))
	x.reply.w.Header().Set(page.HeaderCSP, x.reply.pages.Policy()+"; connect-src 'self'; script-src 'sha256-"+base64.StdEncoding.EncodeToString(sum[:])+"'; frame-ancestors 'none'")
	x.reply.send(http.StatusOK, page.ContentType, x.reply.pages.HTML(&page.Page{Heading: "Sign in", Text: why, Password: &page.PasswordForm{Script: ticketScript}}))
}

var errCopiedTicket = account.Fail(account.Unbelieved, "the browser's ticket was used before and may have been copied")

// takeTicket requests a Kerberos ticket and signs its user in. It accepts only tickets, and a refusal must not make the browser
// prompt for a password.
func (x *exchange) takeTicket() {
	s := x.req.signIn
	q, err := url.ParseQuery(string(x.req.Query))
	if err != nil || s.Tickets == nil {
		x.refuse(problemNoLogin)
		return
	}
	if x.r.Method != http.MethodGet {
		x.refuse(page.MethodNotAllowed)
		return
	}
	if from, _ := x.req.initiator(); from != sameOriginInitiator && from != unnamedInitiator {
		x.refuse(page.CrossSite)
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
		x.refuse(problemNoLogin)
		return
	}
	method, text, _ := strings.Cut(x.r.Header.Get("Authorization"), " ")
	if !strings.EqualFold(method, "Negotiate") {
		x.reply.w.Header().Set("WWW-Authenticate", "Negotiate")
		x.reply.send(http.StatusUnauthorized, "text/plain; charset=utf-8", nil)
		return
	}
	if pr := x.useTicket(strings.TrimSpace(text), st); pr != nil {
		x.refuse(pr)
		return
	}
	l.spent = 1
	if err := x.keepLogin(cookie.Login(slot), l, spentFor); err != nil {
		x.d.log.Warn().Err(err).Msg("cannot mark a sign-in attempt as finished")
	}
	x.reply.send(http.StatusOK, "text/plain; charset=utf-8", []byte("You are signed in.\n"))
}

// useTicket verifies a ticket and sets the sign-in cookie, or returns the error page.
func (x *exchange) useTicket(text string, st *loginState) *page.Problem {
	from, entered := x.req.client.addr.IP, false
	ctx, cancel := context.WithTimeout(x.r.Context(), loginTime)
	defer cancel()
	var busy *page.Problem
	ticket, err := base64.StdEncoding.DecodeString(text)
	if err != nil {
		return page.BadRequest
	}
	u, err := x.req.signIn.Tickets.ByTicket(ctx, ticket, func(id string) error {
		if busy = x.d.callbacks.enter(from, x.d.cfg.Now()); busy != nil {
			return errors.New(busy.Title)
		}
		entered = true
		if !x.d.isNewTicket(ctx, x.dir, accountOf(x.req.signIn.Name, "ticket "+id)) {
			return errCopiedTicket
		}
		return nil
	})
	if entered { // a ticket is not a password guess, so it does not count as a failure of the address
		x.d.callbacks.leave(from, x.d.cfg.Now(), false)
	}
	switch {
	case busy != nil:
		return busy
	case err != nil:
		x.loginProblem(err) // only for the log; users never see this response
		if entered {        // otherwise there was no valid ticket, which is normal outside the domain
			x.ticketRefused(err)
		}
		return problemTicket
	}
	asked, _ := pass.DecodeAsk([]byte(st.back)) // nil for a path
	return x.givePass(u, asked)
}

// ticketRefused records that a user with a valid ticket was refused.
func (x *exchange) ticketRefused(err error) {
	var e *account.Error
	if !errors.As(err, &e) || e.Kind == account.Unreachable {
		return
	}
	x.record(audit.Refused, e.User, problemTicket.Code)
	if e.Kind == account.NotAllowed {
		x.tellNoGroups(e.User)
	}
}

// isNewTicket reports whether no door has seen the ticket before. Tickets are tracked like password attempts.
func (d *Door) isNewTicket(ctx context.Context, dir *peers.Directory, ticket guessed) bool {
	return d.count(ctx, dir, ticket, guessRequest{Ticket: true}) == 0
}
