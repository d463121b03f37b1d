// Package branding knows how a site looks to its users, on the door's own pages and wherever else they meet usher.
package branding

import (
	"html/template"
	"strings"

	"github.com/ushercluster/usher/fsm"
)

// The settings that a Look is made of.
const (
	Title  = "site.title"
	Logo   = "site.logo"
	Colour = "site.colour"
	Notice = "site.notice"
)

// Look is what people know a site by: that of the cluster, or of an application that has its own. The zero Look is none.
type Look struct {
	Title  string       // plain text
	Logo   template.URL // a data: address for <img>; "": there is none
	Colour string       // as #1a6b8c; "": there is none
	Notice string       // plain text in the language of the site, such as whom to call
}

// In is the Look that the settings of a state have: see fsm.View.For.
func In(v fsm.View) Look {
	l := Look{Title: v.Text(Title), Notice: v.Text(Notice)}
	if c := v.Text(Colour); c != "" && checkColour(c) == nil { // it stands in a style sheet
		l.Colour = "#" + strings.TrimPrefix(c, "#")
	}
	if logo := v.Text(Logo); strings.HasPrefix(logo, "data:image/") {
		l.Logo = template.URL(logo) //nolint:gosec // the state takes only such addresses, in base64
	}
	return l
}
