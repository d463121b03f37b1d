package portal

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"iter"
	"slices"
	"strings"
	"unicode"

	"golang.org/x/text/unicode/norm"
)

// Document is a document that the portal can list.
type Document struct {
	Key      string // unique across the cluster
	Name     string // the name that its engines use
	Address  string // the URL-encoded path and query that open it
	Title    string // defaults to Name
	Text     string
	Category string
	Picture  []byte   // nil if there is no image
	Tasks    []string // the tasks that reload it

	// GrantDocument and GrantPath are the document and path that Address refers to, normalized for matching against grants.
	GrantDocument, GrantPath []byte

	folded  string // normalized text for searching
	version string // hash of the image
}

// List holds the documents of an application, sorted by title. It is immutable.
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
		d.folded = fold(strings.Join([]string{d.Title, d.Name, d.Category, d.Text}, "\n"))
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
