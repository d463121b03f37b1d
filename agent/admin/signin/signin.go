// Package signin signs browsers and terminals in to the admin API. A browser signs in with an API token, a one-time link or a
// company account, and gets an encrypted cookie. A terminal gets a token from a browser.
package signin

import (
	"io"
	"mime"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/fsm"
)

// Deps holds the dependencies of this package. All are required. admin.Config describes those that the agent provides.
type Deps struct {
	ConsoleURL    string
	FirstLink     FirstLink
	ConsoleSealer Sealer
	UserSealer    *pass.Sealer
	Rand          io.Reader
	TLSPort       int
}

// Service issues and checks sign-ins. It is safe for concurrent use.
type Service struct {
	Deps
	links   signInLinks
	signIns atomic.Int64 // see begin
}

// New returns a Service that accepts d.FirstLink.
func New(d Deps) *Service {
	h := &Service{Deps: d}
	h.links.addFirst(d.FirstLink)
	return h
}

// Routes returns the routes for signing in and out. The open ones either carry their own credentials (a token or a link's
// code), only name the provider, or only end the caller's own sign-in. The server blocks requests from pages of other sites.
func (h *Service) Routes() []rest.Route {
	finish, _, _ := strings.Cut(pass.ConsoleAnswerPath, "?")
	return []rest.Route{
		rest.ReadRoute("/v1/sign-in", "",
			"Show the identity provider that browsers can use instead of a token", h.signInOffer, rest.WithoutAuth),
		rest.ActionRoute(http.MethodPost, "/v1/sign-in", "",
			"Sign in a browser with a token; the cookie expires after 8 hours, or 30 minutes of inactivity", h.signIn, rest.WithoutAuth),
		rest.ActionRoute(http.MethodDelete, "/v1/sign-in", "", "Sign out this browser, or this terminal", h.signOut, rest.WithoutAuth),
		rest.ActionRoute(http.MethodPost, "/v1/sign-in/terminal", fsm.RoleViewer,
			"Give a terminal the permissions of the browser's user for 8 hours: see usher login", h.grantTerminal),
		rest.ActionRoute(http.MethodPost, "/v1/sign-in/links", fsm.RoleViewer, "Create a one-time link that signs a browser in as the "+
			"caller; it is valid for two minutes on this node", h.makeSignInLink, rest.WithScope, rest.WithCreated),
		rest.ReadRoute("/v1/sign-in/links/{code}", "", "Show the identity that a sign-in link gives", h.showSignInLink, rest.WithoutAuth,
			rest.WithRelay(nodeOfLink)),
		rest.ActionRoute(http.MethodPost, "/v1/sign-in/links/{code}", "",
			"Sign in a browser with a link, which then becomes invalid", h.useSignInLink, rest.WithoutAuth, rest.WithRelay(nodeOfLink)),
		rest.WebPageRoute(signInPath, h.beginUserSignIn, rest.WithQuery("answer", ""), rest.WithQuery("to", "")),
		rest.WebPageRoute(finish, h.finishUserSignIn, rest.WithQuery("answer", ""), rest.WithQuery("login", "")),
	}
}

func (h *Service) signIn(c *rest.Call, in api.SignIn) (api.Whoami, error) {
	if c.Origin != rest.OriginTCP {
		return api.Whoami{}, rest.Invalid("signing in is only possible over TCP", "requests on the socket need no sign-in")
	}

	v, err := c.ViewForCredentials()
	if err != nil {
		return api.Whoami{}, err
	}
	who, why := c.CheckAPIToken(v, in.Token)
	if why != "" {
		return api.Whoami{}, c.RejectCredential(why)
	}

	text, err := h.sealCookieFor(v, who, c.Now())
	if err != nil {
		return api.Whoami{}, rest.WithRetry(rest.NewProblem(http.StatusServiceUnavailable, api.CodeNoQuorum,
			"this node has no key for sign-ins yet", "wait until it has connected to the other nodes"))
	}

	c.Caller = who
	out, err := rest.Whoami(c)
	if err == nil {
		setCookie(c, text)
	}
	return out, err
}

