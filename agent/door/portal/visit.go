package portal

import (
	"net/url"
	"time"

	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/door/branding"
)

// Page is what a visitor asks for: the path below that of the portal.
type Page string

// The pages. All but Documents, OpenSessions, Style and Script do one thing and lead back.
const (
	Documents    Page = ""
	Open         Page = "open"    // ?document=KEY leads to the document, and remembers it
	Picture      Page = "picture" // ?document=KEY
	Mark         Page = "mark"    // POST
	OpenSessions Page = "sessions"
	End          Page = "end" // POST
	Style        Page = "portal.css"
	Script       Page = "portal.js"
)

// Pages are all of them.
func Pages() []Page { return []Page{Documents, Open, Picture, Mark, OpenSessions, End, Style, Script} }

// Public reports whether a page is the same for everybody and tells nothing.
func (p Page) Public() bool { return p == Style || p == Script }

// Changes reports whether a page is for forms alone.
func (p Page) Changes() bool { return p == Mark || p == End }

// Visit is a request for the portal, as the door has understood it.
type Visit struct {
	locale.Locale
	Page  Page
	Query url.Values
	Form  url.Values // of a page that Changes
	Marks string     // value of MarksCookie
	Look  *branding.Look

	User       string // "": nobody is known
	CanSignIn  bool   // whoever is not known can sign in
	CanSignOut bool
	MustSignIn bool                       // nobody who is not known comes in, unless something is granted to anyone
	May        func(*Document) bool       // the user may open it; called for each document
	Reloads    func(*Document) Reload     // called for those on the page
	Sessions   func() []Session           // that the user has open; it may take a while
	EndSession func(Session) (ended bool) // likewise
}

// Reload is how fresh a document is. Zero times are not known.
type Reload struct{ Last, Next time.Time }

// Session is one of the user's.
type Session struct {
	ID        string
	Documents []string // keys
	Opened    time.Time
	Used      time.Time // zero: not known
	Here      bool      // this browser has it
}

// Answer is what the browser gets.
type Answer struct {
	Status   int // of HTTP
	Type     string
	Body     []byte
	Location string // where to go on, as the portal's pages would link to it; Body is empty then
	Marks    string // new value of MarksCookie; "": it stays
	Keep     bool   // the browser may keep it for good, because its address changes with it
	SignIn   bool   // in place of all that: the visitor has to sign in first
}
