package door

import (
	"errors"
	"net/url"
	"slices"

	"github.com/ushercluster/usher/agent/auth/pass"
)

// startSignIn is the page at which users sign in: those of this host, or of another one that asks for them.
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

// answerHost tells another host, or a console, who is signed in here. The provider is asked first, unless it was of late.
func (x *exchange) answerHost(text string) {
	ask, err := x.d.passes.OpenAsk(text)
	switch {
	case errors.Is(err, pass.ErrNewKey):
		x.refuse(problemPassKey)
		return
	case err != nil || x.req.signIn != x.set.Gate || x.req.signIn.isFurther(hostName(string(x.req.client.host))):
		x.refuse(problemNoLogin)
		return
	}
	to := x.answerAddress(ask)
	if to == "" {
		x.d.log.Warn().Str("address", ask.Address).Msg("an address asks who is signed in, and is none of an application or in sign_in.consoles")
		x.refuse(problemNoHost)
		return
	}
	if x.req.wants() != aPage { // nothing may find out in a page's back who its user is
		x.refuse(problemSignIn)
		return
	}
	k, err := x.d.passOf(x.req)
	if err != nil {
		x.refuse(problemPassKey)
		return
	}
	if k == nil || !x.req.began.Before(k.recheck) {
		question, err := ask.Encode()
		pr := problemInternal
		if err == nil {
			pr = x.beginLogin(string(question), 1, k != nil)
		}
		if pr == nil {
			return
		}
		// Else the provider is away, and what it has said holds, but for a strict application.
		if asks := x.set.ofHost(hostOfAddress(ask.Address)).SignIn; k == nil || asks != nil && !x.d.wall().Before(asks.end(k.pass)) {
			x.refuseLogin(string(question), pr)
			return
		}
	}
	p := *k.pass
	p.Host = hostOfAddress(ask.Address)
	answer, err := x.d.passes.SealAnswer(&pass.Answer{Ask: *ask, At: x.d.wall(), Pass: &p})
	if err != nil {
		x.d.log.Error().Err(err).Str(fieldLogUser, p.Name).Msg("answer to another host not sealed")
		x.refuse(problemInternal)
		return
	}
	x.redirect(to + answer)
}

// answerAddress is where an answer goes: to hosts and consoles of the settings alone; else "".
func (x *exchange) answerAddress(a *pass.Ask) string {
	g, host := x.req.signIn, hostOfAddress(a.Address)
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

// leadBack sends a browser that has signed in to the page that it wanted, or to the question of another host, which is answered now.
func (x *exchange) leadBack(back string) {
	if back[0] == '/' {
		x.redirect(x.req.signIn.URL + back)
		return
	}
	x.leadOn(back)
}

// leadOn does so by a page, not a redirect: in Chrome and Safari the page with a form says to which hosts redirects may lead after
// it (form-action of CSP). A provider knows this one alone, and the door's own form allows no other.
func (x *exchange) leadOn(back string) {
	to := x.req.signIn.URL + back
	if ask, err := pass.DecodeAsk([]byte(back)); err == nil {
		text, err := x.d.passes.SealAsk(ask)
		if err != nil {
			x.d.log.Error().Err(err).Msg("question of another host not sealed")
			x.refuse(problemInternal)
			return
		}
		to = x.req.signIn.URL + x.set.OwnPath + pass.AskPath + text
	}
	x.reply.w.Header().Set("Refresh", "0; url="+to)
	x.reply.show(&page{Heading: "You are signed in", Links: []link{{Text: "Continue", To: to}}})
}
