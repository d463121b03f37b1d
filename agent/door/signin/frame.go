package signin

import (
	_ "embed" // for go:embed
	"encoding/base64"
	"errors"
	"html/template"
	"net/http"
	"net/url"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/door/page"
)

// Providers do not allow their pages in frames, where users could not see which site asks for their password. So a frame signs in
// through a pop-up window on the same host:
//
//	frame (only allowed sites can embed it)                 window
//
//	on click, POST sign-in/frame sets a secret cookie
//	opens sign-in/window with the secret's hash     ────►   signs in like any other page
//	POST sign-in/frame exchanges the Answer and     ◄────   posts an Answer, valid for 60 seconds,
//	the secret for a sign-in cookie                         to its own origin

var problemFrameAnswer = &page.Problem{
	Status: http.StatusForbidden, Code: "sign_in_frame",
	Title: "This sign-in has expired or belongs to another frame, or your browser blocks cookies in frames.",
}

// frameCall serves the requests that frame.js makes.
func (x *flow) frameCall() {
	switch {
	case !x.Frame.Allowed:
		x.refuse(page.NotFound)
		return
	case x.HTTP.Method != http.MethodPost:
		x.refuse(page.MethodNotAllowed)
		return
	case !x.Frame.FromOwnPage:
		x.refuse(page.CrossSite)
		return
	case x.Directory == nil || !x.svc.cfg.Sealer.Ready():
		x.refuse(page.NotReady)
		return
	}
	form, ok := x.ReadForm(maxForm)
	if !ok {
		return
	}
	var text string
	var pr *page.Problem
	if form.Has("answer") {
		pr = x.finishFrameLogin(form.Get("answer"))
	} else {
		text, pr = x.beginFrameLogin()
	}
	if pr != nil {
		x.refuse(pr)
		return
	}
	x.Send(http.StatusOK, "text/plain; charset=utf-8", []byte(text))
}

// beginFrameLogin stores a secret in a cookie of the frame and returns the path for the pop-up window.
func (x *flow) beginFrameLogin() (string, *page.Problem) {
	l, err := x.newLogin()
	value := ""
	if err == nil {
		l.until = x.svc.cfg.Wall().Add(loginLife)
		value, err = x.svc.cfg.Sealer.Seal(pass.Begun, l.encode())
	}
	if err != nil {
		x.svc.log.Error().Err(err).Msg("cannot start the sign-in of a frame")
		return "", page.Internal
	}
	x.setFrameCookie(cookie.Asked, value, loginLife)
	hash := pass.HashSecret(l.secret[:])
	return x.OwnPath + windowPath + "?ask=" + base64.RawURLEncoding.EncodeToString(hash[:]), nil
}

// serveWindow serves the pop-up window, which signs the user in and sends the result to the frame.
func (x *flow) serveWindow() {
	if !x.Frame.Allowed {
		x.refuse(page.NotFound)
		return
	}
	ask := pass.Ask{Address: x.Settings.Origin(x.Host), Path: "/"}
	q, _ := url.ParseQuery(x.Query) // malformed pairs are skipped
	hash, err := base64.RawURLEncoding.DecodeString(q.Get("ask"))
	if err != nil || len(hash) != len(ask.Secret) || x.Dest != ForPage { // background requests must not get the result
		x.refuse(problemNoLogin)
		return
	}
	copy(ask.Secret[:], hash)
	k, err := x.Current()
	if err != nil {
		x.refuse(page.UnknownKey)
		return
	}
	if k == nil || !x.Began.Before(k.Recheck) { // the user must sign in, or is due for a recheck
		pr := x.signInAt(x.Return, 1, k != nil)
		if pr == nil {
			return
		}
		if k == nil { // an existing sign-in stays valid while the provider is unreachable
			x.refuse(pr)
			return
		}
	}
	answer, err := x.svc.cfg.Sealer.SealFrameAnswer(&pass.Answer{Ask: ask, At: x.svc.cfg.Wall(), Pass: k.Pass})
	if err != nil {
		x.svc.log.Error().Err(err).Str(logUser, k.Pass.Name).Msg("cannot seal the sign-in response for a frame")
		x.refuse(page.Internal)
		return
	}
	x.showWindow(answer)
}

