package console

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"html/template"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/ushercluster/usher/agent/api"
)

// pageModel describes the main content of a page, which is everything except the menu.
type pageModel struct {
	Code    int    // HTTP status; 0 means 200
	Title   string // the heading, which often states the page's main finding
	Lead    string // the summary below the heading
	Up      *link  // the parent page
	Buttons []button
	Bare    bool     // omit the heading, because the parts have their own
	Static  bool     // disable live updates
	Parts   []string // templates to execute with Data; each one is updated separately in the browser
	Data    any

	Redirect string // if set, redirect to this URL instead of rendering
	File     string // if set, send Data as a download with this file name instead of rendering
}

// redirectTo returns a model that redirects the browser.
func redirectTo(address string) *pageModel { return &pageModel{Redirect: address} }

// link is a hyperlink to another page.
type link struct{ Name, Href string }

// button is a button that opens a dialog or links to a page.
type button struct {
	Name, Href string
	Class      string // main, danger, quiet or ""
	Needs      string // the required role
	Page       bool   // links to a page instead of opening a dialog, and changes nothing
	Off        bool   // the action is currently unavailable
	File       string // if set, the browser saves the page under this name
}

// buttons returns the buttons that the caller's role allows. Without a quorum, it disables those that make changes.
func (v *view) buttons(all ...button) []button {
	var out []button
	for _, a := range all {
		if v.May(a.Needs) {
			a.Off = a.Off || !a.Page && v.NoQuorum()
			out = append(out, a)
		}
	}
	return out
}

// fileName returns the name for a download, such as reports-audit-2027-03-16.jsonl.
func (v *request) fileName(what, extension string) string {
	cluster := strings.Map(func(r rune) rune {
		if r >= utf8.RuneSelf || !unicode.IsLetter(r) && !unicode.IsDigit(r) {
			return '-'
		}
		return r
	}, v.Cluster.Cluster.Name)
	return strings.TrimLeft(cluster+"-"+what, "-") + "-" + v.Now.In(v.Location).Format(time.DateOnly) + extension
}

// at returns the URL path under /console/ that consists of the given segments, each escaped.
func at(names ...string) string {
	out := make([]string, len(names))
	for i, n := range names {
		if out[i] = url.PathEscape(n); n == "." || n == ".." {
			out[i] = strings.ReplaceAll(n, ".", "%2E")
		}
	}
	return root + strings.Join(out, "/")
}

func parseTemplates() *template.Template {
	return template.Must(template.New("").Funcs(template.FuncMap{
		"icon": icon, "at": at, "join": strings.Join, "meter": meter, "sparkline": sparkline, "runs": runs,
	}).ParseFS(files, "pages/*.html"))
}

// frame is the data for the layout templates.
type frame struct {
	*view
	*pageModel
	Names    string // space-separated names of all parts, in order
	Rendered []part
}

// without returns a copy of f that omits the parts that the browser already has. has lists them as NAME=VERSION.
func (f *frame) without(has []string) *frame {
	out := *f
	out.Rendered = slices.DeleteFunc(slices.Clone(f.Rendered), func(p part) bool { return slices.Contains(has, p.Name+"="+p.Version) })
	return &out
}

// part is a rendered section of a page.
type part struct {
	Name, Version string
	HTML          template.HTML
}

// Part returns the part with the given name.
func (f *frame) Part(name string) part {
	return f.Rendered[slices.IndexFunc(f.Rendered, func(p part) bool { return p.Name == name })]
}

// Main returns the parts of the main content area.
func (f *frame) Main() []part { return f.Rendered[slices.Index(frameParts, "head"):] }

// frameParts are the parts that every page has: two in the sidebar, followed by the page heading.
var frameParts = []string{"state", "menu", "head"}

// render executes the templates of all parts of a page.
func (v *request) render(s *pageModel) (*frame, error) {
	names := slices.Concat(frameParts, s.Parts)
	f := &frame{view: &v.view, pageModel: s, Names: strings.Join(names, " ")}
	for i, name := range names {
		data := s.Data
		if i < len(frameParts) {
			data = f
		}
		var b bytes.Buffer
		if err := v.console.templates.ExecuteTemplate(&b, name, data); err != nil {
			return nil, fmt.Errorf("render %s: %w", name, err)
		}
		sum := sha256.Sum256(b.Bytes())
		f.Rendered = append(f.Rendered, part{name, hex.EncodeToString(sum[:4]), template.HTML(b.String())}) //nolint:gosec // template output
	}
	return f, nil
}

// show responds with a full page, a redirect or a download, as s specifies.
func (v *request) show(w http.ResponseWriter, s *pageModel) {
	if s.Redirect != "" {
		http.Redirect(w, v.r, s.Redirect, http.StatusSeeOther)
		return
	}
	if s.File != "" {
		w.Header().Set("Content-Disposition", `attachment; filename="`+s.File+`"`)
		write(w, v.r, http.StatusOK, "application/octet-stream", s.Data.([]byte))
		return
	}
	f, err := v.render(s)
	if err != nil {
		panic(err) // the template does not match its data; the API server logs the panic
	}
	v.write(w, max(s.Code, http.StatusOK), "frame", f)
}

