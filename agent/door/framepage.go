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

// frameFields are what the pages of a frame and of its window have beside their text.
type frameFields struct {
	Button string            // "": there is none
	Data   map[string]string // for the script
	Script template.JS
}

// JSON is Data as the script reads it.
func (f *frameFields) JSON() (string, error) {
	b, err := json.Marshal(f.Data)
	return string(b), err
}

// showFrame answers a frame whose user has to sign in, or has to be asked for again. to is the path where it goes on; "" for the same.
func (x *exchange) showFrame(to string) {
	t := locale.InLanguageOf(x.r, x.d.wall())
	p := &page{
		Language: t.Language, Heading: t.T("Please sign in"), Text: t.T("This part of the page is for signed-in users. You sign in in a window of its own."),
		Links: []link{{Text: t.T("Open in a new tab"), To: to, Window: "_blank"}},
		Frame: &frameFields{Button: t.T("Sign in"), Script: template.JS(frameScript), Data: map[string]string{ //nolint:gosec // it is embedded
			"address": x.req.ownAddress(), "call": x.set.OwnPath + frameWord, "to": to,
			"blocked": t.T("Your browser has not opened the window. Allow pop-ups for this page and try again, or open this part in a new tab."),
			"closed":  t.T("When you have signed in, press the button once more."),
			"failed":  t.T("That did not work. Try again. If your browser keeps no cookies for parts of pages, open this part in a new tab."),
		}},
	}
	switch {
	case x.req.hidesItsSite():
		p.Frame.Data["again"] = "yes"
	case x.r.Method != http.MethodGet:
		p.Text = t.T("What you sent has not arrived. Sign in, then send it again.")
	case x.user != "":
		p.Heading, p.Text, p.Frame.Button = t.T("Is it still you?"), t.T("Your sign-in is checked from time to time. A window opens for a moment."), t.T("Continue")
	}
	x.d.metrics.refuse(problemSignIn.Code)
	h := x.reply.w.Header()
	h.Set(fieldError, problemSignIn.Code)
	h.Set("WWW-Authenticate", "Bearer") // RFC 9110 15.5.2
	x.sendScripted(http.StatusUnauthorized, p, "connect-src 'self'; "+x.req.frames().policy)
}

// showWindow answers the window, whose user is signed in.
func (x *exchange) showWindow(answer string) {
	t := locale.InLanguageOf(x.r, x.d.wall())
	x.sendScripted(http.StatusOK, &page{
		Language: t.Language, Heading: t.T("You are signed in"), Text: t.T("Close this window. If the page that you came from still shows its button, press it once more."),
		Frame: &frameFields{Script: template.JS(windowScript), Data: map[string]string{"answer": answer}}, //nolint:gosec // it is embedded
	}, noAncestors)
}

// sendScripted sends a page whose script may run, and no other. policy is what else it says of itself.
func (x *exchange) sendScripted(status int, p *page, policy string) {
	sum := sha256.Sum256([]byte(p.Frame.Script))
	h := x.reply.w.Header()
	h.Set(fieldPolicy, x.reply.pages.policy()+"; script-src 'sha256-"+base64.StdEncoding.EncodeToString(sum[:])+"'; "+policy)
	x.reply.setHSTS(h)
	x.reply.send(status, htmlKind, x.reply.pages.html(p))
}

// forFrame is the page with links that leave the frame where they lead to other hosts: a provider does not show its pages there.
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
