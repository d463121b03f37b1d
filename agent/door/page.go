package door

import (
	"bytes"
	_ "embed"
	"html"
	"html/template"
	"strings"

	"github.com/ushercluster/usher/agent/door/branding"
)

//go:embed page.html
var pageHTML string

// page is a small HTML page that the door generates. It refers to no other files, not even an icon, because those requests would go
// to an engine.
type page struct {
	Language  string // "" for English
	Heading   string
	Text      string // each line is a paragraph
	SiteWords bool   // Heading and Text were written by the administrator, in an unknown language
	Links     []link
	Button    string          // label of a button that posts to the same URL; "" for none
	Password  *passwordFields // nil unless the page has a password form
	Frame     *frameFields    // nil unless the page signs in a frame
	Foot      string
}

// link is a link on a page.
type link struct {
	Text, To string // an empty To links to the current URL
	Window   string // the HTML target attribute; "" for the same window
}

// Lines returns the paragraphs of the text.
func (p *page) Lines() []string {
	var out []string
	for line := range strings.Lines(p.Text) {
		out = append(out, strings.TrimSpace(line))
	}
	return out
}

// pageMaker renders pages with a site's branding.
type pageMaker struct {
	page *template.Template
	look *branding.Look
}

func (m pageMaker) html(p *page) []byte {
	var b bytes.Buffer
	if err := m.page.Execute(&b, struct {
		*page
		Look *branding.Look
	}{p, m.look}); err != nil { // plain values cannot fail
		return []byte(html.EscapeString(p.Heading + "\n" + p.Text))
	}
	return b.Bytes()
}

// policy returns the Content-Security-Policy for pages, which forbids all external resources.
func (m pageMaker) policy() string {
	const strict = "default-src 'none'; style-src 'unsafe-inline'; form-action 'self'"
	if m.look.Logo == "" {
		return strict
	}
	return strict + "; img-src data:"
}
