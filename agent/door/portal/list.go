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

// Document is one that users may find.
type Document struct {
	Key      string // in the whole cluster
	Name     string // as its engines call it
	Address  string // where it opens: path and query, as browsers send them
	Title    string // "": Name
	Text     string
	Category string
	Picture  []byte   // nil: none
	Tasks    []string // that reload it

	// GrantDocument and GrantPath are what a request for Address asks for, in the form in which grants compare it.
	GrantDocument, GrantPath []byte

	folded  string // what is searched
	version string // of the picture
}

// List are the documents of an application, sorted by title. It is immutable.
type List struct {
	all   []*Document
	index map[string]*Document // by key
}

// NewList takes each document once, and owns them from then on.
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

// find is a document by its key, if the visitor may open it; nil otherwise.
func (l *List) find(v *Visit, key string) *Document {
	if d := l.index[key]; d != nil && v.May(d) {
		return d
	}
	return nil
}

// fold is the form in which words are compared and sorted: without the case and the accents of letters.
func fold(s string) string {
	return strings.Map(func(r rune) rune {
		if unicode.Is(unicode.Mn, r) {
			return -1
		}
		return r
	}, norm.NFKD.String(strings.ToLower(s)))
}

// matches reports whether each word, as fold has it, stands in what a document says of itself.
func (d *Document) matches(words []string) bool {
	return !slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(d.folded, w) })
}

// All are the documents, by title.
func (l *List) All() iter.Seq[*Document] { return slices.Values(l.all) }
