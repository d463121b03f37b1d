package signin

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/door/page"
)

var signOutPage = &page.Page{Heading: "Sign out?", Text: "Any unsaved work in the application will be lost.", Button: "Sign out"}

const (
	signOutTime  = 2 * time.Second // timeout for recording a change in the cluster
	signOutRetry = 5 * time.Second

	signOutPatience = 12 * time.Hour // how long a sign-out is retried if the cookie's expiry is unknown
)

// signOut ends the browser's sessions and revokes its sign-in on all doors.
func (x *flow) signOut() {
	if !x.Confirm(signOutPage) {
		return
	}
	// Refuse while the door is starting, because it could not record the sign-out yet.
	if _, err := x.Current(); err != nil || x.Directory == nil || !x.svc.cfg.Sealer.Ready() {
		x.refuse(page.NotReady)
		return
	}
	word := SignedOutPath
	if !x.revokePass() {
		word += "?later"
	}
	x.EndSessions()
	for slot, l := range x.logins() {
		if l != nil {
			x.setSignInCookie(cookie.Login(slot), "", 0)
		}
	}
	if x.loginIn(cookie.Asked) != nil {
		x.setSignInCookie(cookie.Asked, "", 0)
	}
	x.redirect(x.OwnPath + word)
}

// revokePass deletes the browser's sign-in cookie and revokes all copies of it. It returns false if the cluster has not recorded
// that yet.
func (x *flow) revokePass() bool {
	k, _ := x.Current() // delete the cookie even if it cannot be decrypted yet
	x.setSignInCookie(cookie.Pass, "", 0)
	return k == nil || x.svc.recordSignOut(x.HTTP.Context(), k)
}

// endPassOf revokes the browser's sign-in on the secondary host that sent hostRequest, which may be nil. The browser may have lost its
// cookie for this host.
func (x *flow) endPassOf(hostRequest *pass.Ask) {
	if hostRequest == nil {
		return
	}
	if id, name := hostRequest.Remembered(); id != 0 {
		x.svc.recordSignOut(x.HTTP.Context(), &Current{Pass: &pass.Pass{ID: id, Name: name}, Until: x.svc.cfg.Now().Add(x.Settings.Life)})
	}
}

// recordSignOut revokes a sign-in on all doors. See recordEnd.
func (svc *Service) recordSignOut(ctx context.Context, k *Current) bool {
	return svc.recordEnd(ctx, k.Pass.ID, k.Pass.Name, k.Until,
		func(ctx context.Context) error { return svc.cfg.SignOut(ctx, k.Pass.Name, k.Pass.ID) })
}

// Revoke revokes a user's sign-in on all doors. It works in the background and retries for up to signOutPatience.
func (svc *Service) Revoke(id uint64, user string) {
	k := &Current{Pass: &pass.Pass{ID: id, Name: user}, Until: svc.cfg.Now().Add(signOutPatience)}
	svc.cfg.Go(func() { svc.recordSignOut(svc.ctx, k) })
}

// recordEnd calls note to record the revocation of an ID in the cluster. If that fails, it returns false and retries in the
// background until the sign-in would have expired anyway.
func (svc *Service) recordEnd(ctx context.Context, of uint64, user string, until time.Time, note func(context.Context) error) bool {
	record := func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, signOutTime)
		defer cancel()
		return note(ctx)
	}
	if _, again := svc.signingOut.Load(of); again { // it is already being retried
		return false
	}
	err := record(context.WithoutCancel(ctx))
	if err == nil {
		return true
	}
	if _, again := svc.signingOut.LoadOrStore(of, true); again { // a concurrent call has started the retries
		return false
	}
	svc.log.Warn().Err(err).Str(logUser, user).Msg("cannot record a sign-out yet; retrying")
	svc.cfg.Go(func() {
		defer svc.signingOut.Delete(of)
		t := time.NewTicker(signOutRetry)
		defer t.Stop()
		for svc.cfg.Now().Before(until) {
			select {
			case <-t.C:
			case <-svc.ctx.Done():
				return
			}
			if record(svc.ctx) == nil {
				return
			}
		}
	})
	return false
}

