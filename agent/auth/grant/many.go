package grant

import (
	"bytes"
	"slices"
	"strings"
)

// many indexes grants for checking thousands of names. Only patterns whose literal prefix matches a name are tried.
type many struct {
	documents, paths index // patterns of the holder's own grants
	named            index // path patterns of all grants, case-insensitive
}

// ForMany returns a copy of h that is indexed for authorizing thousands of documents. Building it costs as much as authorizing a
// few.
func (h *Holder) ForMany() *Holder {
	out := *h
	out.many = &many{named: index{anyCase: true}}
	for i := h.next(0); i < len(h.set.all); i = h.next(i + 1) {
		g := &h.set.all[i]
		out.many.documents.add(g.document, g)
		out.many.paths.addPath(g)
	}
	for i := range h.set.all {
		out.many.named.addPath(&h.set.all[i])
	}
	return &out
}

// index holds patterns by their literal prefix, which ends at the first * or ?.
type index struct {
	anyCase bool
	lengths []int // distinct prefix lengths
	begins  map[string][]indexed
}

type indexed struct {
	pattern string
	grant   string // the grant's name
}

func (x *index) addPath(g *grant) {
	x.add(g.path, g)
	x.add(g.folder, g)
}

// add adds a pattern of grant g. It ignores an empty pattern.
func (x *index) add(pattern string, g *grant) {
	if pattern == "" {
		return
	}
	begin := pattern
	if i := strings.IndexAny(begin, "*?"); i >= 0 {
		begin = begin[:i]
	}
	if x.anyCase {
		begin = strings.ToLower(begin)
	}
	if x.begins == nil {
		x.begins = map[string][]indexed{}
	}
	if !slices.Contains(x.lengths, len(begin)) {
		x.lengths = append(x.lengths, len(begin))
	}
	x.begins[begin] = append(x.begins[begin], indexed{pattern, g.name})
}

// find returns the name of a grant that matches name, or "" if there is none.
func (x *index) find(name []byte) string {
	folded := name
	if x.anyCase && len(x.lengths) > 0 {
		folded = bytes.ToLower(name)
	}
	for _, n := range x.lengths {
		if n > len(folded) {
			continue
		}
		for _, i := range x.begins[string(folded[:n])] {
			if matches(i.pattern, name, x.anyCase) {
				return i.grant
			}
		}
	}
	return ""
}
