package door

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/auth/pass"
)

// In a frame of another site's page browsers do not send the pass. There the user has a second one, which browsers keep for that site
// alone and send with whatever its pages cause (SameSite=None; Partitioned). This file says when it counts; how the frame gets it,
// framesignin.go.

// FrameSettings name the sites whose pages may show an application in a frame. Make one with ParseFrames.
type FrameSettings struct {
	sites  []frameSite
	policy string // has browsers refuse all others
}

// frameSite is an origin. Its host is in lower case; *.example.com is every name below that one.
type frameSite struct{ scheme, host, port string }

// ParseFrames reads a list of origins, such as https://intranet.example.com. It is nil for an empty one.
func ParseFrames(list []string) (*FrameSettings, error) {
	var sites []frameSite
	for _, text := range list {
		s, err := parseFrameSite(text)
		if err != nil {
			return nil, fmt.Errorf("%.64q %w", text, err)
		}
		sites = append(sites, s)
	}
	return newFrames(sites), nil
}

func parseFrameSite(text string) (frameSite, error) {
	u, err := url.Parse(strings.TrimSuffix(strings.ToLower(text), "/"))
	if err != nil || u.String() != u.Scheme+"://"+u.Host {
		return frameSite{}, errNoSite
	}
	s := siteOf(u)
	name, below := strings.CutPrefix(s.host, "*.")
	labels := strings.Split(name, ".")
	if port, err := strconv.ParseUint(s.port, 10, 16); err != nil || port == 0 || slices.Contains(labels, "") || strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789-.") != "" {
		return s, errNoSite
	}
	switch {
	case below && len(labels) < 2:
		return s, errManySites
	case s.scheme != "https" && (s.scheme != "http" || !isLoopbackName(name)):
		return s, errClearSite
	}
	return s, nil
}

var (
	errNoSite    = errors.New("is no site: write https://intranet.example.com or https://*.example.com, with a port if it has one and without a path")
	errManySites = errors.New("takes in the sites of everybody: name your own domain, as in https://*.example.com")
	errClearSite = errors.New("has no https, so that others could pass for it: only localhost needs none")
)

func siteOf(u *url.URL) frameSite {
	host, port := splitHost(u.Host, u.Scheme == "https")
	return frameSite{u.Scheme, host, port}
}

func newFrames(sites []frameSite) *FrameSettings {
	if len(sites) == 0 {
		return nil
	}
	sources := []string{"frame-ancestors", "'self'"}
	for _, s := range sites {
		sources = append(sources, s.scheme+"://"+s.host+":"+s.port)
	}
	return &FrameSettings{sites: sites, policy: strings.Join(sources, " ")}
}

// names reports whether the page at an address is of one of the sites.
func (f *FrameSettings) names(address []byte) bool {
	u, err := url.Parse(string(address))
	if err != nil {
		return false
	}
	page := siteOf(u)
	return slices.ContainsFunc(f.sites, func(s frameSite) bool {
		return s.scheme == page.scheme && s.port == page.port && fitsHost(s.host, page.host)
	})
}

// frames are the sites that may show the application; nil when none is named.
func (s *Settings) frames() *FrameSettings {
	if s.SignIn == nil {
		return nil
	}
	return s.SignIn.Frames
}

// frames are the sites that may show what is asked for. The door's own pages are there for all applications at a host.
func (r *request) frames() *FrameSettings {
	own := r.set.frames()
	if r.target == toEngine || r.set.applications == nil {
		return own
	}
	var sites []frameSite
	if own != nil {
		sites = slices.Clone(own.sites)
	}
	for _, p := range r.set.applications.paths {
		if f := p.set.frames(); f != nil && fitsHost(p.host, hostName(string(r.client.host))) {
			sites = append(sites, f.sites...)
		}
	}
	return newFrames(sites)
}

// signsInFrames reports whether frames can have a pass here. Browsers keep none without TLS.
func (r *request) signsInFrames() bool {
	return r.signIn != nil && r.signIn.cookieKind() == hostCookie && r.target != toPortal && r.frames() != nil
}

// enginePolicy is what the user's door adds to an engine's answer, beside a policy of the engine's own; "" for nothing. With 304 it
// would take the place of that in the browser's cache.
func (r *request) enginePolicy(status int) string {
	if f := r.set.frames(); f != nil && r.conn.agent == "" && status != http.StatusNotModified {
		return f.policy
	}
	return ""
}

