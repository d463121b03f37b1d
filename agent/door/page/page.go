// Package page renders the responses that the door generates itself: small HTML pages, and errors in the format that the
// client accepts.
package page

import (
	"bytes"
	"crypto/sha256"
	_ "embed" // for go:embed
	"encoding/base64"
	"encoding/json"
	"html"
	"html/template"
	"slices"
	"strings"
	"sync"

	"github.com/ushercluster/usher/agent/base/look"
	"github.com/ushercluster/usher/agent/door/branding"
)

// Headers of the responses that the door generates.
const (
	HeaderError     = "X-Usher-Error" // the Code of a Problem
	HeaderRequestID = "X-Request-Id"  // identifies a request in the logs of proxies, the door and the engine
	HeaderCSP       = "Content-Security-Policy"
)

// NoAncestors is the policy directive that forbids embedding a page in a frame.
const NoAncestors = "frame-ancestors 'none'"

// ContentType is the Content-Type of pages.
const ContentType = "text/html; charset=utf-8"

//go:embed page.html
var pageHTML string

var pageTemplate = sync.OnceValue(func() *template.Template { return template.Must(template.New("page").Parse(pageHTML)) })

// Style returns the style sheet of the door's pages.
func Style() template.CSS { return template.CSS(look.Page()) } //nolint:gosec // embedded at build time

// Page is a small HTML page that the door generates. It refers to no other files, not even an icon, because those requests would go
// to an engine.
type Page struct {
	Language  string // "" for English
	Heading   string
	Text      string // each line is a paragraph
	SiteWords bool   // Heading and Text were written by the administrator, in an unknown language
	Links     []Link
	Button    string        // label of a button that posts to the same URL; "" for none
	Password  *PasswordForm // nil unless the page has a password form
	Frame     *Frame        // nil unless the page signs in a frame
	Foot      string
	Script    template.JS // runs after the links exist; the sender must allow it in the page's policy
}

// Link is a link on a page.
type Link struct {
	Text, To string // an empty To links to the current URL
	Window   string // the HTML target attribute; "" for the same window
}

// PasswordForm holds the contents of the password form.
type PasswordForm struct {
	Lead   string // what the form is for
	User   string
	Button string
	Link   Link        // shown below the button if it has a text
	Script template.JS // requests a Kerberos ticket from the browser; may be ""

	UserLabel, PasswordLabel string
	NewLabel, RepeatLabel    string // if set, the form changes User's password
}

// Frame holds the button and script of the sign-in pages for a frame and its pop-up window.
type Frame struct {
	Button string            // "" for no button
	Data   map[string]string // for the script
	Script template.JS
}

// JSON encodes Data for the script.
func (f *Frame) JSON() (string, error) {
	b, err := json.Marshal(f.Data)
	return string(b), err
}

// ForFrame returns a copy of the page whose external links open in a new tab, because providers do not allow their pages in frames.
func (p *Page) ForFrame() *Page {
	own := *p
	own.Links = slices.Clone(p.Links)
	for i := range own.Links {
		if l := &own.Links[i]; strings.Contains(l.To, "://") {
			l.Window = "_blank"
		}
	}
	return &own
}

// Lines returns the paragraphs of the text.
func (p *Page) Lines() []string {
	var out []string
	for line := range strings.Lines(p.Text) {
		out = append(out, strings.TrimSpace(line))
	}
	return out
}

// Renderer renders pages with a site's branding.
type Renderer struct {
	Look *branding.Look
}

// HTML renders p.
func (m Renderer) HTML(p *Page) []byte {
	var b bytes.Buffer
	if err := pageTemplate().Execute(&b, struct {
		*Page
		Look  *branding.Look
		Style template.CSS
	}{p, m.Look, Style()}); err != nil { // not expected, because the template gets only plain values
		return []byte(html.EscapeString(p.Heading + "\n" + p.Text))
	}
	return b.Bytes()
}

// Policy returns the Content-Security-Policy for pages, which forbids all external resources.
func (m Renderer) Policy() string {
	return "default-src 'none'; style-src 'unsafe-inline'; form-action 'self'; img-src data:" // The icon and the logo are data: URLs.
}

// ScriptPolicy is like Policy, but allows the page's own script.
func (m Renderer) ScriptPolicy(p *Page) string {
	script := p.Script
	if p.Frame != nil {
		script = p.Frame.Script
	}
	sum := sha256.Sum256([]byte(script))
	return m.Policy() + "; script-src 'sha256-" + base64.StdEncoding.EncodeToString(sum[:]) + "'"
}