// finishFrameLogin sets the frame's sign-in cookie. It has the same ID as the window's, so signing out of either ends both.
func (x *flow) finishFrameLogin(text string) *page.Problem {
	a, err := x.svc.cfg.Sealer.OpenFrameAnswer(text)
	if errors.Is(err, pass.ErrNewKey) {
		return page.UnknownKey
	}
	s, l, now := x.Settings, x.loginAs(cookie.Asked, true), x.svc.cfg.Wall()
	// The answer must be for this frame's secret and origin, and the sign-in in it must still be valid.
	if err != nil || l == nil || !a.For(l.secret[:], x.Settings.Origin(x.Host), now) ||
		!s.Accepts(a.Pass, s.CookieHost(x.Host), x.svc.cfg.SignOuts(), now) {
		return problemFrameAnswer
	}
	value, err := x.svc.sealShort(pass.Framed, a.Pass, func() ([]byte, error) { return a.Pass.EncodeFramed(now) })
	if err != nil {
		x.svc.log.Error().Err(err).Str(logUser, a.Pass.Name).Msg("cannot seal the sign-in cookie of a frame")
		return page.Internal
	}
	// If another user was signed in here, sign that user out now, because this browser could not do so later.
	if former, _ := x.CurrentInFrame(); former != nil && !sameUser(former.Pass, a.Pass) {
		x.svc.recordSignOut(x.HTTP.Context(), former)
		x.EndSessions()
	}
	x.setFrameCookie(cookie.Asked, "", 0)
	x.setFrameCookie(cookie.Pass, value, s.Life)
	x.svc.log.Debug().Str(logUser, a.Pass.Name).Msg("user signed in from a frame")
	return nil
}

var (
	//go:embed frame.js
	frameScript string
	//go:embed framewindow.js
	windowScript string
)

// showFrame serves the page for a frame whose user must sign in or be rechecked. to is the path to load afterward, or "" for the
// current one.
func (x *flow) showFrame(to string) {
	t := locale.InLanguageOf(x.HTTP, x.svc.cfg.Wall())
	p := &page.Page{
		Language: t.Language, Heading: t.T("Please sign in"),
		Text:  t.T("You need to sign in to see this content. Sign-in opens in a separate window."),
		Links: []page.Link{{Text: t.T("Open in a new tab"), To: to, Window: "_blank"}},
		//nolint:gosec // it is embedded
		Frame: &page.Frame{Button: t.T("Sign in"), Script: template.JS(frameScript), Data: map[string]string{
			"address": x.Settings.Origin(x.Host), "call": x.OwnPath + framePath, "to": to,
			"blocked": t.T("Your browser blocked the sign-in window. Allow pop-ups and try again, or open this content in a new tab."),
			"closed":  t.T("After you have signed in, click the button again."),
			"failed":  t.T("Sign-in failed. Try again. If your browser blocks cookies in embedded content, open it in a new tab."),
		}},
	}
	switch {
	case x.Frame.SiteUnknown: // frame.js loads the page again
		p.Frame.Data["again"] = "yes"
	case x.HTTP.Method != http.MethodGet:
		p.Text = t.T("Your data was not submitted. Sign in, then submit it again.")
	case x.User != "": // signed in, but due for a recheck
		p.Heading, p.Text, p.Frame.Button = t.T("Confirm your sign-in"),
			t.T("Your sign-in is checked periodically. A window will open briefly."), t.T("Continue")
	}
	x.svc.cfg.OnRefuse(page.SignInRequired.Code)
	h := x.Header()
	h.Set(page.HeaderError, page.SignInRequired.Code)
	h.Set("WWW-Authenticate", "Bearer") // RFC 9110 15.5.2
	x.sendScripted(http.StatusUnauthorized, p, "connect-src 'self'; "+x.Frame.Sites.Policy)
}

// showWindow serves the pop-up window's page after the user has signed in.
func (x *flow) showWindow(answer string) {
	t := locale.InLanguageOf(x.HTTP, x.svc.cfg.Wall())
	x.sendScripted(http.StatusOK, &page.Page{
		Language: t.Language, Heading: t.T("You are signed in"),
		Text:  t.T("Close this window. If the previous page still shows the sign-in button, click it again."),
		Frame: &page.Frame{Script: template.JS(windowScript), Data: map[string]string{"answer": answer}}, //nolint:gosec // it is embedded
	}, page.NoAncestors)
}

// sendScripted sends a page with a Content-Security-Policy that allows only its own script. policy holds further directives.
func (x *flow) sendScripted(status int, p *page.Page, policy string) {
	x.Header().Set(page.HeaderCSP, x.Pages.ScriptPolicy(p)+"; "+policy)
	x.Send(status, page.ContentType, x.Pages.HTML(p))
}