// pageAncestors says who may show a page of the door's own: the named sites those of leaving, nobody the others.
func (r *request) pageAncestors() string {
	if r != nil && (r.target == toSignOut || r.target == toSignedOut || r.target == toLeave || r.target == toLeft) {
		if f := r.frames(); f != nil {
			return f.policy
		}
	}
	return noAncestors
}

const noAncestors = "frame-ancestors 'none'"

// frameCookie is the reserved one of that name that the browser keeps for a frame; nil when there is none.
func (r *request) frameCookie(name string) *sessionCookie {
	for i := range r.cookies {
		if c := &r.cookies[i]; c.is(name, crossCookie) {
			return c
		}
	}
	return nil
}

// framePassOf is passOf for a browser that has no other pass.
func (d *Door) framePassOf(r *request) (*knownPass, error) {
	if c := r.frameCookie(cookie.Pass); c != nil && r.signsInFrames() && r.speaksForFrame() {
		return r.conn.pass(d, r, c)
	}
	return nil, nil
}

// speaksForFrame reports whether a frame's pass counts for the request: the frame's own page has caused it, or a page of a named site
// loads the frame. It never counts for a page in a window, and so brings no other pass.
func (r *request) speaksForFrame() bool {
	if r.WebSocket { // of which Chrome tells no more than the origin
		origin, _ := r.Get("origin")
		return strings.EqualFold(string(origin), strings.TrimSuffix(r.ownAddress(), ":443"))
	}
	if r.fromOwnPage() {
		w := r.wants()
		return w == data || w == aFrame
	}
	page, _ := r.Get("referer")
	return r.loadsFrame() && r.frames().names(page)
}

// speaksForUser reports whether the ordinary pass counts for a request to an application that sites may frame. Browsers send that
// pass with the requests of every host in the same domain, such as intranet.example.com for bi.example.com. Those hosts get what
// any other site gets: they can link to the application, and load it in a frame if they are named.
func (r *request) speaksForUser() bool {
	if r.fromOwnPage() || r.wants() == aPage {
		return true
	}
	from, host := r.initiator()
	return from < sameSiteInitiator || r.speaksForFrame() || r.WebSocket && r.set.WebSocketOrigins.names(host)
}

// fromPageAround reports whether another host of the same domain fetches something from an application that sites may frame. Such a
// request is anonymous but carries the user's cookies, so a new session for it would replace the user's.
func (r *request) fromPageAround() bool {
	if r.set.frames() == nil || r.WebSocket {
		return false
	}
	site, _ := r.Get("sec-fetch-site")
	return string(site) == "same-site" && r.wants() == data
}

// fromOwnPage reports whether the browser says that a page of this origin has caused the request. All say so that keep cookies for frames.
func (r *request) fromOwnPage() bool {
	site, _ := r.Get("sec-fetch-site")
	return string(site) == "same-origin"
}

func (r *request) loadsFrame() bool { return string(r.Method) == http.MethodGet && r.wants() == aFrame }

// ownAddress is that of the host at which the request's user signs in and stays.
func (r *request) ownAddress() string {
	return r.signIn.address(r.signIn.passHost(string(r.client.host)))
}

// hidesItsSite reports whether a frame that has a pass is loaded by a page that is not known to be of a named site. It gets a page that
// only these can show, and that asks again.
func (r *request) hidesItsSite() bool {
	hasPass := slices.ContainsFunc(r.cookies, func(c sessionCookie) bool { return c.is(cookie.Pass, crossCookie) || c.is(cookie.Pass, hostCookie) })
	return hasPass && r.signsInFrames() && r.loadsFrame() && !r.speaksForFrame()
}

// inFrame reports whether the user is signed in by the pass of a frame.
func (r *request) inFrame() bool { return r.signedIn != nil && r.signedIn.framed }

// frameGrace is how long a frame is not asked again after it got its pass. While the provider is away, a window has only an old one to give.
const frameGrace = 5 * time.Minute

// unsealPass opens the cookie of either pass. handed is when a frame got it; zero for the other.
func (d *Door) unsealPass(c *sessionCookie) (plain []byte, handed time.Time, err error) {
	if c.as == crossCookie {
		return d.passes.OpenFramed(string(c.value))
	}
	plain, err = d.passes.Open(pass.SignedIn, string(c.value))
	return plain, time.Time{}, err
}

// forFrame makes it the pass of a frame, which got it so long ago.
func (k *knownPass) forFrame(now time.Time, age time.Duration) {
	k.framed = true
	if rest := now.Add(min(frameGrace, k.by.Recheck) - age); rest.After(k.recheck) {
		k.recheck = rest
	}
}
