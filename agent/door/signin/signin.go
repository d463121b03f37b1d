// Package signin runs the flows by which users sign in to and out of a door.
//
// The door validates the sign-in cookie itself, so ordinary requests never enter this package. It calls Service.Challenge if the
// cookie is missing or due for a recheck, and Service.Serve for the sign-in pages:
//
//	Challenge ─┬─► OpenID Connect or SAML provider ─► callback ─┬─► sign-in cookie ─► the requested page
//	           ├─► password form or Kerberos ticket ────────────┤
//	           ├─► sign-in host, from a secondary host ─────────┤
//	           └─► pop-up window, from a frame ─────────────────┘
//
// The state of a flow is sealed into cookies and URLs, so any door can serve any step. In identifiers, a pass is the content of
// the sign-in cookie (see package pass), and a login is one attempt to get one.
package signin

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/fsm/peer"
)

// Paths of the sign-in pages, relative to the door's own path.
const (
	SignInPath    = "sign-in"
	SignOutPath   = "sign-out"
	SignedOutPath = "signed-out"
	PasswordPath  = "password"       // local users change their passwords here
	LogoutPath    = "sign-in/logout" // back-channel logout from the provider

	callbackPath = "sign-in/callback" // the return from the provider
	finishPath   = "sign-in/finish"   // the return from the sign-in host
	formPath     = "sign-in/password"
	kerberosPath = "sign-in/kerberos"
	metadataPath = "sign-in/metadata" // SAML metadata
	framePath    = "sign-in/frame"    // calls from a frame's sign-in page
	windowPath   = "sign-in/window"   // the pop-up window that signs in for a frame
)

var handlers = map[string]func(*flow){
	SignInPath:    (*flow).startSignIn,
	SignOutPath:   (*flow).signOut,
	SignedOutPath: (*flow).signedOut,
	PasswordPath:  (*flow).changePassword,
	LogoutPath:    (*flow).serveLogout,
	callbackPath:  (*flow).finishLogin,
	finishPath:    (*flow).finishAtSecondaryHost,
	formPath:      (*flow).passwordForm,
	kerberosPath:  (*flow).serveKerberos,
	metadataPath:  (*flow).ownMetadata,
	framePath:     (*flow).frameCall,
	windowPath:    (*flow).serveWindow,
}

// Route returns the canonical spelling of a sign-in page's relative path, or "" if there is no such page. It ignores case.
func Route(path []byte) string {
	for known := range handlers {
		if bytes.EqualFold(path, []byte(known)) {
			return known
		}
	}
	return ""
}

// Log keys, which match those of the door.
const (
	logClient = "client"
	logUser   = "user"
)

// Membership lists a user's current groups according to the provider. A user who is no longer allowed has no groups.
type Membership struct {
	User string
	In   func(group string) bool // takes a name normalized by grant.Group
	// Opens means that the user is opening a session, and that the groups are the last known ones rather than fresh ones.
	Opens bool
}

// Config configures a Service. All functions must be safe for concurrent use.
type Config struct {
	Self   peer.ID
	Peers  *peers.Set // for counting password attempts across doors
	Sealer *pass.Sealer

	SignOuts func() *pass.SignOuts
	SignOut  func(ctx context.Context, user string, id uint64) error // records a sign-out in the cluster
	LogOut   func(ctx context.Context, of uint64) error              // records a provider's logout of an ID from pass.Origin
	Member   func(context.Context, Membership) error                 // receives a user's groups; may be nil
	OnRefuse func(code string)                                       // counts a refusal that is not sent with Exchange.Refuse

	Go   func(func()) bool // starts a goroutine that the door waits for, or returns false if the door is closing
	Now  func() time.Time  // a monotonic clock
	Wall func() time.Time  // the wall clock, for the times in cookies
	Rand io.Reader
	Log  zerolog.Logger
}

// Service serves the sign-in pages of one door. It is safe for concurrent use.
type Service struct {
	cfg Config
	ctx context.Context
	log zerolog.Logger

	callbacks loginLimits
	logouts   loginLimits   // separate, so that failed logins behind a proxy do not block logouts
	guesses   *guessCounter // password attempts for the accounts that this door is responsible for
	deputy    *guessCounter // password attempts counted on behalf of unreachable doors
	tickets   *guessCounter // used Kerberos tickets

	signingOut   sync.Map                  // IDs whose sign-out is being retried
	slowAccounts atomic.Pointer[time.Time] // when a recheck with Accounts last failed
}

