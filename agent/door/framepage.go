package door

import (
	"crypto/sha256"
	_ "embed"
	"encoding/base64"
	"encoding/json"
	"html/template"
	"net/http"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/base/locale"
)

var (
	//go:embed frame.js
	frameScript string
	//go:embed framewindow.js
	windowScript string
)

// frameFields holds the button and script of the sign-in pages for a frame and its pop-up window.
type frameFields struct {
	Button string            // "" for no button
	Data   map[string]string // for the script
	Script template.JS
}

// JSON encodes Data for the script.
func (f *frameFields) JSON() (string, error) {
	b, err := json.Marshal(f.Data)
	return string(b), err
}

// showFrame serves the page for a frame whose user must sign in or be rechecked. to is the path to load afterward, or "" for the
// current one.
func (x *exchange) showFrame(to string) {
	t := locale.InLanguageOf(x.r, x.d.wall())
	p := &page{
		Language: t.Language, Heading: t.T("Please sign in"), Text: t.T("You need to sign in to see this content. Sign-in opens in a separate window."),
		Links: []link{{Text: t.T("Open in a new tab"), To: to, Window: "_blank"}},
		Frame: &frameFields{Button: t.T("Sign in"), Script: template.JS(frameScript), Data: map[string]string{ //nolint:gosec // it is embedded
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
	x.d.metrics.refuse(problemSignIn.Code)
	h := x.reply.w.Header()
	h.Set(fieldError, problemSignIn.Code)
	h.Set("WWW-Authenticate", "Bearer") // RFC 9110 15.5.2
	x.sendScripted(http.StatusUnauthorized, p, "connect-src 'self'; "+x.req.frames().policy)
}

// showWindow serves the pop-up window's page after the user has signed in.
func (x *exchange) showWindow(answer string) {
	t := locale.InLanguageOf(x.r, x.d.wall())
	x.sendScripted(http.StatusOK, &page{
		Language: t.Language, Heading: t.T("You are signed in"), Text: t.T("Close this window. If the previous page still shows the sign-in button, click it again."),
		Frame: &frameFields{Script: template.JS(windowScript), Data: map[string]string{"answer": answer}}, //nolint:gosec // it is embedded
	}, noAncestors)
}

// sendScripted sends a page with a Content-Security-Policy that allows only its own script. policy holds further directives.
func (x *exchange) sendScripted(status int, p *page, policy string) {
	sum := sha256.Sum256([]byte(p.Frame.Script))
	h := x.reply.w.Header()
	h.Set(fieldPolicy, x.reply.pages.policy()+"; script-src 'sha256-"+base64.StdEncoding.EncodeToString(sum[:])+"'; "+policy)
	x.reply.setHSTS(h)
	x.reply.send(status, htmlKind, x.reply.pages.html(p))
}

// forFrame returns a copy of the page whose external links open in a new tab, because providers do not allow their pages in frames.
func (p *page) forFrame() *page {
	own := *p
	own.Links = slices.Clone(p.Links)
	for i := range own.Links {
		if l := &own.Links[i]; strings.Contains(l.To, "://") {
			l.Window = "_blank"
		}
	}
	return &own
}
