package signin

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/admin/rest"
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

// The path, the cookie and the limits of this flow.
const (
	signInPath = "/console/sign-in"

	secretCookieName = cookie.Reserved + "03"
	secretLife       = 10 * time.Minute // how long a sign-in at the provider may take
	MaxSignInTries   = 3                // ends the redirect loop of a browser that accepts no cookies
)

// consoleAddress returns the address of api.host or the entry of sign_in.consoles that matches the request's host, or "" if users
// cannot sign in there.
func (h *Service) consoleAddress(c *rest.Call, v fsm.View) string {
	if c.Origin != rest.OriginTCP || fsm.SignInProvider.In(v) == "" || fsm.SignInURL.In(v) == "" ||
		fsm.TextKey(fsm.SignInRoles).In(v) == "" {
		return ""
	}
	for _, address := range append(fsm.SignInConsoles.In(v), v.ConsoleOrigin(h.TLSPort)) {
		address = strings.ToLower(strings.TrimSuffix(address, "/"))
		if _, host, _ := strings.Cut(address, "://"); host == strings.ToLower(c.Request.Host) {
			return address
		}
	}
	return ""
}

// signInOffer reports which identity provider, if any, browsers can use at this address instead of a token.
func (h *Service) signInOffer(c *rest.Call) (api.SignInOffer, error) {
	v := c.Backend().View()
	c.SetView(v)
	if h.consoleAddress(c, v) == "" {
		return api.SignInOffer{}, nil
	}
	return api.SignInOffer{Provider: fsm.SignInProvider.In(v)}, nil
}

func (h *Service) beginUserSignIn(c *rest.Call) {
	if site := c.Request.Header.Get("Sec-Fetch-Site"); site != "" && site != "same-origin" && site != "none" {
		redirect(c, rest.ConsolePath) // A link from another site must not start a sign-in.
		return
	}

	to := rest.ConsolePath
	if page := c.Param("to"); strings.HasPrefix(page, rest.ConsolePath) && len(page) <= pass.MaxPath {
		to = page
	}
	h.redirectToDoor(c, to, 1)
}

// redirectToDoor redirects the browser to the door's sign-in host. After signing in, the browser returns to the console path to.
func (h *Service) redirectToDoor(c *rest.Call, to string, tries byte) {
	v := c.Backend().View()
	address := h.consoleAddress(c, v)
	if address == "" {
		c.SignInPage(http.StatusNotFound,
			"Sign-in with a company account is not enabled at this address. "+
				"An administrator must give some user a role, and may have to add the address to sign_in.consoles.")
		return
	}
	secret := signInSecret(c)
	if secret == nil { // Create a secret only if the browser has none, so that a sign-in in another tab can still finish.
		secret = make([]byte, 32)
		if _, err := io.ReadFull(h.Rand, secret); err != nil {
			c.Fail(err)
			return
		}
	}
	text, err := h.UserSealer.SealAsk(&pass.Ask{Secret: pass.HashSecret(secret), Address: address, Path: to, Tries: tries})
	if err != nil {
		c.Log().Warn().Err(err).Msg("cannot encrypt the sign-in request for the door")
		c.SignInPage(http.StatusServiceUnavailable, "This node has no key for sign-ins yet. Try again in a moment.")
		return
	}
	k := newCookie(c)
	k.Name = strings.Replace(k.Name, cookieName, secretCookieName, 1)
	k.Value, k.SameSite, k.MaxAge = base64.RawURLEncoding.EncodeToString(secret), http.SameSiteLaxMode, int(secretLife/time.Second)
	http.SetCookie(c.Writer, k)
	redirect(c, strings.TrimSuffix(fsm.SignInURL.In(v), "/")+fsm.DoorOwnPath.In(v)+pass.AskPath+text)
}

// signInSecret returns the secret of the browser's sign-in in progress, or nil if there is none.
func signInSecret(c *rest.Call) []byte {
	name := strings.Replace(newCookie(c).Name, cookieName, secretCookieName, 1)
	if k := c.Request.CookiesNamed(name); len(k) == 1 {
		if b, err := base64.RawURLEncoding.DecodeString(k[0].Value); err == nil && len(b) == 32 {
			return b
		}
	}
	return nil
}

func (h *Service) finishUserSignIn(c *rest.Call) {
	v, now, text := c.Backend().View(), c.Now(), c.Param("answer")
	address := h.consoleAddress(c, v)
	if address == "" {
		h.redirectToDoor(c, rest.ConsolePath, 1) // Without an address, redirectToDoor shows why sign-in is unavailable.
		return
	}
	a, err := h.UserSealer.OpenAnswer(text)
	switch {
	case errors.Is(err, pass.ErrNewKey):
		c.Writer.Header().Set("Retry-After", "1")
		c.SignInPage(http.StatusServiceUnavailable,
			"This node does not have the newest key for sign-ins yet. Reload this page in a moment.")
		return
	case err != nil:
		c.SignInPage(http.StatusBadRequest, "The sign-in response is not valid.")
		return
	}
	if secret := signInSecret(c); secret == nil || !a.For(secret, address, now) {
		if a.Ask.Tries >= MaxSignInTries {
			c.SignInPage(http.StatusBadRequest,
				"Sign-in failed, because the browser does not accept cookies or the clocks of two nodes differ by more than a minute.")
			return
		}
		h.redirectToDoor(c, a.Ask.Path, a.Ask.Tries+1)
		return
	}
	// Derive the sign-in's ID from the door's response. A replayed response then gets the same ID, so it cannot undo a sign-out.
	sum := sha256.Sum256([]byte(text))
	p := &userCookie{cookieTimes: cookieTimes{now, now}, id: binary.BigEndian.Uint64(sum[:]), Pass: a.Pass}
	who, why := p.check(newestView(c), "", now)
	if why != "" {
		c.Log().Info().Str("user", p.Name).Str("why", why).Msg("user not signed in to the console")
		c.SignInPage(http.StatusForbidden, why+".")
		return
	}
	sealed, err := h.sealUserCookie(p)
	if err != nil {
		c.Fail(err)
		return
	}
	c.Log().Info().Str("user", p.Name).Str("role", string(who.Role)).Str("rule", who.Rule).Msg("user signed in to the console")
	setCookie(c, sealed)
	redirect(c, address+a.Ask.Path)
}

// newestView returns the state as confirmed by a quorum, so that a role granted a moment ago applies. Without a quorum, it returns
// the local state.
func newestView(c *rest.Call) fsm.View {
	ctx, cancel := context.WithTimeout(c.Ctx, rest.FallbackAfter)
	defer cancel()
	if v, err := c.Backend().Read(ctx); err == nil {
		return v
	}
	return c.Backend().View()
}

func redirect(c *rest.Call, to string) {
	c.Writer.Header().Set("Location", to)
	c.Send(http.StatusSeeOther, "text/plain; charset=utf-8", nil)
}