// New returns a service whose background work ends when ctx is done.
func New(ctx context.Context, cfg Config) *Service {
	return &Service{
		cfg: cfg, ctx: ctx, log: cfg.Log,
		guesses: newGuessCounter(guessesAtOnce, guessPause),
		deputy:  newGuessCounter(1, guessPause),
		tickets: newGuessCounter(1, ticketLife),
	}
}

// Sweep removes expired entries from the rate limits. The door calls it periodically.
func (svc *Service) Sweep(now time.Time) {
	svc.callbacks.failures.Sweep(now, failuresPerSecond)
	svc.logouts.failures.Sweep(now, failuresPerSecond)
	svc.guesses.sweep(now)
	svc.deputy.sweep(now)
	svc.tickets.sweep(now)
}

// Challenge responds to a request whose user must sign in or is due for a recheck. It returns false, and sends nothing, if the
// request may continue instead.
func (svc *Service) Challenge(x Exchange, r Request) bool {
	return (&flow{Exchange: x, Request: r, svc: svc}).challenge()
}

// Serve serves the sign-in page at path, which must be a non-empty result of Route.
func (svc *Service) Serve(x Exchange, r Request, path string) {
	handlers[path](&flow{Exchange: x, Request: r, svc: svc})
}

// Request is what the door has found out about a request.
type Request struct {
	HTTP        *http.Request
	Query       string // the raw query
	Return      string // the path and query to return to after signing in
	Host        string // as the user typed it
	Client      session.ClientAddr
	Began       time.Time // by Config.Now
	User        string    // "" unless the door has identified the user
	Dest        Destination
	CrossOrigin bool // a page of another origin caused the request
	Frame       FrameRequest

	Settings   *Settings
	SignInHost bool   // Settings are those of the sign-in host
	OwnPath    string // the path prefix of the door's own pages
	Portal     bool   // the portal is enabled at OwnPath
	Pages      page.Renderer
	Directory  *peers.Directory // nil until the cluster is known
}

// FrameRequest holds the parts of a Request that matter for signing in from a frame.
type FrameRequest struct {
	Sites       *FrameSettings // the sites that may embed the requested page, or nil
	Allowed     bool           // frames can sign in here
	SignedIn    bool           // the user was identified by a frame's cookie
	FromOwnPage bool           // Sec-Fetch-Site is same-origin
	SiteUnknown bool           // the frame has a sign-in cookie, but the embedding site could not be verified
}

// Destination is what the client will do with the response.
type Destination uint8

// The values of Destination. Only a page can be redirected to sign in.
const (
	ForData       Destination = iota // used by a script or a non-browser client
	ForPage                          // shown as a top-level page
	ForFrame                         // shown in a frame
	ForFormResult                    // shown as a top-level page after a POST, whose body a redirect would lose
)

// Current is a valid sign-in cookie. Its times refer to Config.Now.
type Current struct {
	Pass    *pass.Pass
	Until   time.Time // when it expires
	Recheck time.Time // when a recheck is due
	Renew   time.Time // see Settings.Renewal
}

// Exchange is the door's side of one request.
type Exchange interface {
	// Header returns the response headers.
	Header() http.Header
	// Send writes a response with the door's security headers.
	Send(status int, contentType string, body []byte)
	// Show sends a page with status 200.
	Show(*page.Page)
	// Refuse sends an error page, and counts and records the refusal for user, which may be "".
	Refuse(pr *page.Problem, user string)
	// Confirm reports whether the request is same-origin. If not, it responds with question for a GET, and otherwise with an error.
	Confirm(question *page.Page) bool
	// ReadForm parses a form body of at most limit bytes. On failure it ends the request and returns false.
	ReadForm(limit int) (url.Values, bool)

	// Cookies returns the request's values of a reserved cookie, or of its variant for frames.
	Cookies(name string, frame bool) []string
	// SetCookie sets such a cookie. maxAge is as in http.Cookie.
	SetCookie(name, value string, maxAge int, frame bool)
	// Current returns the request's valid sign-in, or nil. An error means that the door does not have the cookie's key yet.
	Current() (*Current, error)
	// CurrentInFrame is like Current but considers only a frame's cookie.
	CurrentInFrame() (*Current, error)

	// EndSessions ends the browser's sessions and deletes their cookies.
	EndSessions()
	// Record writes an audit record.
	Record(kind audit.Kind, user, reason string)
	// SettingsAt returns the settings of the application at a host and those of the host's sign-in pages. Either may be nil.
	SettingsAt(host string) (application, pages *Settings)
	// HasEngines returns false if the requested application is known to have no engines.
	HasEngines() bool
}

