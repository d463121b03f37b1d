package admin

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"html"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/fsm"
)

// A browser signs in with a company account through the doors, because the provider redirects users back to a door:
//
//	GET /console/sign-in          stores a secret in a cookie, and redirects to sign_in.url with the secret's hash
//	GET /console/sign-in/finish   receives the door's encrypted response, which is valid only with that secret
//
// This prevents another site from signing the browser in as a different user. The secret's cookie is SameSite=Lax, because browsers
// do not send Strict cookies after a redirect from another site.

const (
	consolePath = "/console/"
	signInPath  = "/console/sign-in"

	secretCookieName = cookie.Reserved + "03"
	secretLife       = 10 * time.Minute
	maxSignInTries   = 3
)

// userSignInPages returns the two pages of this flow. They are not part of the API.
func userSignInPages() []route {
	finish, _, _ := strings.Cut(pass.ConsoleAnswerPath, "?")
	page := func(pattern string, handle func(*call)) route {
		return route{method: http.MethodGet, pattern: pattern, access: access{open: true}, handle: handle, query: []parameter{{name: "answer"}, {name: "login"}}}
	}
	return []route{page(signInPath, beginUserSignIn), page(finish, finishUserSignIn)}
}

// consoleAddress returns the entry of sign_in.consoles that matches the request's host, or "" if users cannot sign in there.
func (c *call) consoleAddress(v fsm.View) string {
	if c.from != originTCP || v.Text("sign_in.provider") == "" || v.Text("sign_in.url") == "" || v.Text(settingRoles) == "" {
		return ""
	}
	for _, address := range v.List("sign_in.consoles") {
		address = strings.ToLower(strings.TrimSuffix(address, "/"))
		if _, host, _ := strings.Cut(address, "://"); host == strings.ToLower(c.r.Host) {
			return address
		}
	}
	return ""
}

// signInOffer reports which identity provider, if any, browsers can use at this address instead of a token.
func signInOffer(c *call) (api.SignInOffer, error) {
	v := c.s.cfg.Backend.View()
	c.setView(v)
	if c.consoleAddress(v) == "" {
		return api.SignInOffer{}, nil
	}
	return api.SignInOffer{Provider: v.Text("sign_in.provider")}, nil
}

func beginUserSignIn(c *call) {
	if site := c.r.Header.Get("Sec-Fetch-Site"); site != "" && site != "same-origin" && site != "none" {
		c.redirect(consolePath) // A link from another site must not start a sign-in.
		return
	}
	to := consolePath
	if login := c.param("login"); login != "" { // The user came from usher login.
		to += "?login=" + url.QueryEscape(login)
	}
	c.redirectToDoor(to, 1)
}

// redirectToDoor redirects the browser to the door's sign-in host. After signing in, the browser returns to the console path to.
func (c *call) redirectToDoor(to string, tries byte) {
	v := c.s.cfg.Backend.View()
	address := c.consoleAddress(v)
	if address == "" {
		c.signInPage(http.StatusNotFound, "Sign-in with a company account is not enabled at this address. An administrator can add the address to sign_in.consoles.")
		return
	}
	secret := c.signInSecret()
	if secret == nil { // Reuse the secret if another tab has already started a sign-in.
		secret = make([]byte, 32)
		if _, err := io.ReadFull(c.s.cfg.Rand, secret); err != nil {
			c.fail(err)
			return
		}
	}
	text, err := c.s.cfg.UserSealer.SealAsk(&pass.Ask{Secret: pass.HashSecret(secret), Address: address, Path: to, Tries: tries})
	if err != nil {
		c.s.log.Warn().Err(err).Msg("cannot encrypt the sign-in request for the door")
		c.signInPage(http.StatusServiceUnavailable, "This node has no key for sign-ins yet. Try again in a moment.")
		return
	}
	k := c.newCookie()
	k.Name = strings.Replace(k.Name, cookieName, secretCookieName, 1)
	k.Value, k.SameSite, k.MaxAge = base64.RawURLEncoding.EncodeToString(secret), http.SameSiteLaxMode, int(secretLife/time.Second)
	http.SetCookie(c.w, k)
	c.redirect(strings.TrimSuffix(v.Text("sign_in.url"), "/") + v.Text("door.own_path") + pass.AskPath + text)
}

// signInSecret returns the secret of the browser's sign-in in progress, or nil if there is none.
func (c *call) signInSecret() []byte {
	name := strings.Replace(c.newCookie().Name, cookieName, secretCookieName, 1)
	if k := c.r.CookiesNamed(name); len(k) == 1 {
		if b, err := base64.RawURLEncoding.DecodeString(k[0].Value); err == nil && len(b) == 32 {
			return b
		}
	}
	return nil
}

func finishUserSignIn(c *call) {
	v, now, text := c.s.cfg.Backend.View(), c.now(), c.param("answer")
	address := c.consoleAddress(v)
	if address == "" {
		c.redirectToDoor(consolePath, 1) // This shows the page that explains why sign-in is unavailable.
		return
	}
	a, err := c.s.cfg.UserSealer.OpenAnswer(text)
	switch {
	case errors.Is(err, pass.ErrNewKey):
		c.w.Header().Set("Retry-After", "1")
		c.signInPage(http.StatusServiceUnavailable, "This node does not have the newest key for sign-ins yet. Reload this page in a moment.")
		return
	case err != nil:
		c.signInPage(http.StatusBadRequest, "The sign-in response is not valid.")
		return
	}
	if secret := c.signInSecret(); secret == nil || !a.For(secret, address, now) {
		if a.Ask.Tries >= maxSignInTries {
			c.signInPage(http.StatusBadRequest, "Sign-in failed, because the browser does not accept cookies or the clocks of two nodes differ by more than a minute.")
			return
		}
		c.redirectToDoor(a.Ask.Path, a.Ask.Tries+1)
		return
	}
	sum := sha256.Sum256([]byte(text)) // The ID derives from the response, so replaying it cannot undo a sign-out.
	p := &userCookie{cookieTimes: cookieTimes{now, now}, id: binary.BigEndian.Uint64(sum[:]), Pass: a.Pass}
	who, why := p.check(c.newestView(), "", now)
	if why != "" {
		c.s.log.Info().Str("user", p.Name).Str("why", why).Msg("user not signed in to the console")
		c.signInPage(http.StatusForbidden, why+".")
		return
	}
	sealed, err := c.s.sealUserCookie(p)
	if err != nil {
		c.fail(err)
		return
	}
	c.s.log.Info().Str("user", p.Name).Str("role", string(who.role)).Str("rule", who.rule).Msg("user signed in to the console")
	c.setCookie(sealed)
	c.redirect(address + a.Ask.Path)
}

// newestView returns the state as confirmed by a quorum, so that a role granted a moment ago applies. Without a quorum, it returns
// the local state.
func (c *call) newestView() fsm.View {
	ctx, cancel := context.WithTimeout(c.ctx, fallbackAfter)
	defer cancel()
	if v, err := c.s.cfg.Backend.Read(ctx); err == nil {
		return v
	}
	return c.s.cfg.Backend.View()
}

func (c *call) redirect(to string) {
	c.w.Header().Set("Location", to)
	c.send(http.StatusSeeOther, "text/plain; charset=utf-8", nil)
}

// signInPage responds with an HTML page that explains why the user is not signed in.
func (c *call) signInPage(status int, text string) {
	c.send(status, "text/html; charset=utf-8", []byte(`<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<title>usher</title>
<h1>Not signed in</h1>
<p>`+html.EscapeString(text)+`</p>
<p><a href="`+consolePath+`">Back to the console</a></p>
</html>
`))
}
