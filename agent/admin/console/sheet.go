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

// sheet is what a page shows beside the menu.
type sheet struct {
	Code  int    // of HTTP; 0 is 200
	Title string // the first line: it answers
	Lead  string // what follows from it
	Up    *link  // the page above
	Acts  []act
	Bare  bool     // the parts have a title of their own
	Still bool     // it does not follow the cluster
	Parts []string // templates that get Data, each of which is renewed when it changes
	Data  any

	Elsewhere string // in place of all that: the address to go on with
	File      string // in place of all that: the name of a file to download, which Data holds as text
}

// goTo has the browser go on with another page.
func goTo(address string) *sheet { return &sheet{Elsewhere: address} }

// link leads to another page.
type link struct{ Name, Href string }

// act is a button that leads to a question, or to a page.
type act struct {
	Name, Href string
	Colour     string // main, danger, quiet or ""
	Needs      string // role
	Page       bool   // it leads to a page, which opens no dialog and changes nothing
	Off        bool   // it cannot be done now
}

// acts are those that the caller may do. Without a majority none of them can be done.
func (v *visit) acts(all ...act) []act {
	var out []act
	for _, a := range all {
		if v.May(a.Needs) {
			a.Off = a.Off || !a.Page && v.NoQuorum()
			out = append(out, a)
		}
	}
	return out
}

// at is the address of a page: names below /console/, each escaped.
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
	return template.Must(template.New("").Funcs(template.FuncMap{"icon": icon, "at": at, "join": strings.Join, "meter": meter, "mini": mini, "runs": runs, "took": took}).ParseFS(files, "pages/*.html"))
}

// frame is what the templates of the frame get.
type frame struct {
	*visit
	*sheet
	Names string // of all parts, in their order
	Made  []part
}

// without leaves out parts that a browser has, as NAME=VERSION.
func (f *frame) without(has []string) *frame {
	out := *f
	out.Made = slices.DeleteFunc(slices.Clone(f.Made), func(p part) bool { return slices.Contains(has, p.Name+"="+p.Version) })
	return &out
}

// part is a part of a page, as it was made.
type part struct {
	Name, Version string
	HTML          template.HTML
}

// Part is the part of that name.
func (f *frame) Part(name string) part {
	return f.Made[slices.IndexFunc(f.Made, func(p part) bool { return p.Name == name })]
}

// Main are the parts beside the menu.
func (f *frame) Main() []part { return f.Made[slices.Index(frameParts, "head"):] }

// frameParts are the parts of every page: those of the menu, then the first one beside it.
var frameParts = []string{"state", "menu", "head"}

// render makes the parts of a page.
func (v *visit) render(s *sheet) (*frame, error) {
	names := slices.Concat(frameParts, s.Parts)
	f := &frame{visit: v, sheet: s, Names: strings.Join(names, " ")}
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
		f.Made = append(f.Made, part{name, hex.EncodeToString(sum[:4]), template.HTML(b.String())}) //nolint:gosec // a template has just made it
	}
	return f, nil
}

// show answers with a whole page.
func (v *visit) show(w http.ResponseWriter, s *sheet) {
	if s.Elsewhere != "" {
		http.Redirect(w, v.r, s.Elsewhere, http.StatusSeeOther)
		return
	}
	if s.File != "" {
		w.Header().Set("Content-Disposition", `attachment; filename="`+s.File+`"`)
		write(w, v.r, http.StatusOK, "application/yaml", s.Data.([]byte))
		return
	}
	f, err := v.render(s)
	if err != nil {
		panic(err) // a template does not fit its data: the API's server logs it
	}
	v.write(w, max(s.Code, http.StatusOK), "frame", f)
}

func (v *visit) write(w http.ResponseWriter, status int, name string, data any) {
	var b bytes.Buffer
	if err := v.console.templates.ExecuteTemplate(&b, name, data); err != nil {
		panic(err)
	}
	write(w, v.r, status, "text/html; charset=utf-8", b.Bytes())
}
