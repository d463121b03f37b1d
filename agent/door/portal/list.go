package portal

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"iter"
	"net/url"
	"slices"
	"strings"
	"unicode"

	"golang.org/x/text/unicode/norm"

	"github.com/ushercluster/usher/fsm"
)

// Document is a document that the portal can list.
type Document struct {
	Key      string // unique across the cluster
	Name     string // the name that its engines use
	Address  string // the URL-encoded path and query that open it, without the application's path prefix
	Title    string // defaults to Name
	Text     string
	Category string
	Picture  []byte   // nil if there is no image
	Tasks    []string // the tasks that reload it

	Application string // the name of its application; "" for the default one
	From        string // the title of that application
	StartPage   bool   // the entry stands for the application itself

	// OwnPortalOnly hides the document in the portals at the addresses of other applications. It is set if the document is known
	// only from a portal.libraries setting that its application inherits. The file then probably belongs to another application,
	// whose grants may hide it.
	OwnPortalOnly bool

	// GrantDocument and GrantPath are the document and path that Address refers to, normalized for matching against grants.
	GrantDocument, GrantPath []byte

	folded  string // normalized text for searching
	version string // hash of the image
}

// List holds applications and their documents, sorted by title. It is immutable.
type List struct {
	all   []*Document
	index map[string]*Document // by key
}

// NewList returns a list of the documents, which must have distinct keys. It takes ownership of them.
func NewList(all []*Document) *List {
	l := &List{all: all, index: make(map[string]*Document, len(all))}
	order := make(map[*Document]string, len(all))
	for _, d := range all {
		d.Title = cmp.Or(strings.TrimSpace(d.Title), d.Name)
		d.folded = fold(strings.Join([]string{d.Title, d.Name, d.Category, d.Text, d.From}, "\n"))
		order[d], l.index[d.Key] = fold(d.Title), d
		if len(d.Picture) > 0 {
			sum := sha256.Sum256(d.Picture)
			d.version = hex.EncodeToString(sum[:4])
		}
	}
	slices.SortFunc(all, func(a, b *Document) int {
		return cmp.Or(strings.Compare(order[a], order[b]), strings.Compare(a.Key, b.Key))
	})
	return l
}

// find returns the document with the given key, or nil if it does not exist or the user may not open it.
func (l *List) find(v *Visit, key string) *Document {
	if d := l.index[key]; d != nil && v.May(d) {
		return d
	}
	return nil
}

// fold normalizes text for searching and sorting by lowercasing it and removing accents.
func fold(s string) string {
	return strings.Map(func(r rune) rune {
		if unicode.Is(unicode.Mn, r) {
			return -1
		}
		return r
	}, norm.NFKD.String(strings.ToLower(s)))
}

// matches reports whether every word occurs in the document's title, name, category or description. The words must be normalized by
// fold.
func (d *Document) matches(words []string) bool {
	return !slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(d.folded, w) })
}

// All returns the documents in title order.
func (l *List) All() iter.Seq[*Document] { return slices.Values(l.all) }

// Limits on the number of items on a page.
const (
	pageSize        = 60 // documents
	shownFavorites  = 12 // shown above the other documents
	shownCategories = 12 // a longer list is collapsed
)

// choice holds the documents that one user sees.
type choice struct {
	All        int         // number of entries that the user may open
	Here       bool        // one of those entries belongs to Visit.Application
	Tiles      []*Document // the applications that match
	Found      []*Document
	Categories []category
	Favorites  []*Document
	Recents    []*Document
}

type category struct {
	Name  string
	Count int
}

// choose applies the page's search and filters. It considers only documents that the user may open.
func choose(l *List, v *Visit, m marks) choice {
	may := make([]*Document, 0, len(l.all))
	for _, d := range l.all {
		if v.May(d) {
			may = append(may, d)
		}
	}
	c := choice{All: len(may), Here: slices.ContainsFunc(may, func(d *Document) bool { return d.Application == v.Application })}
	c.Favorites, c.Recents = marked(may, v.User, m)
	words, in, counts := strings.Fields(fold(v.Query.Get("search"))), v.Query.Get("category"), map[string]int{}
	if v.Query.Has("favourites") {
		may = c.Favorites
	}
	for _, d := range may {
		if !d.matches(words) {
			if d.Category == in { // The chosen category stays visible, because it still filters.
				counts[in] += 0
			}
			continue
		}
		switch counts[d.Category]++; { // count before filtering, so that the other categories stay selectable
		case in != "" && d.Category != in:
		case d.StartPage:
			c.Tiles = append(c.Tiles, d)
		default:
			c.Found = append(c.Found, d)
		}
	}
	for name, n := range counts {
		if name != "" {
			c.Categories = append(c.Categories, category{name, n})
		}
	}
	slices.SortFunc(c.Categories, func(a, b category) int {
		return cmp.Or(strings.Compare(fold(a.Name), fold(b.Name)), strings.Compare(a.Name, b.Name))
	})
	return c
}

