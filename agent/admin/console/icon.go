package console

import "html/template"

// icons are 16x16 line drawings in the current text color.
var icons = map[string]template.HTML{
	"bad":   `<path d="M5.3 1.8h5.4l3.5 3.5v5.4l-3.5 3.5H5.3l-3.5-3.5V5.3Z"/><path d="m6 6 4 4M10 6l-4 4"/>`,
	"warn":  `<path d="M8 2.2 14.4 13.4H1.6Z"/><path d="M8 6.6v3M8 11.5v.1"/>`,
	"ok":    `<circle cx="8" cy="8" r="6.2"/><path d="m5.3 8.2 1.9 1.9 3.6-4"/>`,
	"wait":  `<circle cx="8" cy="8" r="6.2"/><path d="M8 4.6V8l2.3 1.6"/>`,
	"run":   `<path d="M5 3.2v9.6L12.6 8Z"/>`,
	"pause": `<path d="M5.5 3.5v9M10.5 3.5v9"/>`,
	"on":    `<circle cx="8" cy="8" r="3.4" fill="currentColor"/>`,
	"off":   `<circle cx="8" cy="8" r="4.4"/>`,
	"menu":  `<path d="M2.5 4.5h11M2.5 8h11M2.5 11.5h11"/>`,
}

func icon(name string) template.HTML {
	return `<svg class="i" viewBox="0 0 16 16" aria-hidden="true">` + icons[name] + `</svg>`
}

// badge shows a status as an icon and a word. Color is reserved for statuses that deserve attention.
type badge struct {
	Class string // bad, warn, on or ""
	Icon  string
	Text  string
}
