package builtin

import (
	"bytes"
	"cmp"
	"embed"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"html/template"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/base/look"
)

//go:embed web
var web embed.FS

// maxChoices is how many distinct values a column may have to be shown as a filter.
const maxChoices = 40

// pages renders the two pages. Style and script are inline and allowed by a nonce; nothing
// is fetched from other hosts.
type pages struct {
	html   *template.Template
	style  template.CSS
	script template.JS
}

func newPages() (*pages, error) {
	html, err := template.ParseFS(web, "web/*.html")
	if err != nil {
		return nil, fmt.Errorf("parse pages: %w", err)
	}
	style, err := web.ReadFile("web/style.css")
	if err != nil {
		return nil, fmt.Errorf("read style: %w", err)
	}
	script, err := web.ReadFile("web/script.js")
	if err != nil {
		return nil, fmt.Errorf("read script: %w", err)
	}
	return &pages{html, template.CSS(look.Base + string(style)), template.JS(script)}, nil
}

// pageFrame is the part that both pages share.
type pageFrame struct {
	Title  string
	Nonce  string
	Style  template.CSS
	Script template.JS
	Route  route
	Loaded string // when the document was loaded; "" in the list
}

type listPage struct {
	pageFrame
	Documents []documentLink
	More      int    // number of documents omitted from the list
	Notice    string // why the list is shown instead of the requested document
}

type documentLink struct{ Key, Path string }

// documentPath returns the URL path of a document's page.
func documentPath(key string) string { return "/doc/" + url.PathEscape(key) }

type documentPage struct {
	pageFrame
	Key      string
	Path     string
	Problem  string // why the page shows older data than the file
	Rows     int    // number of matching rows
	Total    int
	Choices  []choice
	Charts   []chart
	Columns  []columnHead
	Data     [][]cell
	Previous string
	Next     string
}

type choice struct {
	Column string
	Values []chosenValue
}

type chosenValue struct {
	Text   string
	Chosen bool
}

type columnHead struct {
	Name    string
	Numeric bool
	Sum     string
}

type cell struct {
	Text    string
	Numeric bool
}

func (s *Server) serveList(w http.ResponseWriter, r *http.Request) {
	s.showList(w, r, http.StatusOK, "")
}

// refusePage responds to a request for a document's page that has failed. If the address is at fault, a browser gets the list.
func (s *Server) refusePage(w http.ResponseWriter, r *http.Request, key string, err error) {
	isBrowser := strings.Contains(r.Header.Get("Accept"), "text/html")
	switch {
	case isBrowser && errors.Is(err, ErrNoDocument):
		s.showList(w, r, http.StatusNotFound, "There is no document named "+key+".")
	case isBrowser && (errors.Is(err, errBadQuery) || errors.Is(err, ErrNoColumn)):
		s.showList(w, r, http.StatusBadRequest, "This address of "+key+" is not valid: "+err.Error()+".")
	default:
		s.writeError(w, key, err)
	}
}

func (s *Server) showList(w http.ResponseWriter, r *http.Request, status int, notice string) {
	keys, total, err := s.loader.list()
	if err != nil {
		s.writeError(w, "", err)
		return
	}
	f, ok := s.newPageFrame(w, r, "")
	if !ok {
		return
	}
	p := listPage{pageFrame: f, More: total - len(keys), Notice: notice}
	for _, key := range keys {
		p.Documents = append(p.Documents, documentLink{key, documentPath(key)})
	}

	if status != http.StatusOK {
		w.WriteHeader(status)
	}
	s.render(w, "list", p)
}

