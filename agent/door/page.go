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

// page is a small page of the door's own, but for that of the status. It has no other files, be it an icon: browsers
// would ask an engine for that.
type page struct {
	Language  string // of its texts; "": English
	Heading   string
	Text      string // a paragraph a line
	SiteWords bool   // both are the site's own, in whatever language
	Links     []link
	Button    string          // sends the same address once more, by POST; "": there is none
	Password  *passwordFields // nil: it asks for none
	Frame     *frameFields    // nil: it signs no frame in
	Foot      string
}

// link leads on from a page.
type link struct {
	Text, To string // to the same address with ""
	Window   string // in which it opens, as HTML calls it; "": the same
}

// Lines are the paragraphs of the text.
func (p *page) Lines() []string {
	var out []string
	for line := range strings.Lines(p.Text) {
		out = append(out, strings.TrimSpace(line))
	}
	return out
}

// pageMaker makes pages that look like the site.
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

// policy is the Content-Security-Policy of pages: they show what they hold, and nothing else.
func (m pageMaker) policy() string {
	const strict = "default-src 'none'; style-src 'unsafe-inline'; form-action 'self'"
	if m.look.Logo == "" {
		return strict
	}
	return strict + "; img-src data:"
}
