package fsm

import (
	"fmt"
	"unicode/utf8"

	"github.com/ushercluster/usher/fsm/unicode15"
)

// Rule restricts which engines may take new sessions for certain documents, or which nodes may run certain tasks.
type Rule struct {
	Meta
	Name      string
	Resource  string // pattern of document keys or task names
	Condition string // in the syntax of package rules
	Priority  int    // the lowest number wins
	Comment   string
	By        string // the actor that wrote the row
	At        Stamp
	Action    RuleAction
}

// RuleAction is the kind of placement that a rule controls.
type RuleAction string

// A rule restricts either where sessions open or where tasks run.
const (
	RuleOpen RuleAction = ""    // which engines may take the new sessions of some documents
	RuleRun  RuleAction = "run" // which nodes may run some tasks
)

// Rule returns a rule, or nil.
func (v View) Rule(name string) *Rule { return get[*Rule](v.txn, tableRules, name) }

// Rules returns all rules, sorted by name.
func (v View) Rules() []*Rule { return all[*Rule](v.txn, tableRules) }

// Limits on rules.
const (
	MaxRules         = 1_000
	maxRuleResource  = 256
	maxRuleCondition = 4 << 10
	maxRulePriority  = 1_000_000
)

// PutRule creates or updates a rule. The proposer validates the condition, because the state must not depend on the version of the
// rule language.
type PutRule struct {
	Rule Rule // Meta, By and At are ignored
	If   Match
}

func (*PutRule) kind() Kind { return KindPutRule }
func (c *PutRule) auditSummary() (string, string) {
	action := ""
	// The text omits RuleOpen, because older nodes know only that action, and all nodes must write the same audit text.
	if c.Rule.Action != RuleOpen {
		action = fmt.Sprintf("action %s, ", c.Rule.Action)
	}
	return c.Rule.Name, clip(fmt.Sprintf("%sresource %s, priority %d, condition %s",
		action, c.Rule.Resource, c.Rule.Priority, c.Rule.Condition), 256)
}

// level returns the feature level that the rule's action requires.
func (c *PutRule) level() uint32 {
	if c.Rule.Action != RuleOpen {
		return levelRuns
	}
	return 0
}

func (c *PutRule) apply(t *tx) *Error {
	if err := checkRule(&c.Rule); err != nil {
		return err
	}
	old := get[*Rule](t.txn, tableRules, c.Rule.Name)
	var m Meta
	if old != nil {
		m = old.Meta
	} else if count(t.txn, tableRules) >= MaxRules {
		return refuse(CodeLimit, "there are %d rules, which is the limit: remove some", MaxRules)
	}
	if err := match(c.If, m, "rule "+c.Rule.Name); err != nil {
		return err
	}
	row := c.Rule
	row.Meta, row.By, row.At = t.changed(m), t.actor.String(), t.now
	t.put(tableRules, &row)
	return nil
}

func checkRule(r *Rule) *Error {
	if err := checkName("rule name", r.Name); err != nil {
		return err
	}
	switch {
	case r.Resource == "" || len(r.Resource) > maxRuleResource:
		return refuse(CodeInvalid, "rule %s: specify a document pattern of 1 to %d bytes, such as App_*", r.Name, maxRuleResource)
	case unicode15.TrimSpace(r.Condition) == "" || len(r.Condition) > maxRuleCondition:
		return refuse(CodeInvalid, "rule %s: give a condition of 1 to %d bytes", r.Name, maxRuleCondition)
	case !utf8.ValidString(r.Resource) || !utf8.ValidString(r.Condition):
		return refuse(CodeInvalid, "rule %s: the resource or the condition is not UTF-8", r.Name)
	case len(r.Comment) > 4*MaxNameBytes || !utf8.ValidString(r.Comment):
		return refuse(CodeInvalid, "rule %s: a comment must be UTF-8 text of at most %d bytes", r.Name, 4*MaxNameBytes)
	case r.Priority < 0 || r.Priority > maxRulePriority:
		return refuse(CodeInvalid, "rule %s: priority %d: use 0 to %d", r.Name, r.Priority, maxRulePriority)
	case r.Action != RuleOpen && r.Action != RuleRun:
		return refuse(CodeInvalid, "rule %s: action %q: use open or run", r.Name, clip(string(r.Action), 32))
	}
	return nil
}

// RemoveRule deletes a rule. Sessions that are open stay where they are.
type RemoveRule struct {
	Name string
	If   Match
}

func (*RemoveRule) kind() Kind                       { return KindRemoveRule }
func (c *RemoveRule) auditSummary() (string, string) { return c.Name, "" }

func (c *RemoveRule) apply(t *tx) *Error {
	old := get[*Rule](t.txn, tableRules, c.Name)
	if old == nil {
		return refuse(CodeNotFound, "there is no rule %q", clip(c.Name, 64))
	}
	if err := match(c.If, old.Meta, "rule "+c.Name); err != nil {
		return err
	}
	t.del(tableRules, old)
	return nil
}
