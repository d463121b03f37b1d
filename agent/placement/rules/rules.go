package rules

import (
	"cmp"
	"slices"
	"strings"

	"github.com/expr-lang/expr/vm"

	"github.com/ushercluster/usher/fsm"
)

// DefaultPriority is the priority of a rule for which none was given.
const DefaultPriority = 100

// Rule is one rule as it was written.
type Rule struct {
	Name      string
	Resource  string // pattern of document keys or task names, with * and ?
	Condition string
	Priority  int // the lowest number wins
}

// Set is a compiled set of rules. It is immutable and safe for concurrent use. The zero Set allows everything.
type Set struct {
	rules []compiled // by priority, then by name
}

type compiled struct {
	Rule
	program *vm.Program
	broken  error // the compile error, if program is nil
}

// New compiles rules. A rule that does not compile still applies, and allows nothing; see Broken.
func New(all []Rule) *Set { return NewByKeys(all, nil) }

// NewByKeys is like New for clusters that normalize document names. key converts a name to its key, so that conditions can compare
// document.key with unnormalized names. The caller must normalize the document patterns in Resource.
func NewByKeys(all []Rule, key func(name string) string) *Set {
	s := &Set{rules: make([]compiled, 0, len(all))}
	for _, r := range all {
		c := compiled{Rule: r}
		c.program, c.broken = compile(r.Condition, key)
		s.rules = append(s.rules, c)
	}
	slices.SortFunc(s.rules, func(a, b compiled) int {
		return cmp.Or(cmp.Compare(a.Priority, b.Priority), cmp.Compare(a.Name, b.Name))
	})
	return s
}

// Empty reports whether there are no rules at all.
func (s *Set) Empty() bool { return len(s.rules) == 0 }

// Broken returns the compile errors, by rule name.
func (s *Set) Broken() map[string]error {
	out := map[string]error{}
	for _, c := range s.rules {
		if c.broken != nil {
			out[c.Name] = c.broken
		}
	}
	return out
}

// Ruling holds the rules that apply to one document or task. The zero Ruling allows everything.
type Ruling struct {
	rules []compiled
}

// For returns the rules that apply to a document or task. Use "" for a request without a document.
func (s *Set) For(name string) Ruling {
	var r Ruling
	for _, c := range s.rules {
		switch {
		case len(r.rules) > 0 && c.Priority != r.rules[0].Priority: // the rules are sorted, and only the first matching priority applies
			return r
		case Matches(c.Resource, name):
			r.rules = append(r.rules, c)
		}
	}
	return r
}

// Any reports whether any rule applies.
func (r Ruling) Any() bool { return len(r.rules) > 0 }

// Names returns the sorted names of the rules that apply.
func (r Ruling) Names() []string {
	out := make([]string, 0, len(r.rules))
	for _, c := range r.rules {
		out = append(out, c.Name)
	}
	return out
}

// Allows evaluates the rules against a target. It returns the name of the first rule that is not satisfied, or "" if all are. err
// is set if that rule could not be compiled or evaluated.
func (r Ruling) Allows(t Target) (by string, err error) {
	for _, c := range r.rules {
		if c.broken != nil {
			return c.Name, c.broken
		}
		ok, err := evaluate(c.program, t)
		if err != nil {
			return c.Name, syntaxError(c.Condition, err, "")
		}
		if !ok {
			return c.Name, nil
		}
	}
	return "", nil
}

// Ignores reports whether a path matches one of a library's ignore patterns. Like library paths, the match is case-insensitive.
func Ignores(patterns []string, path string) bool {
	folded := fsm.FoldPath(path)
	return slices.ContainsFunc(patterns, func(p string) bool { return Matches(fsm.FoldPath(p), folded) })
}

// Generated reports whether a slash-separated path is, or is inside, a directory that Python or R builds for one machine.
func Generated(path string) bool {
	path = "/" + path + "/"
	return strings.Contains(path, "/.venv/") || strings.Contains(path, "/__pycache__/") || strings.Contains(path, "/renv/library/")
}

// Matches reports whether s matches a pattern, in which * matches zero or more characters and ? exactly one. All other characters
// match literally and case-sensitively. It takes at most len(pattern)*len(s) steps, because only the last * backtracks.
func Matches(pattern, s string) bool {
	p, r := []rune(pattern), []rune(s)
	i, j := 0, 0
	star, taken := -1, 0 // index of the last * in p, and the end of its match in r
	for j < len(r) {
		switch {
		case i < len(p) && p[i] == '*':
			star, taken = i, j
			i++
		case i < len(p) && (p[i] == '?' || p[i] == r[j]):
			i++
			j++
		case star >= 0: // a mismatch: let the last * take one more character, and try again
			taken++
			i, j = star+1, taken
		default:
			return false
		}
	}
	for i < len(p) && p[i] == '*' {
		i++
	}
	return i == len(p)
}

// Overlap reports whether some string matches both patterns.
func Overlap(a, b string) bool {
	p, q := []rune(a), []rune(b)
	// This is dynamic programming with one row per i, from the end of p. fits[j] is true if some string matches both p[i:] and
	// q[j:].
	fits := make([]bool, len(q)+1)
	for i := len(p); i >= 0; i-- {
		below := false // fits[j+1] of the previous row
		for j := len(q); j >= 0; j-- {
			before := fits[j]
			switch {
			case i == len(p) && j == len(q):
				fits[j] = true
			case i < len(p) && p[i] == '*': // the star matches nothing, or consumes one more character of q
				fits[j] = before || j < len(q) && fits[j+1]
			case j < len(q) && q[j] == '*':
				fits[j] = fits[j+1] || i < len(p) && before
			default:
				fits[j] = i < len(p) && j < len(q) && below && (p[i] == q[j] || p[i] == '?' || q[j] == '?')
			}
			below = before
		}
	}
	return fits[0]
}
