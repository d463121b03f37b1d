package grant

import (
	"cmp"
	"math/bits"
	"strings"

	"golang.org/x/text/unicode/norm"

	"github.com/ushercluster/usher/agent/auth/user"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/unicode15"
)

// Names holds the functions that normalize names before they are compared.
type Names struct {
	Document func(string) string // for documents and paths
	User     func(string) string
}

// NamesIn returns the Names of the application whose view v is, given its function for documents.
func NamesIn(v fsm.View, document func(string) string) Names {
	ignoreCase := fsm.UserIgnoreCase.In(v)
	return Names{Document: document, User: func(name string) string { return user.Canonical(name, ignoreCase) }}
}

// Entry normalizes an entry of fsm.Grant.To.
func (n Names) Entry(to string) string {
	if name, ok := strings.CutPrefix(to, fsm.ToUser); ok {
		return fsm.ToUser + n.User(name)
	}
	if name, ok := strings.CutPrefix(to, fsm.ToGroup); ok {
		return fsm.ToGroup + Group(name)
	}
	return to
}

// Set holds the grants of one application. It is immutable.
type Set struct {
	all    []grant
	paths  bool // at least one grant is for a path
	nobody *Holder

	byEntry map[string][]int // the indexes in all of the grants that have an entry, unless that is a group
	byGroup map[string][]int
}

type grant struct {
	name           string
	literal        int    // length of the prefix of document that has no wildcards
	document, path string // patterns; one of them is empty
	folder         string // path without its trailing /*; "" if it has none
	needle         []byte // a text that every path which matches contains
	shown          string // the pattern as it was written
	reach          string // see fsm.Grant
	to             []string
}

// opensUnnamed reports whether the grant opens the addresses that name no document and no granted path. inPerson is false for a user who
// has the grant only because it is for anyone: a public path, such as a webhook, must not open the rest of the application.
func (g *grant) opensUnnamed(inPerson bool) bool {
	return g.document != "" || inPerson && g.reach != fsm.ReachPath
}

// New compiles the grants of one application.
func New(rows []*fsm.Grant, application string, names Names) *Set {
	s := &Set{byEntry: map[string][]int{}, byGroup: map[string][]int{}}
	for _, row := range rows {
		if row.Application != application {
			continue
		}
		g := grant{
			name: row.Name, document: strings.TrimLeft(Key(names, row.Document), "/"),
			path: withoutSlash(Key(names, row.Path)), shown: row.Document + row.Path, reach: row.Reach, to: make([]string, len(row.To)),
		}
		g.literal = strings.IndexAny(g.document+"*", "*?")
		g.folder, _ = strings.CutSuffix(g.path, "/*")
		if g.folder == g.path {
			g.folder = ""
		}
		g.needle = needleOf(cmp.Or(g.folder, g.path))
		for i, to := range row.To {
			g.to[i] = names.Entry(to)
			if group, isGroup := strings.CutPrefix(g.to[i], fsm.ToGroup); isGroup {
				s.byGroup[group] = append(s.byGroup[group], len(s.all))
			} else {
				s.byEntry[g.to[i]] = append(s.byEntry[g.to[i]], len(s.all))
			}
		}
		s.all, s.paths = append(s.all, g), s.paths || g.path != ""
	}
	s.nobody = s.Holder("", nil)
	return s
}

// needleOf returns the longest part of a pattern that has no wildcard.
func needleOf(pattern string) []byte {
	longest := ""
	for part := range strings.FieldsFuncSeq(pattern, func(c rune) bool { return c == '*' || c == '?' }) {
		if len(part) > len(longest) {
			longest = part
		}
	}
	return []byte(longest)
}

// Key normalizes a document name, path or pattern for comparison.
func Key(names Names, name string) string {
	return strings.ReplaceAll(names.Document(norm.NFC.String(name)), `\`, "/")
}

// Group normalizes a group name for comparison: lowercase, and without the leading slash that some providers add. A distinguished
// name keeps all its components, because other organizational units may have a group of the same name, but loses the spaces around
// them.
func Group(name string) string {
	name = strings.TrimPrefix(unicode15.ToLower(norm.NFC.String(strings.TrimSpace(name))), "/")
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

// Groups returns the groups that any grant names, normalized with Group.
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

// Holder is a user together with the grants that apply to them. It is immutable. Each connection has its own Holder, which is
// usually not in the CPU cache, so the fields that requests read are adjacent and the grants themselves are shared.
type Holder struct {
	set  *Set
	many *many  // an index of the grants for checking many documents; set only by ForMany
	own  uint64 // bit i is set if grant i applies to the user
	more []bool // like own, for the grants after the first ownBits
	any  string // the first grant that admits the user to paths that no grant covers, if any

	user string
	in   func(group string) bool
}

// Holder determines the grants that apply to a user, who is anonymous if user is "". in reports whether the user belongs to a
// group, whose name is normalized with Group. A nil in means no groups.
func (s *Set) Holder(user string, in func(group string) bool) *Holder {
	h := &Holder{set: s, user: user, in: in}
	if n := len(s.all); n > ownBits {
		h.more = make([]bool, n-ownBits)
	}

	first := len(s.all) // of the grants that open unnamed addresses
	add := func(indexes []int, inPerson bool) {
		for _, i := range indexes {
			if i < ownBits {
				h.own |= 1 << i
			} else {
				h.more[i-ownBits] = true
			}
			if i < first && s.all[i].opensUnnamed(inPerson) {
				first, h.any = i, s.all[i].name
			}
		}
	}

	add(s.byEntry[fsm.ToAnyone], false)
	if user == "" {
		return h
	}

	add(s.byEntry[fsm.ToSignedIn], true)
	add(s.byEntry[fsm.ToUser+user], true)
	for group, indexes := range s.byGroup {
		if in != nil && in(group) {
			add(indexes, true)
		}
	}
	return h
}

const ownBits = 64

// next returns the index of the user's first grant at or after i, or an index past the end if there is none.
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

// HasGrant reports whether any grant applies to the user.
func (h *Holder) HasGrant() bool { return h.next(0) < len(h.set.all) }

// Nobody returns the Holder for anonymous users.
func (s *Set) Nobody() *Holder { return s.nobody }

// Of returns the Set from which h was created.
func (h *Holder) Of() *Set { return h.set }

// User returns the user's name, or "" for an anonymous user.
func (h *Holder) User() string { return h.user }

// Under returns the Holder for the same user in another Set.
func (h *Holder) Under(s *Set) *Holder { return s.Holder(h.user, h.in) }

// Who formats the entries of a grant for people.
func Who(to []string) string { return cmp.Or(strings.Join(to, ", "), "no one") }

// LooksLikeList reports whether a name was probably meant as several. Commas are valid, because distinguished names have them.
func LooksLikeList(name string) bool {
	return strings.Contains(name, ",") && !strings.Contains(name, "=")
}
