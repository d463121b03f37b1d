package door

import (
	"cmp"
	"context"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/door/internal/hostname"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/door/signin"
	"github.com/ushercluster/usher/agent/placement"
)

// signIn responds to a request whose user must sign in or is due for a recheck. It returns false if the request may continue.
func (x *exchange) signIn() bool { return x.d.signIn.Challenge(signInExchange{x}, x.signInRequest()) }

// signInRequest describes the request to the sign-in service.
func (x *exchange) signInRequest() signin.Request {
	r := x.req
	from, _ := r.initiator()
	return signin.Request{
		HTTP: x.r, Query: string(r.Query), Return: backPath(r), Host: string(r.client.host), Client: r.client.addr, Began: r.began,
		User: x.user, Dest: r.destination(), CrossOrigin: from != sameOriginInitiator && from != unnamedInitiator,
		Frame: signin.FrameRequest{
			Sites: r.frames(), Allowed: r.signsInFrames(), SignedIn: r.inFrame(), FromOwnPage: r.fromOwnPage(),
			SiteUnknown: r.embedderUnknown(),
		},
		Settings: r.signIn, SignInHost: r.signIn == x.set.Gate, OwnPath: x.set.OwnPath, Portal: x.set.Portal != nil,
		Pages: x.reply.pages, Directory: x.dir,
	}
}

// backPath returns the path and query to return to after signing in. It begins with a slash and is appended to a configured origin,
// so it cannot lead to another site.
func backPath(r *request) string {
	b := r.wholePath()
	if r.Query != nil {
		b = append(append(append([]byte(nil), b...), '?'), r.Query...)
	}
	if len(b) > pass.MaxPath || len(b) == 0 || b[0] != '/' { // some providers reject a long state
		return "/"
	}
	return string(b)
}

// signInExchange implements signin.Exchange, where its methods are documented.
type signInExchange struct{ *exchange }

func (x signInExchange) Header() http.Header                       { return x.reply.w.Header() }
func (x signInExchange) Send(status int, kind string, body []byte) { x.reply.send(status, kind, body) }
func (x signInExchange) Show(p *page.Page)                         { x.reply.show(p) }
func (x signInExchange) Confirm(question *page.Page) bool          { return x.requireSameOrigin(question) }
func (x signInExchange) EndSessions()                              { x.endSessions(true) }
func (x signInExchange) Record(kind audit.Kind, user, why string)  { x.record(kind, user, why) }

func (x signInExchange) Refuse(pr *page.Problem, user string) {
	x.user = user
	x.refuse(pr)
}

func (x signInExchange) ReadForm(most int) (url.Values, bool) {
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

func (x signInExchange) Current() (*signin.Current, error) { return currentOf(x.d.passOf(x.req)) }
func (x signInExchange) CurrentInFrame() (*signin.Current, error) {
	return currentOf(x.d.framePassOf(x.req))
}

func currentOf(k *knownPass, err error) (*signin.Current, error) {
	if k == nil {
		return nil, err
	}
	return &signin.Current{Pass: k.pass, Until: k.until, Recheck: k.recheck, Renew: k.renew}, err
}

func (x signInExchange) cookieKind(frame bool) cookieKind {
	if frame {
		return crossCookie
	}
	return signInCookieKind(x.req.signIn)
}

func (x signInExchange) Cookies(name string, frame bool) (values []string) {
	for i := range x.req.cookies {
		if c := &x.req.cookies[i]; c.is(name, x.cookieKind(frame)) {
			values = append(values, string(c.value))
		}
	}
	return values
}

// SetCookie uses SameSite=Lax, because the provider redirects from another site. A frame's cookie always gets SameSite=None.
func (x signInExchange) SetCookie(name, value string, maxAge int, frame bool) {
	x.Header().Add("Set-Cookie", setCookieField(x.cookieKind(frame), http.SameSiteLaxMode, name, value, maxAge))
}

func (x signInExchange) SettingsAt(host string) (application, pages *signin.Settings) {
	application = x.set.ofHost(host).SignIn
	return application, x.set.signInAtHost(host, application)
}

func (x signInExchange) HasEngines() bool {
	return x.dir == nil || slices.ContainsFunc(x.dir.Engines, func(c placement.Candidate) bool { return x.set.has(c.Engine) })
}

// reportOpening reports a signed-in user's groups to Config.Member before a session opens.
func (x *exchange) reportOpening() {
	if x.d.cfg.Member == nil || x.req.sessionSignIn().ID == 0 {
		return
	}
	if k, _ := x.d.passOf(x.req); k != nil {
		x.d.signIn.ReportMembership(x.r.Context(), signin.Membership{User: k.pass.Name, In: k.in, Opens: true})
	}
}

// LockedFor returns how long it takes until the passwords of a provider's subject are checked again.
func (d *Door) LockedFor(ctx context.Context, provider, subject string) time.Duration {
	return d.signIn.LockedFor(ctx, cmp.Or(d.cfg.Directory(), new(peers.Directory)), signin.HashAccount(provider, subject))
}

// Locks is LockedFor for a page of subjects.
func (d *Door) Locks(ctx context.Context, provider string, subjects []string) []time.Duration {
	accounts := make([]signin.AccountHash, len(subjects))
	for i, subject := range subjects {
		accounts[i] = signin.HashAccount(provider, subject)
	}
	return d.signIn.Locks(ctx, cmp.Or(d.cfg.Directory(), new(peers.Directory)), accounts)
}

// endSignIns ends the local sessions of users who have signed out. For expired sign-ins, it ends only the WebSockets and event
// streams.
func (d *Door) endSignIns() {
	outs := d.signOuts()
	if outs == nil {
		return
	}
	// End the streams here too, because d.owner.EndSignIns does not find a stream that the engine begins after its session was
	// closed.
	d.admissions.endIf(func(a *admission) ending.Reason {
		if a.pass != nil && a.pass.SignedOut(outs, a.User) {
			return a.pass.WhySignedOut(outs)
		}
		return 0
	})
	browsers := d.owner.EndSignIns(outs)
	// On other hosts, the browser may have a sign-in cookie from an earlier provider session, which the logout does not name.
	for id, user := range browsers {
		d.signIn.Revoke(id, user)
	}
}

// endSignedOutUsers ends the streams and local sessions of users who have just been signed out, if a token, a header or a service
// identifies them. Such users have no sign-in that could be revoked, so each sign-out takes effect once.
func (d *Door) endSignedOutUsers() {
	if d.cfg.Directory() == nil { // Until the state is loaded, old sign-outs would look new.
		return
	}
	before, outs := d.sweptOuts, d.signOuts()
	if outs == nil {
		outs = new(pass.SignOuts)
	}
	if d.sweptOuts = outs; before == nil || before == outs || maps.Equal(before.Users, outs.Users) {
		return
	}
	set, signedOut := d.settings(), func(user string) bool { return outs.Users[user] > before.Users[user] }
	d.admissions.endIf(func(a *admission) ending.Reason {
		if a.pass == nil && signedOut(a.User) {
			return ending.SignedOut
		}
		return 0
	})
	for _, s := range d.owner.List(func(s session.Info) bool { return signedOut(s.User) }) {
		if set.OfEngine(s.Engine.Name()).SignIn == nil {
			d.owner.End(s.ID, ending.SignedOut)
		}
	}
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
