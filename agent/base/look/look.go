// Package look holds the style that all pages for end users share: the portal, the door's own pages and those of the apps engine.
package look

import _ "embed" // for go:embed

// Base is a style sheet with the colors, the font and the controls. A page sets the site's color in the variable --site.
//
//go:embed base.css
var Base string

// card is the layout of a page that shows a single message.
//
//go:embed card.css
var card string

// Page returns the complete style sheet of a page that shows a single message.
func Page() string { return Base + card }
