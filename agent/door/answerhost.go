package door

import (
	"errors"
	"net/url"
	"slices"

	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/door/internal/hostname"
	"github.com/ushercluster/usher/agent/door/page"
)

// startSignIn serves the sign-in page, both for users of this host and for users whom another host has sent here.
func (x *exchange) startSignIn() {
	q, err := url.ParseQuery(string(x.req.Query))
	if ask := q.Get("ask"); err == nil && ask != "" {
		x.answerHost(ask)
		return
	}
	if x.req.loadsFrame() && x.req.signsInFrames() {
		x.showFrame("/")
		return
	}
	if x.confirmSignIn() {
		return
	}
	if pr := x.signInAt(x.startPath(), 1, false); pr != nil {
		x.refuse(pr)
	}
}

// answerHost tells a secondary host or a console which user is signed in here. If the user is not signed in or is due for a
// recheck, it sends the browser to the provider first.
func (x *exchange) answerHost(text string) {
	ask, err := x.d.passes.OpenAsk(text)
	switch {
	case errors.Is(err, pass.ErrNewKey):
		x.refuse(page.UnknownKey)
		return
	case err != nil || x.req.signIn != x.set.Gate || x.req.signIn.isFurther(hostname.Normalize(string(x.req.client.host))):
		x.refuse(problemNoLogin)
		return
	}
	to := x.answerAddress(ask)
	if to == "" {
		x.d.log.Warn().Str("address", ask.Address).Msg("refused a sign-in for an address that belongs to no application and is not in sign_in.consoles")
		x.refuse(problemNoHost)
		return
	}
	if x.req.wants() != aPage { // background requests must not learn the user's identity
		x.refuse(page.SignInRequired)
		return
	}
	k, err := x.d.passOf(x.req)
	if err != nil {
		x.refuse(page.UnknownKey)
		return
	}
	if k == nil || !x.req.began.Before(k.recheck) {
		question, err := ask.Encode()
		pr := page.Internal
		if err == nil {
			pr = x.beginLogin(string(question), 1, k != nil)
		}
		if pr == nil {
			return
		}
		// The provider is unreachable. An existing sign-in stays valid, unless it has expired for a strict application.
		if asks := x.set.ofHost(hostname.OfOrigin(ask.Address)).SignIn; k == nil || asks != nil && !x.d.wall().Before(asks.end(k.pass)) {
			x.refuseLogin(string(question), pr)
			return
		}
	}
	p := *k.pass
	p.Host = hostname.OfOrigin(ask.Address)
	answer, err := x.d.passes.SealAnswer(&pass.Answer{Ask: *ask, At: x.d.wall(), Pass: &p})
	if err != nil {
		x.d.log.Error().Err(err).Str(fieldLogUser, p.Name).Msg("cannot seal the sign-in response for another host")
		x.refuse(page.Internal)
		return
	}
	x.redirect(to + answer)
}

// answerAddress returns the URL that receives the response to a. It returns "" unless the settings name that host or console.
func (x *exchange) answerAddress(a *pass.Ask) string {
	g, host := x.req.signIn, hostname.OfOrigin(a.Address)
	if !g.Reaches(host) {
		return ""
	}
	if slices.Contains(g.Consoles, a.Address) {
		return a.Address + pass.ConsoleAnswerPath
	}
	if s := x.set.signInAtHost(host, x.set.ofHost(host).SignIn); s == nil || s.URL != g.URL || !s.isFurther(host) || s.address(host) != a.Address {
		return ""
	}
	return a.Address + x.set.OwnPath + pass.AnswerPath
}

// leadBack sends a browser that has signed in to the page that it requested, or resumes the sign-in for another host.
func (x *exchange) leadBack(back string) {
	if back[0] == '/' {
		x.redirect(x.req.signIn.URL + back)
		return
	}
	x.leadOn(back)
}

// leadOn is like leadBack but uses a page that refreshes instead of a redirect. After a form is submitted, Chrome and Safari follow
// redirects only to hosts in the form page's CSP form-action. The provider's form and the door's own form allow only this host.
func (x *exchange) leadOn(back string) {
	to := x.req.signIn.URL + back
	if ask, err := pass.DecodeAsk([]byte(back)); err == nil {
		text, err := x.d.passes.SealAsk(ask)
		if err != nil {
			x.d.log.Error().Err(err).Msg("cannot seal the sign-in request of another host")
			x.refuse(page.Internal)
			return
		}
		to = x.req.signIn.URL + x.set.OwnPath + pass.AskPath + text
	}
	x.reply.w.Header().Set("Refresh", "0; url="+to)
	x.reply.show(&page.Page{Heading: "You are signed in", Links: []page.Link{{Text: "Continue", To: to}}})
}
