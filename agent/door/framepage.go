package door

import (
	"crypto/sha256"
	_ "embed" // for go:embed
	"encoding/base64"
	"html/template"
	"net/http"

	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/door/page"
)

var (
	//go:embed frame.js
	frameScript string
	//go:embed framewindow.js
	windowScript string
)

// showFrame serves the page for a frame whose user must sign in or be rechecked. to is the path to load afterward, or "" for the
// current one.
func (x *exchange) showFrame(to string) {
	t := locale.InLanguageOf(x.r, x.d.wall())
	p := &page.Page{
		Language: t.Language, Heading: t.T("Please sign in"), Text: t.T("You need to sign in to see this content. Sign-in opens in a separate window."),
		Links: []page.Link{{Text: t.T("Open in a new tab"), To: to, Window: "_blank"}},
		Frame: &page.Frame{Button: t.T("Sign in"), Script: template.JS(frameScript), Data: map[string]string{ //nolint:gosec // it is embedded
			"address": x.req.ownAddress(), "call": x.set.OwnPath + frameWord, "to": to,
			"blocked": t.T("Your browser blocked the sign-in window. Allow pop-ups and try again, or open this content in a new tab."),
			"closed":  t.T("After you have signed in, click the button again."),
			"failed":  t.T("Sign-in failed. Try again. If your browser blocks cookies in embedded content, open it in a new tab."),
		}},
	}
	switch {
	case x.req.hidesItsSite():
		p.Frame.Data["again"] = "yes"
	case x.r.Method != http.MethodGet:
		p.Text = t.T("Your data was not submitted. Sign in, then submit it again.")
	case x.user != "":
		p.Heading, p.Text, p.Frame.Button = t.T("Confirm your sign-in"), t.T("Your sign-in is checked periodically. A window will open briefly."), t.T("Continue")
	}
	x.d.metrics.refuse(page.SignInRequired.Code)
	h := x.reply.w.Header()
	h.Set(page.HeaderError, page.SignInRequired.Code)
	h.Set("WWW-Authenticate", "Bearer") // RFC 9110 15.5.2
	x.sendScripted(http.StatusUnauthorized, p, "connect-src 'self'; "+x.req.frames().policy)
}

// showWindow serves the pop-up window's page after the user has signed in.
func (x *exchange) showWindow(answer string) {
	t := locale.InLanguageOf(x.r, x.d.wall())
	x.sendScripted(http.StatusOK, &page.Page{
		Language: t.Language, Heading: t.T("You are signed in"), Text: t.T("Close this window. If the previous page still shows the sign-in button, click it again."),
		Frame: &page.Frame{Script: template.JS(windowScript), Data: map[string]string{"answer": answer}}, //nolint:gosec // it is embedded
	}, page.NoAncestors)
}

// sendScripted sends a page with a Content-Security-Policy that allows only its own script. policy holds further directives.
func (x *exchange) sendScripted(status int, p *page.Page, policy string) {
	sum := sha256.Sum256([]byte(p.Frame.Script))
	h := x.reply.w.Header()
	h.Set(page.HeaderCSP, x.reply.pages.Policy()+"; script-src 'sha256-"+base64.StdEncoding.EncodeToString(sum[:])+"'; "+policy)
	x.reply.setHSTS(h)
	x.reply.send(status, page.ContentType, x.reply.pages.HTML(p))
}
