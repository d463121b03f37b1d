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
}

// buttons returns the buttons that the caller's role allows. Without a quorum, it disables those that make changes.
func (v *request) buttons(all ...button) []button {
	var out []button
	for _, a := range all {
		if v.May(a.Needs) {
			a.Off = a.Off || !a.Page && v.NoQuorum()
			out = append(out, a)
		}
	}
	return out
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
	return template.Must(template.New("").Funcs(template.FuncMap{"icon": icon, "at": at, "join": strings.Join, "meter": meter, "sparkline": sparkline, "runs": runs, "took": took}).ParseFS(files, "pages/*.html"))
}

// frame is the data for the layout templates.
type frame struct {
	*request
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
	f := &frame{request: v, pageModel: s, Names: strings.Join(names, " ")}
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
		write(w, v.r, http.StatusOK, "application/yaml", s.Data.([]byte))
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