// signedOut serves the page that confirms a sign-out. It does not redirect to the application, because the provider would silently
// sign the user in again.
func (x *flow) signedOut() {
	provider, own := x.providerSignOut()
	t, name, start := x.locale(), x.Settings.Name, x.startPath()
	also := page.Link{Text: t.T("Also sign out of %s", name), To: provider}
	if own && x.Query == providerQuery {
		x.beginProviderSignOut(t, also)
		return
	}
	if x.Portal && x.Dest != ForFrame { // the portal cannot be shown in a frame
		start = x.OwnPath
	}
	p := &page.Page{Language: t.Language, Heading: t.T("You are signed out")}
	if x.Query == "later" {
		p.Text = t.T("The cluster cannot record your sign-out right now, but will do so as soon as possible.") + "\n"
	}
	if provider != "" {
		p.Text += t.T("You may still be signed in to %s, which can sign you in here again automatically.", name)
		p.Links = append(p.Links, also)
	}
	p.Links = append(p.Links, page.Link{Text: t.T("Sign in again"), To: start})
	if s := x.Settings; s.Tickets != nil {
		p.Links = append(p.Links, page.Link{
			Text: t.T("Sign in with another account"), To: s.URL + x.OwnPath + SignInPath + "?" + byPassword,
		})
	}
	x.Show(p)
}

const maxLogout = 32 << 10

var (
	problemLogout = &page.Problem{
		Status: http.StatusBadRequest, Code: "sign_in_logout",
		Title: "This is not a valid logout token from this site's identity provider.",
	}
	problemLogoutLater = &page.Problem{
		Status: http.StatusServiceUnavailable, Code: "sign_in_logout",
		Title: "The logout cannot be checked or recorded now. Please send it again.", RetryAfter: 5 * time.Second,
	}
)

// serveLogout serves the provider's notification that it has signed a user out (OpenID Connect Back-Channel Logout 1.0). The
// endpoint is public, so failures are rate-limited like failed logins.
func (x *flow) serveLogout() {
	provider, ok := x.Settings.Provider.(LogoutProvider)
	switch {
	case !ok:
		x.refuse(page.NotFound)
		return
	case x.HTTP.Method != http.MethodPost:
		x.refuse(page.MethodNotAllowed)
		return
	}
	form, ok := x.ReadForm(maxLogout)
	if !ok {
		return
	}
	from := x.Client.IP
	if pr := x.svc.logouts.enter(from, x.svc.cfg.Now()); pr != nil {
		x.refuse(pr)
		return
	}
	// Finish even if the provider stops waiting.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(x.HTTP.Context()), providerTimeout)
	defer cancel()
	out, err := provider.ReadLogout(ctx, form.Get("logout_token"))
	x.svc.logouts.leave(from, x.svc.cfg.Now(), err != nil)
	if err != nil {
		x.svc.log.Warn().Err(err).Bytes(logClient, x.Client.Text).Msg("rejected a logout token")
		if e, ok := errors.AsType[*account.Error](err); ok && e.Kind == account.Unreachable {
			x.refuse(problemLogoutLater)
		} else {
			x.refuse(problemLogout)
		}
		return
	}
	marks := []uint64{cmp.Or(pass.SessionMark(out.Session), pass.SubjectMark(out.Subject))}
	// Also end the user's sign-ins whose ID token named no provider session, because the logout may be meant for any of them.
	if out.Session != "" && out.Subject != "" {
		marks = append(marks, pass.UnknownSessionMark(out.Subject))
	}
	recorded := true
	for _, of := range marks {
		record := func(ctx context.Context) error { return x.svc.cfg.LogOut(ctx, of) }
		recorded = x.svc.recordEnd(ctx, of, out.Subject, x.svc.cfg.Now().Add(x.Settings.Life), record) && recorded
	}
	if !recorded {
		x.refuse(problemLogoutLater)
		return
	}
	x.svc.log.Info().Str("subject", out.Subject).Bool("all_browsers", out.Session == "").Msg("the provider has signed a user out")
	x.Send(http.StatusOK, "text/plain; charset=utf-8", nil)
}
