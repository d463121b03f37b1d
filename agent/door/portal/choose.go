package portal

import (
	"cmp"
	"slices"
	"strings"
)

// Limits on the number of items on a page.
const (
	pageSize        = 60 // documents
	shownFavorites  = 12 // shown above the other documents
	shownCategories = 12 // a longer list is collapsed
)

// choice holds the documents that one user sees.
type choice struct {
	All        int // number of documents that the user may open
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
	c := choice{All: len(may)}
	c.Favorites, c.Recents = marked(may, v.User, m)
	words, in, counts := strings.Fields(fold(v.Query.Get("search"))), v.Query.Get("category"), map[string]int{}
	if v.Query.Has("favourites") {
		may = c.Favorites
	}
	for _, d := range may {
		if !d.matches(words) {
			continue
		}
		if counts[d.Category]++; in == "" || d.Category == in {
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