// signOut clears the sign-in cookie. It also revokes the sign-in, so that copies of the cookie or of a terminal's token stop working.
func (h *Service) signOut(c *rest.Call, _ api.Nothing) (api.Nothing, error) {
	if c.Origin != rest.OriginTCP {
		return api.Nothing{}, nil
	}
	text, given := rest.Bearer(c.Request.Header)
	if !given {
		text = cookieValue(c)
	}
	setCookie(c, "")
	// With usher's own form, end the account's sign-in at the doors, which would open the console again without a password. It outlasts
	// the console's cookie, so that may have expired.
	v := c.Backend().View()
	if p := h.unsealUserCookie(text); p != nil && grant.UsesPasswordForm(v) {
		name := rest.CanonicalUser(v, p.Name)
		if !v.SignInEnded(p.Provider, name, p.Revision, p.ID) {
			return api.Nothing{}, revokeSignIn(c, name, p.ID)
		}
	}
	// Ignore why the cookie may be invalid. The sign-in of a user who has lost their role is revoked too, because they may get the
	// role back.
	who, _, _ := h.Check(v, text, c.Now())
	if sealed, isLocal := strings.CutPrefix(text, localCookiePrefix); isLocal {
		who, _ = h.openLocalCookie(v, sealed, c.Now())
	}

	switch s := who.SignIn.(type) {
	case *userCookie:
		return api.Nothing{}, revokeSignIn(c, s.Name, s.id)
	case *tokenCookie:
		return api.Nothing{}, s.identity().revoke(c, v)
	case consoleSignIn:
		return api.Nothing{}, s.revoke(c, v)
	}
	return api.Nothing{}, nil
}

func (s consoleSignIn) revoke(c *rest.Call, v fsm.View) error {
	if s.hasEnded(v) {
		return nil
	}
	return proposeSignOut(c, &fsm.EndConsoleSignIn{Node: c.Self(), Actor: s.actor.String(), Began: fsm.StampOf(s.began)})
}

// revokeSignIn revokes one sign-in of a user.
func revokeSignIn(c *rest.Call, user string, id uint64) error {
	return proposeSignOut(c, &fsm.EndPass{Node: c.Self(), User: user, Pass: id})
}

// proposeSignOut proposes a command in this node's own name.
func proposeSignOut(c *rest.Call, cmd fsm.Command) error {
	b := c.Backend()
	_, err := c.AwaitApplied(b.Apply(c.BoundedContext(), fsm.Proposal{
		Known: b.View().Revision(), Actor: fsm.Actor{Kind: fsm.ActorNode, ID: string(b.ID()), Via: b.ID()}, Command: cmd,
	}))
	if err == nil {
		return nil
	}

	p := *c.ProblemOf(err)
	p.Detail = "you are signed out here, but a copy of the sign-in may stay valid until it expires: " + p.Detail
	return &p
}

// Authenticate implements rest.SignIns.
func (h *Service) Authenticate(c *rest.Call, v fsm.View) (who rest.Caller, found bool, err error) {
	text := cookieValue(c)
	if text == "" {
		return rest.Caller{}, false, nil
	}
	text, isLocal := strings.CutPrefix(text, localCookiePrefix)
	if !isLocal {
		who, err = h.authenticateCookie(c, v, text)
		return who, true, err
	}
	who, ok := h.openLocalCookie(v, text, c.Now())
	if !ok {
		return rest.Caller{}, true, c.RejectCredential(notSignedIn)
	}
	return who, true, checkBrowserBody(c)
}

// Check implements rest.SignIns.
func (h *Service) Check(v fsm.View, text string, now time.Time) (who rest.Caller, why string, found bool) {
	switch {
	case strings.HasPrefix(text, tokenCookiePrefix):
		who, why = h.openTokenCookie(v, text, now)
	case strings.HasPrefix(text, userCookiePrefix):
		who, why = h.openUserCookie(v, text, now)
	case strings.HasPrefix(text, api.LoginPrefix):
		who, why = h.openTerminalToken(v, text, now)
	default:
		return rest.Caller{}, "", false
	}
	return who, why, true
}

// authenticateCookie identifies the user of a signed-in browser and renews the cookie. Requests that wait for changes do not renew
// it, because pages send them without user activity.
func (h *Service) authenticateCookie(c *rest.Call, v fsm.View, text string) (rest.Caller, error) {
	now := c.Now()
	if !strings.HasPrefix(text, tokenCookiePrefix) && !strings.HasPrefix(text, userCookiePrefix) {
		return rest.Caller{}, c.RejectCredential(notSignedIn)
	}
	who, why, _ := h.Check(v, text, now)
	if why != "" {
		return rest.Caller{}, c.RejectCredential(why)
	}
	if err := checkBrowserBody(c); err != nil {
		return rest.Caller{}, err
	}
	if !c.Route.Streams && !c.Query().Has("index") {
		if text, err := h.renewCookie(who.SignIn, now); err == nil && text != "" { // On an error, the browser keeps the old cookie.
			setCookie(c, text)
		}
	}
	return who, nil
}

// checkBrowserBody requires a JSON content type for writes, which an HTML form cannot send. Together with
// http.CrossOriginProtection, this prevents cross-site request forgery.
func checkBrowserBody(c *rest.Call) error {
	if mt, _, err := mime.ParseMediaType(c.Request.Header.Get("Content-Type")); c.Request.Method != http.MethodGet &&
		c.Request.Method != http.MethodHead && (err != nil || mt != "application/json") {
		return rest.NewProblem(http.StatusUnsupportedMediaType, api.CodeMediaType, "a browser's request must be JSON",
			"send Content-Type: application/json, even without a body")
	}
	return nil
}
