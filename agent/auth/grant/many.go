package grant

import (
	"bytes"
	"slices"
	"strings"
)

// many finds grants for thousands of names: it looks at those alone that begin as a name does.
type many struct {
	documents, paths index // of the holder's own grants
	named            index // paths of all grants, without the case of letters
}

// ForMany is the same holder for judging thousands of documents. To make it costs as much as to judge some of them.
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

// index has patterns by how they begin, up to the first * or ?.
type index struct {
	anyCase bool
	lengths []int // of these beginnings, each once
	begins  map[string][]indexed
}

type indexed struct {
	pattern string
	grant   string // its name
}

func (x *index) addPath(g *grant) {
	x.add(g.path, g)
	x.add(g.folder, g)
}

// add takes a pattern of a grant; "" is none.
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

// find is a grant of which a pattern fits; "" for none.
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
			if fits(i.pattern, name, x.anyCase) {
				return i.grant
			}
		}
	}
	return ""
}
