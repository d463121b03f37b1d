package door

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/door/internal/hostname"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/signin"
	"github.com/ushercluster/usher/agent/wire/http1"
)

// initiator is what caused a request, according to the browser.
type initiator uint8

const (
	unnamedInitiator    initiator = iota // not stated: a non-browser client, or a link followed over cleartext
	sameOriginInitiator                  // a page of this host and port, or a direct action by the user
	sameSiteInitiator                    // a page of this host on another port, or of a host of the same site
	crossSiteInitiator                   // any other page, including one that hides its origin
)

// initiator returns what caused the request and, if known, the host of that page. Browsers send this in Sec-Fetch-Site (Fetch
// Metadata). Over cleartext they send only Referer or Origin, which every WebSocket handshake has (RFC 6455 4.1). Behind a trusted
// proxy, the page is compared with the host that the user typed.
func (r *request) initiator() (from initiator, host string) {
	page, told := r.Get("origin")
	if len(page) == 0 && !r.WebSocket {
		page, told = r.Get("referer")
	}
	u, err := url.Parse(string(page))
	if err == nil {
		host = hostname.StripPort(u.Host)
	}
	site, _ := r.Get("sec-fetch-site")
	switch {
	case http1.EqualFold(site, "same-origin"), http1.EqualFold(site, "none"):
		return sameOriginInitiator, host
	case http1.EqualFold(site, "cross-site"):
		return crossSiteInitiator, host
	case len(site) > 0: // "same-site", or an unknown value
		return sameSiteInitiator, host
	case !told:
		return unnamedInitiator, ""
	case host == "": // for example "Origin: null"
		return crossSiteInitiator, ""
	case strings.EqualFold(u.Host, string(r.client.host)):
		return sameOriginInitiator, host
	case strings.EqualFold(host, hostname.StripPort(string(r.client.host))),
		strings.EqualFold(host, hostname.StripPort(string(r.Host))):
		return sameSiteInitiator, host
	}
	return crossSiteInitiator, host
}

// knownOrigin reports whether the request may act for the user. It may if no page caused it, or if the page belongs to this site
// and application or to a host that the settings list.
func (r *request) knownOrigin() bool {
	from, host := r.initiator()
	if from < sameSiteInitiator || host != "" && r.set.WebSocketOrigins.names(host) {
		return true
	}
	return from == sameSiteInitiator && r.ofApplication(host)
}

// ofApplication reports whether host belongs to the requested application. Pages of other applications are untrusted, although
// browsers send the user's cookies with their requests if both share a domain.
func (r *request) ofApplication(host string) bool {
	return r.set.applications == nil || host != "" && r.set.applications.at([]byte(host)) == r.set
}

// OriginSettings list the pages that may open WebSockets. Browsers let any page open one with the user's cookies, so the server
// must check the origin. The zero value allows only this host.
type OriginSettings struct {
	any   bool
	hosts []string // lowercase; "*.example.com" matches all subdomains
}

// ParseOrigins parses a list of hosts or origins. It ignores schemes and ports. "*" allows any host.
func ParseOrigins(list []string) (OriginSettings, error) {
	var s OriginSettings
	for _, text := range list {
		if text == "*" {
			s.any = true
			continue
		}
		host := strings.ToLower(text)
		if _, rest, ok := strings.Cut(host, "://"); ok {
			host = rest
		}
		host = hostname.StripPort(host)
		if bare := strings.TrimPrefix(host, "*."); bare == "" || strings.ContainsAny(bare, "*/?#@ ") {
			return OriginSettings{}, fmt.Errorf("%.64q is not a valid host: use app.example.com, *.example.com, or * for any", text)
		}
		s.hosts = append(s.hosts, host)
	}
	return s, nil
}

// names reports whether a host is in the list.
func (s *OriginSettings) names(host string) bool {
	host = strings.ToLower(host)
	return slices.ContainsFunc(s.hosts, func(h string) bool { return hostname.Matches(h, host) })
}

// checkOrigin reports whether the requesting page may open a WebSocket. If a proxy rewrites Host without forwarding the original,
// the origin cannot be compared. A valid session cookie then proves that the page is same-site, because browsers do not send it
// with cross-site requests.
func (d *Door) checkOrigin(r *request) bool {
	if r.set.WebSocketOrigins.any || r.knownOrigin() {
		return true
	}
	// Do not accept a session cookie as proof of a trustworthy origin if SameSite=None lets every site send it, or if the page belongs to
	// another application.
	if _, host := r.initiator(); r.set.Session.SameSite == http.SameSiteNoneMode || !r.ofApplication(host) {
		return false
	}
	return slices.ContainsFunc(r.cookies, func(c sessionCookie) bool {
		if c.kind == crossCookie || !r.trustsCookie(c.kind) { // ignore the cross-site cookie, because browsers send it from any site
			return false
		}
		_, err := r.conn.token(d.sealer, string(c.name), c.value)
		return err == nil
	})
}

// Browsers do not send the sign-in cookie from a frame on another site. Such a frame gets a second sign-in cookie (SameSite=None;
// Partitioned), which the browser stores per embedding site and sends with every request from that site's pages. This file decides
// when that cookie is valid. Package signin issues it.

// frames returns the sites that may embed the application, or nil.
func (s *Settings) frames() *signin.FrameSettings {
	if s.SignIn == nil {
		return nil
	}
	return s.SignIn.Frames
}

// frames returns the sites that may embed the requested page. The door's own pages allow the sites of all applications on the host.
func (r *request) frames() *signin.FrameSettings {
	own := r.set.frames()
	if r.target == toEngine || r.set.applications == nil {
		return own
	}
	for _, p := range r.set.applications.paths {
		if f := p.set.frames(); f != nil && p.matchesHost(r.client.host) {
			own = own.With(f)
		}
	}
	return own
}

