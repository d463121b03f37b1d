package door

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/door/page"
)

const maxLogout = 32 << 10

var (
	problemLogout      = &page.Problem{Status: http.StatusBadRequest, Code: "sign_in_logout", Title: "This is not a valid logout token from this site's identity provider."}
	problemLogoutLater = &page.Problem{Status: http.StatusServiceUnavailable, Code: "sign_in_logout", Title: "The logout cannot be checked or recorded now. Please send it again.", RetryAfter: 5 * time.Second}
)

// takeLogout serves the provider's notification that it has signed a user out (OpenID Connect Back-Channel Logout 1.0). The
// endpoint is public, so failures are rate-limited like failed logins.
func (x *exchange) takeLogout() {
	provider, ok := x.req.signIn.Provider.(LogoutProvider)
	switch {
	case !ok:
		x.refuse(page.NotFound)
		return
	case x.r.Method != http.MethodPost:
		x.refuse(page.MethodNotAllowed)
		return
	}
	form, ok := x.readForm(maxLogout)
	if !ok {
		return
	}
	from := x.req.client.addr.IP
	if pr := x.d.logouts.enter(from, x.d.cfg.Now()); pr != nil {
		x.refuse(pr)
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(x.r.Context()), loginTime) // finish even if the provider stops waiting
	defer cancel()
	out, err := provider.ReadLogout(ctx, form.Get("logout_token"))
	x.d.logouts.leave(from, x.d.cfg.Now(), err != nil)
	if err != nil {
		x.d.log.Warn().Err(err).Bytes(fieldLogClient, x.req.client.addr.Text).Msg("rejected a logout token")
		if e := (*account.Error)(nil); errors.As(err, &e) && e.Kind == account.Unreachable {
			x.refuse(problemLogoutLater)
		} else {
			x.refuse(problemLogout)
		}
		return
	}
	marks := []uint64{cmp.Or(pass.SessionMark(out.Session), pass.SubjectMark(out.Subject))}
	if out.Session != "" && out.Subject != "" { // any sign-in whose ID token named no session may be the one that is meant
		marks = append(marks, pass.UnknownSessionMark(out.Subject))
	}
	recorded := true
	for _, of := range marks {
		record := func(ctx context.Context) error { return x.d.cfg.LogOut(ctx, of) }
		recorded = x.d.recordEnd(ctx, of, out.Subject, x.d.cfg.Now().Add(x.req.signIn.Life), record) && recorded
	}
	if !recorded {
		x.refuse(problemLogoutLater)
		return
	}
	x.d.log.Info().Str("subject", out.Subject).Bool("all_browsers", out.Session == "").Msg("the provider has signed a user out")
	x.reply.send(http.StatusOK, "text/plain; charset=utf-8", nil)
}
