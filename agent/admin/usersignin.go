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

// A browser signs in with the company's account by way of the doors, where the provider sends users back to:
//
//	GET /console/sign-in            a secret in a cookie; on to sign_in.url, with its hash
//	GET /console/sign-in/finish     from there, with a sealed answer that counts with the secret alone
//
// So no other site can sign a browser in as somebody else. The secret's cookie is Lax, because browsers send no Strict one when
// another site has led them here.

const (
	consolePath = "/console/"
	signInPath  = "/console/sign-in"

	secretCookieName = cookie.Reserved + "03"
	secretLife       = 10 * time.Minute
	maxSignInTries   = 3
)

// userSignInPages are for browsers that follow links, and no part of the API.
func userSignInPages() []route {
	finish, _, _ := strings.Cut(pass.ConsoleAnswerPath, "?")
	page := func(pattern string, handle func(*call)) route {
		return route{method: http.MethodGet, pattern: pattern, access: access{open: true}, handle: handle, query: []parameter{{name: "answer"}, {name: "login"}}}
	}
	return []route{page(signInPath, beginUserSignIn), page(finish, finishUserSignIn)}
}

// consoleAddress is the entry of sign_in.consoles for the host that a browser has asked; "" if users cannot sign in there.
func (c *call) consoleAddress(v fsm.View) string {
	if c.from != originTCP || c.s.cfg.UserSealer == nil || v.Text("sign_in.provider") == "" || v.Text("sign_in.url") == "" || v.Text(settingRoles) == "" {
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

// signInOffer says how browsers can sign in here beside a token.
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
		c.redirect(consolePath) // who comes by another site's link has not asked to sign in
		return
	}
	to := consolePath
	if login := c.param("login"); login != "" { // of a terminal
		to += "?login=" + url.QueryEscape(login)
	}
	c.askDoor(to, 1)
}

// askDoor sends the browser to the host where users sign in, and then to a page of the console.
func (c *call) askDoor(to string, tries byte) {
	v := c.s.cfg.Backend.View()
	address := c.consoleAddress(v)
	if address == "" {
		c.signInPage(http.StatusNotFound, "Nobody can sign in with the company's account at this address. An administrator can add it to sign_in.consoles.")
		return
	}
	secret := c.signInSecret()
	if secret == nil { // else another tab has begun
		secret = make([]byte, 32)
		if _, err := io.ReadFull(c.s.cfg.Rand, secret); err != nil {
			c.fail(err)
			return
		}
	}
	text, err := c.s.cfg.UserSealer.SealAsk(&pass.Ask{Secret: pass.HashSecret(secret), Address: address, Path: to, Tries: tries})
	if err != nil {
		c.s.log.Warn().Err(err).Msg("question for the door not sealed")
		c.signInPage(http.StatusServiceUnavailable, "This node has no key for sign-ins yet. Try again in a moment.")
		return
	}
	k := c.newPassCookie()
	k.Name = strings.Replace(k.Name, passCookieName, secretCookieName, 1)
	k.Value, k.SameSite, k.MaxAge = base64.RawURLEncoding.EncodeToString(secret), http.SameSiteLaxMode, int(secretLife/time.Second)
	http.SetCookie(c.w, k)
	c.redirect(strings.TrimSuffix(v.Text("sign_in.url"), "/") + v.Text("door.own_path") + pass.AskPath + text)
}

// signInSecret is what this browser keeps of a sign-in that it has begun; nil for nothing.
func (c *call) signInSecret() []byte {
	name := strings.Replace(c.newPassCookie().Name, passCookieName, secretCookieName, 1)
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
		c.askDoor(consolePath, 1) // says why not
		return
	}
	a, err := c.s.cfg.UserSealer.OpenAnswer(text)
	switch {
	case errors.Is(err, pass.ErrNewKey):
		c.w.Header().Set("Retry-After", "1")
		c.signInPage(http.StatusServiceUnavailable, "This node does not have the newest key for sign-ins yet. Reload this page in a moment.")
		return
	case err != nil:
		c.signInPage(http.StatusBadRequest, "This is no answer to a sign-in.")
		return
	}
	if secret := c.signInSecret(); secret == nil || !a.For(secret, address, now) {
		if a.Ask.Tries >= maxSignInTries {
			c.signInPage(http.StatusBadRequest, "Nobody was signed in, because the browser keeps no cookies, or the clocks of two nodes differ by more than a minute.")
			return
		}
		c.askDoor(a.Ask.Path, a.Ask.Tries+1)
		return
	}
	sum := sha256.Sum256([]byte(text)) // who brings an answer again after signing out stays signed out
	p := &userPass{passTimes: passTimes{now, now}, id: binary.BigEndian.Uint64(sum[:]), Pass: a.Pass}
	who, why := p.check(c.newestView(), "", now)
	if why != "" {
		c.s.log.Info().Str("user", p.Name).Str("why", why).Msg("user not signed in to the console")
		c.signInPage(http.StatusForbidden, why+".")
		return
	}
	sealed, err := c.s.sealUserPass(p)
	if err != nil {
		c.fail(err)
		return
	}
	c.s.log.Info().Str("user", p.Name).Str("role", string(who.role)).Str("rule", who.rule).Msg("user signed in to the console")
	c.setPassCookie(sealed)
	c.redirect(address + a.Ask.Path)
}

// newestView is the state as a majority has it, so that a role counts that was given a moment ago; without one, this node's own.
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

// signInPage tells a person why they are not signed in.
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
