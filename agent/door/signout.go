package door

import (
	"context"
	"time"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/base/locale"
)

var signOutPage = &page{Heading: "Sign out?", Text: "What you have not saved in the application is lost.", Button: "Sign out"}

const (
	signOutTime  = 2 * time.Second // for the cluster to take note
	signOutRetry = 5 * time.Second

	signOutPatience = 12 * time.Hour // for a cluster without a majority, where the end of a pass is not known
)

// signOut ends what the browser has here, as leave does, and its pass everywhere.
func (x *exchange) signOut() {
	if !x.comesFromHere(signOutPage) {
		return
	}
	if _, err := x.d.passOf(x.req); err != nil || x.dir == nil || !x.d.passes.Ready() { // nobody could note whose pass has ended
		x.refuse(problemNotReady)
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

// takePassBack ends the browser's pass, here and wherever it was copied to. It returns false when the cluster does not know yet.
func (x *exchange) takePassBack() bool {
	k, _ := x.d.passOf(x.req) // one that cannot be read yet is taken back all the same
	x.setSignInCookie(cookie.Pass, "", 0)
	return k == nil || x.d.recordSignOut(x.r.Context(), k)
}

// endPassOf ends the pass that the browser has at a host that asks, nil for none: this one may have forgotten its own.
func (x *exchange) endPassOf(asked *pass.Ask) {
	if asked == nil {
		return
	}
	if id, name := asked.Remembered(); id != 0 {
		x.d.recordSignOut(x.r.Context(), &knownPass{pass: &pass.Pass{ID: id, Name: name}, until: x.d.cfg.Now().Add(x.req.signIn.Life)})
	}
}

// recordSignOut has the cluster end a pass at every door: see recordEnd.
func (d *Door) recordSignOut(ctx context.Context, k *knownPass) bool {
	return d.recordEnd(ctx, k.pass.ID, k.pass.Name, k.until, func(ctx context.Context) error { return d.cfg.SignOut(ctx, k.pass.Name, k.pass.ID) })
}

// recordEnd has the cluster note that what a number stands for has ended. It returns false when that is still to be done: then it
// is tried until it would have ended by itself.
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
	d.log.Warn().Err(err).Str(fieldLogUser, user).Msg("a sign-out cannot be recorded yet, and is tried again")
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

// signedOut says so, and does not lead back: the provider would sign the user in again, without a question.
func (x *exchange) signedOut() {
	provider := ""
	if p := x.req.signIn.Provider; p != nil {
		ctx, cancel := context.WithTimeout(x.r.Context(), signOutTime)
		defer cancel()
		provider = p.SignOutAddress(ctx)
	}
	t, name, start := locale.InLanguageOf(x.r, x.d.wall()), x.req.signIn.Name, x.startPath()
	if x.set.Portal != nil && x.req.wants() != aFrame { // it shows in none
		start = x.set.OwnPath
	}
	p := &page{Language: t.Language, Heading: t.T("You are signed out")}
	if string(x.req.Query) == "later" {
		p.Text = t.T("The cluster cannot take note of it now. It will as soon as it can.") + "\n"
	}
	if provider != "" {
		p.Text += t.T("%s may still know you, and sign you in again without a question.", name)
		p.Links = append(p.Links, link{Text: t.T("Sign out of %s, too", name), To: provider})
	}
	p.Links = append(p.Links, link{Text: t.T("Sign in again"), To: start})
	if s := x.req.signIn; s.Tickets != nil {
		p.Links = append(p.Links, link{Text: t.T("Sign in as somebody else"), To: s.URL + x.set.OwnPath + signInWord + "?" + byPassword})
	}
	x.reply.show(p)
}

// endSignIns ends the sessions of engines beside this agent whose user was signed out, and the WebSockets and event streams of
// those whose pass has come to its end.
func (d *Door) endSignIns() {
	outs := d.signOuts()
	if outs == nil {
		return
	}
	// A stream that the engine begins after its session was closed is not in the table below.
	d.admissions.endIf(func(a *admission) bool { return a.pass != nil && a.pass.signedOut(outs, a.user) })
	now := d.wall().Unix()
	var out, old []SessionID
	var open []socket
	browsers := map[uint64]string{} // users by the ID of their pass
	d.owner.table.each(func(r *row) {
		switch {
		case r.pass == nil:
		case r.pass.signedOut(outs, r.user):
			out = append(out, r.id)
			if m := r.pass; outs.LoggedOut(pass.Origin{Session: m.origin.Session}, m.revision) && !outs.Ended(m.id, r.user, m.revision) {
				browsers[m.id] = r.user
			}
		case now >= r.pass.until && r.inFlight > 0:
			old, open = append(old, r.id), append(open, r.sockets...)
		}
	})
	for _, id := range out {
		d.CloseSession(id)
	}
	closeSockets(open, closeServiceRestart)
	d.endStreams(old)
	// At other hosts a browser may have a pass from a former session of the provider, which its logout does not name.
	for id, user := range browsers {
		k := &knownPass{pass: &pass.Pass{ID: id, Name: user}, until: d.cfg.Now().Add(signOutPatience)}
		d.spawn(func() { d.recordSignOut(d.life.ctx, k) })
	}
}