// flow serves one request. It sets User to the name under which a refusal is recorded.
type flow struct {
	Exchange
	Request
	svc *Service

	denial string // why the user is not allowed to sign in; see notAllowed
}

// refuse sends an error page. If the user is not allowed, it adds the cause for operators.
func (x *flow) refuse(pr *page.Problem) {
	if pr.Code == problemNotAllowed.Code {
		own := *pr
		own.Reason, pr = x.denial, &own
	}
	x.Refuse(pr, x.User)
}

// notAllowed returns problemNotAllowed, and keeps the cause for operators.
func (x *flow) notAllowed(cause error) *page.Problem {
	x.denial = fmt.Sprintf("%.300s", cause)
	return problemNotAllowed
}

func (x *flow) locale() locale.Locale { return locale.InLanguageOf(x.HTTP, x.svc.cfg.Wall()) }

func (x *flow) redirect(to string) {
	x.Header().Set("Location", to)
	x.Send(http.StatusSeeOther, "text/plain; charset=utf-8", nil)
}

// Error pages of the sign-in flow.
var (
	problemSignInFrame = &page.Problem{
		Status: http.StatusUnauthorized, Code: "sign_in", Heading: "Please sign in", Title: "You need to sign in to see this content.",
		Links: []page.Link{{Text: "Sign in", Window: "_top"}},
	}
	problemSignInForm = &page.Problem{
		Status: http.StatusUnauthorized, Code: "sign_in", Heading: "Please sign in",
		Title: "Your sign-in has expired, so your data was not submitted. Sign in from a new tab, then reload this page to resubmit.",
		Links: []page.Link{{Text: "Sign in from a new tab", To: "/", Window: "_blank"}},
	}
	problemNoLogin = &page.Problem{
		Status: http.StatusBadRequest, Code: "sign_in_answer", Heading: "Invalid sign-in link",
		Title: "This sign-in link is invalid or has expired.",
		Links: []page.Link{{Text: "Go to the start page", To: "/"}},
	}
	problemNoCookies = &page.Problem{
		Status: http.StatusForbidden, Code: "sign_in_cookies", Heading: "Sign-in failed",
		Title: "Your browser did not save your sign-in after three attempts. Allow cookies for this site and check your computer's clock.",
		Links: []page.Link{{Text: "Try again", To: "/"}},
	}
	problemNoHost = &page.Problem{
		Status: http.StatusForbidden, Code: "sign_in_host", Heading: "Cannot sign in to that address",
		Title: "The address does not use HTTPS or no longer belongs to this site. Contact your administrator, who can run usher " +
			"provider test for details.",
	}
	problemRefused = &page.Problem{
		Status: http.StatusForbidden, Code: "sign_in_refused", Heading: "You are not signed in",
		Title: "The identity provider did not sign you in.",
		Links: []page.Link{{Text: "Try again", To: "/"}},
	}
	problemTicket = &page.Problem{
		Status: http.StatusForbidden, Code: "sign_in_ticket", Heading: "You are not signed in",
		Title: "Your computer's Kerberos ticket was not accepted.",
	}
	problemNotAllowed = &page.Problem{
		Status: http.StatusForbidden, Code: "sign_in_not_allowed", Heading: "Access denied",
		Title: "Your account is not allowed to use this site. Contact your administrator.",
	}
	problemFailedLogins = &page.Problem{
		Status: http.StatusTooManyRequests, Code: "too_many_requests_of_address", Heading: "Sign-in is temporarily unavailable",
		Title: "Too many sign-ins from your address have failed. Please try again in a minute.", RetryAfter: 30 * time.Second,
	}
	problemNoProvider = &page.Problem{
		Status: http.StatusServiceUnavailable, Code: "sign_in_unset",
		Title:      "Sign-in is not set up yet: this site has no identity provider (sign_in.provider, sign_in.url).",
		RetryAfter: 30 * time.Second,
	}
)
