package door

import (
	"context"
	"time"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/door/page"
)

var signOutPage = &page.Page{Heading: "Sign out?", Text: "Any unsaved work in the application will be lost.", Button: "Sign out"}

const (
	signOutTime  = 2 * time.Second // timeout for recording a change in the cluster
	signOutRetry = 5 * time.Second

	signOutPatience = 12 * time.Hour // how long a sign-out is retried if the cookie's expiry is unknown
)

// signOut ends the browser's sessions and revokes its sign-in on all doors.
func (x *exchange) signOut() {
	if !x.comesFromHere(signOutPage) {
		return
	}
	if _, err := x.d.passOf(x.req); err != nil || x.dir == nil || !x.d.passes.Ready() { // the sign-out could not be recorded
		x.refuse(page.NotReady)
		return
	}
	word := signedOutWord
	if !x.takePassBack() {
		word += "?later"
	}
	x.endSessions()
	for slot, l := range x.logins() {
		if l != nil {
			x.setSignInCookie(cookie.Login(slot), "", 0)
		}
	}
	if x.loginIn(cookie.Asked) != nil {
		x.setSignInCookie(cookie.Asked, "", 0)
	}
	x.redirect(x.set.OwnPath + word)
}

// takePassBack deletes the browser's sign-in cookie and revokes all copies of it. It returns false if the cluster has not recorded
// that yet.
func (x *exchange) takePassBack() bool {
	k, _ := x.d.passOf(x.req) // delete the cookie even if it cannot be decrypted yet
	x.setSignInCookie(cookie.Pass, "", 0)
	return k == nil || x.d.recordSignOut(x.r.Context(), k)
}

// endPassOf revokes the browser's sign-in on the secondary host that sent asked, which may be nil. The browser may have lost its
// cookie for this host.
func (x *exchange) endPassOf(asked *pass.Ask) {
	if asked == nil {
		return
	}
	if id, name := asked.Remembered(); id != 0 {
		x.d.recordSignOut(x.r.Context(), &knownPass{pass: &pass.Pass{ID: id, Name: name}, until: x.d.cfg.Now().Add(x.req.signIn.Life)})
	}
}

// recordSignOut revokes a sign-in on all doors. See recordEnd.
func (d *Door) recordSignOut(ctx context.Context, k *knownPass) bool {
	return d.recordEnd(ctx, k.pass.ID, k.pass.Name, k.until, func(ctx context.Context) error { return d.cfg.SignOut(ctx, k.pass.Name, k.pass.ID) })
}

// recordEnd calls note to record the revocation of an ID in the cluster. If that fails, it returns false and retries in the
// background until the sign-in would have expired anyway.
func (d *Door) recordEnd(ctx context.Context, of uint64, user string, until time.Time, note func(context.Context) error) bool {
	record := func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, signOutTime)
		defer cancel()
		return note(ctx)
	}
	if _, again := d.signingOut.Load(of); again {
		return false
	}
	err := record(context.WithoutCancel(ctx))
	if err == nil {
		return true
	}
	if _, again := d.signingOut.LoadOrStore(of, true); again {
		return false
	}
	d.log.Warn().Err(err).Str(fieldLogUser, user).Msg("cannot record a sign-out yet; retrying")
	d.spawn(func() {
		defer d.signingOut.Delete(of)
		t := time.NewTicker(signOutRetry)
		defer t.Stop()
		for d.cfg.Now().Before(until) {
			select {
			case <-t.C:
			case <-d.life.ctx.Done():
				return
			}
			if record(d.life.ctx) == nil {
				return
			}
		}
	})
	return false
}

// SignedOut serves the page that confirms a sign-out. It does not redirect to the application, because the provider would silently
// sign the user in again.
func (x *exchange) signedOut() {
	provider := ""
	if p := x.req.signIn.Provider; p != nil {
		ctx, cancel := context.WithTimeout(x.r.Context(), signOutTime)
		defer cancel()
		provider = p.SignOutAddress(ctx)
	}
	t, name, start := locale.InLanguageOf(x.r, x.d.wall()), x.req.signIn.Name, x.startPath()
	if x.set.Portal != nil && x.req.wants() != aFrame { // the portal cannot be shown in a frame
		start = x.set.OwnPath
	}
	p := &page.Page{Language: t.Language, Heading: t.T("You are signed out")}
	if string(x.req.Query) == "later" {
		p.Text = t.T("The cluster cannot record your sign-out right now, but will do so as soon as possible.") + "\n"
	}
	if provider != "" {
		p.Text += t.T("You may still be signed in to %s, which can sign you in here again automatically.", name)
		p.Links = append(p.Links, page.Link{Text: t.T("Also sign out of %s", name), To: provider})
	}
	p.Links = append(p.Links, page.Link{Text: t.T("Sign in again"), To: start})
	if s := x.req.signIn; s.Tickets != nil {
		p.Links = append(p.Links, page.Link{Text: t.T("Sign in with another account"), To: s.URL + x.set.OwnPath + signInWord + "?" + byPassword})
	}
	x.reply.show(p)
}

// endSignIns ends the local sessions of users who have signed out. For expired sign-ins, it ends only the WebSockets and event
// streams.
func (d *Door) endSignIns() {
	outs := d.signOuts()
	if outs == nil {
		return
	}
	// A stream that the engine begins after its session was closed is not in the table below.
	d.admissions.endIf(func(a *admission) bool { return a.pass != nil && a.pass.SignedOut(outs, a.user) })
	browsers := d.owner.EndSignIns(outs)
	// On other hosts, the browser may have a sign-in cookie from an earlier provider session, which the logout does not name.
	for id, user := range browsers {
		k := &knownPass{pass: &pass.Pass{ID: id, Name: user}, until: d.cfg.Now().Add(signOutPatience)}
		d.spawn(func() { d.recordSignOut(d.life.ctx, k) })
	}
}
