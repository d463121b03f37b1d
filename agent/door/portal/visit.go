package portal

import (
	"net/url"
	"time"

	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/door/branding"
)

// Page identifies a portal page by its path relative to the portal's root.
type Page string

// The portal's pages. Open, Mark and End perform an action and then redirect.
const (
	Documents    Page = ""
	Open         Page = "open"    // ?document=KEY redirects to the document and records it as recently opened
	Picture      Page = "picture" // ?document=KEY
	Mark         Page = "mark"    // POST
	OpenSessions Page = "sessions"
	End          Page = "end" // POST
	Style        Page = "portal.css"
	Script       Page = "portal.js"
)

// Pages returns all of the portal's pages.
func Pages() []Page { return []Page{Documents, Open, Picture, Mark, OpenSessions, End, Style, Script} }

// Public reports whether a page is the same for all users and contains nothing confidential.
func (p Page) Public() bool { return p == Style || p == Script }

// Changes reports whether a page accepts only form submissions.
func (p Page) Changes() bool { return p == Mark || p == End }

// Visit is a portal request that the door has parsed and authenticated.
type Visit struct {
	locale.Locale
	Page  Page
	Query url.Values
	Form  url.Values // set if Page.Changes is true
	Marks string     // value of MarksCookie
	Look  *branding.Look

	User       string // empty for an anonymous user
	CanSignIn  bool   // whether sign-in is available to anonymous users
	CanSignOut bool
	MustSignIn bool                       // anonymous users may open only what is granted to "anyone"
	May        func(*Document) bool       // reports whether the user may open a document; called for every document
	Reloads    func(*Document) Reload     // called only for the displayed documents
	Sessions   func() []Session           // returns the user's open sessions; may be slow
	EndSession func(Session) (ended bool) // may be slow
}

// Reload holds the times of a document's last and next reload. A zero time means unknown.
type Reload struct{ Last, Next time.Time }

// Session is one of the user's open sessions.
type Session struct {
	ID        string
	Documents []string // keys
	Opened    time.Time
	Used      time.Time // zero if unknown
	Here      bool      // whether the session belongs to this browser
}

// Answer is the response to send to the browser.
type Answer struct {
	Status   int // HTTP status code
	Type     string
	Body     []byte
	Location string // redirect target, which may be relative to the portal; if set, Body is empty
	Marks    string // new value of MarksCookie; empty leaves the cookie unchanged
	Keep     bool   // the response may be cached permanently, because its URL changes with its content
	SignIn   bool   // the user must sign in first; if set, all other fields are unused
}