// signsInFrames reports whether a frame can sign in here. That requires TLS, without which browsers reject the cookie.
func (r *request) signsInFrames() bool {
	return r.signIn != nil && signInCookieKind(r.signIn) == hostCookie && r.target != toPortal && r.frames() != nil
}

// enginePolicy returns the Content-Security-Policy that the entry door adds to an engine's response, or "". A 304 gets none,
// because it would replace the engine's own policy in the browser's cache.
func (r *request) enginePolicy(status int) string {
	if f := r.set.frames(); f != nil && r.conn.agent == "" && status != http.StatusNotModified {
		return f.Policy
	}
	return ""
}

// pageAncestors returns the frame-ancestors directive for the door's own pages. The configured sites may embed only the pages for
// leaving and signing out.
func (r *request) pageAncestors() string {
	if r != nil && (r.signInPage == signin.SignOutPath || r.signInPage == signin.SignedOutPath || r.target == toLeave ||
		r.target == toLeft) {
		if f := r.frames(); f != nil {
			return f.Policy
		}
	}
	return page.NoAncestors
}

// frameCookie returns the frame variant of the named reserved cookie, or nil.
func (r *request) frameCookie(name string) *sessionCookie {
	for i := range r.cookies {
		if c := &r.cookies[i]; c.is(name, crossCookie) {
			return c
		}
	}
	return nil
}

// framePassOf is passOf for the sign-in cookie of a frame.
func (d *Door) framePassOf(r *request) (*knownPass, error) {
	if c := r.frameCookie(cookie.Pass); c != nil && r.signsInFrames() && r.acceptsFramePass() {
		return r.conn.pass(d, r, c)
	}
	return nil, nil
}

// acceptsFramePass reports whether a frame's sign-in cookie is valid for the request. It is if the frame's own page made the request
// or an allowed site is loading the frame. It is never valid for a top-level page, so it cannot be exchanged for an ordinary
// sign-in cookie.
func (r *request) acceptsFramePass() bool {
	if r.WebSocket { // Chrome sends only Origin for WebSockets
		origin, _ := r.Get("origin")
		return strings.EqualFold(string(origin), strings.TrimSuffix(r.ownAddress(), ":443"))
	}
	if r.fromOwnPage() {
		w := r.destination()
		return w == signin.ForData || w == signin.ForFrame
	}
	page, _ := r.Get("referer")
	return r.loadsFrame() && r.frames().Allows(page)
}

// acceptsOrdinaryPass reports whether the ordinary sign-in cookie is valid for a request to an embeddable application. Browsers
// send that cookie with requests from every host in the same domain, such as intranet.example.com for bi.example.com. Those hosts
// are treated like any other site: they can link to the application, and embed it if they are allowed to.
func (r *request) acceptsOrdinaryPass() bool {
	if r.fromOwnPage() || r.destination() == signin.ForPage {
		return true
	}
	from, host := r.initiator()
	return from < sameSiteInitiator || r.acceptsFramePass() || r.WebSocket && r.set.WebSocketOrigins.names(host)
}

// fromEmbeddingPage reports whether another host of the same domain fetches something from an application that sites may frame. Such a
// request is anonymous but carries the user's cookies, so a new session for it would replace the user's.
func (r *request) fromEmbeddingPage() bool {
	if r.set.frames() == nil || r.WebSocket {
		return false
	}
	site, _ := r.Get("sec-fetch-site")
	return string(site) == "same-site" && r.destination() == signin.ForData
}

// fromOwnPage reports whether Sec-Fetch-Site marks the request as same-origin. Every browser that supports cookies for frames sends
// that header.
func (r *request) fromOwnPage() bool {
	site, _ := r.Get("sec-fetch-site")
	return string(site) == "same-origin"
}

func (r *request) loadsFrame() bool {
	return string(r.Method) == http.MethodGet && r.destination() == signin.ForFrame
}

// ownAddress returns the origin for which the user's sign-in cookie is issued.
func (r *request) ownAddress() string { return r.signIn.Origin(string(r.client.host)) }

// embedderUnknown reports whether a frame with a sign-in cookie is loaded by a page that cannot be identified as an allowed site. The
// door then sends a page that only allowed sites can embed and that reloads the frame.
func (r *request) embedderUnknown() bool {
	hasPass := slices.ContainsFunc(r.cookies, func(c sessionCookie) bool {
		return c.is(cookie.Pass, crossCookie) || c.is(cookie.Pass, hostCookie)
	})
	return hasPass && r.signsInFrames() && r.loadsFrame() && !r.acceptsFramePass()
}

// inFrame reports whether the user is signed in with a frame's cookie.
func (r *request) inFrame() bool { return r.signedIn != nil && r.signedIn.framed }

// frameGrace is how long a frame is not rechecked after it got its cookie. While the provider is unreachable, the pop-up window can
// only hand over a sign-in that is already due for a recheck.
const frameGrace = 5 * time.Minute

// unsealPass decrypts either kind of sign-in cookie. handed is when a frame received the cookie, or zero for an ordinary one.
func (d *Door) unsealPass(c *sessionCookie) (plain []byte, handed time.Time, err error) {
	if c.as == crossCookie {
		return d.passes.OpenFramed(string(c.value))
	}
	plain, err = d.passes.Open(pass.SignedIn, string(c.value))
	return plain, time.Time{}, err
}

// forFrame marks k as the sign-in of a frame that received its cookie age ago.
func (k *knownPass) forFrame(now time.Time, age time.Duration) {
	k.framed = true
	if rest := now.Add(min(frameGrace, k.signIn.Recheck) - age); rest.After(k.recheck) {
		k.recheck = rest
	}
}
