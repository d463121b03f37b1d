// Package branding defines a site's appearance on the pages that usher shows to end users.
package branding

import (
	"html/template"
	"strings"

	"github.com/ushercluster/usher/fsm"
)

// Keys of the branding settings.
const (
	Title  = "site.title"
	Logo   = "site.logo"
	Colour = "site.colour"
	Notice = "site.notice"
)

// Look is the branding of the cluster, or of an application that overrides it. The zero value means no branding.
type Look struct {
	Title  string       // plain text
	Logo   template.URL // a data: URL for <img>; empty if there is no logo
	Colour string       // such as #1a6b8c; empty if not set
	Notice string       // plain, untranslated text, such as a support contact
}

// In returns the branding defined by the settings in v. Use fsm.View.For to get an application's settings.
func In(v fsm.View) Look {
	l := Look{Title: v.Text(Title), Notice: v.Text(Notice)}
	if c := v.Text(Colour); c != "" && checkColor(c) == nil { // check again, because it is inserted into a style sheet
		l.Colour = "#" + strings.TrimPrefix(c, "#")
	}
	if logo := v.Text(Logo); strings.HasPrefix(logo, "data:image/") {
		l.Logo = template.URL(logo) //nolint:gosec // the setting accepts only base64 data: URLs
	}
	return l
}