func (s *Server) serveDocument(w http.ResponseWriter, r *http.Request) {
	key := r.PathValue("key")
	t, err := s.loader.open(r.Context(), key)
	if err != nil {
		s.refusePage(w, r, key, err)
		return
	}

	loaded := t.Loaded.UTC().Format("2006-01-02 15:04:05Z")
	params := r.URL.Query()
	part := params.Get("part")
	params.Del("part")
	if part == "route" {
		if f, ok := s.newPageFrame(w, r, key); ok {
			f.Loaded = loaded
			s.render(w, "route-part", f)
		}
		return
	}
	q, err := parseQuery(t, params)
	if err != nil {
		s.refusePage(w, r, key, err)
		return
	}
	if ss := s.sessions.find(r); ss != nil && !params.Has("filter") {
		q.Where = t.known(ss.selected(key))
	}
	if s.o.Demo != nil && !params.Has("limit") {
		q.Limit = demoRows
	}
	q.Sums = t.numeric()
	ans, err := t.Query(q)
	if err != nil {
		s.refusePage(w, r, key, err)
		return
	}
	f, ok := s.newPageFrame(w, r, key)
	if !ok {
		return
	}
	p := documentPage{
		pageFrame: f, Key: key, Path: documentPath(key), Rows: ans.Rows, Total: t.Rows,
		Choices: t.choices(q.Where), Columns: make([]columnHead, len(t.Columns)), Data: make([][]cell, len(ans.Data)),
	}
	p.Loaded, p.Charts = loaded, t.charts(p.Choices, q.Where)
	if err := s.loader.problem(key); err != nil {
		p.Problem = err.Error()
	}
	for i := range t.Columns {
		c := &t.Columns[i]
		p.Columns[i] = columnHead{Name: c.Name, Numeric: c.Numeric}
		if c.Numeric {
			p.Columns[i].Sum = strings.Replace(ans.Sums[c.Name].String(), ".", string(rune(c.point)), 1)
		}
	}
	for i, row := range ans.Data {
		p.Data[i] = make([]cell, len(row))
		for j, text := range row {
			p.Data[i][j] = cell{text, t.Columns[j].Numeric}
		}
	}
	if q.Offset > 0 {
		p.Previous = pageLink(params, max(q.Offset-q.Limit, 0))
	}
	if q.Limit > 0 && q.Offset+q.Limit < ans.Rows {
		p.Next = pageLink(params, q.Offset+q.Limit)
	}
	if part == "data" {
		s.render(w, "data-part", p)
		return
	}
	s.render(w, "document", p)
}

func pageLink(v url.Values, offset int) string {
	v.Set("offset", strconv.Itoa(offset))
	return "?" + v.Encode()
}

// choices returns a filter for every text column with few distinct values.
func (t *Table) choices(where Selections) []choice {
	var out []choice
	for i := range t.Columns {
		c := &t.Columns[i]
		if c.Numeric || c.texts.len() < 2 || c.texts.len() > maxChoices {
			continue
		}
		values := make([]string, c.texts.len())
		for code := range values {
			values[code] = c.texts.at(uint32(code)) //nolint:gosec // at most maxChoices
		}
		slices.Sort(values)
		ch := choice{Column: c.Name}
		for _, v := range values {
			ch.Values = append(ch.Values, chosenValue{v, slices.Contains(where[c.Name], v)})
		}
		out = append(out, ch)
	}
	return out
}

// newPageFrame gets or creates the session and fills the shared part, for a document or for the list if key is "". It reports
// false after it has responded with an error.
func (s *Server) newPageFrame(w http.ResponseWriter, r *http.Request, key string) (pageFrame, bool) {
	title := cmp.Or(key, "Documents")
	ss, err := s.sessions.getOrCreate(w, r)
	if err != nil {
		s.writeError(w, title, err)
		return pageFrame{}, false
	}
	var nonce [16]byte
	if _, err := io.ReadFull(s.o.Rand, nonce[:]); err != nil {
		s.writeError(w, title, fmt.Errorf("generate nonce: %w", err))
		return pageFrame{}, false
	}

	f := pageFrame{Title: title, Nonce: hex.EncodeToString(nonce[:]), Style: s.pages.style, Script: s.pages.script}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.Header().Set("Content-Security-Policy", "default-src 'none'; style-src 'nonce-"+f.Nonce+"'; script-src 'nonce-"+f.Nonce+
		"'; connect-src 'self'; img-src data:; form-action 'self'; base-uri 'none'; frame-ancestors 'none'")

	// A request is load until its response begins. The demo's page reads the whole cluster every second, and that wait must not keep
	// new users away from this engine.
	if s.o.Demo != nil && r.URL.Query().Get("part") == "route" {
		_ = http.NewResponseController(w).Flush() // A broken connection also fails the write that follows.
	}

	f.Route = s.routeOf(r, ss, key)
	return f, true
}

