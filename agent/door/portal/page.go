package portal

import (
	"net/url"
	"slices"
	"strconv"
	"unicode"
)

// page is what templates show.
type page struct {
	*Visit
	choice
	Title         string
	Style, Script string // addresses
	At, LastPage  int    // from 1
	Rows          []*Document
	Open          []openSession
	Trouble       string // why a session goes on that the visitor has ended
	marks         marks
}

func newPage(v *Visit, c choice, m marks) *page {
	p := &page{Visit: v, choice: c, Title: v.T("Documents"), marks: m, LastPage: max((len(c.Found)+rowsAtOnce-1)/rowsAtOnce, 1)}
	p.At, _ = strconv.Atoi(v.Query.Get("page")) // 0 for none
	p.At = min(max(p.At, 1), p.LastPage)
	begin := (p.At - 1) * rowsAtOnce
	p.Rows = c.Found[begin:min(begin+rowsAtOnce, len(c.Found))]
	return p
}

// IsDocuments reports whether it is the list, not that of sessions.
func (p *page) IsDocuments() bool { return p.Visit.Page == Documents }

// Window is what the browser calls the page. Whoever hears it learns what a search has found.
func (p *page) Window() string {
	if !p.IsDocuments() || p.All == 0 || p.IsStart() {
		return p.Title
	}
	return p.Heading() + ": " + p.Count(len(p.Found), "1 document", "%s documents")
}

// Search is what the visitor looks for.
func (p *page) Search() string { return p.Query.Get("search") }

// Category is the one that the visitor has chosen; "" for all.
func (p *page) Category() string { return p.Query.Get("category") }

// IsStart reports whether nothing narrows the list.
func (p *page) IsStart() bool {
	return p.Search() == "" && p.Category() == "" && !p.OnlyFavourites() && p.At == 1
}

// OnlyFavourites reports whether the visitor wants these alone.
func (p *page) OnlyFavourites() bool { return p.Query.Has("favourites") }

// FirstFavourites are as many as the start has room for.
func (p *page) FirstFavourites() []*Document { return first(p.Favourites, favouritesAtOnce) }

// Heading names the documents below it.
func (p *page) Heading() string {
	switch {
	case p.Search() != "":
		return p.T("Search results")
	case p.Category() != "":
		return p.Category()
	case p.OnlyFavourites():
		return p.T("Favorites")
	}
	return p.T("All documents")
}

// HasManyCategories reports whether they would push the documents off a phone.
func (p *page) HasManyCategories() bool { return len(p.Categories) > categoriesAtOnce }

// with is the address of the list with another value; "" leaves it out.
func (p *page) with(name, value string) string {
	q := url.Values{}
	for _, keep := range []string{"search", "category", "favourites"} {
		if has := p.Query.Get(keep); has != "" {
			q.Set(keep, has)
		}
	}
	if q.Set(name, value); value == "" {
		q.Del(name)
	}
	if len(q) == 0 {
		return "./?all=1" // which shows the list also where it has one document
	}
	return "./?" + q.Encode()
}

// InCategory is the address of a category's documents.
func (p *page) InCategory(name string) string { return p.with("category", name) }

// Before is the address of the page before this one; "": there is none.
func (p *page) Before() string { return p.turned(-1) }

// After is that of the next one.
func (p *page) After() string { return p.turned(1) }

func (p *page) turned(by int) string {
	at := p.At + by
	if at < 1 || at > p.LastPage {
		return ""
	}
	return p.with("page", strconv.Itoa(at))
}

// Back is the query of this page, for forms that lead back to it.
func (p *page) Back() string { return p.Query.Encode() }

// card is a document in a list.
type card struct {
	*Document
	Reload
	Page      *page
	Mark      mark
	Favourite bool
}

// Cards are documents with all that the page shows of them.
func (p *page) Cards(all []*Document) []card {
	out := make([]card, len(all))
	for i, d := range all {
		m := markOf(p.User, d.Key)
		out[i] = card{d, p.Reloads(d), p, m, slices.Contains(p.marks.favourites, m)}
	}
	return out
}

// Version of the picture.
func (c card) Version() string { return c.version }

// Letter stands in place of a picture.
func (c card) Letter() string {
	for _, r := range c.Title {
		if unicode.IsLetter(r) || unicode.IsNumber(r) {
			return string(unicode.ToUpper(r))
		}
	}
	return ""
}
