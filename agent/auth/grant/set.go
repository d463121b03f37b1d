package grant

import (
	"math/bits"
	"slices"
	"strings"

	"golang.org/x/text/unicode/norm"

	"github.com/ushercluster/usher/fsm"
)

// Names give the names in grants the one spelling in which they are compared.
type Names struct {
	Document func(string) string // of documents and paths
	User     func(string) string
}

// Set are the grants of one application. It is immutable.
type Set struct {
	all    []grant
	paths  bool // some are of paths
	nobody *Holder
}

type grant struct {
	name           string
	literal        int    // so many bytes of document are no wildcards
	document, path string // pattern; one of them is ""
	folder         string // the path that ends before /*; "" for none
	to             []string
}

// New makes the grants of an application ready to be asked.
func New(rows []*fsm.Grant, application string, names Names) *Set {
	s := &Set{}
	for _, row := range rows {
		if row.Application != application {
			continue
		}
		g := grant{name: row.Name, document: strings.TrimLeft(Key(names, row.Document), "/"), path: withoutSlash(Key(names, row.Path)), to: make([]string, len(row.To))}
		g.literal = strings.IndexAny(g.document+"*", "*?")
		g.folder, _ = strings.CutSuffix(g.path, "/*")
		if g.folder == g.path {
			g.folder = ""
		}
		for i, to := range row.To {
			if name, ok := strings.CutPrefix(to, fsm.ToUser); ok {
				to = fsm.ToUser + names.User(name)
			} else if name, ok := strings.CutPrefix(to, fsm.ToGroup); ok {
				to = fsm.ToGroup + Group(name)
			}
			g.to[i] = to
		}
		s.all, s.paths = append(s.all, g), s.paths || g.path != ""
	}
	s.nobody = s.Holder("", nil)
	return s
}

// Key is the spelling in which names and patterns of documents and paths are compared.
func Key(names Names, name string) string {
	return strings.ReplaceAll(names.Document(norm.NFC.String(name)), `\`, "/")
}

// Group is the spelling in which groups are compared: in lower case, without the slash that some providers put before it. A
// distinguished name stays whole, for other folders may have a group of the same name; spaces around its parts do not count.
func Group(name string) string {
	name = strings.TrimPrefix(strings.ToLower(norm.NFC.String(strings.TrimSpace(name))), "/")
	if first, _, _ := strings.Cut(name, ","); !strings.Contains(first, "=") {
		return name
	}
	parts := strings.Split(name, ",")
	for i, part := range parts {
		key, value, _ := strings.Cut(part, "=")
		parts[i] = strings.TrimSpace(key) + "=" + strings.TrimSpace(value)
	}
	return strings.Join(parts, ",")
}

// Groups are those that grants name, in the form of Group.
func Groups(rows []*fsm.Grant) map[string]bool {
	out := map[string]bool{}
	for _, row := range rows {
		for _, to := range row.To {
			if name, ok := strings.CutPrefix(to, fsm.ToGroup); ok {
				out[Group(name)] = true
			}
		}
	}
	return out
}

// Holder is somebody with what was granted to them. It is immutable. There is one for each connection, so that most requests
// find it far from the processor: what they ask for lies together, and the grants are everybody's.
type Holder struct {
	set  *Set
	many *many  // nil: see ForMany
	own  uint64 // which of the set's first grants are theirs
	more []bool // likewise of the others
	any  string // the first grant that opens what no grant names; "" for none

	user string
	in   func(group string) bool
}

// Holder finds what was granted to a user, "" for nobody that is known. in reports whether they are in a group, which it gets
// in the form of Group; nil: they are in none.
func (s *Set) Holder(user string, in func(group string) bool) *Holder {
	h := &Holder{set: s, user: user, in: in}
	if n := len(s.all); n > ownBits {
		h.more = make([]bool, n-ownBits)
	}
	asked := map[string]bool{}
	member := func(group string) bool {
		is, known := asked[group]
		if !known {
			is = in != nil && in(group)
			asked[group] = is
		}
		return is
	}
	for i := range s.all {
		g := &s.all[i]
		inPerson := user != "" && slices.ContainsFunc(g.to, func(to string) bool {
			group, isGroup := strings.CutPrefix(to, fsm.ToGroup)
			return to == fsm.ToSignedIn || to == fsm.ToUser+user || isGroup && member(group)
		})
		if !inPerson && !slices.Contains(g.to, fsm.ToAnyone) {
			continue
		}
		if i < ownBits {
			h.own |= 1 << i
		} else {
			h.more[i-ownBits] = true
		}
		if h.any == "" && (inPerson || g.document != "") {
			h.any = g.name
		}
	}
	return h
}

const ownBits = 64

// next is the first grant at or behind the i-th that is theirs; behind the last of all when there is none.
func (h *Holder) next(i int) int {
	if i < ownBits {
		if own := h.own >> i; own != 0 {
			return i + bits.TrailingZeros64(own)
		}
		i = ownBits
	}
	for i < len(h.set.all) && !h.more[i-ownBits] {
		i++
	}
	return i
}

// Nobody is whoever is not known.
func (s *Set) Nobody() *Holder { return s.nobody }

// Of is the set that it was made from.
func (h *Holder) Of() *Set { return h.set }

// User is "" for nobody that is known.
func (h *Holder) User() string { return h.user }

// Under is the same user with what another set grants.
func (h *Holder) Under(s *Set) *Holder { return s.Holder(h.user, h.in) }
