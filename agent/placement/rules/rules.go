package rules

import (
	"cmp"
	"slices"

	"github.com/expr-lang/expr/vm"
)

// DefaultPriority is the priority of a rule for which none was given.
const DefaultPriority = 100

// Rule is one rule as it was written.
type Rule struct {
	Name      string
	Resource  string // pattern of documents' keys, or of tasks' names, with * and ?
	Condition string
	Priority  int // the lowest number decides
}

// Set is the rules that are in force: immutable, and safe for concurrent use. The zero
// Set allows everything.
type Set struct {
	rules []compiled // by priority, then by name
}

type compiled struct {
	Rule
	program *vm.Program
	broken  error // why there is none
}

// New compiles rules. One that cannot be compiled is in force all the same and allows
// nothing; see Broken.
func New(all []Rule) *Set { return NewByKeys(all, nil) }

// NewByKeys is New where documents have keys that are not their names: key makes them, and conditions may compare
// document.key with names. Resources that are patterns of documents have to be patterns of keys.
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

// Broken are the errors of the rules that could not be compiled, by name.
func (s *Set) Broken() map[string]error {
	out := map[string]error{}
	for _, c := range s.rules {
		if c.broken != nil {
			out[c.Name] = c.broken
		}
	}
	return out
}

// Ruling is the rules that decide on one document or task. The zero Ruling allows everything.
type Ruling struct {
	rules []compiled
}

// For are the rules that decide on a document or a task; "" is a request that names no document.
func (s *Set) For(name string) Ruling {
	var r Ruling
	for _, c := range s.rules {
		switch {
		case len(r.rules) > 0 && c.Priority != r.rules[0].Priority:
			return r
		case Matches(c.Resource, name):
			r.rules = append(r.rules, c)
		}
	}
	return r
}

// Any reports whether there is a rule that decides.
func (r Ruling) Any() bool { return len(r.rules) > 0 }

// Names are the rules that decide, sorted.
func (r Ruling) Names() []string {
	out := make([]string, 0, len(r.rules))
	for _, c := range r.rules {
		out = append(out, c.Name)
	}
	return out
}

// Allows asks every deciding rule about a target. The first that is not fulfilled is
// named; err says why it could not be asked, if that is the reason. by is "" when all
// hold.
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