// render buffers the page, so that an error does not leave half of one.
func (s *Server) render(w http.ResponseWriter, name string, data any) {
	var b bytes.Buffer
	if err := s.pages.html.ExecuteTemplate(&b, name, data); err != nil {
		s.writeError(w, name, fmt.Errorf("render page: %w", err))
		return
	}
	if _, err := w.Write(b.Bytes()); err != nil {
		s.log.Debug().Str(logs.Document, name).Err(err).Msg("page not written")
	}
}

const (
	pageRows    = 50
	demoRows    = 5 // leaves room for the cards below the table
	maxPageRows = 1000
	maxFilters  = 256 // per query
)

var errBadQuery = errors.New("bad query")

// queryResponse is the body of GET /doc/{key}/api/query.
type queryResponse struct {
	Document string                 `json:"document"`
	Loaded   time.Time              `json:"loaded"`
	Columns  []columnInfo           `json:"columns"`
	Rows     int                    `json:"rows"` // number of rows that match the filters
	Offset   int                    `json:"offset"`
	Limit    int                    `json:"limit"`
	Sums     map[string]json.Number `json:"sums"`
	Data     [][]string             `json:"data"`
}

type columnInfo struct {
	Name string `json:"name"`
	Type string `json:"type"`
}

func (s *Server) serveQuery(w http.ResponseWriter, r *http.Request) {
	key := r.PathValue("key")
	t, err := s.loader.open(r.Context(), key)
	if err != nil {
		s.writeError(w, key, err)
		return
	}
	if ss := s.sessions.find(r); ss != nil {
		ss.note(r.Header)
		ss.touch(s.o.Now())
	}
	q, err := parseQuery(t, r.URL.Query())
	if err != nil {
		s.writeError(w, key, err)
		return
	}
	ans, err := t.Query(q)
	if err != nil {
		s.writeError(w, key, err)
		return
	}
	out := queryResponse{
		Document: key, Loaded: t.Loaded, Rows: ans.Rows, Offset: q.Offset, Limit: q.Limit,
		Sums: ans.Sums, Data: ans.Data, Columns: make([]columnInfo, len(t.Columns)),
	}
	for i := range t.Columns {
		out.Columns[i] = columnInfo{t.Columns[i].Name, t.Columns[i].Kind()}
	}
	s.writeJSON(w, out)
}

// parseQuery reads filter=COLUMN:VALUE and sum=COLUMN (both repeatable), offset and limit.
// Filters on one column are alternatives; an empty one is ignored, because a form sends it
// for "any".
func parseQuery(t *Table, v url.Values) (Query, error) {
	q := Query{Where: Selections{}, Sums: v["sum"]}
	if len(v["filter"]) > maxFilters || len(q.Sums) > maxColumns {
		return q, fmt.Errorf("%w: at most %d filters and %d sums", errBadQuery, maxFilters, maxColumns)
	}
	for _, f := range v["filter"] {
		if f == "" {
			continue
		}
		column, value, err := t.parseFilter(f)
		if err != nil {
			return q, err
		}
		q.Where[column] = append(q.Where[column], value)
	}
	var err error
	if q.Offset, err = number(v, "offset", 0, 1<<30); err != nil {
		return q, err
	}
	q.Limit, err = number(v, "limit", pageRows, maxPageRows)
	return q, err
}

func number(v url.Values, name string, def, most int) (int, error) {
	s := v.Get(name)
	if s == "" {
		return def, nil
	}
	n, err := strconv.Atoi(s)
	if err != nil || n < 0 || n > most {
		return 0, fmt.Errorf("%w: %s %q: use 0 to %d", errBadQuery, name, s, most)
	}
	return n, nil
}
