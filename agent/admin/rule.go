package admin

import (
	"cmp"
	"fmt"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

const defaultRulePriority = 100

// actionOf converts a rule's action from its API name to the stored value.
func actionOf(word string) fsm.RuleAction {
	if word == api.RuleOpens {
		return fsm.RuleOpen
	}
	return fsm.RuleAction(word)
}

// actionWord is the reverse of actionOf.
func actionWord(a fsm.RuleAction) string { return cmp.Or(string(a), api.RuleOpens) }

func listRules(c *call) (api.List[api.Rule], error) {
	w, err := c.parsePage()
	if err != nil {
		return api.List[api.Rule]{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.List[api.Rule]{}, err
	}
	return listOf(w, v.Rules(), func(r *fsm.Rule) string { return r.Name }, ruleOf), nil
}

func showRule(c *call) (api.Rule, error) {
	v, err := c.read()
	if err != nil {
		return api.Rule{}, err
	}
	return c.ruleIn(v, c.r.PathValue("name"))
}

func (c *call) ruleIn(v fsm.View, name string) (api.Rule, error) {
	row := v.Rule(name)
	if row == nil {
		return api.Rule{}, notFound("there is no rule %q", truncate(name, 64))
	}
	return ruleOf(row), nil
}

func ruleOf(r *fsm.Rule) api.Rule {
	return api.Rule{
		Row: rowOf(r.Meta), Name: r.Name, Action: actionWord(r.Action), Resource: r.Resource, Condition: r.Condition, Priority: r.Priority,
		Comment: r.Comment, By: r.By, At: r.At.Time(),
	}
}

func putRule(c *call, in api.RuleSpec) (api.Rule, error) {
	name := c.r.PathValue("name")
	row := fsm.Rule{
		Name: name, Action: actionOf(in.Action), Resource: in.Resource, Condition: in.Condition, Comment: in.Comment,
		Priority: defaultRulePriority,
	}
	if in.Priority != nil {
		row.Priority = *in.Priority
	}
	if err := c.checkRule(in.Resource, in.Condition); err != nil {
		return api.Rule{}, err
	}
	if _, err := c.propose(&fsm.PutRule{Rule: row, If: c.condition.match}); err != nil {
		return api.Rule{}, err
	}
	return c.ruleIn(c.view, name)
}

// checkRule compiles a rule, so that a typo never reaches a door. The error marks the position of the mistake.
func (c *call) checkRule(resource, condition string) error {
	err := c.s.cfg.ValidateRule(resource, condition)
	if err == nil {
		return nil
	}
	next := "see docs/rules.md for the syntax of conditions"
	if m, ok := err.(interface{ Marked() string }); ok && m.Marked() != "" { //nolint:errorlint // the error is never wrapped
		next = "correct the condition at the marked position:\n" + m.Marked()
	}
	return invalid(err.Error(), next)
}

func removeRule(c *call, _ api.Nothing) (api.Nothing, error) {
	_, err := c.propose(&fsm.RemoveRule{Name: c.r.PathValue("name"), If: c.condition.match})
	return api.Nothing{}, err
}

// testRule says for which engines or nodes a rule holds, without storing it.
func testRule(c *call, in api.RuleTest) (api.RuleTested, error) {
	v := c.s.cfg.Backend.View()
	if err := c.completeTest(v, &in); err != nil {
		return api.RuleTested{}, err
	}
	if err := checkTest(in); err != nil {
		return api.RuleTested{}, err
	}
	if !in.InForce() {
		if err := c.checkRule(in.Resource, in.Condition); err != nil {
			return api.RuleTested{}, err
		}
	}
	fits, engines := c.s.cfg.Backend.TestRule(in)
	for i := range engines {
		engines[i].Node = refOf(v, engines[i].Node.ID)
	}
	return api.RuleTested{Action: in.Action, Fits: fits, Engines: list(engines)}, nil
}

// completeTest fills in the stored rule's fields and the defaults.
func (c *call) completeTest(v fsm.View, in *api.RuleTest) error {
	switch {
	case in.Name != "" && in.Action+in.Resource+in.Condition != "":
		return invalid("name selects a stored rule, so it cannot be combined with action, resource or condition", "give one or the other")
	case in.Name != "":
		row, err := c.ruleIn(v, in.Name)
		if err != nil {
			return err
		}
		in.Action, in.Resource, in.Condition = row.Action, row.Resource, row.Condition
	}
	in.Action = cmp.Or(in.Action, api.RuleOpens)
	in.Resource = cmp.Or(in.Resource, "*")
	return nil
}

// checkTest refuses contradictory fields.
func checkTest(t api.RuleTest) error {
	request := t.RouteQuery
	request.Document = ""
	switch {
	case t.Action != api.RuleOpens && t.Action != api.RuleRuns:
		return invalid(fmt.Sprintf("action %q is unknown", truncate(t.Action, 32)), "use open or run")
	case t.Action == api.RuleOpens && t.Task != "":
		return invalid("a rule with the action open applies to sessions, not to tasks", "leave task out, or test a rule with the action run")
	case t.Action == api.RuleRuns && request != (api.RouteQuery{}):
		return invalid("a rule with the action run applies to tasks, which have no user", "leave user, client and path out")
	case t.InForce() && (t.Action == api.RuleOpens || t.Task == ""):
		return invalid("there is no rule to test", "specify a rule's name or a condition; with the action run, specify only a task to test all rules")
	}
	return nil
}
