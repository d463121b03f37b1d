package portal

import (
	"crypto/sha256"
	"encoding/base64"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"unicode"
)

// page is the data for the templates.
type page struct {
	*Visit
	choice
	Title         string
	Style, Script string // URLs
	At, LastPage  int    // current and last page number, starting at 1
	Rows          []*Document
	Open          []openSession
	Trouble       string // error message if a session could not be ended
	marks         marks
}

func newPage(v *Visit, c choice, m marks) *page {
	p := &page{Visit: v, choice: c, Title: v.T("Documents"), marks: m, LastPage: max((len(c.Found)+pageSize-1)/pageSize, 1)}
	p.At, _ = strconv.Atoi(v.Query.Get("page")) // 0 if absent or malformed
	p.At = min(max(p.At, 1), p.LastPage)
	begin := (p.At - 1) * pageSize
	p.Rows = c.Found[begin:min(begin+pageSize, len(c.Found))]
	return p
}

// IsDocuments reports whether this is the document list rather than the session list.
func (p *page) IsDocuments() bool { return p.Visit.Page == Documents }

// Window returns the browser window's title. It includes the number of search results so that screen readers announce it.
func (p *page) Window() string {
	if !p.IsDocuments() || p.All == 0 || p.IsStart() {
		return p.Title
	}
	return p.Heading() + ": " + p.Count(len(p.Found)+len(p.Tiles), "1 document", "%s documents")
}

// Search returns the current search text.
func (p *page) Search() string { return p.Query.Get("search") }

// Category returns the selected category, or "" for all categories.
func (p *page) Category() string { return p.Query.Get("category") }

// IsStart reports whether this is the first page of the unfiltered list.
func (p *page) IsStart() bool {
	return p.Search() == "" && p.Category() == "" && !p.OnlyFavorites() && p.At == 1
}

// OnlyFavorites reports whether the list is filtered to favorites.
func (p *page) OnlyFavorites() bool { return p.Query.Has("favourites") }

// FirstFavorites returns the favorites that fit on the start page.
func (p *page) FirstFavorites() []*Document { return first(p.Favorites, shownFavorites) }

// Heading returns the heading of the document list.
func (p *page) Heading() string {
	switch {
	case p.Search() != "":
		return p.T("Search results")
	case p.Category() != "":
		return p.Category()
	case p.OnlyFavorites():
		return p.T("Favorites")
	}
	return p.T("All documents")
}

// HasManyCategories reports whether the category list is long enough to push the documents off a phone's screen.
func (p *page) HasManyCategories() bool { return len(p.Categories) > shownCategories }

// with returns the list's URL with one query parameter replaced. An empty value removes the parameter.
func (p *page) with(name, value string) string {
	q := url.Values{}
	for _, keep := range []string{"search", "category", "favourites"} {
		if has := p.Query.Get(keep); has != "" {
			q.Set(keep, has)
		}
	}
	q.Set(name, value)
	if value == "" {
		q.Del(name)
	}
	if len(q) == 0 {
		return "./?all=1" // shows the list instead of redirecting, even if there is only one document
	}
	return "./?" + q.Encode()
}

// InCategory returns the URL that lists a category's documents.
func (p *page) InCategory(name string) string { return p.with("category", name) }

// Before returns the URL of the previous page, or "" if there is none.
func (p *page) Before() string { return p.pageURL(-1) }

// After returns the URL of the next page, or "" if there is none.
func (p *page) After() string { return p.pageURL(1) }

func (p *page) pageURL(by int) string {
	at := p.At + by
	if at < 1 || at > p.LastPage {
		return ""
	}
	return p.with("page", strconv.Itoa(at))
}

// Back returns this page's query string, so that forms can redirect back to it.
func (p *page) Back() string { return p.Query.Encode() }

// card is a document in a list.
type card struct {
	*Document
	Reload
	Page     *page
	Mark     mark
	Favorite bool
}

// Cards adds the reload times and the favorite status to each document.
func (p *page) Cards(all []*Document) []card {
	out := make([]card, len(all))
	for i, d := range all {
		m := markOf(p.User, d.Key)
		out[i] = card{d, p.Reloads(d), p, m, slices.Contains(p.marks.favorites, m)}
	}
	return out
}

// Version returns the hash of the document's image, for use in its URL.
func (c card) Version() string { return c.version }

// Letter returns the initial that is shown if the document has no image.
func (c card) Letter() string {
	for _, r := range c.Title {
		if unicode.IsLetter(r) || unicode.IsNumber(r) {
			return string(unicode.ToUpper(r))
		}
	}
	return ""
}

// MarksCookie is the name of the cookie that stores favorites and recently opened documents.
const MarksCookie = "usher_portal"

// These limits keep the cookie below the 4 KB that browsers allow.
const (
	maxFavorites = 200
	maxRecents   = 8
)

// mark identifies a document in the cookie. It is a hash of the user and the document, so that users who share a browser have
// separate lists and the cookie reveals no names.
type mark [6]byte

func markOf(user, document string) (m mark) {
	sum := sha256.Sum256(append(append(append(make([]byte, 0, 256), user...), 0), document...))
	copy(m[:], sum[:])
	return m
}

func (m mark) String() string { return base64.RawURLEncoding.EncodeToString(m[:]) }

// marks holds a user's favorites and recently opened documents, each newest first. In the cookie, a period separates the two lists:
//
//	AbCdEfGhIjKlMnOp.QrStUvWx
type marks struct{ favorites, recents []mark }

// readMarks parses the cookie's value, skipping malformed entries.
func readMarks(cookie string) marks {
	favorites, recents, _ := strings.Cut(cookie, ".")
	return marks{splitMarks(favorites, maxFavorites), splitMarks(recents, maxRecents)}
}

func splitMarks(s string, most int) []mark {
	const length = len(mark{}) * 8 / 6
	var out []mark
	for ; len(s) >= length && len(out) < most; s = s[length:] {
		if b, err := base64.RawURLEncoding.DecodeString(s[:length]); err == nil {
			out = append(out, mark(b))
		}
	}
	return out
}

func (m marks) String() string {
	var b strings.Builder
	for _, f := range m.favorites {
		b.WriteString(f.String())
	}
	b.WriteByte('.')
	for _, r := range m.recents {
		b.WriteString(r.String())
	}
	return b.String()
}

// toggle adds a document to the favorites or removes it. If the list is full, the oldest favorite is dropped.
func (m *marks) toggle(of mark) {
	if i := slices.Index(m.favorites, of); i >= 0 {
		m.favorites = slices.Delete(m.favorites, i, i+1)
		return
	}
	m.favorites = first(append([]mark{of}, m.favorites...), maxFavorites)
}

// opened moves a document to the front of the recently opened list.
func (m *marks) opened(of mark) {
	others := slices.DeleteFunc(slices.Clone(m.recents), func(o mark) bool { return o == of })
	m.recents = first(append([]mark{of}, others...), maxRecents)
}

func first[T any](all []T, n int) []T { return all[:min(len(all), n)] }