// only returns the single document or application that the user can open, or nil if there are none or several. A single document
// and the tile of its own application count as one.
func (c choice) only() *Document {
	switch {
	case len(c.Found) == 0 && len(c.Tiles) == 1:
		return c.Tiles[0]
	case len(c.Found) == 1 && !slices.ContainsFunc(c.Tiles, func(d *Document) bool { return d.Application != c.Found[0].Application }):
		return c.Found[0]
	}
	return nil
}

// marked returns the user's favorites, sorted by title, and recently opened documents, newest first.
func marked(may []*Document, user string, m marks) (favorites, recents []*Document) {
	if len(m.favorites)+len(m.recents) == 0 {
		return nil, nil
	}
	isFavorite, opened := map[mark]bool{}, map[mark]int{}
	for _, f := range m.favorites {
		isFavorite[f] = true
	}
	for i, r := range m.recents {
		opened[r] = i + 1
	}
	order := map[*Document]int{}
	for _, d := range may {
		m := markOf(user, d.Key)
		if isFavorite[m] {
			favorites = append(favorites, d)
		}
		if i := opened[m]; i > 0 {
			order[d] = i
			recents = append(recents, d)
		}
	}
	slices.SortFunc(recents, func(a, b *Document) int { return order[a] - order[b] })
	return favorites, recents
}

// Address is the URL template for opening documents. It is a path with an optional query, and contains {document} exactly once.
//
//	/doc/{document}
//	/tree/{document}...        slashes in the name are not escaped
//	/QvAJAXZfc/opendoc.htm?document={document}
type Address struct {
	before, after string
	inQuery       bool
	folders       bool
}

const documentMark = "{document}"

// ParseAddress parses a URL template. The resulting URLs stay on the same host regardless of the document's name.
func ParseAddress(s string) (Address, error) {
	before, after, ok := strings.Cut(s, documentMark)
	plain := before + after
	switch {
	case !ok || strings.Contains(after, documentMark):
		return Address{}, fmt.Errorf("%.128q must contain {document} exactly once, in place of the document's name", s)
	case !strings.HasPrefix(before, "/") || strings.HasPrefix(before, "//"):
		return Address{}, fmt.Errorf("%.128q must start with a path, such as /doc/{document}", s)
	case strings.ContainsAny(plain, "{}#\\\"<> ") || strings.ContainsFunc(plain, func(r rune) bool { return r <= ' ' || r >= 0x7f }):
		return Address{}, fmt.Errorf("%.128q must be URL-encoded: spaces, #, extra braces and non-ASCII characters are not allowed", s)
	}
	if after == "..." && !strings.Contains(before, "?") {
		return Address{before: before, folders: true}, nil
	}
	return Address{before: before, after: after, inQuery: strings.Contains(before, "?")}, nil
}

// Below removes an application's path prefix from the template if it begins with one of them.
func (a Address) Below(prefixes []string) Address {
	for _, prefix := range prefixes {
		if rest, ok := fsm.CutPrefix(a.before, prefix); ok && prefix != "" && rest != "" {
			a.before = "/" + strings.TrimLeft(rest, "/")
			break
		}
	}
	return a
}

// Of returns the URL of a document and the decoded path of that URL.
func (a Address) Of(name string) (address, path string) {
	escaped := url.PathEscape(name)
	if a.folders { // trim leading slashes, which could make the URL point to another host
		escaped = strings.ReplaceAll(url.PathEscape(strings.TrimLeft(name, "/")), "%2F", "/")
	}
	if a.inQuery {
		escaped = strings.ReplaceAll(url.QueryEscape(name), "+", "%20")
	}
	address = a.before + escaped + a.after
	raw, _, _ := strings.Cut(address, "?")
	path, err := url.PathUnescape(raw)
	if err != nil { // the configured template contains a stray %
		path = raw
	}
	return address, path
}
