package door

import (
	"encoding/base64"
	"errors"
	"net/http"
	"net/url"
	"time"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/auth/pass"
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
const (
	frameWord  = "sign-in/frame"
	windowWord = "sign-in/window"
)

var problemFrameAnswer = &page.Problem{
	Status: http.StatusForbidden, Code: "sign_in_frame", Title: "This sign-in has expired or belongs to another frame, or your browser blocks cookies in frames.",
}

// frameCall serves the requests that frame.js makes.
func (x *exchange) frameCall() {
	switch {
	case !x.req.signsInFrames():
		x.refuse(page.NotFound)
		return
	case x.r.Method != http.MethodPost:
		x.refuse(page.MethodNotAllowed)
		return
	case !x.req.fromOwnPage():
		x.refuse(page.CrossSite)
		return
	case x.dir == nil || !x.d.passes.Ready():
		x.refuse(page.NotReady)
		return
	}
	form, ok := x.readForm(maxForm)
	if !ok {
		return
	}
	var text string
	var pr *page.Problem
	if form.Has("answer") {
		pr = x.takeFrameAnswer(form.Get("answer"))
	} else {
		text, pr = x.askWindow()
	}
	if pr != nil {
		x.refuse(pr)
		return
	}
	x.reply.send(http.StatusOK, "text/plain; charset=utf-8", []byte(text))
}

// askWindow stores a secret in a cookie of the frame and returns the path for the pop-up window.
func (x *exchange) askWindow() (string, *page.Problem) {
	l, err := x.newLogin()
	value := ""
	if err == nil {
		l.until = x.d.wall().Add(loginLife)
		value, err = x.d.passes.Seal(pass.Begun, l.encode())
	}
	if err != nil {
		x.d.log.Error().Err(err).Msg("cannot start the sign-in of a frame")
		return "", page.Internal
	}
	x.setFrameCookie(cookie.Asked, value, loginLife)
	hash := pass.HashSecret(l.secret[:])
	return x.set.OwnPath + windowWord + "?ask=" + base64.RawURLEncoding.EncodeToString(hash[:]), nil
}

// answerFrame serves the pop-up window, which signs the user in and sends the result to the frame.
func (x *exchange) answerFrame() {
	if !x.req.signsInFrames() {
		x.refuse(page.NotFound)
		return
	}
	ask := pass.Ask{Address: x.req.ownAddress(), Path: "/"}
	q, _ := url.ParseQuery(string(x.req.Query)) // malformed pairs are skipped
	hash, err := base64.RawURLEncoding.DecodeString(q.Get("ask"))
	if err != nil || len(hash) != len(ask.Secret) || x.req.wants() != aPage { // background requests must not get the result
		x.refuse(problemNoLogin)
		return
	}
	copy(ask.Secret[:], hash)
	k, err := x.d.passOf(x.req)
	if err != nil {
		x.refuse(page.UnknownKey)
		return
	}
	if k == nil || !x.req.began.Before(k.recheck) {
		pr := x.signInAt(backPath(x.req), 1, k != nil)
		if pr == nil {
			return
		}
		if k == nil { // an existing sign-in stays valid while the provider is unreachable
			x.refuse(pr)
			return
		}
	}
	answer, err := x.d.passes.SealFrameAnswer(&pass.Answer{Ask: ask, At: x.d.wall(), Pass: k.pass})
	if err != nil {
		x.d.log.Error().Err(err).Str(fieldLogUser, k.pass.Name).Msg("cannot seal the sign-in response for a frame")
		x.refuse(page.Internal)
		return
	}
	x.showWindow(answer)
}

// takeFrameAnswer sets the frame's sign-in cookie. It has the same ID as the window's, so signing out of either ends both.
func (x *exchange) takeFrameAnswer(text string) *page.Problem {
	a, err := x.d.passes.OpenFrameAnswer(text)
	if errors.Is(err, pass.ErrNewKey) {
		return page.UnknownKey
	}
	s, l, now := x.req.signIn, x.loginAs(cookie.Asked, crossCookie), x.d.wall()
	if err != nil || l == nil || !a.For(l.secret[:], x.req.ownAddress(), now) || !s.counts(a.Pass, s.passHost(string(x.req.client.host)), x.d.signOuts(), now) {
		return problemFrameAnswer
	}
	value, err := x.d.sealShort(pass.Framed, a.Pass, func() ([]byte, error) { return a.Pass.EncodeFramed(now) })
	if err != nil {
		x.d.log.Error().Err(err).Str(fieldLogUser, a.Pass.Name).Msg("cannot seal the sign-in cookie of a frame")
		return page.Internal
	}
	if former, _ := x.d.framePassOf(x.req); former != nil && !sameUser(former.pass, a.Pass) { // as in keepPass
		x.d.recordSignOut(x.r.Context(), former)
		x.endSessions()
	}
	x.setFrameCookie(cookie.Asked, "", 0)
	x.setFrameCookie(cookie.Pass, value, s.Life)
	x.d.log.Debug().Str(fieldLogUser, a.Pass.Name).Msg("user signed in from a frame")
	return nil
}

// setFrameCookie is setSignInCookie for a frame.
func (x *exchange) setFrameCookie(name, value string, life time.Duration) {
	x.reply.w.Header().Add("Set-Cookie", setCookieField(crossCookie, http.SameSiteNoneMode, name, value, cookieAge(value, life)))
}