func (v *request) write(w http.ResponseWriter, status int, name string, data any) {
	var b bytes.Buffer
	if err := v.console.templates.ExecuteTemplate(&b, name, data); err != nil {
		panic(err)
	}
	write(w, v.r, status, "text/html; charset=utf-8", b.Bytes())
}

// tablesPage is a page that consists only of tables, as most pages do.
type tablesPage struct {
	*view
	Tables []table
}

// table is a list whose rows contain text, badges and buttons.
type table struct {
	Title, Note string
	Of          string   // heading of the first column
	Head        []string // headings of the other columns
	Rows        []row
	None        string   // text to show if there are no rows
	Gathered    gathered // set if the rows are collected from all nodes
	Finder      *finder  // nil if the table has no search or pagination
	Buttons     []button
}

type row struct {
	Key              string // identifies the row in live updates; defaults to Name
	Name, Href, More string
	Cells            []cell
	Buttons          []button
	NeedsAttention   bool // highlights the row
}

type cell struct {
	Text, More string
	Href       string // makes Text a link
	Badge      badge  // shown before the text
	Code       bool
}

// text returns a plain text cell for each string.
func text(all ...string) []cell {
	out := make([]cell, len(all))
	for i, s := range all {
		out[i].Text = s
	}
	return out
}

// found is the data for the templates that render a list's controls.
type found struct {
	*view
	Finder *finder
}

// Around returns the data that the templates in list.html need for t.
func (p *tablesPage) Around(t table) found { return found{p.view, t.Finder} }

// tables sets the content of s to the given tables and returns s.
func (v *request) tables(s *pageModel, all ...table) *pageModel {
	s.Parts, s.Data = []string{"tables"}, &tablesPage{&v.view, all}
	return s
}

// entry is a menu item.
type entry struct {
	Name, Href string
	Here       bool
	Badge      string // badge text, if the page needs attention
	Bad        bool
}

// menuGroup is a heading of the menu with its items.
type menuGroup struct {
	Name    string
	Entries []entry
}

// Menu returns the menu items that the caller may see, in groups.
func (v *view) Menu() []menuGroup {
	badges := v.badges()
	here, _, _ := strings.Cut(strings.TrimPrefix(v.r.URL.Path, root), "/")
	type place struct{ name, page, needs string }
	var out []menuGroup
	group := func(name string, places ...place) {
		g := menuGroup{Name: name}
		for _, p := range places {
			// The API denies all other pages to a scoped token.
			if v.May(p.needs) && (!v.Scoped() || slices.Contains([]string{"sessions", "apps", "documents", "nodes", "tasks"}, p.page)) {
				m := badges[p.page]
				g.Entries = append(g.Entries, entry{p.name, root + p.page, p.page == here, m.Text, m.Class == "bad"})
			}
		}
		if len(g.Entries) > 0 {
			out = append(out, g)
		}
	}
	group(v.T("Activity"), place{v.T("Home"), "", ""}, place{v.T("Warnings"), "alarms", ""}, place{v.T("Sessions"), "sessions", ""},
		place{v.T("Audit log"), "audit", "operator"})
	group(v.T("Content"), place{v.T("Applications"), "applications", ""}, place{v.T("Apps"), "apps", ""},
		place{v.T("Documents"), "documents", ""}, place{v.T("Libraries"), "libraries", ""},
		place{v.T("Portal"), "portal", ""}, place{v.T("Tasks"), "tasks", ""})
	group(v.T("Access"), place{v.T("Users"), "people", ""}, place{v.T("Credentials"), "access", "admin"},
		place{v.T("License"), "license", ""})
	group(v.T("Cluster"), place{v.T("Nodes"), "nodes", ""}, place{v.T("Rules"), "rules", ""}, place{v.T("Settings"), "settings", ""},
		place{v.T("Resilience"), "safety", ""})
	return out
}

// badges returns the menu badges of the pages that need attention, keyed by page.
func (v *view) badges() map[string]badge {
	var failed, away int
	license := false
	for _, w := range v.Alarms {
		switch w.Code {
		case api.WarnTaskFailed, api.WarnTaskImpossible:
			failed++
		case api.WarnNodeFailed, api.WarnNodeSilent:
			away++
		case api.WarnLicense:
			license = true
		}
	}
	out := map[string]badge{}
	if failed > 0 {
		out["tasks"] = badge{Class: "bad", Text: v.T("%d failed", failed)}
	}
	if away > 0 {
		out["nodes"] = badge{Class: "bad", Text: v.T("%d down", away)}
	}
	if license {
		out["license"] = badge{Text: v.T("warning")}
	}
	return out
}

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
