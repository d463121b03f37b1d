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
)

// Tickets sign users in by Kerberos, without a question: browsers in a domain have tickets.
//
//	browser ── the form, with a script ──► in the background: sign-in/kerberos ── 401, Negotiate ──► the ticket ── the pass
//	                                                                         └─ no ticket: the form stays
//
// The page with the form does not ask for the ticket itself, because Chrome, Edge and Safari show a window of their own for a
// name and a password where they have none. They do not for what they only fetch ahead.
type Tickets interface {
	// ByTicket signs in whom a ticket names: what a browser sends after "Negotiate", without base64. Before the directory hears
	// of it, once does, by something that only a copy of the ticket has, too; an error of it ends the login.
	ByTicket(ctx context.Context, ticket []byte, once func(id string) error) (*account.User, error)
}

const (
	kerberosWord = "sign-in/kerberos"

	// ticketLife is how long a door remembers that a ticket was used: longer than it counts (kerberos.Skew, both ways).
	ticketLife = 11 * time.Minute

	// byPassword in the address of the form has it ask for a password alone, of somebody else than the computer's user.
	byPassword = "password"
)

// ticketScript has the browser fetch what signs it in, and looks whether it did. It asks twice: Chromium on Linux has no answer to
// the first question after its start.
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

// showTicketForm shows the form, with the script.
func (x *exchange) showTicketForm(why string) {
	sum := sha256.Sum256([]byte(ticketScript))
	x.reply.w.Header().Set(fieldPolicy, x.reply.pages.policy()+"; connect-src 'self'; script-src 'sha256-"+base64.StdEncoding.EncodeToString(sum[:])+"'; frame-ancestors 'none'")
	x.reply.send(http.StatusOK, htmlKind, x.reply.pages.html(&page{Heading: "Sign in", Text: why, Password: &passwordFields{Script: ticketScript}}))
}

var errCopiedTicket = account.Fail(account.Unbelieved, "the browser's ticket was used before: somebody may have copied it")

// takeTicket asks the browser for a ticket, and signs its user in. Nothing but a ticket counts: where the answer is no, the browser
// must not ask the user for a password.
func (x *exchange) takeTicket() {
	s := x.req.signIn
	q, err := url.ParseQuery(string(x.req.Query))
	if err != nil || s.Tickets == nil {
		x.refuse(problemNoLogin)
		return
	}
	if x.r.Method != http.MethodGet {
		x.refuse(problemMethod)
		return
	}
	if from, _ := x.req.initiator(); from != sameOriginInitiator && from != unnamedInitiator {
		x.refuse(problemCrossSite)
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
		x.d.log.Warn().Err(err).Msg("the end of a login cannot be noted")
	}
	x.reply.send(http.StatusOK, "text/plain; charset=utf-8", []byte("You are signed in.\n"))
}

// useTicket gives the browser a pass, or says why not.
func (x *exchange) useTicket(text string, st *loginState) *problem {
	from, entered := x.req.client.addr.addr, false
	ctx, cancel := context.WithTimeout(x.r.Context(), loginTime)
	defer cancel()
	var busy *problem
	ticket, err := base64.StdEncoding.DecodeString(text)
	if err != nil {
		return problemHead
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
	if entered { // who has a ticket guesses no passwords, so that this is no failure of the address
		x.d.callbacks.leave(from, x.d.cfg.Now(), false)
	}
	switch {
	case busy != nil:
		return busy
	case err != nil:
		x.loginProblem(err) // for the log; nobody sees this answer
		if entered {        // else it was no ticket, as of every computer outside of the domain
			x.ticketRefused(err)
		}
		return problemTicket
	}
	asked, _ := pass.DecodeAsk([]byte(st.back)) // nil for a path
	return x.givePass(u, asked)
}

// ticketRefused takes note of somebody whom the domain knows, and who is not signed in all the same.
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

// isNewTicket reports whether no door has had a ticket before. The one that counts an account's passwords remembers it.
func (d *Door) isNewTicket(ctx context.Context, dir *Directory, ticket guessed) bool {
	return d.count(ctx, dir, ticket, guessRequest{Ticket: true}) == 0
}
